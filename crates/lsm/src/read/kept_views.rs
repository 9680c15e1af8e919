//! The SSTables that a tree had before [`crate::Db::drop_files`], for the snapshots from then.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::snapshot::SnapshotList;
use crate::key::Seqno;
use crate::tree::View;

/// There is at most one view for each open snapshot.
#[derive(Default)]
pub(crate) struct KeptViews {
    /// The highest seqno in `views`, or 0. It spares later snapshots the lock.
    below: AtomicU64,
    /// In the order of the drops. A snapshot reads the first view whose seqno is above its own.
    views: Mutex<Vec<(Seqno, Arc<View>)>>,
}

impl KeptViews {
    /// Gives `view` to the snapshots before `seqno`. Call it before the tree's view changes.
    pub(crate) fn keep(&self, seqno: Seqno, view: View) {
        let mut views = self.views.lock();
        // A concurrent drop that began later has already kept a fuller view for them.
        if self.below.fetch_max(seqno, Ordering::SeqCst) < seqno {
            views.push((seqno, Arc::new(view)));
        }
    }

    /// The view of a snapshot, if it has its own. Call it after loading the tree's view.
    #[inline]
    pub(crate) fn of(&self, at: Seqno) -> Option<Arc<View>> {
        if at >= self.below.load(Ordering::SeqCst) {
            return None;
        }
        self.views.lock().iter().find(|(below, _)| at < *below).map(|(_, view)| view.clone())
    }

    /// Frees the views that no snapshot reads.
    pub(crate) fn release(&self, snapshots: &SnapshotList) {
        if self.below.load(Ordering::SeqCst) == 0 {
            return;
        }
        let mut views = self.views.lock();
        let (held, mut from) = (snapshots.held(), 0);
        views.retain(|(below, _)| {
            let readers = std::mem::replace(&mut from, *below)..*below;
            held.iter().any(|at| readers.contains(at))
        });
        self.below.store(views.last().map_or(0, |(below, _)| *below), Ordering::SeqCst);
    }
}
