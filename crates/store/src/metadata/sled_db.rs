//! Adapts `sled` to [`MetadataTrees`].

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::{From, MetadataError, MetadataTree, MetadataTrees, Visit};

/// Size of the page cache. `sled` evicts lazily and can exceed it by far.
pub(super) const SLED_CACHE_BYTES: u64 = 4 << 20;

/// How often `sled` passes its changes to the operating system, in milliseconds.
const SLED_FLUSH_MS: u64 = 500;

/// A database or a tree, with its directory for error messages.
pub(crate) struct Sled<T> {
    inner: T,
    dir: PathBuf,
}

impl<T> std::fmt::Debug for Sled<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The derived form would print every entry.
        f.debug_struct("Sled").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl<T> Sled<T> {
    fn check<R>(&self, op: &'static str, result: sled::Result<R>) -> Result<R, MetadataError> {
        result.map_err(|cause| MetadataError::failed(&self.dir, op, cause))
    }
}

pub(crate) fn open(dir: &Path) -> Result<Sled<sled::Db>, MetadataError> {
    let config = sled::Config::new()
        .path(dir)
        .cache_capacity(SLED_CACHE_BYTES)
        .flush_every_ms(Some(SLED_FLUSH_MS));
    let inner = config.open().map_err(|cause| MetadataError::failed(dir, "open it", cause))?;
    Ok(Sled { inner, dir: dir.to_owned() })
}

impl MetadataTree for Sled<sled::Tree> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MetadataError> {
        Ok(self.check("read", self.inner.get(key))?.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn insert(&self, key: &[u8], value: &[u8]) -> Result<(), MetadataError> {
        self.check("write", self.inner.insert(key, value)).map(|_old| ())
    }

    fn remove(&self, key: &[u8]) -> Result<Option<usize>, MetadataError> {
        Ok(self.check("remove", self.inner.remove(key))?.map(|old| old.len()))
    }

    fn visit(&self, from: From<'_>, visit: Visit<'_>) -> Result<(), MetadataError> {
        for entry in self.inner.range::<&[u8], _>((from, From::Unbounded)) {
            let (key, value) = self.check("read", entry)?;
            if !visit(&key, &value) {
                break;
            }
        }
        Ok(())
    }

    fn last_key(&self) -> Result<Option<Bytes>, MetadataError> {
        Ok(self.check("read", self.inner.last())?.map(|(key, _)| Bytes::copy_from_slice(&key)))
    }
}

impl MetadataTrees for Sled<sled::Db> {
    fn tree(&self, name: &str) -> Result<Arc<dyn MetadataTree>, MetadataError> {
        let inner = self.check("open a tree", self.inner.open_tree(name))?;
        Ok(Arc::new(Sled { inner, dir: self.dir.clone() }))
    }

    fn names(&self) -> Result<Vec<String>, MetadataError> {
        let names = self.inner.tree_names();
        Ok(names.iter().map(|name| String::from_utf8_lossy(name).into_owned()).collect())
    }

    fn flush(&self) -> Result<(), MetadataError> {
        self.check("flush", self.inner.flush()).map(|_bytes| ())
    }
}
