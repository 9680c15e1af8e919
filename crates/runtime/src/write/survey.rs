//! Asks all replicas of a vnode which writes they have.

use std::sync::Arc;

use futures::future::join_all;
use meridian_coordinator::leadership::Probe;
use meridian_coordinator::message::{ReplicaReply, ReplicaRequest};
use meridian_crdt::{DotSet, Evidence};
use meridian_store::Store;
use meridian_topology::Reach;
use meridian_transport::Class;
use meridian_types::{Incarnation, KeyspaceId, Millis, NodeId, ReadClass, VnodeId};
use meridian_wire::replica::PeerBody;

use crate::cluster::{ClusterView, TableRef};
use crate::env::{Env, Permits, Spawner, spawner};
use crate::net::Rpc;
use crate::repair::{Completeness, ask_stability};

const PROBE_TIMEOUT_MS: u64 = 10_000;

/// Stability reports share a replica's room with repair, so only so many are requested at a time.
const MAX_DURABLE_SURVEYS: usize = 8;

/// The writes that the replicas of a vnode have.
pub(crate) struct Survey {
    pub(crate) everywhere: DotSet,
    pub(crate) anywhere: DotSet,
}

/// Asks how far replication has come.
pub(crate) struct Surveyor {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) completeness: Arc<Completeness>,
    pub(crate) durable_surveys: Permits<MAX_DURABLE_SURVEYS>,
}

impl Surveyor {
    /// Combines this replica's clock with those of the others. `None` unless all of them answer.
    pub(crate) async fn survey(
        &self,
        table: &TableRef,
        vnode: VnodeId,
        own: &DotSet,
    ) -> Option<Survey> {
        let replicas = table.keyspace.placement.replicas(vnode);
        let (epochs, nodes) = (&replicas.epochs(Reach::Both), replicas.all());
        let others = Vec::from_iter(nodes.iter().copied().filter(|node| *node != self.env.id()));
        if !others.iter().all(|node| self.cluster.is_alive(*node)) {
            return None;
        }
        let clocks = others.into_iter().map(|node| async move {
            let epoch = epochs.of(self.cluster.topology().dc_of(node)?);
            let probe = Probe::new((table.keyspace.def.id, vnode), ReadClass::All, epoch);
            let body = PeerBody::Request(ReplicaRequest::Probe(probe));
            match self.rpc.ask(node, Class::Background, None, body, PROBE_TIMEOUT_MS).await {
                Ok(PeerBody::Reply(ReplicaReply::Probed(reply))) => Some(reply.clock),
                _ => None,
            }
        });
        let (mut everywhere, mut anywhere) = (own.clone(), DotSet::default());
        for clock in join_all(clocks).await {
            let clock = clock?;
            everywhere = everywhere.intersection(clock.dots());
            anywhere.union_with(clock.dots());
        }
        Some(Survey { everywhere, anywhere })
    }

    /// The incarnations of a vnode's replicas. One that has lost writes in a crash has a new one.
    pub(crate) fn incarnations(
        &self,
        table: &TableRef,
        vnode: VnodeId,
    ) -> Option<Vec<(NodeId, Incarnation)>> {
        let replicas = table.keyspace.placement.replicas(vnode);
        replicas.all().iter().map(|node| Some((*node, self.rpc.incarnation_of(*node)?))).collect()
    }

    /// Whether no power cut can take some dots from any replica. `None` unless all of them answer.
    pub(super) async fn is_durable(
        self: &Arc<Self>,
        table: &TableRef,
        vnode: VnodeId,
        dots: &DotSet,
    ) -> Option<bool> {
        let _turn = self.durable_surveys.acquire().await;
        let (keyspace, replicas) = (table.def.keyspace, table.keyspace.placement.replicas(vnode));
        let nodes = Vec::from_iter(replicas.all().iter().copied());
        let reports = nodes.into_iter().map(|node| self.stability_report(node, keyspace, vnode));
        let reports: Vec<_> = join_all(reports).await.into_iter().collect::<Option<_>>()?;
        Some(reports.iter().all(|report| dots.is_subset(report.clock.dots())))
    }

    async fn stability_report(
        self: &Arc<Self>,
        node: NodeId,
        keyspace: KeyspaceId,
        vnode: VnodeId,
    ) -> Option<Evidence> {
        let mut reports = if node == self.env.id() {
            // A report promises timestamps, as in `TombstoneGc::report_stability`.
            self.env.clock().is_confirmed().then_some(())?;
            let own =
                move |this: &Arc<Self>| this.store.evidence(keyspace, &[vnode], this.env.wall());
            self.off_thread(own).await.ok()?.ok()?
        } else {
            ask_stability(&self.cluster, &self.rpc, node, keyspace, vec![vnode]).await?.vnodes
        };
        reports.pop().map(|(_, report)| report)
    }

    /// Estimates the time up to which the datacenters of a table have exchanged their writes. Each
    /// direction can be congested alone.
    pub(super) fn exchanged_until(&self, table: &TableRef) -> Millis {
        let lags = self.completeness.lags();
        let lags = table.keyspace.placement.dcs().filter_map(|dc| {
            Some(lags.get(&dc)?.unwrap_or(u64::MAX).max(self.completeness.lead_ms(dc).unwrap_or(0)))
        });
        Millis(self.env.wall().0.saturating_sub(lags.max().unwrap_or(0)))
    }
}

spawner!(Surveyor);
