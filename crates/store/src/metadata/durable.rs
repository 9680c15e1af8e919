//! The durable tier: an LSM database for the node state that must survive a power cut.
//!
//! A change is visible at once and durable after [`Durable::sync`]. When a sync fails on a full
//! disk, the change stays visible and the next successful sync covers it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use meridian_lsm::{
    Compression, Db, DbOptions, Error, OnDamage, SyncPolicy, Tree, TreeConfig, Workers, WriteBatch,
};
use meridian_vfs::Fs;
use parking_lot::Mutex;

use super::losses::{self, LostVotes, report_open};
use super::sync_marks::SyncMarks;
use super::{From, MetadataError, MetadataTree, REGISTERS_TREE, Visit};

/// Size of WAL segments and tables. Small files keep replay short and free space in small steps.
const FILE_BYTES: u64 = 16 << 20;

/// A queue is compacted when it takes twice the space of its live entries, plus this much.
const SLACK_BYTES: u64 = 4 << 20;

/// An upper bound on the space that an entry takes in a table, apart from its key and value.
const ENTRY_OVERHEAD: usize = 64;

#[derive(Debug)]
pub(crate) struct Durable {
    engine: Engine,
    lost_votes: LostVotes,
    marks: Mutex<SyncMarks>,
    memtable_bytes: usize,
    trees: Mutex<BTreeMap<String, Arc<DurableTree>>>,
    /// `None` in a simulation, where [`Self::maintain`] runs flushes and compactions.
    workers: Option<Workers>,
}

#[derive(Clone, Debug)]
struct Engine {
    db: Db,
    dir: PathBuf,
    /// The corrupt files that the next open will salvage.
    suspects: Arc<Mutex<BTreeSet<PathBuf>>>,
}

impl Engine {
    fn error(&self, op: &'static str, cause: Error) -> MetadataError {
        // A stall has only the text of its cause, which does not tell a full disk from a broken one.
        let cause = match cause {
            Error::Stalled { .. } => self.db.job_failure().unwrap_or(cause),
            cause => cause,
        };
        self.mark_corrupt(&cause);
        MetadataError::of_engine(&self.dir, op, &cause)
    }

    /// Returns the file, once it is marked. If marking fails, the next error tries again.
    fn mark_corrupt(&self, cause: &Error) -> Option<PathBuf> {
        let Error::Corruption { file, .. } = cause else { return None };
        let mut suspects = self.suspects.lock();
        if !suspects.contains(file) && self.db.suspect(file).ok()? {
            suspects.insert(file.clone());
        }
        suspects.get(file).cloned()
    }
}

impl Durable {
    pub(crate) fn open(
        fs: Arc<dyn Fs>,
        dir: &Path,
        memtable_bytes: usize,
    ) -> Result<Self, MetadataError> {
        let mut salvaged = BTreeSet::new();
        loop {
            let durable = Self::open_engine(Arc::clone(&fs), dir, memtable_bytes)?;
            // Opening a queue reads it, which finds its bad blocks.
            let read = durable.names().iter().try_for_each(|name| durable.tree(name).map(drop));
            let suspect = durable.engine.suspects.lock().first().cloned();
            if !suspect.is_some_and(|file| salvaged.insert(file)) {
                return read.map(|()| durable);
            }
        }
    }

    fn open_engine(
        fs: Arc<dyn Fs>,
        dir: &Path,
        memtable_bytes: usize,
    ) -> Result<Self, MetadataError> {
        let options = DbOptions {
            on_damage: OnDamage::OpenWithoutTables,
            sync: SyncPolicy::Os,
            block_cache_bytes: memtable_bytes as u64 / 2,
            memtable_total_bytes: memtable_bytes,
            wal_segment_bytes: FILE_BYTES,
            table_bytes: FILE_BYTES,
            subcompactions: 1,
            ..DbOptions::default()
        };
        let failed = |cause| MetadataError::of_engine(dir, "open it", &cause);
        let marks = SyncMarks::load(Arc::clone(&fs), dir);
        let accept = |found: &_| losses::accept(found).and_then(|()| marks.check(found));
        let opened = Db::open_if(fs, dir, options, Vec::new(), &accept);
        let (db, recovery) = report_open(opened).map_err(failed)?;
        for lost in &recovery.lost_tables {
            tracing::error!(%lost, "some hints, pending writes or Paxos votes are unreadable");
        }
        let lost_votes = LostVotes::of(recovery);
        if lost_votes.is_empty() {
            db.forget_lost().map_err(failed)?;
        }
        let engine = Engine { db, dir: dir.to_owned(), suspects: Arc::default() };
        Ok(Self {
            engine,
            lost_votes,
            marks: Mutex::new(marks),
            memtable_bytes,
            trees: Mutex::default(),
            workers: None,
        })
    }

    pub(crate) fn with_threads(self) -> Result<Self, MetadataError> {
        let Engine { db, dir, .. } = &self.engine;
        // Two, so that a long compaction never holds up a flush.
        let workers = Workers::start(db, 2)
            .map_err(|cause| MetadataError::failed(dir, "start its threads", cause))?;
        Ok(Self { workers: Some(workers), ..self })
    }

    pub(crate) fn tree(&self, name: &str) -> Result<Arc<DurableTree>, MetadataError> {
        let mut trees = self.trees.lock();
        if let Some(tree) = trees.get(name) {
            return Ok(Arc::clone(tree));
        }
        // Paxos state is overwritten in place and can be too large to scan at startup.
        let is_queue = name != REGISTERS_TREE;
        let config = TreeConfig {
            memtable_bytes: self.memtable_bytes / 2,
            // Without compression, the size on disk is comparable to the live bytes.
            compression: if is_queue { Compression::None } else { Compression::default() },
            ..TreeConfig::new(name)
        };
        let engine = self.engine.clone();
        let tree =
            engine.db.create_tree(config).map_err(|cause| engine.error("open a tree", cause))?;
        let lost = if is_queue { LostVotes::default() } else { self.lost_votes.clone() };
        let mut tree = DurableTree { engine, tree, lost, live_bytes: None };
        if is_queue {
            let sizes = tree.scan(Bound::Unbounded);
            let sizes = sizes.map(|entry| entry.map(|(key, value)| entry_bytes(&key, &value)));
            tree.live_bytes = Some(AtomicU64::new(sizes.sum::<Result<_, _>>()?));
        }
        Ok(Arc::clone(trees.entry(name.to_owned()).or_insert(Arc::new(tree))))
    }

    pub(crate) fn drop_tree(&self, name: &str) -> Result<(), MetadataError> {
        if self.trees.lock().remove(name).is_none() {
            return Ok(());
        }
        self.engine.db.drop_tree(name).map_err(|cause| self.engine.error("drop a tree", cause))
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.engine.db.trees()
    }

    /// Concurrent callers share one `fdatasync`.
    pub(crate) fn sync(&self) -> Result<(), MetadataError> {
        // This also keeps the next writes from waking the WAL thread.
        self.engine.db.expedite();
        self.engine.db.sync().map_err(|cause| self.engine.error("flush", cause))?;
        self.marks.lock().record(self.engine.db.durable_seqno());
        Ok(())
    }

    pub(crate) fn failure(&self) -> Option<String> {
        self.engine.db.poisoned().map(|cause| cause.to_string())
    }

    pub(crate) fn corrupt_file(&self) -> Option<PathBuf> {
        self.engine.mark_corrupt(&self.engine.db.job_failure()?)
    }

    /// Syncs, and frees the space of removed entries. Tombstones are too small to trigger the
    /// engine's own compactions, so a drained queue would keep its files.
    pub(crate) fn maintain(&self) -> Result<(), MetadataError> {
        let db = &self.engine.db;
        let failed = |cause| self.engine.error("compact", cause);
        self.sync()?;
        if self.workers.is_none() {
            db.finish_jobs().map_err(failed)?;
        }
        for stats in db.stats().trees {
            let live = self.trees.lock().get(&stats.name).and_then(|tree| tree.live_bytes());
            let tables: u64 = stats.levels.iter().map(|level| level.bytes).sum();
            if live.is_some_and(|live| tables + stats.memtable_bytes > 2 * live + SLACK_BYTES) {
                db.compact(&stats.name).map_err(failed)?;
            }
        }
        Ok(())
    }
}

fn entry_bytes(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + value.len() + ENTRY_OVERHEAD) as u64
}

/// One tree of the durable tier. Callers never change one key from two threads at once.
#[derive(Debug)]
pub(crate) struct DurableTree {
    engine: Engine,
    tree: Tree,
    lost: LostVotes,
    live_bytes: Option<AtomicU64>,
}

impl DurableTree {
    fn check_intact(&self, from: From<'_>, last: Option<&[u8]>) -> Result<(), MetadataError> {
        let failed = |cause| MetadataError::of_engine(&self.engine.dir, "read", &cause);
        self.lost.check(from, last).map_err(failed)
    }

    fn live_bytes(&self) -> Option<u64> {
        self.live_bytes.as_ref().map(|bytes| bytes.load(Ordering::Relaxed))
    }

    pub(crate) fn scan(
        &self,
        from: From<'_>,
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), MetadataError>> {
        let range = (from.map(Bytes::copy_from_slice), Bound::Unbounded);
        let entries = self.tree.scan(range, &self.engine.db.snapshot());
        entries.map(|entry| entry.map_err(|cause| self.engine.error("read", cause)))
    }

    fn replace(
        &self,
        key: &[u8],
        old: Option<&[u8]>,
        new: Option<&[u8]>,
    ) -> Result<(), MetadataError> {
        let mut batch = WriteBatch::new();
        match new {
            Some(value) => batch.put(&self.tree, key, value),
            None => batch.delete(&self.tree, key),
        }
        let db = &self.engine.db;
        let commit = db.write(batch).map_err(|cause| self.engine.error("write", cause))?;
        if let Some(live) = &self.live_bytes {
            live.fetch_add(new.map_or(0, |new| entry_bytes(key, new)), Ordering::Relaxed);
            live.fetch_sub(old.map_or(0, |old| entry_bytes(key, old)), Ordering::Relaxed);
        }
        if new.is_some() && self.live_bytes.is_some() {
            // Keeps the WAL buffer small while a queue goes unsynced. The change is visible
            // already, so the caller must count it; the next sync reports a failure.
            let _reported_by_sync = db.wait(&commit);
        }
        Ok(())
    }
}

impl MetadataTree for DurableTree {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, MetadataError> {
        self.check_intact(Bound::Included(key), Some(key))?;
        self.tree.get_latest(key).map_err(|cause| self.engine.error("read", cause))
    }

    fn insert(&self, key: &[u8], value: &[u8]) -> Result<(), MetadataError> {
        let old = if self.live_bytes.is_some() { self.get(key)? } else { None };
        self.replace(key, old.as_deref(), Some(value))
    }

    fn remove(&self, key: &[u8]) -> Result<Option<usize>, MetadataError> {
        let Some(old) = self.get(key)? else { return Ok(None) };
        self.replace(key, Some(&old), None)?;
        Ok(Some(old.len()))
    }

    fn visit(&self, from: From<'_>, visit: Visit<'_>) -> Result<(), MetadataError> {
        for entry in self.scan(from) {
            let (key, value) = entry?;
            self.check_intact(from, Some(&key))?;
            if !visit(&key, &value) {
                return Ok(());
            }
        }
        self.check_intact(from, None)
    }

    fn last_key(&self) -> Result<Option<Bytes>, MetadataError> {
        let all = (Bound::Unbounded, Bound::Unbounded);
        let last = self.tree.scan_rev(all, &self.engine.db.snapshot()).next().transpose();
        Ok(last.map_err(|cause| self.engine.error("read", cause))?.map(|(key, _)| key))
    }
}
