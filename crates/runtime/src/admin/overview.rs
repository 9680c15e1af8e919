//! The counters, replication lag and streams of all nodes.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use meridian_service::{CallContext, RequestError};
use meridian_store::Store;
use meridian_telemetry::Operation;
use meridian_topology::NodeInfo;
use meridian_types::{NodeId, NodeState};
use meridian_wire::operations::{
    AdminOperation, DatacenterLink, GetOverviewRequest, GetOverviewResponse, GetStreamsRequest,
    GetStreamsResponse, NodeOverview, NodeStats, NodeStreams,
};

use super::cache::cache_levels;
use super::{BackupAdmin, Streams, describe_failure};
use crate::cluster::ClusterView;
use crate::env::Env;
use crate::hints::Hints;
use crate::net::Rpc;
use crate::repair::{Completeness, Reporter};

/// A silent peer must not hold up the figures of the others for long.
const PEER_TIMEOUT: Duration = Duration::from_millis(1_500);

const READS: [Operation; 3] = [Operation::Get, Operation::MultiGet, Operation::Scan];
const WRITES: [Operation; 4] =
    [Operation::Put, Operation::Delete, Operation::Touch, Operation::Batch];

/// Serves `GetOverview` and `GetStreams`.
pub(crate) struct Overview {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) hints: Arc<Hints>,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) completeness: Arc<Completeness>,
    pub(crate) streams: Arc<Streams>,
    pub(crate) backups: Arc<BackupAdmin>,
}

impl Overview {
    pub(crate) async fn get(
        self: Arc<Self>,
        context: CallContext,
        request: GetOverviewRequest,
    ) -> Result<GetOverviewResponse, RequestError> {
        let nodes = self.cluster.topology().nodes().iter();
        let nodes = nodes.filter(|node| !request.local || node.id == self.env.id());
        let nodes: Vec<_> = nodes.map(|node| self.node(&context, node)).collect();
        Ok(GetOverviewResponse {
            cluster: self.env.options().cluster.clone(),
            node: self.cluster.own_name().to_owned(),
            nodes: join_all(nodes).await,
        })
    }

    async fn node(&self, context: &CallContext, node: &NodeInfo) -> NodeOverview {
        let stats = match node.id == self.env.id() {
            true => Ok(self.local_stats()),
            false => self.peer_stats(context, node.id).await,
        };
        let state = self.cluster.peers().get(node.id).map_or(NodeState::Up, |it| it.status().state);
        NodeOverview {
            name: node.name.clone(),
            datacenter: self.cluster.dc_name_of(node.id).to_owned(),
            rack: node.rack.clone(),
            state: state.name().to_owned(),
            error: stats.as_ref().err().cloned().unwrap_or_default(),
            stats: stats.ok(),
        }
    }

    async fn peer_stats(&self, context: &CallContext, node: NodeId) -> Result<NodeStats, String> {
        let own = self.ask(context, node, GetOverviewRequest { local: true }).await?.nodes.pop();
        own.and_then(|it| it.stats).ok_or_else(|| "unexpected reply".to_owned())
    }

    pub(crate) async fn streams(
        self: Arc<Self>,
        context: CallContext,
        request: GetStreamsRequest,
    ) -> Result<GetStreamsResponse, RequestError> {
        let nodes = self.cluster.node_ids();
        let nodes = nodes.filter(|node| !request.local || *node == self.env.id());
        let nodes = Vec::from_iter(nodes.map(|node| self.streams_of(&context, node)));
        Ok(GetStreamsResponse { nodes: join_all(nodes).await })
    }

    async fn streams_of(&self, context: &CallContext, node: NodeId) -> NodeStreams {
        let mut found = NodeStreams::default();
        if node == self.env.id() {
            (found.disk_free_bytes, found.disk_size_bytes) =
                self.store.room().map_or((0, 0), |disk| (disk.free, disk.all));
            found.streams = self.streams.list().await;
            found.backups = self.backups.reports();
        } else {
            match self.ask(context, node, GetStreamsRequest { local: true }).await {
                Ok(mut response) => found = response.nodes.pop().unwrap_or_default(),
                Err(why) => found.error = why,
            }
        }
        found.name = self.cluster.name_of(node).into();
        found.datacenter = self.cluster.dc_name_of(node).into();
        found
    }

    async fn ask<O: AdminOperation>(
        &self,
        context: &CallContext,
        node: NodeId,
        request: O,
    ) -> Result<O::Response, String> {
        if !self.cluster.is_alive(node) {
            return Err(format!("unreachable from {}", self.cluster.own_name()));
        }
        let context = CallContext { timeout: (context.timeout / 2).min(PEER_TIMEOUT), ..*context };
        let reply = self.rpc.forward_operation(&context, node, &request.to_call(None), true).await;
        O::decode_response(reply.map_err(describe_failure)?).map_err(|why| why.to_string())
    }

    fn local_stats(&self) -> NodeStats {
        let (storage, requests) = (self.store.stats(), self.env.metrics().requests());
        let trees = storage.engine.trees.iter();
        let mut stats = NodeStats {
            uptime_ms: self.env.now().since(self.env.started()),
            caches: cache_levels(&self.env),
            disk_bytes: storage.disk_bytes,
            compaction_written_bytes: trees.map(|tree| tree.compaction_written_bytes).sum(),
            compaction_pending_bytes: storage.engine.pending_compaction_bytes,
            links: self.links(),
            ..NodeStats::default()
        };
        for operation in READS.into_iter().chain(WRITES) {
            stats.errors += requests.error_total(operation);
            let total =
                if READS.contains(&operation) { &mut stats.reads } else { &mut stats.writes };
            for histogram in requests.durations_of(operation) {
                for (bound, count) in histogram.snapshot().used_buckets() {
                    *stats.latency.entry(bound).or_default() += count;
                    *total += count;
                }
            }
        }
        stats
    }

    /// Summing by datacenter keeps the cluster's overview linear in the number of nodes.
    fn links(&self) -> Vec<DatacenterLink> {
        let (topology, hints, lags) =
            (self.cluster.topology(), self.hints.counts(), self.completeness.lags());
        let links = topology.dcs().iter().map(|dc| {
            let mut link = DatacenterLink { datacenter: dc.name.clone(), ..Default::default() };
            (link.replicates, link.lag_ms) =
                (lags.contains_key(&dc.id), lags.get(&dc.id).copied().flatten());
            for peer in topology.nodes_in(dc.id).filter_map(|it| self.cluster.peers().get(it.id)) {
                let lag = self.reporter.lag(peer.id);
                link.peers += 1;
                link.hints += hints.get(&peer.id).copied().unwrap_or(0);
                link.behind_writes = link.behind_writes.max(lag.behind);
                link.behind_ms = link.behind_ms.max(lag.behind_ms);
                if self.cluster.is_alive(peer.id) {
                    link.reachable += 1;
                    link.round_trip_ms = link.round_trip_ms.max(2 * peer.half_round_trip_ms());
                }
            }
            link
        });
        links.filter(|link| link.peers > 0).collect()
    }
}
