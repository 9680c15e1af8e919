//! `CATALOG`: a copy of the catalog in the data directory.
//!
//! Rows say which table they are of, and only the catalog says what that is. Where the metadata are
//! lost the copy still does, so that a loss among the rows can be made good then too (rule 10), and
//! a node alone has its tables back. `docs/formats/store.md` describes it.
//!
//! INVARIANT: it is replaced after the metadata have the definitions, and before anybody sees them.
//! It may be older than the metadata, and is joined with them: definitions are a lattice.

use std::path::{Path, PathBuf};

use meridian_types::Catalog;
use meridian_vfs::{Fs, read_all};
use xxhash_rust::xxh3::xxh3_64;

use super::catalog::{from_bytes, to_bytes};
use crate::error::StoreError;

const MAGIC: &[u8; 8] = b"MRDNCAT\x01";

fn path(dir: &Path) -> PathBuf {
    dir.join("CATALOG")
}

/// What the copy says; `None` where it is missing or does not read as it was written. It is only a
/// copy: a start goes on without.
pub(crate) fn load(fs: &dyn Fs, dir: &Path) -> Result<Option<Catalog>, StoreError> {
    let path = path(dir);
    if !fs.exists(&path).map_err(meridian_lsm::Error::from)? {
        return Ok(None);
    }
    let copy = decode(&read_all(fs, &path).map_err(meridian_lsm::Error::from)?);
    if copy.is_none() {
        tracing::warn!(
            file = %path.display(),
            "the backup copy of the catalog is corrupt; rewriting it"
        );
    }
    Ok(copy)
}

/// Puts the copy in place, durably.
pub(crate) fn save(fs: &dyn Fs, dir: &Path, catalog: &Catalog) -> Result<(), StoreError> {
    let bytes = encode(catalog)?;
    let put = || {
        let new = dir.join("CATALOG.new");
        let file = fs.create(&new)?;
        file.append(&bytes)?;
        file.sync_data()?;
        fs.rename(&new, &path(dir))?;
        fs.sync_dir(dir)
    };
    Ok(put().map_err(meridian_lsm::Error::from)?)
}

pub(crate) fn encode(catalog: &Catalog) -> Result<Vec<u8>, StoreError> {
    let record = to_bytes(catalog)?;
    let mut bytes = MAGIC.to_vec();
    bytes.extend_from_slice(&xxh3_64(&record).to_be_bytes());
    bytes.extend_from_slice(&record);
    Ok(bytes)
}

pub(crate) fn decode(bytes: &[u8]) -> Option<Catalog> {
    let (digest, record) = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
    let is_whole = xxh3_64(record) == u64::from_be_bytes(*digest);
    is_whole.then(|| from_bytes(record).ok()).flatten()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use meridian_types::catalog::Version;
    use meridian_vfs::MemFs;
    use proptest::prelude::*;

    use super::*;

    fn catalog() -> Catalog {
        let mut catalog = Catalog::default();
        let replication = BTreeMap::from([("us".to_owned(), 3)]);
        catalog.create_keyspace("ks", replication, Version::default()).unwrap();
        catalog
    }

    #[test]
    fn golden_bytes() {
        let stored = b"MRDNCAT\x01Uw\xe9h\xa6}s5\x01\
            {\"keyspaces\":{\"ks\":{\"id\":762448722,\"name\":\"ks\",\"replication\":{\"us\":3},\
            \"version\":{\"stamp\":0,\"node\":0}}},\"tables\":{}}";
        assert_eq!(encode(&catalog()).unwrap(), stored);
        assert_eq!(decode(stored), Some(catalog()));
    }

    #[test]
    fn a_drop_horizon_needs_version_2() {
        let stored = b"\x02{\"keyspaces\":{},\"tables\":{},\"dropped\":{\"ks.t\":7},\
            \"table_horizon\":{\"floor\":2,\"start\":6,\"ids\":{\"99\":6}}}";
        let catalog = from_bytes(stored).unwrap();
        assert_eq!(catalog.times_dropped(&"ks.other".parse().unwrap()), 2);
        assert!(catalog.dropped_tables().eq([meridian_types::TableId(99)]));
        assert_eq!(to_bytes(&catalog).unwrap(), stored);
    }

    #[test]
    fn what_is_saved_is_there_and_what_is_damaged_is_missing() {
        let (fs, dir) = (MemFs::new(), Path::new("/d"));
        fs.create_dir_all(dir).unwrap();
        assert_eq!(load(&fs, dir).unwrap(), None);
        save(&fs, dir, &Catalog::default()).unwrap();
        save(&fs, dir, &catalog()).unwrap();
        assert_eq!(load(&fs, dir).unwrap(), Some(catalog()));
        fs.flip_bit(&path(dir), 8 * 40).unwrap();
        assert_eq!(load(&fs, dir).unwrap(), None);
    }

    proptest! {
        #[test]
        fn damage_is_noticed(at: usize, flip in 1u8..) {
            let mut damaged = encode(&catalog()).unwrap();
            let at = at % damaged.len();
            damaged[at] ^= flip;
            prop_assert_eq!(decode(&damaged), None);
            prop_assert_eq!(decode(&damaged[..at]), None);
        }
    }
}
