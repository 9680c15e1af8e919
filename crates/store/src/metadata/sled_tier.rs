//! The `sled` tier: the metadata and a bounded amount of ordinary hints.
//!
//! `sled` 0.34 does not survive a power cut reliably, refuses all writes after one I/O error and
//! rarely shrinks. The remedy for all three is to delete the database and create a new one. The
//! metadata is restored from the durable tier, and anti-entropy replaces the hints.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use meridian_vfs::{Fs, StdFs};

use super::{
    HINT_TREE_PREFIX, META_TREE, MemMetadata, MetadataError, MetadataTree, MetadataTrees, Usage,
    remove_dir, scan_tree, sled_db,
};

/// The largest hint in `sled`, which reads and rewrites pages of up to 16 entries as a whole.
const MAX_HINT_BYTES: usize = 4 << 10;

/// Estimated memory of an entry in `sled`, apart from its key and value.
const ENTRY_OVERHEAD: u64 = 256;

/// A database that has taken this many bytes of hints is replaced once it holds none.
const RECREATE_AFTER_BYTES: u64 = 1 << 20;

/// With less free disk space `sled` gets no new hints, because a failed write loses the old ones.
const MIN_FREE_BYTES: u64 = 8 << 20;

/// How long recovery may take before the database counts as damaged.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug)]
pub(super) enum Location {
    Directory(PathBuf),
    /// For simulations: `sled` runs only on real files and threads.
    Memory(MemMetadata),
}

impl Location {
    fn has_space(&self) -> bool {
        let Self::Directory(dir) = self else { return true };
        let disk = dir.parent().and_then(|parent| StdFs::new().room(parent));
        disk.is_none_or(|disk| disk.free >= MIN_FREE_BYTES)
    }

    fn open(&self, metadata: Vec<(Bytes, Bytes)>) -> Result<Database, MetadataError> {
        let dir = match self {
            Self::Memory(memory) => return Database::recover(Box::new(memory.clone()), metadata),
            Self::Directory(dir) => dir,
        };
        // A separate thread contains a panic or an endless loop on damaged files.
        let ((sender, receiver), path) = (mpsc::sync_channel(1), dir.clone());
        let recover = move || Database::recover(Box::new(sled_db::open(&path)?), metadata);
        std::thread::Builder::new()
            .name("sled-recovery".to_owned())
            .spawn(move || drop(sender.send(recover())))
            .map_err(|cause| MetadataError::failed(dir, "start a thread", cause))?;
        let recovered = receiver.recv_timeout(RECOVERY_TIMEOUT);
        recovered.map_err(|cause| MetadataError::failed(dir, "finish recovery", cause))?
    }

    fn delete(&self) -> Result<(), MetadataError> {
        match self {
            Self::Directory(dir) => remove_dir(dir)?,
            Self::Memory(memory) => memory.clear(),
        }
        Ok(())
    }
}

#[derive(Debug)]
struct Database {
    trees: Box<dyn MetadataTrees>,
    hints: BTreeMap<String, Usage>,
    written_bytes: u64,
}

impl Database {
    /// Restores the metadata and reads every hint, so that damage shows now.
    fn recover(
        trees: Box<dyn MetadataTrees>,
        metadata: Vec<(Bytes, Bytes)>,
    ) -> Result<Self, MetadataError> {
        let meta = trees.tree(META_TREE)?;
        let mut stale: BTreeMap<Bytes, Bytes> = scan_tree(&*meta, b"")?.into_iter().collect();
        for (key, value) in metadata {
            if stale.remove(&key).as_ref() != Some(&value) {
                meta.insert(&key, &value)?;
            }
        }
        for key in stale.keys() {
            meta.remove(key)?;
        }
        let mut hints = BTreeMap::<String, Usage>::new();
        for name in trees.names()?.into_iter().filter(|name| name.starts_with(HINT_TREE_PREFIX)) {
            let tree = trees.tree(&name)?;
            let usage = hints.entry(name).or_default();
            tree.visit(Bound::Unbounded, &mut |key, value| {
                usage.entries += 1;
                usage.bytes += (key.len() + value.len()) as u64;
                true
            })?;
        }
        // How much earlier processes wrote is unknown.
        let written_bytes = if hints.is_empty() { 0 } else { RECREATE_AFTER_BYTES };
        Ok(Self { trees, hints, written_bytes })
    }

    fn memory(&self) -> u64 {
        self.hints.values().map(|usage| usage.bytes + usage.entries * ENTRY_OVERHEAD).sum()
    }
}

#[derive(Debug)]
pub(super) struct SledTier {
    location: Location,
    /// `None` from a failure until [`Self::maintain`] has created a new database.
    database: Option<Database>,
    memory_limit: u64,
    /// Hints that were deleted with a failed database, by tree.
    lost: Vec<(String, Usage)>,
}

impl SledTier {
    /// Fails only if `backup`, the durable copy of the metadata, cannot be read.
    pub(super) fn open(
        location: Location,
        backup: &dyn MetadataTree,
        memory_limit: u64,
    ) -> Result<Self, MetadataError> {
        let opened = location.open(scan_tree(backup, b"")?);
        let mut tier = Self { location, database: None, memory_limit, lost: Vec::new() };
        match opened {
            Ok(database) => tier.database = Some(database),
            Err(error) => tier.fail(&error.to_string()),
        }
        tier.maintain(backup)?;
        Ok(tier)
    }

    /// Replaces a database that has failed, or that holds only the garbage of delivered hints.
    pub(super) fn maintain(&mut self, backup: &dyn MetadataTree) -> Result<(), MetadataError> {
        let is_spent = |db: &Database| db.written_bytes >= RECREATE_AFTER_BYTES && db.memory() == 0;
        if !self.database.as_ref().is_none_or(is_spent) {
            return Ok(());
        }
        self.close();
        let metadata = scan_tree(backup, b"")?;
        let create =
            |()| self.location.has_space().then(|| self.location.open(metadata)).transpose();
        match self.location.delete().and_then(create) {
            Ok(database) => self.database = database,
            Err(error) => tracing::warn!(%error, "cannot create the sled database; will retry"),
        }
        Ok(())
    }

    fn close(&mut self) {
        if let Some(Database { trees, hints, .. }) = self.database.take() {
            self.lost.extend(hints.into_iter().filter(|(_, usage)| usage.entries > 0));
            // `sled` panics when its final sync fails.
            drop(catch_unwind(AssertUnwindSafe(|| drop(trees))));
        }
    }

    fn fail(&mut self, error: &str) {
        tracing::warn!(
            error,
            "the sled database failed and will be recreated; anti-entropy replaces its hints"
        );
        self.close();
    }

    fn run<T>(
        &mut self,
        call: impl FnOnce(&mut Database) -> Result<T, MetadataError>,
    ) -> Option<T> {
        let database = self.database.as_mut()?;
        match catch_unwind(AssertUnwindSafe(|| call(database))) {
            Ok(Ok(result)) => return Some(result),
            Ok(Err(error)) => self.fail(&error.to_string()),
            Err(_panic) => self.fail("sled panicked"),
        }
        None
    }

    /// Runs `call` on a tree. Returns `None` if the tree does not exist or the database has failed.
    pub(super) fn with_tree<T>(
        &mut self,
        name: &str,
        call: impl FnOnce(&dyn MetadataTree) -> Result<T, MetadataError>,
    ) -> Option<T> {
        if name != META_TREE && !self.database.as_ref()?.hints.contains_key(name) {
            return None;
        }
        self.run(|database| call(&*database.trees.tree(name)?))
    }

    /// Stores a new hint if it fits; returns whether it did.
    pub(super) fn offer_hint(&mut self, name: &str, key: &[u8], value: &[u8]) -> bool {
        let bytes = (key.len() + value.len()) as u64;
        let fits = |db: &Database| db.memory() + bytes + ENTRY_OVERHEAD <= self.memory_limit;
        let accepts = value.len() <= MAX_HINT_BYTES
            && self.database.as_ref().is_some_and(fits)
            && self.location.has_space();
        let insert = |database: &mut Database| {
            database.trees.tree(name)?.insert(key, value)?;
            database.written_bytes += bytes;
            let usage = database.hints.entry(name.to_owned()).or_default();
            usage.entries += 1;
            usage.bytes += bytes;
            Ok(())
        };
        accepts && self.run(insert).is_some()
    }

    /// Removes a hint; returns the length of its value if this tier had it.
    pub(super) fn remove_hint(&mut self, name: &str, key: &[u8]) -> Option<usize> {
        let len = self.with_tree(name, |tree| tree.remove(key))??;
        let usage = self.database.as_mut()?.hints.get_mut(name)?;
        usage.entries = usage.entries.saturating_sub(1);
        usage.bytes = usage.bytes.saturating_sub((key.len() + len) as u64);
        Some(len)
    }

    pub(super) fn hint_trees(&self) -> impl Iterator<Item = String> {
        self.database.iter().flat_map(|database| database.hints.keys().cloned())
    }

    pub(super) fn flush(&mut self) {
        self.run(|database| database.trees.flush());
    }

    pub(super) fn take_lost(&mut self) -> Vec<(String, Usage)> {
        std::mem::take(&mut self.lost)
    }
}
