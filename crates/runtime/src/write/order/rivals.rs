//! Asks the other local replicas about a client's write that is new to the one that gave it a dot,
//! which may have missed an earlier attempt.

use futures::stream::{FuturesUnordered, StreamExt};
use meridian_coordinator::batch::Replay;
use meridian_coordinator::message::{NamedWrite, ReplicaReply};
use meridian_crdt::{Delta, fingerprint};
use meridian_types::{DcId, NodeId, WriteId};

use crate::cluster::ClusterView;
use crate::net::Rpc;

/// The replicas in the datacenter of a write's dot, or in this one if that node has left.
pub(super) fn replicas_of(cluster: &ClusterView, write: &NamedWrite, here: DcId) -> Vec<NodeId> {
    cluster.catalog().keyspace(write.row.keyspace).map_or_else(Vec::new, |it| {
        let replicas = it.placement.replicas(write.row.vnode);
        replicas.in_dc(replicas.dc_of(write.delta.entry.dot.actor.node).unwrap_or(here)).to_vec()
    })
}

/// Ends once one of the `replicas` knows the write, or half of them do not, which excludes a quorum
/// that does. `ask` sends `FindRival`.
pub(crate) async fn find<F: Future<Output = Option<ReplicaReply>>>(
    (cluster, rpc): (&ClusterView, &Rpc),
    write: &NamedWrite,
    replicas: &[NodeId],
    ask: impl Fn(NodeId) -> F,
) -> Replay {
    let (minter, mut replies) =
        (write.delta.entry.dot.actor.node, vec![ReplicaReply::Held(vec![false])]);
    if write.write_id.is_none_or(WriteId::is_internal)
        || !replicas.contains(&minter)
        || Replay::decide(replicas.len(), replies.clone()) == Replay::Send
    {
        return Replay::Send;
    }
    let (mut asked, mut verdict) = (FuturesUnordered::new(), Replay::Wait);
    for &node in replicas.iter().filter(|it| **it != minter && cluster.is_alive(**it)) {
        asked.push(rpc.unless_silent(node, Box::pin(ask(node))));
    }
    while verdict == Replay::Wait
        && let Some(answer) = asked.next().await
    {
        replies.extend(answer.flatten());
        verdict = Replay::decide(replicas.len(), replies.clone());
    }
    verdict
}

/// Gives a rival the value of this attempt.
pub(super) fn restore(verdict: Replay, own: &Delta) -> Replay {
    let Replay::Adopt(rival) = &verdict else { return verdict };
    fingerprint::restore(rival, own.entry.value.as_ref()).map_or(Replay::Wait, Replay::Adopt)
}
