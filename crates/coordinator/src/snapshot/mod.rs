//! Reads of a typed key in which every answer comes from one snapshot of one replica.
//!
//! Rows of different replicas are never mixed, so a reader sees each command whole or not at all.
//!
//! 1. **Compare.** One replica returns the answer and the others a digest. If they [`agree`], the
//!    read is done.
//! 2. **Catch up.** Otherwise each replica waits for the [`union`] of their clocks and answers again.
//!    Any of these answers is current; [`choose`] picks one.
//! 3. **Confirm.** If later writes are part of the chosen answer, the read waits until the level's
//!    replicas have them, so that the next read cannot return an older state.

mod round;
#[cfg(test)]
mod tests;

pub use round::{RoundResult, SnapshotAsks, SnapshotEvent, SnapshotRound};

use std::sync::Arc;

use meridian_crdt::{Context, VnodeClock};
use meridian_service::{KeyOutcome, ReadKey, RequestError};
use meridian_types::{Epoch, Millis, NodeId, TableId};

use crate::message::ReadKind;

/// Asks a replica to run a read on one snapshot.
#[derive(Clone, Debug, PartialEq)]
pub struct SnapshotRequest {
    /// The ID that the coordinator knows for the table. It changes when a table is truncated.
    pub table: TableId,
    /// The read.
    pub read: ReadKey,
    /// The coordinator's time, so that all replicas agree on what has expired.
    pub now: Millis,
    /// Whether the reply includes the outcome or only its digest.
    pub kind: ReadKind,
    /// The layout epoch that the coordinator used.
    pub epoch: Epoch,
    /// Whether the read is part of a session, which records the dots that it was shown.
    pub in_session: bool,
    /// The writes that the snapshot must include.
    pub wanted: Option<Context>,
    /// The replicas from which missing writes may be pulled.
    pub sources: Vec<NodeId>,
}

/// A replica's answer to a [`SnapshotRequest`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct KeySnapshot {
    /// The outcome, unless only a digest was requested.
    pub outcome: Option<Result<KeyOutcome, RequestError>>,
    /// A digest of the outcome and of the dots behind it.
    pub digest: u128,
    /// Whether the outcome came from a cached count or index, whose dots are not in the digest.
    pub is_summary: bool,
    /// The vnode's clock in the snapshot.
    pub clock: Arc<VnodeClock>,
    /// In a session, the dots behind the outcome. For a summary, the clock stands for them.
    pub dots: Context,
    /// Whether it is certain that only [`SnapshotRequest::wanted`] writes affect the outcome.
    pub is_unchanged: bool,
}

/// The answers of one round.
pub type Snapshots = [(NodeId, KeySnapshot)];

/// Whether all replicas computed the same outcome from the same writes.
///
/// Equal outcomes are not enough: two replicas that each lack a different member have equal counts.
#[must_use]
pub fn agree(snapshots: &Snapshots) -> bool {
    let same = |a: &KeySnapshot, b: &KeySnapshot| {
        a.digest == b.digest && (!a.is_summary || a.clock == b.clock)
    };
    snapshots.windows(2).all(|two| same(&two[0].1, &two[1].1))
}

/// The writes of a clock. Replicas learn of retired incarnations at different times, but all have
/// their writes.
#[must_use]
pub fn writes_of(clock: &VnodeClock) -> Context {
    VnodeClock::from(clock.dots().counted()).to_context()
}

/// The writes that at least one of the replicas has.
#[must_use]
pub fn union(snapshots: &Snapshots) -> Context {
    writes_of(&joined_clock(snapshots))
}

/// Whether each write of `seen` is on at least one of the replicas.
#[must_use]
pub fn have_together(snapshots: &Snapshots, seen: &Context) -> bool {
    joined_clock(snapshots).has_all(seen)
}

fn joined_clock(snapshots: &Snapshots) -> VnodeClock {
    let mut all = VnodeClock::default();
    snapshots.iter().for_each(|(_, snapshot)| all.join(&snapshot.clock));
    all
}

/// What to do with the answers of replicas that have caught up. An index refers to these answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// Return this answer. All replicas have the writes behind it.
    Answer(usize),
    /// Return this answer once the level's replicas have its clock.
    Confirm(usize),
    /// Replicas with the same writes gave different answers, so one may have lost a row.
    Contradiction,
}

/// Chooses among answers that all include the same wanted writes.
#[must_use]
pub fn choose(snapshots: &Snapshots) -> Choice {
    let all = || snapshots.iter().map(|(_, snapshot)| snapshot);
    let contradict = |a: &KeySnapshot, b: &KeySnapshot| {
        (a.is_unchanged && b.is_unchanged || a.clock == b.clock) && a.outcome != b.outcome
    };
    if all().enumerate().any(|(at, a)| all().take(at).any(|b| contradict(a, b))) {
        return Choice::Contradiction;
    }
    let is_oldest = |one: &KeySnapshot| all().all(|other| one.clock.is_covered_by(&other.clock));
    let settled = all().position(|one| one.is_unchanged || is_oldest(one));
    settled.map_or(Choice::Confirm(0), Choice::Answer)
}

/// An answer whose outcome most of all `replicas` have given.
#[must_use]
pub fn majority(snapshots: &Snapshots, replicas: usize) -> Option<usize> {
    let votes =
        |one: &KeySnapshot| snapshots.iter().filter(|it| it.1.outcome == one.outcome).count();
    snapshots.iter().position(|(_, one)| 2 * votes(one) > replicas)
}
