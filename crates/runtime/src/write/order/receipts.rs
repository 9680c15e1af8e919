//! Asks replicas beyond an ordering's own majority for the receipt of a client's write.
//!
//! Paxos asks when a busy register may have dropped the write's ID. A write at QUORUM asks when it may
//! have run without a local majority, which the other orderings would not notice.

use std::sync::Arc;

use meridian_coordinator::dedup::{Holders, Lookup, REPEAT_MS, Report, Verdict, max_age_ms};
use meridian_coordinator::leadership::{Earlier, Electorate, Probe, ProbeReply};
use meridian_coordinator::message::{ReplicaReply, ReplicaRequest};
use meridian_service::CallContext;
use meridian_store::Store;
use meridian_topology::Replicas;
use meridian_types::{DcId, Hlc, Millis, NodeId, ReadClass, RowKey, WriteId};

use super::rivals::{Search, Trace};
use crate::cluster::{ClusterView, Peer};
use crate::env::Env;
use crate::net::Rpc;
use crate::replica::{Replica, Votes};

/// The timestamp of an attempt, from a replica that has its reply.
impl Trace for Hlc {
    fn report(reply: ReplicaReply) -> Option<Report<Self>> {
        let ReplicaReply::Probed(reply) = reply else { return None };
        let promise = *reply.promise?;
        Some(match promise.earlier {
            Some(Earlier::Replied(outcome)) => Report::Stored(outcome.stamp),
            Some(Earlier::Unanswered | Earlier::Pending(_)) => Report::Open,
            None => Report::denial(!promise.may_lack_receipt),
        })
    }
}

/// When a write's ID was made, compared with the outages of this datacenter's nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IdAge {
    /// All have been reachable since.
    Quiet,
    /// Some are down that were not yet, and they may have kept an attempt to themselves.
    BeforeOutage,
    /// Some have been away since, or the ID has no time.
    Doubtful,
}

/// Looks for receipts among all replicas of a key.
pub(crate) struct Receipts {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) votes: Arc<Votes>,
}

impl Receipts {
    /// `None` unless a client may repeat the write, and replicas in several datacenters can be asked.
    pub(super) fn age_of(&self, replicas: Replicas<'_>, id: WriteId) -> Option<IdAge> {
        let is_spread = replicas.per_dc().filter(|(_, nodes)| !nodes.is_empty()).count() > 1;
        (is_spread && !id.is_internal()).then_some(())?;
        let age_ms = max_age_ms(id, self.env.wall());
        let made = Millis(self.env.now().0.saturating_sub(age_ms));
        let was_absent = self.env.resumed().unwrap_or(self.env.started()) > made;
        let near = || self.cluster.others().filter(|peer| self.cluster.is_near(peer.id));
        let is_down = |peer: &Peer| !self.cluster.is_alive(peer.id);
        let is_lost =
            |peer: &Peer| is_down(peer) && (was_absent || peer.silence.was_lost_since(made));
        // A suspect may already count this node as down.
        let was_away = |peer: &Peer| {
            is_down(peer)
                || self.cluster.is_suspect(peer.id)
                || peer.silence.has_relinked_after(made)
        };
        Some(match age_ms < REPEAT_MS {
            true if near().any(is_lost) => IdAge::BeforeOutage,
            true if !was_absent && !near().any(was_away) => IdAge::Quiet,
            _ => IdAge::Doubtful,
        })
    }

    /// All replicas of a row, if a local majority may have missed an attempt of a batch at QUORUM.
    pub(super) fn distant_holders(&self, row: &RowKey, id: WriteId) -> Option<Holders> {
        let catalog = self.cluster.catalog();
        let replicas = catalog.keyspace(row.keyspace)?.placement.replicas(row.vnode);
        let local = match self.age_of(replicas, id)? {
            IdAge::Quiet => return None,
            IdAge::BeforeOutage => replicas.in_dc(self.env.dc()),
            IdAge::Doubtful => &[],
        };
        Some(Holders::Majority(Electorate::nested(replicas.all(), local)))
    }

    /// Asks the `holders` until they give a verdict.
    pub(super) async fn find(
        &self,
        call: &CallContext,
        write: (&RowKey, WriteId),
        holders: Holders,
    ) -> Verdict<Hlc> {
        let (nodes, search) = (holders.nodes().into_iter(), Search::new(Lookup::new(holders)));
        let ask = |node| self.probe(call, write, None, node);
        search.run(&self.cluster, &self.rpc, nodes, ask).await.into_verdict()
    }

    /// Asks one replica, and may propose a home to it.
    pub(super) async fn probe(
        &self,
        call: &CallContext,
        (row, id): (&RowKey, WriteId),
        home: Option<DcId>,
        node: NodeId,
    ) -> Option<ReplicaReply> {
        let place @ (keyspace, vnode) = (row.keyspace, row.vnode);
        let epoch = self.cluster.epoch_for(keyspace, vnode, node);
        let command = Some((row.table, row.key.clone(), id));
        let probe = Probe { command, home, ..Probe::new(place, ReadClass::One, epoch) };
        if node != self.env.id() {
            return self.rpc.ask_replica(call, node, ReplicaRequest::Probe(probe)).await.1;
        }
        self.replica.check_read(keyspace, vnode, epoch, ReadClass::One).ok()?;
        let promise = self.votes.with(place, |it| it.report_command(&probe)).map(Box::new);
        self.replica.committed(&self.store.clock_with_commit(keyspace, vnode)?.1).await.ok()?;
        Some(ReplicaReply::Probed(ProbeReply { promise, ..ProbeReply::default() }))
    }
}
