//! A peer and a keyspace that this node has vnodes of in common: when they are compared.

use meridian_types::{KeyspaceId, Millis, NodeId, VnodeId};

use super::pulls::Priority;
use crate::limits::AWAITED_COMPARE_MS;

/// See the module.
#[derive(Clone, Debug)]
pub(super) struct Share {
    pub(super) peer: NodeId,
    pub(super) keyspace: KeyspaceId,
    /// When it is compared next; while an answer is waited for, when that is given up.
    pub(super) due: Millis,
    /// Whether an answer is waited for.
    pub(super) asked: bool,
    /// The pause after a comparison: it grows while nothing differs and nothing is written.
    pub(super) pause_ms: u64,
    /// Whether this node's clocks have changed since the last comparison.
    pub(super) is_written: bool,
    /// Whether a client waits for the next comparison.
    pub(super) is_awaited: bool,
    /// The peer was out of reach: every difference counts at once.
    pub(super) returned: bool,
    /// The peer gave up hints for this node: every difference counts, before others.
    pub(super) dirty: bool,
    /// Hints for the peer were given up, and it was not told yet.
    pub(super) gaps: bool,
    /// The comparison that is under way tells it.
    pub(super) telling: bool,
    /// New gaps cause no comparison before this time.
    pub(super) tell_from: Millis,
    /// When the comparison that is waited for began.
    pub(super) asked_at: Millis,
    /// After a slow comparison, no other begins before this time.
    pub(super) rest_until: Millis,
    /// What differed at this node's last comparison, by number.
    pub(super) differed: Vec<VnodeId>,
}

impl Share {
    /// One that was never compared.
    pub(super) fn new(peer: NodeId, keyspace: KeyspaceId, due: Millis, pause_ms: u64) -> Self {
        Self {
            peer,
            keyspace,
            due,
            asked: false,
            pause_ms,
            is_written: false,
            is_awaited: false,
            returned: true,
            dirty: false,
            gaps: false,
            telling: false,
            tell_from: Millis(0),
            asked_at: Millis(0),
            rest_until: Millis(0),
            differed: Vec::new(),
        }
    }

    /// When the next comparison begins, if routine ones pause until `gap_until`.
    pub(super) fn next(&self, gap_until: Millis) -> Millis {
        let turn = match self.is_awaited {
            true => gap_until.min(self.asked_at.plus(AWAITED_COMPARE_MS)),
            false => gap_until,
        };
        self.due.max(self.rest_until).max(turn)
    }

    /// Whether it is compared before those that are in no hurry.
    pub(super) fn is_urgent(&self) -> bool {
        self.returned || self.dirty || self.gaps
    }

    /// How soon what differs is pulled; `None` where it must differ once more.
    pub(super) fn priority(&self) -> Option<Priority> {
        match (self.dirty, self.returned) {
            (true, _) => Some(Priority::Dirty),
            (false, true) => Some(Priority::Returned),
            (false, false) => None,
        }
    }

    /// It is compared at that time, if not before; while an answer is waited for, after it.
    pub(super) fn hurry(&mut self, soon: Millis) {
        if !self.asked {
            self.due = self.due.min(soon);
        }
    }

    /// What was in a hurry was dealt with.
    pub(super) fn settle(&mut self) {
        self.returned = false;
        self.dirty = false;
    }
}
