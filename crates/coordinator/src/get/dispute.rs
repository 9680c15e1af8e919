//! Tells a value that a replica lost from one that was deleted.
//!
//! A join drops an entry that one replica has received and no longer stores. Normally that replica
//! also stores the write that replaced the entry. If it does not, the entry is *disputed*: either
//! the holder answered before a delete whose tombstone has since been collected, or one of the two
//! is damaged. The read then asks all other replicas and lets them vote.
//!
//! A vote alone never keeps a value. A holder must also have received every write of a replica that
//! lacks the value ([`RowVersion::contradictions`]), so that no delete can be outstanding. Holders
//! are reread until their clocks prove this or the value is gone.

use std::cell::LazyCell;

use meridian_crdt::typed::TOMBSTONE_EXPIRY;
use meridian_crdt::{ConflictPolicy, Coverage, Entry, Row, RowVersion};
use meridian_types::{Millis, NodeId};
use smallvec::SmallVec;

use crate::message::ReadKind;
use crate::read_set::{Asks, ReadSet};

/// How long a read waits for the votes of silent replicas, at most.
const VOTE_WAIT_MS: u64 = 500;

/// The pause after the first reread. It doubles each time.
const FIRST_PAUSE_MS: u64 = 10;

type Versions = [(NodeId, RowVersion)];

/// A live entry that a join would drop although no version has a write that may have replaced it.
#[derive(Clone, Debug)]
pub(super) struct Dispute {
    entry: Entry,
    holders: SmallVec<NodeId, 2>,
    verdict: Verdict,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// The replicas without the entry lost it.
    Lost,
    /// The entry wins the vote, but its holders may have missed a delete.
    Unproven,
    /// The entry loses the vote.
    Outvoted,
}

/// The disputed entries among those that are live at `cut`.
pub(super) fn disputes(policy: ConflictPolicy, versions: &Versions, cut: Millis) -> Vec<Dispute> {
    // Only its head row tells whether a typed entry has expired, and the reader applies that.
    let cut = if policy == ConflictPolicy::Typed { TOMBSTONE_EXPIRY } else { cut };
    let mut found: Vec<Dispute> = Vec::new();
    for (_, holder) in versions {
        let seen = Coverage { clock: Some(&holder.clock), context: holder.row.context() };
        let unseen = LazyCell::new(|| {
            Vec::from_iter(versions.iter().map(|(_, it)| it.row.unseen_by(&seen)))
        });
        for entry in holder.row.live(cut) {
            let mut lackers =
                (0..versions.len()).filter(|at| versions[*at].1.has_dropped(entry.dot)).peekable();
            if lackers.peek().is_some()
                && !lackers.any(|at| unseen[at].may_have_replaced(policy, entry, &seen))
                && found.iter().all(|dispute| dispute.entry.dot != entry.dot)
            {
                found.push(vote(entry, versions, cut));
            }
        }
    }
    found
}

/// The versions that have received an entry and no longer store it.
fn lackers<'a>(versions: &'a Versions, entry: &Entry) -> impl Iterator<Item = &'a RowVersion> {
    versions.iter().map(|(_, version)| version).filter(|version| version.has_dropped(entry.dot))
}

/// The majority wins. A tie goes to the holders unless they lack a later entry of the others, which
/// shows that their row is an old one.
fn vote(entry: &Entry, versions: &Versions, cut: Millis) -> Dispute {
    let holders = || versions.iter().filter(|(_, version)| version.row.entry(entry.dot).is_some());
    let is_outdated = lackers(versions, entry).any(|lacker| {
        lacker.row.entries().iter().any(|later| {
            later.stamp > entry.stamp
                && !lacker.row.was_written_without(later.dot, entry.dot)
                && holders().all(|(_, it)| it.row.entry(later.dot).is_none())
        })
    });
    let wins = holders().count() >= lackers(versions, entry).count() + usize::from(is_outdated);
    let is_proven = holders().any(|(_, holder)| {
        lackers(versions, entry)
            .filter_map(|lacker| holder.contradictions(lacker, cut))
            .any(|dots| dots.contains(&entry.dot))
    });
    let verdict = match (wins, is_proven) {
        (true, true) => Verdict::Lost,
        (true, false) => Verdict::Unproven,
        (false, _) => Verdict::Outvoted,
    };
    Dispute { entry: entry.clone(), holders: holders().map(|(node, _)| *node).collect(), verdict }
}

/// Edits the versions to agree with the verdicts. The join then gives the voted answer, and no
/// replica is repaired on account of a disputed entry: changing those is left to verification.
pub(super) fn settle(disputes: &[Dispute], versions: &mut Versions) {
    for Dispute { entry, verdict, .. } in disputes {
        for (_, version) in &mut *versions {
            let is_restored = *verdict == Verdict::Lost && version.has_dropped(entry.dot);
            let stays = |own: &&Entry| *verdict == Verdict::Lost || own.dot != entry.dot;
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

    /// Rereads the holders of unproven entries when that is due. Returns whether the verdicts are
    /// final.
    pub(super) fn advance(
        &mut self,
        disputes: &[Dispute],
        readers: &ReadSet,
        now: Millis,
        asks: &mut Asks,
    ) -> bool {
        let unproven = disputes.iter().filter(|dispute| dispute.verdict == Verdict::Unproven);
        let holders = unproven.flat_map(|dispute| dispute.holders.iter().copied());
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
