//! Seals memtables, and counts those that wait for a flush.
//!
//! INVARIANT: a batch is numbered after every seal that it causes, and goes only into memtables
//! that are active then. A flush waits only for the writes up to the seal.
//!
//! INVARIANT: every counted memtable belongs to a tree that jobs can find. Writers wait for the
//! count to fall.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use smallvec::SmallVec;

use crate::db::Core;
use crate::events::Event;
use crate::key::Seqno;
use crate::memtable::Memtable;
use crate::tree::{Tree, View};
use crate::version::levels::Version;

/// The memtables of a batch, by tree id.
pub(crate) type Targets = SmallVec<(u32, Arc<Memtable>), 2>;

impl Core {
    /// The memtables for the batch that follows `last`. The caller holds the commit lock until it
    /// has numbered the batch.
    pub(crate) fn targets(&self, trees: &[Tree], last: Seqno) -> Targets {
        self.relieve(last);
        let segment = self.log.segment();
        let target = |tree: &Tree| {
            let mut active = tree.view().active.clone();
            if active.written_bytes() >= tree.config_ref().memtable_bytes {
                self.count(Event::FullMemtable);
                self.seal(tree, last);
                active = tree.view().active.clone();
            }
            active.note_batch(last + 1, segment);
            (tree.id(), active)
        };
        let targets: Targets = trees.iter().map(target).collect();
        assert!(targets.iter().all(|(_, it)| it.sealed_at() == 0), "a write has a sealed target");
        targets
    }

    /// Seals a tree's active memtable, unless it is unused, as that of a dropped tree is. The
    /// caller holds the commit lock.
    pub(crate) fn seal(&self, tree: &Tree, last: Seqno) {
        if tree.view().active.is_unused() {
            return;
        }
        // Counted first, because a flush may end as soon as the view has it.
        self.sealed.fetch_add(1, Ordering::AcqRel);
        tree.seal(last);
        self.log.end_segment_soon();
        self.jobs.notify();
    }

    /// Seals the largest memtable if all together are too large and no flush is pending.
    fn relieve(&self, last: Seqno) {
        let total = self.shared.supply.allocated();
        if total <= self.options.memtable_total_bytes || self.sealed.load(Ordering::Acquire) > 0 {
            return;
        }
        // The guard must not be held while sealing: that takes the jobs' lock.
        let largest = {
            let trees = self.trees.read();
            let used = trees.values().filter(|tree| !tree.view().active.is_unused());
            used.max_by_key(|tree| tree.view().active.bytes()).cloned()
        };
        if let Some(largest) = largest {
            self.count(Event::Relief);
            self.seal(&largest, last);
        }
    }

    /// Empties a dropped tree's view; its files go when the last reader is done. The caller holds
    /// the manifest lock.
    pub(crate) fn forget(&self, tree: &Tree) {
        let empty = Arc::new(Memtable::new(self.shared.supply.clone()));
        // A job that chose the tree earlier seals it either before this, or not at all.
        let queue = self.log.hold_writers();
        let view = tree.view().clone();
        tree.update(|_| {
            let version = Arc::new(Version::empty());
            View { active: empty.clone(), sealed: Vec::new(), version, prefix_rule: None }
        });
        self.sealed.fetch_sub(view.sealed.len(), Ordering::AcqRel);
        drop(queue);
        view.version.tables().for_each(|table| table.mark_obsolete());
        view.version.blobs().values().for_each(|used| used.file.mark_obsolete());
        drop(view);
        self.jobs.notify();
        self.check_sealed();
    }

    /// Asserts that the count is that of the trees. The caller holds the manifest lock.
    pub(crate) fn check_sealed(&self) {
        let (counted, found) = {
            let (trees, _queue) = (self.trees.read(), self.log.hold_writers());
            let found: usize = trees.values().map(|tree| tree.view().sealed.len()).sum();
            (self.sealed.load(Ordering::Acquire), found)
        };
        assert_eq!(counted, found, "the count of sealed memtables is wrong");
    }
}
