//! The catalog: kept in the metadata, with a copy beside the rows, turned into trees.
//!
//! INVARIANT: a definition is durable in the metadata before its tree exists, and its tree exists
//! before anybody sees the definition.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use meridian_lsm::{Blobs, Compaction, Compression, Tiers, TreeConfig};
use meridian_types::{
    Catalog, Compaction as TableCompaction, Compression as TableCompression, TableDef,
    TableSettings,
};
use meridian_vfs::Fs;

use super::view::{Table, View};
use super::{catalog_copy, dropped};
use crate::error::StoreError;
use crate::format::merge_operators::{RowMerge, SharedPolicy};
use crate::format::{key, records};
use crate::meta::metadata::Metadata;
use crate::options::ZSTD_LEVEL;
use crate::store::{Inner, Store};
use crate::vnode::locks::Vnodes;

const CATALOG_KEY: &[u8] = b"store/catalog";
/// The first byte of the record; JSON follows.
const CATALOG_VERSION: u8 = 1;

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
        Some((&CATALOG_VERSION, json)) => {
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
    let mut bytes = vec![CATALOG_VERSION];
    serde_json::to_writer(&mut bytes, catalog).map_err(|cause| StoreError::CorruptRecord {
        record: "catalog".to_owned(),
        cause: cause.to_string(),
    })?;
    Ok(bytes)
}

fn save(metadata: &dyn Metadata, catalog: &Catalog) -> Result<(), StoreError> {
    metadata.put(CATALOG_KEY, &to_bytes(catalog)?)?;
    Ok(metadata.flush()?)
}

impl Store {
    /// Takes the definitions of another catalog that are new here; whether there were any. Durable,
    /// with trees for new tables, when it returns.
    ///
    /// # Errors
    /// Metadata or storage refuse. Nobody sees the new definitions then; joining again is harmless.
    pub fn join_catalog(&self, other: &Catalog) -> Result<bool, StoreError> {
        let _change = self.inner.catalog_change.lock();
        self.inner.check_open()?;
        let mut catalog = Catalog::clone(&self.inner.view().catalog);
        if !catalog.join(other) {
            return Ok(false);
        }
        save(&*self.inner.metadata, &catalog)?;
        catalog_copy::save(&*self.inner.fs, &self.inner.dir, &catalog)?;
        self.inner.install(Arc::new(catalog))?;
        Ok(true)
    }
}

impl Inner {
    /// Creates what the catalog needs and shows it. To be called by one thread at a time.
    pub(crate) fn install(&self, catalog: Arc<Catalog>) -> Result<(), StoreError> {
        let before = self.view.load_full();
        let mut keyspaces = before.keyspaces.clone();
        let mut dropped_keyspaces = before.dropped_keyspaces.clone();
        dropped_keyspaces
            .extend(keyspaces.extract_if(.., |id, _| catalog.is_dropped_keyspace(*id)));
        for def in catalog.keyspaces_in_use().into_values() {
            let new = || Arc::new(Vnodes::new(def.id, self.count, self.floor, self.fs.clone()));
            keyspaces.entry(def.id).or_insert_with(new);
        }
        let mut tables = BTreeMap::new();
        for def in catalog.tables_in_use().into_values() {
            // The keyspace of a table may arrive after it.
            let Some(vnodes) = keyspaces.get(&def.keyspace) else { continue };
            let (known, settings) = (before.tables.get(&def.id), catalog.table_settings(&def.name));
            let table = match known.filter(|it| *it.def == *def && it.settings == settings) {
                Some(table) => table.clone(),
                None => Arc::new(self.table(def, settings, known, vnodes.clone())?),
            };
            tables.insert(def.id, table);
        }
        let dropped = catalog.dropped_tables().filter(|id| !tables.contains_key(id)).collect();
        let multi_dc = (catalog.keyspaces())
            .filter(|it| it.replicas().values().filter(|n| **n > 0).count() > 1)
            .map(|it| it.id)
            .collect();
        let view = View {
            catalog: catalog.clone(),
            tables,
            dropped,
            keyspaces,
            multi_dc,
            dropped_keyspaces,
        };
        self.view.store(Arc::new(view));
        // Nobody finds them any more.
        dropped::remove(&self.db, &catalog)
    }

    fn table(
        &self,
        def: &TableDef,
        settings: TableSettings,
        before: Option<&Arc<Table>>,
        vnodes: Arc<Vnodes>,
    ) -> Result<Table, StoreError> {
        let policy = match before {
            Some(table) => table.policy.clone(),
            None => SharedPolicy::new(def.options.policy),
        };
        let defaults = TreeConfig::new(records::tree_name(def.id));
        let blobs = |threshold| Blobs { threshold, ..Blobs::default() };
        let config = TreeConfig {
            memtable_bytes: settings
                .bytes(TableSettings::MEMTABLE_SIZE)
                .unwrap_or(self.memtable_bytes),
            block_bytes: settings.bytes(TableSettings::BLOCK_SIZE).unwrap_or(defaults.block_bytes),
            blobs: settings.bytes(TableSettings::BLOB_THRESHOLD).map(blobs),
            compression: match def.options.compression {
                TableCompression::None => Compression::None,
                TableCompression::Lz4 => Compression::Lz4,
                TableCompression::Snappy => Compression::Snappy,
                TableCompression::Zstd => Compression::Zstd(ZSTD_LEVEL),
            },
            compaction: compaction_of(def),
            ..defaults.with_merge(Arc::new(RowMerge::new(policy.clone())))
        };
        let tree = self.db.create_tree(config)?;
        self.db.cache_rows(&tree, key::head_len)?;
        policy.set(def.options.policy);
        Ok(Table { def: Arc::new(def.clone()), settings, tree, policy, vnodes })
    }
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

fn compaction_of(def: &TableDef) -> Compaction {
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
