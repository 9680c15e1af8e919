//! Asks replicas beyond an ordering's own majority for the receipt of a client's write.
//!
//! Paxos asks when a busy register may have dropped the write's ID. A write at QUORUM asks when it may
//! have been acknowledged without a local majority, which the other orderings would not notice.

use std::sync::Arc;

use futures::future::join_all;
use meridian_coordinator::dedup::{Holders, Lookup, REPEAT_MS, Report, Verdict, max_age_ms};
use meridian_coordinator::leadership::{Earlier, Electorate, Probe, ProbeReply};
use meridian_coordinator::message::{ReplicaReply, ReplicaRequest};
use meridian_service::{CallContext, RequestError};
use meridian_types::{ConsistencyLevel, Hlc, Millis, NodeId, ReadClass, RowKey, WriteId};
use meridian_wire::replica::SHORT_SERIAL_SINCE;

use super::rivals::{Search, Trace};
use super::vote::refused;
use crate::cluster::{ClusterView, Peer};
use crate::env::Env;
use crate::net::Rpc;
use crate::replica::{Replica, Votes, reply_lost};

/// A replica that knows an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Receipt {
    holder: NodeId,
    /// The attempt's timestamp, if the replica has its reply.
    pub(super) stamp: Option<Hlc>,
}

impl Trace for Receipt {
    fn report(holder: NodeId, reply: ReplicaReply) -> Option<Report<Self>> {
        let ReplicaReply::Probed(reply) = reply else { return None };
        let promise = *reply.promise?;
        let stamp = match promise.earlier {
            Some(Earlier::Replied(outcome)) => Some(outcome.stamp),
            Some(Earlier::Unanswered | Earlier::Pending(_)) => None,
            None => return Some(Report::denial(!promise.may_lack_receipt)),
        };
        Some(Report::Stored(Self { holder, stamp }))
    }
}

/// What a repeat needs from the replica that runs it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::write) enum Needs {
    /// Any replica with the receipt has it.
    Delta,
    /// Only the voters have it.
    Reply,
    /// As `Reply`, and the others may lack the receipt too, because the write may have no delta.
    Voter,
}

/// Looks for receipts among all replicas of a key.
pub(crate) struct Receipts {
    pub(crate) env: Arc<Env>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) votes: Arc<Votes>,
}

impl Receipts {
    /// All replicas of a row, if a local majority may have missed an acknowledged attempt of a write.
    ///
    /// Only QUORUM succeeds without one. Some local node was then unreachable, so a write that is
    /// younger than all local links has no such attempt. Conversely, local nodes that had not noticed
    /// an outage may have kept an attempt to themselves, so they must deny an ID from before it too.
    /// Released SDKs send IDs without a time, and those would fail for ten minutes.
    pub(super) fn distant_holders(
        &self,
        row: &RowKey,
        id: WriteId,
        level: ConsistencyLevel,
    ) -> Option<Holders> {
        if level != ConsistencyLevel::Quorum || id.is_internal() {
            return None;
        }
        let catalog = self.cluster.catalog();
        let replicas = catalog.keyspace(row.keyspace)?.placement.replicas(row.vnode);
        let (local, age_ms) = (replicas.in_dc(self.env.dc()), max_age_ms(id, self.env.wall()));
        let made = Millis(self.env.now().0.saturating_sub(age_ms));
        let near = || self.cluster.others().filter(|peer| self.cluster.is_near(peer.id));
        let is_down = |peer: &Peer| !self.cluster.is_alive(peer.id);
        let was_away = |peer: &Peer| is_down(peer) || peer.silence.has_relinked_after(made);
        let is_in_doubt = (1..replicas.all().len()).contains(&local.len())
            && self.cluster.all_speak(SHORT_SERIAL_SINCE)
            && (self.env.resumed() > Some(made) || near().any(was_away));
        let is_older =
            age_ms < REPEAT_MS && near().any(|it| is_down(it) && it.silence.was_lost_since(made));
        let inner = if is_older { local } else { &[] };
        is_in_doubt.then(|| Holders::Majority(Electorate::nested(replicas.all(), inner)))
    }

    /// One of the [distant holders](Self::distant_holders) that knows an attempt and `can_complete` it,
    /// unless the write is new.
    pub(in crate::write) async fn distant_holder(
        &self,
        call: &CallContext,
        (row, id): (&RowKey, WriteId),
        (level, needs): (ConsistencyLevel, Needs),
        can_complete: impl Fn(NodeId) -> bool,
    ) -> Result<Option<NodeId>, RequestError> {
        let Some(holders) = self.distant_holders(row, id, level) else { return Ok(None) };
        // Without enough live replicas, the write fails by itself and names them.
        if !Electorate::among(&holders.nodes()).is_majority(|node| self.cluster.is_alive(node)) {
            return Ok(None);
        }
        let mut verdict = Verdict::Unknown;
        if needs != Needs::Voter {
            verdict = self.find(call, (row, id), holders.clone()).await;
        }
        // A slow replica delays only the repeats that depend on the choice.
        if needs == Needs::Voter || needs == Needs::Reply && matches!(verdict, Verdict::Repeated(_))
        {
            verdict = self.find_best(call, (row, id), holders, &can_complete).await;
        }
        match verdict {
            Verdict::New => Ok(None),
            Verdict::Repeated(it) if can_complete(it.holder) => Ok(Some(it.holder)),
            Verdict::Repeated(_) => Err(reply_lost(level)),
            Verdict::Unknown => {
                Err(refused(level, "too few replicas can tell whether the write is a retry"))
            }
        }
    }

    /// As [`Self::find`], but hears all live replicas.
    async fn find_best(
        &self,
        call: &CallContext,
        (row, id): (&RowKey, WriteId),
        holders: Holders,
        can_complete: impl Fn(NodeId) -> bool,
    ) -> Verdict<Receipt> {
        let mut nodes = holders.nodes();
        nodes.retain(|node| self.cluster.is_alive(*node));
        let ask = |node| async move {
            let reply = self.rpc.unless_silent(node, Box::pin(self.probe(call, (row, id), node)));
            (node, reply.await.flatten())
        };
        let mut replies = join_all(nodes.into_iter().map(ask)).await;
        // The first receipt counts, and only the voters have a command's reply.
        replies.sort_by_cached_key(|(node, reply)| {
            let report = reply.clone().and_then(|it| Receipt::report(*node, it));
            let has_reply = matches!(report, Some(Report::Stored(it)) if it.stamp.is_some());
            (!can_complete(*node), !has_reply, !self.cluster.is_near(*node))
        });
        let mut search = Search::<Receipt>::new(Lookup::new(holders));
        replies.into_iter().for_each(|(node, reply)| search.record(node, reply));
        search.into_verdict()
    }

    /// Asks the `holders` until they give a verdict.
    pub(super) async fn find(
        &self,
        call: &CallContext,
        write: (&RowKey, WriteId),
        holders: Holders,
    ) -> Verdict<Receipt> {
        let (nodes, search) = (holders.nodes().into_iter(), Search::new(Lookup::new(holders)));
        let ask = |node| self.probe(call, write, node);
        search.run(&self.cluster, &self.rpc, nodes, ask).await.into_verdict()
    }

    async fn probe(
        &self,
        call: &CallContext,
        (row, id): (&RowKey, WriteId),
        node: NodeId,
    ) -> Option<ReplicaReply> {
        let place @ (keyspace, vnode) = (row.keyspace, row.vnode);
        let epoch = self.cluster.epoch_for(keyspace, vnode, node);
        if node != self.env.id() {
            let command = Some((row.table, row.key.clone(), id));
            let probe = Probe { command, ..Probe::new(place, ReadClass::One, epoch) };
            return self.rpc.ask_replica(call, node, ReplicaRequest::Probe(probe)).await.1;
        }
        self.replica.check_read(keyspace, vnode, epoch, ReadClass::One).ok()?;
        let promise = self.votes.with(place, |it| it.report(Some((row.table, &row.key, id))));
        let reply = ProbeReply { promise: Some(Box::new(promise)), ..ProbeReply::default() };
        Some(ReplicaReply::Probed(reply))
    }
}
