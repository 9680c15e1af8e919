//! The state that the replicas of a vnode agree on besides its rows.

use std::collections::BTreeMap;

use meridian_crdt::{Delta, Dot};
use meridian_types::{
    BatchId, DcId, Hlc, Millis, Mutation, NodeId, Partitioner, RowKey, TableId, Token, broken,
};

use crate::stage::Ticket;

/// After this long a coordinator's fence joins the common one. It far exceeds any clock skew.
const FENCE_MS: u64 = 600_000;

/// One attempt of a coordinator to have a command executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Submission {
    /// The coordinator.
    pub coordinator: NodeId,
    /// Rises with each of its submissions.
    pub sent: Hlc,
    /// Set if earlier attempts may have taken effect.
    pub retry: Option<Retry>,
}

/// The earlier attempts of a command whose outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retry {
    /// When the last one was sent.
    pub last: Hlc,
    /// The time since the first one.
    pub age_ms: u64,
    /// The datacenter of the first one's leader.
    pub dc: DcId,
}

/// The consecutive dots of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DotRange {
    /// The first dot.
    pub first: Dot,
    /// The number of dots.
    pub count: u32,
}

impl DotRange {
    /// The dots of a group, unless it is empty.
    #[must_use]
    pub fn of(group: &[(RowKey, Delta)]) -> Option<Self> {
        Some(Self { first: group.first()?.1.entry.dot, count: group.len().try_into().ok()? })
    }

    /// The dots in order.
    pub fn dots(self) -> impl Iterator<Item = Dot> {
        let Dot { actor, counter } = self.first;
        (counter..counter.saturating_add(self.count.into())).map(move |it| Dot::new(actor, it))
    }

    /// Whether the dot is one of them.
    #[must_use]
    pub fn contains(self, dot: Dot) -> bool {
        let offset = dot.counter.checked_sub(self.first.counter);
        dot.actor == self.first.actor && offset.is_some_and(|it| it < self.count.into())
    }
}

/// Keeps other commands off the keys of a staged part, whichever replica leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotHold {
    /// Identifies the hold. A later attempt to stage the part has a higher ticket.
    pub ticket: Ticket,
    /// The transaction's batch.
    pub batch: BatchId,
    /// Its coordinator.
    pub coordinator: NodeId,
    /// The nodes that may log the batch.
    pub holders: Vec<NodeId>,
    /// The table.
    pub table: TableId,
    /// The token of one key in each of the part's slots, ascending.
    pub tokens: Vec<Token>,
    /// [`Token::high`] of each held key, ascending. If it is empty, the whole slots are held.
    /// A vote that release 0.1.1 stored lacks it, which only widens the hold.
    pub keys: Vec<u64>,
    /// The reserved dots, if the part writes.
    pub dots: Option<DotRange>,
}

impl SlotHold {
    /// The hash slot of a token, or the token itself if there are no slots.
    #[must_use]
    pub fn slot_of(partitioner: Partitioner, token: Token) -> u128 {
        if partitioner == Partitioner::SlotMurmur3 { token.slot().into() } else { token.0 }
    }

    /// Whether the hold covers the key with this token.
    #[must_use]
    pub fn covers(&self, partitioner: Partitioner, table: TableId, token: Token) -> bool {
        self.is_in_slot(partitioner, table, token)
            && (self.keys.is_empty() || self.keys.binary_search(&token.high()).is_ok())
    }

    /// Whether the hold covers any key in the slot of this token.
    #[must_use]
    pub fn is_in_slot(&self, partitioner: Partitioner, table: TableId, token: Token) -> bool {
        let slot_of = |token: &Token| Self::slot_of(partitioner, *token);
        self.table == table && self.tokens.binary_search_by_key(&slot_of(&token), slot_of).is_ok()
    }
}

/// Travels whole with every proposal, and is usually empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ledger {
    /// The staged parts.
    pub holds: Vec<SlotHold>,
    /// Each coordinator's submissions up to this time are refused, because it has retried one.
    pub fences: BTreeMap<NodeId, Hlc>,
    /// The same for all coordinators.
    pub common_fence: Hlc,
}

impl Ledger {
    /// Whether a retry may have overtaken this submission.
    #[must_use]
    pub fn is_fenced(&self, submission: &Submission) -> bool {
        let own = self.fences.get(&submission.coordinator).copied().unwrap_or_default();
        submission.sent <= own.max(self.common_fence) && !broken(Mutation::IgnoreRetryFence)
    }

    /// Keeps the earlier attempts of a retried command from running after it.
    pub fn fence(&mut self, submission: &Submission) {
        if let Some(retry) = submission.retry {
            let fence = self.fences.entry(submission.coordinator).or_default();
            *fence = retry.last.max(*fence);
        }
    }

    /// Merges old fences, and drops those that a wrong clock put far into the future.
    pub fn trim(&mut self, now: Millis) {
        let old = self.fences.values().filter(|it| it.millis().plus(FENCE_MS) < now);
        self.common_fence = old.copied().fold(self.common_fence, Hlc::max);
        self.fences.retain(|_, fence| fence.millis().0.abs_diff(now.0) <= FENCE_MS);
        if self.common_fence.millis() > now {
            self.common_fence = Hlc::ZERO;
        }
    }

    /// Ends a hold, and returns whether it still stood.
    pub fn release(&mut self, ticket: Ticket) -> bool {
        self.holds.extract_if(.., |hold| hold.ticket == ticket).count() > 0
    }
}
