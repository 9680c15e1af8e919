//! How a round enters its ballot: from what this node's own acceptor knows of the key.
//!
//! A **guest** proposes in place of a key's first proposer, which is in another datacenter. Its
//! ballot is lower than any that the first proposer begins at the same time, and it gives up at the
//! first sign of another one. Datacenters therefore do not outbid each other over the WAN. None of
//! this affects safety.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use meridian_register::{
    Ballot, FirstBallot, FoundingRequest, Guest, KeyState, Membership, RegisterReply,
    RegisterRequest, Votes,
};
use meridian_service::CallContext;
use meridian_types::{Epoch, Millis, NodeId};

use super::early_commit::EarlyCommits;
use super::{Proposer, resend_ms};
use crate::paxos::DecidedWrite;
use crate::paxos::key::{RegisterGroup, SerialKey};

/// How far a guest's ballot lies behind its clock.
const HANDICAP_MS: u64 = 1_000;

/// An unfinished ballot that is older than this has been abandoned.
const RIVAL_MS: u64 = 2 * HANDICAP_MS;

/// The longest wait for another datacenter's ballot, and the interval between two checks.
const WAIT_MS: u64 = 500;
const CHECK_MS: u64 = 10;

/// What a proposer knows before its ballots, and collects during them. The default knows nothing.
#[derive(Default)]
pub(crate) struct Bid {
    /// The value for which this node's acceptor has voted.
    pub(crate) seen: DecidedWrite,
    /// The epoch in which this node's acceptor serves.
    pub(super) epoch: Option<Epoch>,
    /// Whether the vnode may have no group yet.
    pub(super) is_first_use: bool,
    /// Set if the next attempt founds the group.
    pub(super) first_ballot: Option<FirstBallot>,
    pub(super) guest: Option<Guest>,
    pub(super) early_commits: Option<EarlyCommits>,
}

impl Bid {
    /// The next replica that has stored the proposed write through an early commit.
    pub(crate) async fn next_early_ack(&mut self) -> Option<NodeId> {
        self.early_commits.as_mut()?.next_ack().await
    }
}

impl Proposer {
    /// Prepares a round while another datacenter's round may be running: a guest then gets `None`,
    /// and any other proposer waits briefly. A round with a client's write ID `needs_vote`.
    pub(crate) async fn bid(
        self: &Arc<Self>,
        key: &SerialKey,
        is_guest: bool,
        needs_vote: bool,
        deadline: Millis,
    ) -> Option<Bid> {
        let is_local = key.acceptors.iter().all(|node| self.cluster.is_near(*node));
        if is_local && !needs_vote && self.state.epochs.read().contains_key(&RegisterGroup::of(key))
        {
            return Some(Bid::default());
        }
        let now = self.env.now();
        let until = now.plus(WAIT_MS.min(deadline.since(now) / 4));
        let (membership, votes) = loop {
            let Some((membership, votes)) = self.acceptor.own_state(key).await else {
                return (!is_guest).then(Bid::default);
            };
            match self.has_rival(key, &votes) {
                true if is_guest => return None,
                true if self.env.now() < until => self.env.pause(CHECK_MS).await,
                _ => break (membership, votes),
            }
        };
        let counter = self.env.wall().0.saturating_sub(HANDICAP_MS);
        let guest = is_guest.then(|| Guest::new(counter, &votes));
        Some(Bid {
            seen: votes.vote.and_then(|it| DecidedWrite::in_state(&it.value)).unwrap_or_default(),
            epoch: membership.seat.epoch(),
            is_first_use: membership == Membership::default(),
            first_ballot: None,
            guest,
            early_commits: (!is_local).then(EarlyCommits::default),
        })
    }

    /// Whether a proposer in another datacenter has a round that has not reached this replica's rows.
    fn has_rival(&self, key: &SerialKey, votes: &Votes<KeyState>) -> bool {
        let Some(Ballot { counter, proposer, .. }) = votes.promised else { return false };
        if self.cluster.is_near(proposer.node)
            || !self.cluster.is_responsive(proposer.node)
            || self.env.wall().since(Millis(counter)) > RIVAL_MS
        {
            return false;
        }
        let last = votes.vote.as_ref().and_then(|vote| DecidedWrite::in_state(&vote.value));
        let clock = self.store.clock(key.row.keyspace, key.row.vnode);
        !votes.is_at_rest() || last.is_some_and(|it| it.dots().any(|dot| !clock.contains(dot)))
    }

    /// Whether a higher ballot has reached this node since its promise. A guest that proposed now
    /// would be refused, and could no longer leave its requests to the first proposer.
    pub(super) async fn is_outbid_here(self: &Arc<Self>, key: &SerialKey, ballot: Ballot) -> bool {
        let own = self.acceptor.own_state(key).await;
        own.is_some_and(|(_, votes)| votes.promised > Some(ballot))
    }

    /// The ballot that founds the vnode's group, if all replicas answer at once and know of none.
    pub(super) async fn first_ballot(
        self: &Arc<Self>,
        context: &CallContext,
        key: &SerialKey,
        deadline: Millis,
    ) -> Option<FirstBallot> {
        if !key.acceptors.iter().all(|node| self.cluster.is_responsive(*node)) {
            return None;
        }
        let RegisterGroup { keyspace, vnode, scope } = RegisterGroup::of(key);
        let until = self.founding_step_ends(key, deadline);
        let asked = Vec::from_iter(key.acceptors.iter().map(|to| {
            let request = FoundingRequest::Look;
            let request = RegisterRequest::Vnode { keyspace, vnode, scope, request };
            self.acceptor.ask_acceptor(Some(context.id), *to, request, until)
        }));
        let mut heard = BTreeMap::new();
        for (node, reply) in join_all(asked).await {
            let Some(RegisterReply::Founding(reply)) = reply else { return None };
            heard.insert(node, reply);
        }
        FirstBallot::after_look(key.epoch, &key.acceptors, &heard)
    }

    /// A step that needs all replicas leaves time to start the group with a majority instead.
    pub(super) fn founding_step_ends(&self, key: &SerialKey, deadline: Millis) -> Millis {
        let now = self.env.now();
        now.plus((resend_ms(key.scope) / 2).min(deadline.since(now) / 3))
    }
}
