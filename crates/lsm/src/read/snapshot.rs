//! Snapshots: a seqno that compaction must keep readable.
//!
//! INVARIANT: registering reads the visible seqno under a stripe's lock, and a compaction reads the
//! visible seqno before the stripes. A snapshot that it misses is therefore at least as new as
//! everything it may drop. A clone stays in the stripe of its original.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use crate::key::Seqno;
use crate::tree::Shared;

const STRIPES: usize = 16;

static NEXT_STRIPE: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    /// Point reads take snapshots, so threads must not share one lock.
    static OWN_STRIPE: usize = NEXT_STRIPE.fetch_add(1, Ordering::Relaxed) % STRIPES;
}

/// The open snapshots of a database.
#[derive(Debug, Default)]
pub(crate) struct SnapshotList(Box<[Stripe; STRIPES]>);

/// The registered seqnos, ascending, with how many snapshots hold each.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Stripe {
    held: Mutex<VecDeque<(Seqno, usize)>>,
}

impl Stripe {
    fn register(&self, seqno: impl FnOnce() -> Seqno) -> Seqno {
        let mut held = self.held.lock();
        let seqno = seqno();
        let at = held.partition_point(|(known, _)| *known < seqno);
        match held.get_mut(at) {
            Some((known, count)) if *known == seqno => *count += 1,
            _ => held.insert(at, (seqno, 1)),
        }
        seqno
    }

    fn release(&self, seqno: Seqno) {
        let mut held = self.held.lock();
        let at = held.partition_point(|(known, _)| *known < seqno);
        if let Some((_, count)) = held.get_mut(at) {
            *count -= 1;
            if *count == 0 {
                held.remove(at);
            }
        }
    }
}

impl SnapshotList {
    /// All of them, ascending.
    pub(crate) fn held(&self) -> Vec<Seqno> {
        let mut all = Vec::new();
        for stripe in self.0.iter() {
            all.extend(stripe.held.lock().iter().map(|(seqno, _)| *seqno));
        }
        all.sort_unstable();
        all.dedup();
        all
    }

    pub(crate) fn len(&self) -> usize {
        let count = |stripe: &Stripe| stripe.held.lock().iter().map(|it| it.1).sum::<usize>();
        self.0.iter().map(count).sum()
    }
}

/// A moment of the database; what was visible then stays readable until it is dropped.
#[derive(Debug)]
pub struct Snapshot {
    seqno: Seqno,
    stripe: usize,
    shared: Arc<Shared>,
    uses_caches: bool,
}

impl Snapshot {
    pub(crate) fn take(shared: &Arc<Shared>) -> Self {
        let stripe = OWN_STRIPE.with(|stripe| *stripe);
        let seqno = shared.snapshots.0[stripe].register(|| shared.visible());
        Self { seqno, stripe, shared: shared.clone(), uses_caches: true }
    }

    /// The same moment, for reads that neither consult nor fill the row cache. Its scans do not
    /// fill the block cache either.
    #[must_use]
    pub fn uncached(mut self) -> Self {
        self.uses_caches = false;
        self
    }

    pub(crate) const fn uses_caches(&self) -> bool {
        self.uses_caches
    }

    /// The last write that it sees.
    #[must_use]
    pub const fn seqno(&self) -> Seqno {
        self.seqno
    }
}

impl Clone for Snapshot {
    fn clone(&self) -> Self {
        self.shared.snapshots.0[self.stripe].register(|| self.seqno);
        Self { shared: self.shared.clone(), ..*self }
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        self.shared.snapshots.0[self.stripe].release(self.seqno);
    }
}
