//! The catalog: kept in the metadata, with a copy beside the rows, turned into trees.
//!
//! INVARIANT: a definition is durable in the metadata before its tree exists, and its tree exists
//! before anybody sees the definition.

use std::path::Path;

use meridian_lsm::{Compaction, Tiers};
use meridian_types::{Catalog, Compaction as TableCompaction, TableDef};
use meridian_vfs::Fs;

use super::catalog_copy;
use crate::error::StoreError;
use crate::metadata::Metadata;

const CATALOG_KEY: &[u8] = b"store/catalog";
/// The first byte of the record; JSON follows.
const CATALOG_VERSION: u8 = 1;
/// That of a catalog with a drop horizon, which older releases would ignore.
const HORIZON_VERSION: u8 = 2;

/// The catalog as a start finds it.
#[derive(Debug)]
pub(crate) struct FoundCatalog {
    /// What the metadata say; empty where they say nothing.
    known: Catalog,
    /// What the copy in the data directory says.
    copy: Catalog,
    /// What either knows.
    pub(crate) all: Catalog,
}

impl FoundCatalog {
    /// Reads both, and changes nothing.
    pub(crate) fn load(
        metadata: &dyn Metadata,
        fs: &dyn Fs,
        dir: &Path,
    ) -> Result<Self, StoreError> {
        let stored = metadata.get(CATALOG_KEY)?;
        let known = stored.map(|bytes| from_bytes(&bytes)).transpose()?.unwrap_or_default();
        let copy = catalog_copy::load(fs, dir)?.unwrap_or_default();
        let mut all = known.clone();
        all.join(&copy);
        Ok(Self { known, copy, all })
    }

    /// Brings both up to date, durably.
    pub(crate) fn save(
        self,
        metadata: &dyn Metadata,
        fs: &dyn Fs,
        dir: &Path,
    ) -> Result<Catalog, StoreError> {
        let Self { known, copy, all } = self;
        if known != all {
            save(metadata, &all)?;
        }
        if copy != all {
            catalog_copy::save(fs, dir, &all)?;
        }
        Ok(all)
    }
}

pub(crate) fn from_bytes(bytes: &[u8]) -> Result<Catalog, StoreError> {
    let damaged = |cause: String| StoreError::CorruptRecord { record: "catalog".to_owned(), cause };
    match bytes.split_first() {
        Some((&(CATALOG_VERSION | HORIZON_VERSION), json)) => {
            let catalog: Catalog =
                serde_json::from_slice(json).map_err(|cause| damaged(cause.to_string()))?;
            match catalog.check() {
                Ok(()) => Ok(catalog),
                Err((name, cause)) => Err(damaged(format!("the definition of `{name}`: {cause}"))),
            }
        }
        Some((version, _)) => Err(damaged(format!("unknown format version {version}"))),
        None => Err(damaged("the record is empty".to_owned())),
    }
}

pub(crate) fn to_bytes(catalog: &Catalog) -> Result<Vec<u8>, StoreError> {
    let mut bytes = vec![if catalog.has_horizon() { HORIZON_VERSION } else { CATALOG_VERSION }];
    serde_json::to_writer(&mut bytes, catalog).map_err(|cause| StoreError::CorruptRecord {
        record: "catalog".to_owned(),
        cause: cause.to_string(),
    })?;
    Ok(bytes)
}

pub(super) fn save(metadata: &dyn Metadata, catalog: &Catalog) -> Result<(), StoreError> {
    metadata.put(CATALOG_KEY, &to_bytes(catalog)?)?;
    Ok(metadata.flush()?)
}

/// A table's default TTL spans this many windows: few enough runs for a read, and what expires
/// together lies together.
const WINDOWS_A_TTL: u64 = 20;
/// The window of a table without a TTL, in milliseconds, and the longest: a day.
const LONGEST_WINDOW: u64 = 24 * 60 * SHORTEST_WINDOW;
/// A minute.
const SHORTEST_WINDOW: u64 = 60_000;
/// A young run of this many bytes of a hybrid tree goes down to its levels.
const HYBRID_RUN_BYTES: u64 = 256 << 20;
const HYBRID_FACTOR: u64 = 10;

pub(super) fn compaction_of(def: &TableDef) -> Compaction {
    let tiers = Tiers::default();
    match def.options.compaction {
        TableCompaction::Leveled => Compaction::default(),
        TableCompaction::SizeTiered => Compaction::SizeTiered(tiers),
        TableCompaction::TimeWindow => {
            let window = def.options.default_ttl_ms.map_or(LONGEST_WINDOW, |ttl| {
                (ttl / WINDOWS_A_TTL).clamp(SHORTEST_WINDOW, LONGEST_WINDOW)
            });
            Compaction::TimeWindow { window_ms: window, tiers }
        }
        TableCompaction::Hybrid => {
            Compaction::Hybrid { tiers, run_bytes: HYBRID_RUN_BYTES, factor: HYBRID_FACTOR }
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_types::catalog::Version;
    use meridian_types::{KeyspaceId, TableId, TableOptions};

    use super::*;

    fn compaction(compaction: TableCompaction, default_ttl_ms: Option<u64>) -> Compaction {
        let options = TableOptions { compaction, default_ttl_ms, ..TableOptions::default() };
        let (id, keyspace) = (TableId(1), KeyspaceId(1));
        let name = "ks.t".parse().unwrap();
        let (version, generation) = (Version::default(), 0);
        compaction_of(&TableDef { id, keyspace, name, options, version, generation })
    }

    #[test]
    fn a_window_is_a_twentieth_of_the_ttl_within_bounds() {
        for (ttl, expected) in [
            (None, LONGEST_WINDOW),
            (Some(1), SHORTEST_WINDOW),
            (Some(40 * SHORTEST_WINDOW), 2 * SHORTEST_WINDOW),
            (Some(u64::MAX), LONGEST_WINDOW),
        ] {
            match compaction(TableCompaction::TimeWindow, ttl) {
                Compaction::TimeWindow { window_ms, .. } => assert_eq!(window_ms, expected),
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(compaction(TableCompaction::Leveled, None), Compaction::default());
        let tiered = compaction(TableCompaction::SizeTiered, None);
        assert_eq!(tiered, Compaction::SizeTiered(Tiers::default()));
        assert!(matches!(compaction(TableCompaction::Hybrid, None), Compaction::Hybrid { .. }));
    }
}
