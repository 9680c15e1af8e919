//! The row cache: the current values of keys that were read, including their absence.
//!
//! An entry is valid from a seqno until now, so it also answers reads at a snapshot that is not
//! older than that. Two rules keep it exact:
//!
//! 1. A writer updates or removes the entry of each key before its batch becomes visible.
//! 2. A reader stores what it read only if no write of the key was numbered after the read began.
//!    Writers record their seqno in a small table indexed by hash; a collision only skips a fill.
//!
//! An ingest adds keys without a write, so an absence counts only until the tree's next one.
//!
//! A write never adds an entry, so bulk loads leave the cache alone. Eviction is S3-FIFO, and
//! depends only on the sequence of calls: shards are chosen by an unseeded hash.

mod evict;
mod ranges;
mod value;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quick_cache::unsync::Cache;
use quick_cache::{Equivalent, Weighter};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::batch::Op;
use crate::db::Db;
use crate::error::Error;
use crate::key::{Seqno, ValueKind};
use crate::read::get::merge;
use crate::table::cache::CacheStats;
use crate::tree::Tree;

pub use ranges::CachedScan;
use ranges::Classes;
use value::Value;

const SHARDS: usize = 32;
/// Write records per shard.
const SLOTS: usize = 64;
/// The cost of an entry besides its key and value: its slot, spare slots and allocation headers.
const OVERHEAD: usize = 200;
/// An entry may take one part in so many of its shard.
const ENTRY_SHARE: u64 = 8;
/// The largest value that is cached. It is copied under the lock of its shard.
const MAX_VALUE: usize = 256 << 10;
/// A merge operand removes a larger value from the cache, so that blind writes stay cheap.
const MAX_MERGED: usize = 4 << 10;

/// Returns the length of the head of a key: the prefix that it shares with the rest of its group.
/// Every key that starts with a head must have that head.
pub type HeadLen = fn(&[u8]) -> Option<usize>;

/// Most keys are inline, which saves a lookup one miss in the CPU's cache.
#[derive(PartialEq, Eq, Hash)]
struct Key(u32, SmallVec<u8, 48>);

/// A borrowed [`Key`], with the same hash.
#[derive(Hash)]
struct KeyRef<'a>(u32, &'a [u8]);

impl Equivalent<Key> for KeyRef<'_> {
    fn equivalent(&self, key: &Key) -> bool {
        self.0 == key.0 && *self.1 == *key.1
    }
}

struct Entry {
    /// The first seqno at which the entry is valid.
    from: Seqno,
    value: Option<Value>,
    /// For a head: the parts of its group that have no keys.
    empty: Classes,
    /// The tree's number of ingests when an absence was read.
    ingests: u32,
}

impl Entry {
    fn knows_value(&self, ingests: u32) -> bool {
        self.value.is_some() || self.ingests == ingests
    }
}

#[derive(Clone)]
struct Weight;

impl Weighter<Key, Entry> for Weight {
    fn weight(&self, key: &Key, entry: &Entry) -> u64 {
        (OVERHEAD + key.1.len() + entry.value.as_deref().map_or(0, <[u8]>::len)) as u64
    }
}

struct Shard {
    entries: Cache<Key, Entry, Weight>,
    /// The capacity before [`Db::scale_caches`].
    full_bytes: u64,
    /// The highest seqno written to any key of each slot.
    written: [Seqno; SLOTS],
    hits: u64,
    misses: u64,
}

fn new_entries(bytes: u64) -> Cache<Key, Entry, Weight> {
    Cache::with_weighter(bytes, Weight)
}

/// Whether a shard of this capacity takes an entry.
fn fits(capacity: u64, key: &[u8], value: Option<&[u8]>) -> bool {
    let bytes = value.map_or(0, <[u8]>::len);
    bytes <= MAX_VALUE && (OVERHEAD + key.len() + bytes) as u64 <= capacity / ENTRY_SHARE
}

impl Shard {
    fn count(&mut self, is_hit: bool) {
        *(if is_hit { &mut self.hits } else { &mut self.misses }) += 1;
    }
}

/// The row cache of a database.
pub(crate) struct RowCache {
    shards: Box<[Mutex<Shard>; SHARDS]>,
}

impl std::fmt::Debug for RowCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RowCache").finish_non_exhaustive()
    }
}

impl Default for RowCache {
    fn default() -> Self {
        let shard = |_| Shard {
            entries: new_entries(0),
            full_bytes: 0,
            written: [0; SLOTS],
            hits: 0,
            misses: 0,
        };
        Self { shards: Box::new(std::array::from_fn(shard).map(Mutex::new)) }
    }
}

/// Whether and how a tree uses the row cache.
#[derive(Default)]
pub(crate) struct Enrollment {
    /// The last seqno whose writer may have ignored the cache, and the tree's grouping of keys.
    since: OnceLock<(Seqno, HeadLen)>,
    ended: AtomicBool,
    ingests: AtomicU32,
}

impl Enrollment {
    /// Stops caching for good, because the tree can change without a write.
    pub(crate) fn end(&self) {
        self.ended.store(true, Ordering::SeqCst);
    }

    /// Call this once readers see the ingested keys.
    pub(crate) fn ingested(&self) {
        self.ingests.fetch_add(1, Ordering::SeqCst);
    }

    pub(crate) fn ingests(&self) -> u32 {
        self.ingests.load(Ordering::SeqCst)
    }

    pub(crate) fn view<'a>(&self, tree: &'a Tree, cache: &'a RowCache) -> Option<TreeCache<'a>> {
        let &(since, head_len) = self.since.get()?;
        let is_ended = self.ended.load(Ordering::SeqCst);
        (!is_ended).then_some(TreeCache { cache, tree, since, head_len, ingests: self.ingests() })
    }
}

/// The row cache as one tree sees it.
#[derive(Clone, Copy)]
pub(crate) struct TreeCache<'a> {
    cache: &'a RowCache,
    tree: &'a Tree,
    since: Seqno,
    head_len: HeadLen,
    ingests: u32,
}

impl<'a> TreeCache<'a> {
    /// Locks the shard of a key, and returns the key's slot in it.
    fn lock<'k>(&self, key: &'k [u8]) -> (MutexGuard<'a, Shard>, usize, KeyRef<'k>) {
        let tree = self.tree.id();
        let [shard, slot, ..] = xxh3_64_with_seed(key, tree.into()).to_le_bytes().map(usize::from);
        (self.cache.shards[shard % SHARDS].lock(), slot % SLOTS, KeyRef(tree, key))
    }

    /// The value of `key` at the visible seqno `at`: from the cache, or else from `read`, which must
    /// see every write up to `at`.
    pub(crate) fn get_or_read(
        &self,
        key: &[u8],
        at: Seqno,
        read: impl FnOnce() -> Result<Option<Bytes>, Error>,
    ) -> Result<Option<Bytes>, Error> {
        let (mut shard, slot, name) = self.lock(key);
        let entry =
            shard.entries.get(&name).filter(|it| it.from <= at && it.knows_value(self.ingests));
        let cached = entry.map(|entry| entry.value.as_ref().map(Value::to_bytes));
        shard.count(cached.is_some());
        let shard_lock = MutexGuard::mutex(&shard);
        drop(shard);
        if let Some(value) = cached {
            return Ok(value);
        }
        let value = read()?;
        let mut shard = shard_lock.lock();
        let from = shard.written[slot].max(self.since);
        if from <= at && fits(shard.entries.capacity(), key, value.as_deref()) {
            // A copy, because the value may be a slice of a whole block.
            let value = value.as_deref().map(Value::new);
            let entry = Entry { from, value, empty: Classes::NONE, ingests: self.ingests };
            shard.entries.insert(Key(name.0, SmallVec::from(key)), entry);
        }
        Ok(value)
    }

    /// Applies an operation that is not visible yet.
    pub(crate) fn write(&self, op: &Op<'_>, seqno: Seqno) {
        self.occupy_class(op.key, seqno);
        let (mut shard, slot, name) = self.lock(op.key);
        shard.written[slot] = shard.written[slot].max(seqno);
        let capacity = shard.entries.capacity();
        let Some(mut entry) = shard.entries.peek_mut(&name) else { return };
        let merged;
        // The new value, if it is known.
        let next = match op.kind {
            // A later write overtook this one, and may have merged into a value that lacks it.
            _ if entry.from > seqno => None,
            _ if !entry.knows_value(self.ingests) => None,
            ValueKind::Delete => Some(None),
            ValueKind::Put => Some(Some(op.value)),
            ValueKind::Merge => {
                let base = entry.value.as_deref();
                let is_small = base.map_or(0, <[u8]>::len) + op.value.len() <= MAX_MERGED;
                let run = || {
                    let base = base.map(Bytes::copy_from_slice);
                    let operand = [Bytes::copy_from_slice(op.value)];
                    merge(&self.tree.config_ref(), op.key, seqno, base.as_ref(), operand.iter())
                        .ok()
                };
                merged = is_small.then(run).flatten();
                merged.as_ref().map(Option::as_deref)
            }
        };
        let Some(value) = next.filter(|value| fits(capacity, op.key, *value)) else {
            drop(entry);
            return drop(shard.entries.remove(&name));
        };
        entry.from = seqno;
        Value::replace(&mut entry.value, value);
        drop(entry);
        // Growing an entry in place evicts nothing.
        if shard.entries.weight() > capacity {
            shard.entries.set_capacity(capacity);
        }
    }
}

impl Db {
    /// Empties the row cache and gives it a new size in bytes. It starts with 0, which caches
    /// nothing. Only the trees passed to [`Db::cache_rows`] use it.
    pub fn set_row_cache_bytes(&self, bytes: u64) {
        for shard in self.core.shared.rows.shards.iter() {
            let mut shard = shard.lock();
            shard.full_bytes = bytes / SHARDS as u64;
            shard.entries = new_entries(shard.full_bytes);
        }
    }

    /// Limits the row cache and the block cache to a percentage of their sizes, at most 100. They
    /// evict only what no longer fits.
    pub fn scale_caches(&self, percent: u64) {
        let percent = percent.min(100);
        self.core.cache.scale(percent);
        for mut shard in self.core.shared.rows.shards.iter().map(Mutex::lock) {
            let bytes = shard.full_bytes.saturating_mul(percent) / 100;
            shard.entries.set_capacity(bytes);
        }
    }

    /// Lets [`Tree::get`], [`Tree::get_latest`] and [`Tree::scan_cached`] use the row cache until the
    /// database is closed. Their results do not change. A second call for a tree has no effect.
    ///
    /// A tree stops using the cache when it gets a compaction filter or an ingest.
    ///
    /// # Errors
    /// The tree belongs to another database.
    pub fn cache_rows(&self, tree: &Tree, head_len: HeadLen) -> Result<(), Error> {
        if !tree.belongs_to(&self.core.shared) {
            return Err(Error::invalid(format!("{} belongs to another database", tree.name())));
        }
        // Under the commit lock, so that every writer with a higher seqno sees the enrollment.
        let queue = self.core.log.hold_writers();
        tree.enrollment().since.get_or_init(|| (queue.last(), head_len));
        Ok(())
    }

    /// The size and the counters of the row cache. Nothing is pinned in it.
    #[must_use]
    pub fn row_cache_stats(&self) -> CacheStats {
        let mut stats = CacheStats::default();
        for shard in self.core.shared.rows.shards.iter().map(Mutex::lock) {
            stats.bytes += shard.entries.weight();
            stats.capacity += shard.entries.capacity();
            stats.hits += shard.hits;
            stats.misses += shard.misses;
        }
        stats
    }
}

#[cfg(test)]
mod tests;
