//! The newest data of a tree: an arena skip list that many threads write and read at once.
//!
//! A memtable is *active* until the commit lock seals it; writers that took it before go on
//! inserting, so it is complete only when everything numbered up to its seal is visible.

use std::ops::{ControlFlow, RangeInclusive};
use std::sync::{Arc, OnceLock};

use crate::key::{Seqno, ValueKind, seek_tag};
use crate::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

mod arena;
mod chain;
mod cursor;
mod filter;
mod fingers;
mod overwrites;
mod skip_list;
mod supply;
mod unsorted;

use chain::Chain;
pub(crate) use cursor::MemCursor;
use filter::KeyFilter;
use overwrites::OverwriteBuffer;
use skip_list::{NodeRef, SkipList};
pub(crate) use supply::Supply;
use unsorted::UnsortedPuts;

/// No WAL segment: the memtable is empty.
pub(crate) const NO_SEGMENT: u64 = u64::MAX;

/// A smaller skip list stays in the CPU's cache, and needs no filter.
const MIN_FILTERED_ENTRIES: usize = 1_024;

/// A memtable. Its numbers are set under the commit lock and read anywhere.
pub(crate) struct Memtable {
    list: SkipList,
    overwrites: OnceLock<OverwriteBuffer>,
    unsorted: OnceLock<UnsortedPuts>,
    filter: OnceLock<KeyFilter>,
    /// The number of its predecessors.
    pub(crate) number: usize,
    entries: AtomicUsize,
    deletes: AtomicU64,
    /// The oldest WAL segment that may hold an entry of it.
    wal_floor: AtomicU64,
    /// The seqno of its first write, or of a little earlier one in the same batch.
    first: AtomicU64,
    /// The last seqno numbered before it was sealed; 0 while active.
    seal: AtomicU64,
}

impl Memtable {
    /// An empty one.
    pub(crate) fn new(supply: Arc<Supply>) -> Self {
        Self {
            list: SkipList::new(supply),
            overwrites: OnceLock::new(),
            unsorted: OnceLock::new(),
            filter: OnceLock::new(),
            number: 0,
            entries: AtomicUsize::new(0),
            deletes: AtomicU64::new(0),
            wal_floor: AtomicU64::new(NO_SEGMENT),
            first: AtomicU64::new(Seqno::MAX),
            seal: AtomicU64::new(0),
        }
    }

    /// The empty memtable that follows this one. Its filter is sized by this one's entries, so a tree
    /// that is rarely written spends no memory on a filter.
    pub(crate) fn successor(&self, supply: Arc<Supply>) -> Self {
        let entries = self.entries();
        let next = Self { number: self.number + 1, ..Self::new(supply.clone()) };
        match (self.overwrites.get(), self.unsorted.get()) {
            // Most entries never reach the list, so their number would oversize a filter.
            (Some(buffer), _) => next.buffer_overwrites(buffer.first_bytes, supply),
            (None, Some(puts)) => next.defer_sorting(puts.expected, supply),
            (None, None) => next.expect_entries(entries),
        }
        next
    }

    /// Gives it a filter, if so many entries need one. Nothing may insert meanwhile.
    fn expect_entries(&self, entries: usize) {
        if entries >= MIN_FILTERED_ENTRIES && self.overwrites.get().is_none() {
            self.filter.get_or_init(|| {
                let filter = KeyFilter::new(entries);
                let nodes = std::iter::successors(self.list.first(), |node| self.list.next(*node));
                nodes.for_each(|node| filter.add(node.key()));
                filter
            });
        }
    }

    /// Gives this memtable and its successors an [`OverwriteBuffer`].
    pub(crate) fn buffer_overwrites(&self, first_bytes: &'static [u8], supply: Arc<Supply>) {
        self.overwrites.get_or_init(|| OverwriteBuffer::new(first_bytes, supply));
    }

    /// Gives this memtable and its successors [`UnsortedPuts`], and a filter for so many entries.
    pub(crate) fn defer_sorting(&self, entries: usize, supply: Arc<Supply>) {
        self.expect_entries(entries);
        self.unsorted.get_or_init(|| UnsortedPuts::new(entries, supply));
    }

    /// Makes the list complete for the keys that start with these bytes.
    fn prepare_scan(&self, first_bytes: &RangeInclusive<u8>) {
        self.unsorted.get().into_iter().for_each(|puts| puts.sort_all(&self.list));
        self.drain_overwrites(first_bytes);
    }

    fn drain_overwrites(&self, first_bytes: &RangeInclusive<u8>) {
        if let Some(buffer) = self.overwrites.get() {
            buffer.drain(first_bytes, &self.list);
        }
    }

    /// Real bytes: what was taken from the allocator.
    pub(crate) fn bytes(&self) -> usize {
        self.list_bytes() + self.overwrites.get().map_or(0, OverwriteBuffer::allocated)
    }

    fn list_bytes(&self) -> usize {
        self.list.allocated() + self.unsorted.get().map_or(0, UnsortedPuts::bytes)
    }

    /// The size that decides when to seal. It includes discarded versions, which bounds the WAL that
    /// this memtable keeps alive, and the time and memory of a replay.
    pub(crate) fn written_bytes(&self) -> usize {
        let buffered = self.overwrites.get().map_or(0, |it| it.absorbed().max(it.allocated()));
        self.list_bytes() + buffered
    }

    pub(crate) fn entries(&self) -> usize {
        self.entries.load(Ordering::Relaxed)
    }

    pub(crate) fn deletes(&self) -> u64 {
        self.deletes.load(Ordering::Relaxed)
    }

    /// Notes, under the commit lock and before the insertion, a batch that begins with `first`, and
    /// the oldest segment that it may be in.
    pub(crate) fn note_batch(&self, first: Seqno, segment: u64) {
        if self.wal_floor.load(Ordering::Relaxed) == NO_SEGMENT {
            self.first.store(first, Ordering::Relaxed);
            self.wal_floor.store(segment, Ordering::Release);
        }
    }

    /// The highest seqno while it is unused.
    pub(crate) fn first(&self) -> Seqno {
        self.first.load(Ordering::Relaxed)
    }

    pub(crate) fn wal_floor(&self) -> u64 {
        self.wal_floor.load(Ordering::Acquire)
    }

    /// Whether no batch was ever meant for it.
    pub(crate) fn is_unused(&self) -> bool {
        self.wal_floor() == NO_SEGMENT
    }

    pub(crate) fn seal(&self, last: Seqno) {
        assert!(self.first() <= last, "a memtable is sealed before its first write");
        self.seal.store(last, Ordering::Release);
    }

    /// The last seqno that may be in a sealed memtable.
    pub(crate) fn sealed_at(&self) -> Seqno {
        self.seal.load(Ordering::Acquire)
    }

    /// Inserts a version.
    pub(crate) fn insert(&self, key: &[u8], seqno: Seqno, kind: ValueKind, value: &[u8]) -> Chain {
        let seal = self.sealed_at();
        assert!(seal == 0 || seqno <= seal, "write {seqno} went into a memtable sealed at {seal}");
        self.entries.fetch_add(1, Ordering::Relaxed);
        if kind == ValueKind::Delete {
            self.deletes.fetch_add(1, Ordering::Relaxed);
        }
        if let Some(filter) = self.filter.get() {
            filter.add(key);
        }
        let unsorted = self.unsorted.get().filter(|_| kind == ValueKind::Put);
        if self.overwrites.get().is_some_and(|buffer| buffer.absorb(key, seqno, kind, value))
            || unsorted.is_some_and(|puts| puts.append(key, seqno, value))
        {
            return Chain::default();
        }
        self.list.insert(key, seqno, kind, value)
    }

    /// Hands the versions of `key` visible at `at` to `visit`, newest first, until it breaks.
    pub(crate) fn visit(
        &self,
        key: &[u8],
        at: Seqno,
        visit: &mut impl FnMut(Seqno, ValueKind, &[u8]) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let mut next = self.seek(key, at);
        while let Some(node) = next.filter(|node| node.key() == key) {
            visit(node.seqno(), node.kind(), node.value())?;
            next = self.list.next(node);
        }
        ControlFlow::Continue(())
    }

    /// How many bytes larger than its operands the value of `key` is at `at`.
    pub(crate) fn operand_room(&self, key: &[u8], at: Seqno) -> usize {
        let newest = self.seek(key, at).filter(|node| node.key() == key);
        newest.map_or(0, |node| node.chain().room as usize)
    }

    /// The newest version of `key` that is visible at `at`. Without one, it may be any later node.
    fn seek(&self, key: &[u8], at: Seqno) -> Option<NodeRef<'_>> {
        if self.filter.get().is_some_and(|filter| !filter.may_contain(key)) {
            return None;
        }
        if let Some(&first) = key.first() {
            self.drain_overwrites(&(first..=first));
        }
        self.unsorted.get().into_iter().for_each(|puts| puts.sort_key(key, &self.list));
        self.list.seek(key, seek_tag(at))
    }
}

impl std::fmt::Debug for Memtable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Memtable")
            .field("entries", &self.entries())
            .field("bytes", &self.bytes())
            .field("wal_floor", &self.wal_floor())
            .field("seal", &self.sealed_at())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
