//! Tells a value that a replica lost from one that was deleted.
//!
//! A join drops an entry that one replica has received and no longer stores. Normally that replica
//! also stores the write that replaced the entry. If it does not, the entry is *disputed*: either
//! the holder answered before a delete whose tombstone has since been collected, or one of the two
//! is damaged. The read then asks all other replicas and lets them vote.
//!
//! A vote alone never keeps a value. A holder must also have received every write of a replica that
//! lacks the value ([`Ruling::Lost`]), so that no delete can be outstanding. Holders are reread
//! until their clocks prove this or the value is gone.

use meridian_crdt::{Dispute, Entry, Liveness, Row, RowVersion, Ruling};
use meridian_types::{Millis, NodeId};
use smallvec::SmallVec;

use crate::message::ReadKind;
use crate::read_set::{Asks, ReadSet};

/// How long a read waits for the votes of silent replicas, at most.
const VOTE_WAIT_MS: u64 = 500;

/// The pause after the first reread. It doubles each time.
const FIRST_PAUSE_MS: u64 = 10;

type Versions = [(NodeId, RowVersion)];

/// The disputed entries. A replica that has not received an entry has no vote on it.
pub(super) fn disputes(liveness: &Liveness, versions: &Versions) -> Vec<Dispute> {
    let versions = SmallVec::<_, 3>::from_iter(versions.iter().map(|(_, version)| version));
    liveness.disputes(&versions, |entry| {
        let votes = |it: &&&RowVersion| holds(it, entry) || it.has_dropped(entry.dot);
        versions.iter().filter(votes).count()
    })
}

fn holds(version: &RowVersion, entry: &Entry) -> bool {
    version.row.entry(entry.dot) == Some(entry)
}

/// The replicas that hold an entry which wins its vote, but may have been deleted.
pub(super) fn unproven_holders<'a>(
    disputes: &'a [Dispute],
    versions: &'a Versions,
) -> impl Iterator<Item = NodeId> + Clone {
    let unproven = disputes.iter().filter(|dispute| dispute.ruling == Ruling::Unproven);
    unproven.flat_map(move |dispute| {
        versions.iter().filter(move |(_, it)| holds(it, &dispute.entry)).map(|(node, _)| *node)
    })
}

/// Edits the versions to agree with the rulings. The join then gives the voted answer, and no
/// replica is repaired on account of a disputed entry: changing those is left to verification.
pub(super) fn settle(disputes: &[Dispute], versions: &mut Versions) {
    for Dispute { entry, ruling } in disputes {
        for (_, version) in &mut *versions {
            let is_restored = *ruling == Ruling::Lost && version.has_dropped(entry.dot);
            let stays = |own: &&Entry| *ruling == Ruling::Lost || own.dot != entry.dot;
            let entries = version.row.entries().iter().filter(stays);
            let entries = entries.chain(is_restored.then_some(entry)).cloned();
            let mut settled = Row::new(entries, version.row.context().clone());
            settled.copy_write_contexts(&version.row);
            version.row = settled;
        }
    }
}

/// The extra reads of a read that has found a dispute.
#[derive(Clone, Debug)]
pub(super) struct Inquiry {
    votes_until: Millis,
    reread_at: Millis,
    pause_ms: u64,
    /// Holders that were asked again and have not answered.
    rereading: SmallVec<NodeId, 2>,
    /// A holder that may have missed a delete.
    unproven: Option<NodeId>,
    wakeup: Option<Millis>,
}

impl Inquiry {
    /// Asks every replica that has not been asked yet.
    pub(super) fn start(
        readers: &mut ReadSet,
        now: Millis,
        deadline: Millis,
        asks: &mut Asks,
    ) -> Self {
        while readers.ask_another(asks) {}
        Self {
            votes_until: now.plus(VOTE_WAIT_MS.min(deadline.since(now) / 2)),
            reread_at: now,
            pause_ms: FIRST_PAUSE_MS,
            rereading: SmallVec::new(),
            unproven: None,
            wakeup: None,
        }
    }

    /// Rereads the [`unproven_holders`] when that is due. Returns whether the rulings are
    /// final.
    pub(super) fn advance(
        &mut self,
        holders: impl Iterator<Item = NodeId> + Clone,
        readers: &ReadSet,
        now: Millis,
        asks: &mut Asks,
    ) -> bool {
        self.unproven = holders.clone().next();
        if self.unproven.is_none() {
            self.wakeup = Some(self.votes_until);
            return !readers.is_waiting() || now >= self.votes_until;
        }
        if now >= self.reread_at {
            for node in holders.filter(|node| readers.get(*node).is_some_and(|it| !it.lost)) {
                if !self.rereading.contains(&node) {
                    self.rereading.push(node);
                    asks.push((node, ReadKind::Data));
                }
            }
            self.reread_at = now.plus(self.pause_ms);
            self.pause_ms *= 2;
        }
        self.wakeup = Some(self.reread_at);
        false
    }

    /// Notes a replica's answer or refusal. Returns whether that replica was being reread.
    pub(super) fn end_reread(&mut self, from: NodeId) -> bool {
        let at = self.rereading.iter().position(|node| *node == from);
        at.map(|at| self.rereading.remove(at)).is_some()
    }

    /// A holder whose clock has kept the read from deciding.
    pub(super) fn unproven(&self) -> Option<NodeId> {
        self.unproven
    }

    /// When [`Self::advance`] is due without another answer.
    pub(super) fn next_wakeup(&self) -> Option<Millis> {
        self.wakeup
    }
}
