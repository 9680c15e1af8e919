//! Proves at startup that a crash lost no acknowledged write.
//!
//! Before a WAL seqno is acknowledged, the store records it in a [`VolatileSlot`], which survives
//! the process but not the machine. If the next start recovers the WAL at least that far, the
//! replica counts in quorums at once. A reboot empties the slot. A restored copy, a remounted
//! volume or a failed sync that lost data leaves the WAL short of the mark.

use std::path::Path;
use std::sync::Arc;

use meridian_lsm::{Db, Seqno};
use meridian_vfs::{Fs, VolatileSlot};
use parking_lot::Mutex;

/// The mark that the previous process left.
pub(crate) struct PreviousMark {
    slot: Option<Arc<dyn VolatileSlot>>,
}

impl PreviousMark {
    /// The caller must hold the lock of the data directory.
    pub(crate) fn open(fs: &dyn Fs, dir: &Path) -> Self {
        Self { slot: fs.volatile_slot(dir) }
    }

    /// Whether a WAL recovered up to `recovered` holds every write that was acknowledged during the
    /// start with the ID `start`. Call this before writing anything.
    pub(crate) fn is_covered(&self, start: Option<u64>, recovered: Seqno) -> bool {
        let Some(slot) = &self.slot else { return false };
        let Some([marked_start, acknowledged]) = slot.load() else { return false };
        let is_covered = start == Some(marked_start) && recovered >= acknowledged;
        if !is_covered {
            // New writes reuse the lost seqnos. If this start fails, they must not pass for them.
            slot.store([marked_start, Seqno::MAX]);
        }
        is_covered
    }

    /// Whether the mark proves that the WAL has lost writes of `start`, whatever its sync policy.
    pub(crate) fn is_ahead(&self, start: Option<u64>, recovered: Seqno) -> bool {
        let mark = self.slot.as_ref().and_then(|slot| slot.load());
        mark.is_some_and(|[marked, acknowledged]| start == Some(marked) && recovered < acknowledged)
    }

    /// Returns the mark of a new start. The slot keeps its value until [`AckMark::follow`].
    pub(crate) fn renew(self, start: u64) -> Arc<AckMark> {
        Arc::new(AckMark { slot: self.slot, start, highest: Mutex::new(0) })
    }
}

/// The highest seqno that this process has acknowledged or shown to a quorum read.
pub(crate) struct AckMark {
    slot: Option<Arc<dyn VolatileSlot>>,
    start: u64,
    highest: Mutex<Seqno>,
}

impl AckMark {
    /// Records what `db` holds now, and keeps the mark current as `db` settles writes.
    pub(crate) fn follow(self: &Arc<Self>, db: &Db) {
        self.raise(db.latest().seqno());
        let mark = Arc::clone(self);
        db.before_settled(Box::new(move |seqno| mark.raise(seqno)));
    }

    pub(crate) fn raise(&self, seqno: Seqno) {
        let Some(slot) = &self.slot else { return };
        let mut highest = self.highest.lock();
        if seqno > *highest {
            *highest = seqno;
            slot.store([self.start, seqno]);
        }
    }

    /// Frees the slot after a clean shutdown, which needs no proof.
    pub(crate) fn remove(&self) {
        if let Some(slot) = &self.slot {
            slot.remove();
        }
    }
}
