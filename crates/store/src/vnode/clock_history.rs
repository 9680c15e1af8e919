//! Earlier clocks of a vnode, each with the sequence number at which it was current. They tell in
//! which SSTables the writes can be that a replica, a watcher or a backup lacks (ADR 0114).
//!
//! A clock is stored in the WAL batch of the write that ends it, so no crash loses one that is
//! needed. Only the sequence numbers are in memory.
//!
//! INVARIANT: an entry whose dot a past clock lacks was written after that clock's sequence number.
//! Orphans break this, so a rebuilding vnode neither keeps nor uses past clocks, and deletes them.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use meridian_crdt::{DotSet, VnodeClock};
use meridian_lsm::{Seqno, Snapshot, Tree, WriteBatch};
use meridian_topology::VnodeCount;
use meridian_types::{KeyspaceId, VnodeId};

use crate::error::StoreError;
use crate::format::past_clock::PastClockKey;

/// The number of past clocks of a vnode.
const MAX_CLOCKS: usize = 16;

/// Notices when a table starts a new memtable. Searches skip whole SSTables, so the most useful
/// clock is the one before a vnode's first write to each memtable.
#[derive(Debug, Default)]
pub(crate) struct MemtableStart {
    number: AtomicUsize,
    seqno: AtomicU64,
}

impl MemtableStart {
    /// The sequence number at which the tree's active memtable was first seen. A race between
    /// writers only makes a vnode keep its clock one write later.
    pub(crate) fn of(&self, tree: &Tree, now: impl FnOnce() -> Seqno) -> Seqno {
        let [number, ..] = tree.write_mark();
        if self.number.load(Ordering::Relaxed) != number {
            self.seqno.store(now(), Ordering::Relaxed);
            self.number.store(number, Ordering::Relaxed);
        }
        self.seqno.load(Ordering::Relaxed)
    }
}

/// Which past clocks a vnode has.
#[derive(Clone, Debug)]
pub(crate) struct Past {
    keyspace: KeyspaceId,
    vnode: VnodeId,
    ring: VnodeCount,
    /// Oldest first. After a split they include the parent's, which its children share.
    clocks: Vec<PastClockKey>,
    /// Changes of the clock since it was last kept; `None` if that was before this start.
    changes: Option<u64>,
}

impl Past {
    pub(crate) const fn new(keyspace: KeyspaceId, vnode: VnodeId, ring: VnodeCount) -> Self {
        Self { keyspace, vnode, ring, clocks: Vec::new(), changes: None }
    }

    /// Takes the clocks that a start has found.
    pub(crate) fn found(&mut self, mut clocks: Vec<PastClockKey>) {
        clocks.sort_unstable_by_key(|it| it.seqno);
        clocks.shrink_to_fit();
        self.clocks = clocks;
    }

    /// Whether the present clock is worth keeping before a write to a memtable that was started at
    /// this sequence number.
    pub(crate) fn is_due(&self, memtable_start: Seqno, max_changes: u64) -> bool {
        self.changes.is_none_or(|changes| changes >= max_changes)
            || self.clocks.last().is_none_or(|last| last.seqno < memtable_start)
    }

    /// Adds the present clock to the batch that changes it. The result replaces `self` once that
    /// is written.
    pub(crate) fn keep(
        &self,
        batch: &mut WriteBatch,
        records: &Tree,
        clock: &VnodeClock,
        seqno: Seqno,
    ) -> Self {
        let Self { keyspace, vnode, ring, .. } = *self;
        let key = PastClockKey { keyspace, vnode, ring: ring.get(), seqno };
        batch.put(records, key.to_bytes(), clock.to_bytes());
        let mut clocks = [&self.clocks[..], &[key]].concat();
        while let Some(at) = least_useful(&clocks) {
            batch.delete(records, clocks.remove(at).to_bytes());
        }
        Self { keyspace, vnode, ring, clocks, changes: Some(0) }
    }

    /// Counts a change of the clock, with the result of [`Self::keep`] if there was one.
    pub(crate) fn changed(&mut self, kept: Option<Self>) {
        if let Some(kept) = kept {
            *self = kept;
        }
        self.changes = self.changes.map(|changes| changes + 1);
    }

    /// Makes a batch delete all past clocks. Call [`Self::clear`] once it is written.
    pub(crate) fn delete(&self, batch: &mut WriteBatch, records: &Tree) {
        for key in &self.clocks {
            batch.delete(records, key.to_bytes());
        }
    }

    pub(crate) fn clear(&mut self) {
        (self.clocks, self.changes) = (Vec::new(), None);
    }

    /// The highest known sequence number after which all of these dots were written. `self` and the
    /// snapshot must be of one moment, and the dots must name no retired incarnation as a whole.
    pub(crate) fn written_after(
        &self,
        dots: &DotSet,
        records: &Tree,
        snapshot: &Snapshot,
    ) -> Result<Option<Seqno>, StoreError> {
        if dots.is_empty() {
            return Ok(Some(snapshot.seqno()));
        }
        for key in self.clocks.iter().rev() {
            // Another child of a split may have deleted it. An older clock is as correct.
            let stored = records.get(&key.to_bytes(), snapshot)?;
            let clock = stored.and_then(|bytes| VnodeClock::from_bytes(&bytes).ok());
            if clock.is_some_and(|clock| dots.difference(clock.dots()) == *dots) {
                return Ok(Some(key.seqno));
            }
        }
        Ok(None)
    }
}

/// If there are too many clocks, the one that leaves the smallest gap for its age. Both are
/// measured in writes, so restarts do not age a clock. The first and the last always stay.
fn least_useful(clocks: &[PastClockKey]) -> Option<usize> {
    let now = clocks.last().filter(|_| clocks.len() > MAX_CLOCKS)?.seqno;
    (1..clocks.len() - 1).min_by_key(|at| {
        let (older, newer) = (clocks[at - 1].seqno, clocks[at + 1].seqno);
        (u128::from(newer - older) << 32) / u128::from(now - newer + 1)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sequence numbers that remain after keeping a clock at each of these.
    fn remaining(seqnos: impl Iterator<Item = Seqno>) -> Vec<Seqno> {
        let mut clocks = Vec::new();
        for seqno in seqnos {
            clocks.push(PastClockKey {
                keyspace: KeyspaceId(1),
                vnode: VnodeId(0),
                ring: 1,
                seqno,
            });
            least_useful(&clocks).map(|at| clocks.remove(at));
            assert!(clocks.len() <= MAX_CLOCKS);
        }
        clocks.iter().map(|it| it.seqno).collect()
    }

    #[test]
    fn a_missed_write_is_found_within_a_few_times_its_age() {
        for now in [100, 1_000, 7_777] {
            for pair in remaining(1..=now).windows(2) {
                let missed = pair[1] - 1;
                assert!(now - pair[0] <= 8 * (now - missed), "{now}: {pair:?}");
            }
        }
    }

    #[test]
    fn many_starts_with_few_writes_keep_the_clock_from_before_them() {
        let (memtables, starts) = ((1..=100).map(|n| n * 100_000), 10_000_001..10_001_000);
        assert!(remaining(memtables.chain(starts)).contains(&10_000_000));
    }
}
