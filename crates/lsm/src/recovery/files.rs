//! Opens the files that the manifest lists, and finds those that it does not.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use meridian_vfs::Fs;

use super::salvage::Salvage;
use crate::blob;
use crate::blob::format::BlobRecord;
use crate::blob::reader::BlobFile;
use crate::error::Error;
use crate::table::cache::BlockCache;
use crate::table::format;
use crate::table::reader::{Garbage, Table};
use crate::version::edit::TableRecord;
use crate::version::levels::Version;
use crate::version::manifest;
use crate::version::state::{State, TreeState};

#[derive(Clone, Copy)]
pub(crate) struct Opener<'a> {
    pub(crate) fs: &'a dyn Fs,
    pub(crate) dir: &'a Path,
    pub(crate) cache: &'a Arc<BlockCache>,
    pub(crate) garbage: &'a Arc<Garbage>,
    /// Whether to check a file completely.
    pub(crate) is_suspect: &'a dyn Fn(&Path) -> bool,
    /// Otherwise a damaged file is an error.
    pub(crate) salvages: bool,
}

impl Opener<'_> {
    /// The intact tables of a tree, and what can be saved of the others. Changes nothing.
    pub(crate) fn tree(&self, tree: &TreeState) -> Result<(Version, Vec<Salvage>), Error> {
        let contradicted = |what| Error::corruption(manifest::path(self.dir), 0, what);
        let (mut blobs, mut damaged) = (BTreeMap::new(), BTreeMap::new());
        for record in tree.blobs.values() {
            match self.blob(record) {
                Ok(file) => drop(blobs.insert(record.id, file)),
                Err(cause) => drop(damaged.insert(record.id, self.tolerate(cause)?)),
            }
        }
        let (mut tables, mut salvages) = (Vec::new(), Vec::new());
        for record in tree.tables.values() {
            let files = record.blobs.iter().map(|share| share.file);
            let bad_blobs: Vec<u64> = files.filter(|id| damaged.contains_key(id)).collect();
            let why = match (self.table(record), bad_blobs.first()) {
                (Err(cause), _) => self.tolerate(cause)?,
                (Ok(_), Some(blob)) => damaged[blob].clone(),
                (Ok(table), None) => {
                    tree.check_flushed(record.id, table.flushed()).map_err(contradicted)?;
                    tables.push((usize::from(record.level), Arc::new(table.with_blobs(&blobs)?)));
                    continue;
                }
            };
            let table = (&tree.record, record);
            salvages.push(Salvage::plan(self.fs, self.dir, table, &bad_blobs, why)?);
        }
        let version = Version::empty().with(&[], &tables);
        version.check().map_err(contradicted)?;
        Ok((version, salvages))
    }

    fn tolerate(&self, cause: Error) -> Result<String, Error> {
        if self.salvages && cause.is_corruption() { Ok(cause.to_string()) } else { Err(cause) }
    }

    fn table(&self, record: &TableRecord) -> Result<Table, Error> {
        let (cache, garbage) = (self.cache.clone(), self.garbage.clone());
        let opened = Table::open(self.fs, self.dir, record.clone(), cache, garbage)?;
        if (self.is_suspect)(&format::path(self.dir, record.id)) {
            opened.verify()?;
        }
        Ok(opened)
    }

    fn blob(&self, record: &BlobRecord) -> Result<Arc<BlobFile>, Error> {
        let opened = BlobFile::open(self.fs, self.dir, *record, self.garbage.clone())?;
        if (self.is_suspect)(&blob::format::path(self.dir, record.id)) {
            // Not by its digest: a rebuilt manifest has the digest of the file as it was found.
            opened.each(&mut |_offset, _header, _key| {})?;
        }
        opened.mark_installed();
        Ok(Arc::new(opened.with_cache(self.cache.clone())))
    }
}

/// How the SSTables and blob files of a directory differ from a manifest.
pub(crate) struct Inventory {
    pub(crate) missing: BTreeSet<u64>,
    pub(crate) unlisted: Vec<PathBuf>,
    /// An id that no file has had.
    pub(crate) next_id: u64,
}

impl Inventory {
    pub(crate) fn take(fs: &dyn Fs, dir: &Path, state: &State) -> Result<Self, Error> {
        let listed = state.trees.values().flat_map(|it| it.tables.keys().chain(it.blobs.keys()));
        let mut missing: BTreeSet<u64> = listed.copied().collect();
        let (listed, mut unlisted, mut next_id) = (missing.clone(), Vec::new(), state.next_table);
        for name in fs.list(dir)? {
            if let Some(id) = format::id_of(&name).or_else(|| blob::format::id_of(&name)) {
                next_id = next_id.max(id.saturating_add(1));
                missing.remove(&id);
                if !listed.contains(&id) {
                    unlisted.push(dir.join(name));
                }
            }
        }
        Ok(Self { missing, unlisted, next_id })
    }
}
