//! Asks the local replicas about a client's write that is new to the one that gave it a dot, which
//! may have missed an earlier attempt. That attempt's delta is the write's *rival*.

use std::sync::Arc;

use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use meridian_coordinator::dedup::{Holders, Lookup, Report, Verdict};
use meridian_coordinator::leadership::Electorate;
use meridian_coordinator::message::{NamedWrite, Refusal, ReplicaReply, ReplicaRequest, VnodeDot};
use meridian_crdt::{Delta, fingerprint};
use meridian_service::CallContext;
use meridian_types::{DcId, NodeId};

use crate::cluster::ClusterView;
use crate::net::Rpc;

/// The replicas in the datacenter of a write's dot, or in this one if that node has left.
pub(super) fn holders_of(cluster: &ClusterView, write: &NamedWrite, here: DcId) -> Holders {
    cluster.catalog().keyspace(write.row.keyspace).map_or_else(
        || Holders::any_of([]),
        |it| {
            let replicas = it.placement.replicas(write.row.vnode);
            let dc = replicas.dc_of(write.delta.entry.dot.actor.node).unwrap_or(here);
            Holders::Majority(Electorate::of(replicas, dc))
        },
    )
}

/// What a replica can have of an earlier attempt.
pub(super) trait Trace: Sized {
    /// `None` if the reply says nothing about the write.
    fn report(reply: ReplicaReply) -> Option<Report<Self>>;
}

/// A rival, from the reply to `FindRival`. It has a fingerprint for a value.
impl Trace for Delta {
    fn report(reply: ReplicaReply) -> Option<Report<Self>> {
        match reply {
            ReplicaReply::Named(rival) => Some(Report::Stored(rival)),
            ReplicaReply::Held(_) | ReplicaReply::Contested => Some(Report::Absent),
            _ => None,
        }
    }
}

/// The replicas' replies to a question about one write.
pub(super) struct Search<T> {
    lookup: Lookup<T>,
    /// Why a replica could not tell.
    pub(super) refusal: Option<(NodeId, Refusal)>,
}

impl<T: Trace> Search<T> {
    pub(super) const fn new(lookup: Lookup<T>) -> Self {
        Self { lookup, refusal: None }
    }

    /// Asks the live `nodes` until their replies give a verdict, or the others fall silent.
    pub(super) async fn run<F: Future<Output = Option<ReplicaReply>>>(
        mut self,
        cluster: &ClusterView,
        rpc: &Rpc,
        nodes: impl Iterator<Item = NodeId>,
        ask: impl Fn(NodeId) -> F,
    ) -> Self {
        let mut asked = FuturesUnordered::new();
        for node in nodes.filter(|it| cluster.is_alive(*it)) {
            let reply = Box::pin(ask(node));
            asked.push(async move { (node, rpc.unless_silent(node, reply).await.flatten()) });
        }
        while self.lookup.needs_reports()
            && let Some((node, reply)) = asked.next().await
        {
            self.record(node, reply);
        }
        self
    }

    pub(super) fn record(&mut self, node: NodeId, reply: Option<ReplicaReply>) {
        match reply {
            Some(ReplicaReply::Refused(refusal)) => {
                if matches!(refusal, Refusal::Rebuilding) {
                    self.lookup.record(node, Report::Forgetful);
                }
                // The sender can act on a newer layout, so that refusal is kept.
                if !matches!(self.refusal, Some((_, Refusal::StaleEpoch { .. }))) {
                    self.refusal = Some((node, refusal));
                }
            }
            Some(reply) => {
                if matches!(reply, ReplicaReply::Contested) {
                    self.lookup.contest();
                }
                if let Some(report) = T::report(reply) {
                    self.lookup.record(node, report);
                }
            }
            None => {}
        }
    }

    pub(super) fn into_verdict(self) -> Verdict<T> {
        self.lookup.into_verdict()
    }
}

/// Gives a rival the value of this attempt.
pub(super) fn restore(verdict: Verdict<Delta>, own: &Delta) -> Verdict<Delta> {
    let Verdict::Repeated(rival) = &verdict else { return verdict };
    fingerprint::restore(rival, own.entry.value.as_ref())
        .map_or(Verdict::Unknown, Verdict::Repeated)
}

/// Whether another replica has a dot; `None` unless all answer.
pub(super) async fn is_held_elsewhere(
    cluster: &ClusterView,
    rpc: &Arc<Rpc>,
    call: &CallContext,
    dot: VnodeDot,
) -> Option<bool> {
    is_held_by(cluster.reachable_others((dot.keyspace, dot.vnode))?, rpc, call, dot).await
}

/// Whether one of some nodes has a dot; `None` unless all answer.
pub(super) async fn is_held_by(
    nodes: Vec<NodeId>,
    rpc: &Arc<Rpc>,
    call: &CallContext,
    dot: VnodeDot,
) -> Option<bool> {
    let ask = |node| rpc.ask_replica(call, node, ReplicaRequest::Holds(vec![dot]));
    let replies = join_all(nodes.into_iter().map(ask)).await;
    replies.into_iter().try_fold(false, |found, (_, reply)| match reply {
        Some(ReplicaReply::Held(held)) => Some(found || held == [true]),
        _ => None,
    })
}
