//! Asks the replicas in other datacenters to commit a write while its Accept is still on the way.
//!
//! Once the acceptors in this datacenter have voted, one other datacenter often completes the
//! majority. Its replicas then know of the decision before this node does, and their
//! acknowledgements arrive together with their votes.

use std::collections::BTreeSet;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use meridian_coordinator::message::ReplicaReply;
use meridian_register::{
    Ballot, EarlyCommit, KeyEvent, KeyReply, KeyState, RegisterRequest, Reply, Vote,
};
use meridian_service::CallContext;
use meridian_types::{NodeId, WriteId};
use meridian_wire::replica::PeerBody;

use super::Proposer;
use crate::paxos::key::SerialKey;

/// The early commits of one write.
#[derive(Default)]
pub(super) struct EarlyCommits {
    /// The ballot that proposes the write, until its early commits are sent.
    ballot: Option<Ballot>,
    voters: BTreeSet<NodeId>,
    acks: FuturesUnordered<BoxFuture<'static, Option<NodeId>>>,
}

impl EarlyCommits {
    /// Notes a new proposal. Only one that ends with `write` has its deltas.
    pub(super) fn proposed(&mut self, vote: &Vote<KeyState>, write: Option<WriteId>) {
        let is_own = write.is_some() && vote.value.lineage.recent().last() == write.as_ref();
        self.ballot = is_own.then_some(vote.ballot);
        self.voters.clear();
    }

    /// Counts a vote, and sends the early commits after the last one in this datacenter.
    pub(super) fn count(
        &mut self,
        proposer: &Proposer,
        context: &CallContext,
        key: &SerialKey,
        event: &KeyEvent,
    ) {
        let KeyEvent::Answered { from, reply: KeyReply::Vote(Reply::Accepted { ballot }) } = event
        else {
            return;
        };
        if self.ballot != Some(*ballot) {
            return;
        }
        self.voters.insert(*from);
        let cluster = &proposer.cluster;
        let responsive = key.acceptors.iter().copied().filter(|node| cluster.is_responsive(*node));
        let (near, far): (Vec<_>, Vec<_>) = responsive.partition(|node| cluster.is_near(*node));
        if !near.iter().all(|node| self.voters.contains(node)) {
            return;
        }
        self.ballot = None;
        let topology = cluster.topology();
        for &to in &far {
            let commit = EarlyCommit {
                row: key.row.clone(),
                scope: key.scope,
                among: key.acceptors.clone(),
                ballot: *ballot,
                voters: self.voters.clone(),
                layout: cluster.epoch_for(key.row.keyspace, key.row.vnode, to),
            };
            let beside = far.iter().filter(|node| topology.dc_of(**node) == topology.dc_of(to));
            if commit.is_decided() || !commit.is_decided_with(&beside.copied().collect()) {
                continue;
            }
            let body = PeerBody::Register(RegisterRequest::EarlyCommit(Box::new(commit)));
            let reply = proposer.acceptor.ask_now(context, to, body);
            self.acks.push(Box::pin(async move {
                matches!(reply.await, Some(PeerBody::Reply(ReplicaReply::Written(_)))).then_some(to)
            }));
        }
    }

    /// The next replica that has stored the write; `None` if no other will.
    pub(super) async fn next_ack(&mut self) -> Option<NodeId> {
        loop {
            if let Some(node) = self.acks.next().await? {
                return Some(node);
            }
        }
    }
}
