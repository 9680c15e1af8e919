//! What the commands of one batch share.

use meridian_coordinator::leadership::Submission;
use meridian_coordinator::offer::WriteAttempt;
use meridian_service::Reviser;
use meridian_types::ConsistencyLevel;

use crate::coordinate::MaybeSession;
use crate::load::{Budget, Forwarded};

/// Who sent a batch.
#[derive(Clone, Copy)]
pub(crate) struct Origin<'a> {
    pub(crate) forwarded: Forwarded,
    /// The level with whose replicas a leader catches up, if the coordinator has chosen one.
    pub(crate) read_at: Option<ConsistencyLevel>,
    /// Set if the coordinator will retry after an unknown outcome.
    pub(crate) submission: Option<Submission>,
    /// Set if the coordinator may withdraw a plain write.
    pub(crate) attempt: Option<&'a WriteAttempt>,
    /// Whether the sender chose the write ID, and so may have repeated the write elsewhere.
    pub(crate) may_repeat: bool,
    /// Set if the sender may replace the parts of an atomic batch once it knows their outcomes.
    pub(crate) reviser: Option<&'a dyn Reviser>,
}

impl Origin<'_> {
    pub(crate) const CLIENT: Self = Self {
        forwarded: Forwarded::No,
        read_at: None,
        submission: None,
        attempt: None,
        may_repeat: false,
        reviser: None,
    };
    /// A coordinator that has chosen this replica.
    pub(crate) const PEER: Self = Self { forwarded: Forwarded::Yes, ..Self::CLIENT };
}

/// The deadline, origin and session of a running command.
#[derive(Clone, Copy)]
pub(super) struct Scope<'a> {
    pub(super) budget: Budget,
    pub(super) origin: &'a Origin<'a>,
    pub(super) session: MaybeSession<'a>,
}

impl Scope<'_> {
    pub(super) fn is_forwarded(&self) -> bool {
        self.origin.forwarded == Forwarded::Yes
    }
}
