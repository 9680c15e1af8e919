//! Proposes and starts splits of the vnodes.

mod advice;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use meridian_service::{CallContext, RequestError};
use meridian_store::Store;
use meridian_topology::VnodeCount;
use meridian_types::NodeId;
use meridian_wire::operations::{
    AdminOperation, GetVnodesRequest, GetVnodesResponse, SplitVnodesRequest, SplitVnodesResponse,
};

use self::advice::{Advice, VnodeHeat};
use super::HotSpots;
use crate::cluster::{ClusterView, KeyspaceView};
use crate::env::{Env, Spawner, invalid, spawner};
use crate::load::Load;
use crate::net::{RingLinks, Rpc, operation_failed};

/// How long a peer may take to report. It is short, because a split waits for running requests.
const REPORT_TIMEOUT: Duration = Duration::from_millis(800);

/// The maximum number of reasons in a response.
const MAX_REASONS: usize = 16;

/// Serves `GetVnodes` and `SplitVnodes`.
pub(crate) struct VnodeAdmin {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) ring: Arc<RingLinks>,
    pub(crate) load: Arc<Load>,
    pub(crate) hot_spots: Arc<HotSpots>,
}

impl VnodeAdmin {
    pub(crate) async fn get(
        self: Arc<Self>,
        context: CallContext,
        request: GetVnodesRequest,
    ) -> Result<GetVnodesResponse, RequestError> {
        let mut all = self.local_report();
        if request.local {
            return Ok(all);
        }
        let context = CallContext { timeout: context.timeout.min(REPORT_TIMEOUT), ..context };
        let peers: Vec<NodeId> = self.cluster.others().map(|peer| peer.id).collect();
        let reports = join_all(peers.iter().map(|peer| self.report_of(context, *peer))).await;
        for (peer, report) in peers.into_iter().zip(reports) {
            let Some(report) = report else {
                all.unreachable.push(self.cluster.name_of(peer).to_owned());
                continue;
            };
            (all.proposed, all.hot) = (all.proposed.max(report.proposed), all.hot || report.hot);
            all.nodes.extend(report.nodes);
            all.reasons.extend(report.reasons);
        }
        all.reasons.sort();
        all.reasons.dedup();
        all.reasons.truncate(MAX_REASONS);
        Ok(all)
    }

    /// Returns when the split is durable here. It then spreads by itself.
    pub(crate) async fn split(
        self: Arc<Self>,
        _context: CallContext,
        request: SplitVnodesRequest,
    ) -> Result<SplitVnodesResponse, RequestError> {
        let (topology, vnodes) = (self.cluster.topology(), request.vnodes);
        let (initial, vnodes_before) =
            (topology.initial_vnode_count(), topology.vnode_count().get());
        if vnodes == vnodes_before {
            return Ok(SplitVnodesResponse { vnodes_before, vnodes });
        }
        let splits = VnodeCount::new(vnodes).ok().and_then(|count| count.splits_since(initial));
        let is_possible = |splits: &u8| vnodes > vnodes_before && initial.split(*splits).is_some();
        let Some(splits) = splits.filter(is_possible) else {
            let why = format!(
                "cannot go from {vnodes_before} to {vnodes} vnodes; use a larger power of two, up to {}",
                VnodeCount::MAX_AFTER_SPLIT
            );
            return Err(invalid("vnodes", why));
        };
        self.check_cluster()?;
        let recorded = self.off_thread(move |this| {
            let recorded = this.store.record_split(splits);
            recorded.inspect(|()| this.ring.want(splits)).map_err(|error| error.to_string())
        });
        let recorded = recorded.await.unwrap_or_else(|aborted| Err(aborted.to_string()));
        recorded
            .map_err(|why| operation_failed(format!("cannot record the split: {why}"), true))?;
        Ok(SplitVnodesResponse { vnodes_before, vnodes })
    }

    /// A datacenter that is cut off would stay on the old ring, which is safe but is rarely what an
    /// operator intends.
    fn check_cluster(&self) -> Result<(), RequestError> {
        let (cluster, topology) = (&self.cluster, self.cluster.topology());
        let is_reachable = |dc| topology.nodes_in(dc).any(|node| cluster.is_alive(node.id));
        match topology.dcs().iter().find(|dc| !is_reachable(dc.id)) {
            Some(dc) => {
                let why =
                    format!("a split needs every datacenter, but `{}` is unreachable", dc.name);
                Err(operation_failed(why, false))
            }
            None => Ok(()),
        }
    }

    async fn report_of(&self, context: CallContext, peer: NodeId) -> Option<GetVnodesResponse> {
        let call = GetVnodesRequest { local: true }.to_call(None);
        let response = self.rpc.forward_operation(&context, peer, &call, true).await.ok()?;
        GetVnodesRequest::decode_response(response).ok()
    }

    fn local_report(&self) -> GetVnodesResponse {
        let (topology, view) = (self.cluster.topology(), self.cluster.catalog_snapshot());
        let vnodes = topology.vnode_count().get();
        let dc = self.cluster.dc_name_of(self.env.id());
        let (_, layouts) = self.cluster.own_layouts();
        let nodes = layouts.nodes().values().filter(|node| !node.leaves).count() as u64;
        let mut advice = Vec::from_iter(advice::for_nodes(vnodes.into(), dc, nodes));
        advice.extend(view.keyspaces().filter_map(|keyspace| self.size_advice(keyspace)));
        let hot = self.heat_advice();
        let (is_hot, name) = (hot.is_some(), self.cluster.own_name().to_owned());
        advice.extend(hot);
        let wanted = advice.iter().map(|advice| advice.vnodes).max().unwrap_or(0);
        let wanted = u32::try_from(wanted).unwrap_or(u32::MAX).min(VnodeCount::MAX_AFTER_SPLIT);
        GetVnodesResponse {
            vnodes,
            proposed: wanted.max(vnodes),
            reasons: advice.into_iter().map(|advice| advice.reason).collect(),
            nodes: [(name, vnodes)].into(),
            unreachable: Vec::new(),
            hot: is_hot,
        }
    }

    fn size_advice(&self, keyspace: &KeyspaceView) -> Option<Advice> {
        let storage = self.load.storage_load();
        let tables = storage.tables.iter().filter(|stats| {
            self.store.table(stats.table).is_some_and(|table| table.keyspace == keyspace.def.id)
        });
        let bytes: u64 = tables.map(|stats| stats.disk_bytes + stats.memtable_bytes).sum();
        drop(storage);
        let held = keyspace.placement.vnodes_of(self.env.id()).count() as u64;
        let vnodes = self.store.vnode_count().get().into();
        advice::for_size(vnodes, &keyspace.def.name, bytes.checked_div(held)?)
    }

    /// Looks at this node's busiest vnode.
    fn heat_advice(&self) -> Option<Advice> {
        let (heat, window_ms) = self.hot_spots.last_window();
        let per_second = |operations: u64| operations * 1_000 / window_ms.max(1);
        let loads = heat.vnodes.iter().map(|(keyspace, vnode, load)| {
            (per_second(load.reads + load.writes), *keyspace, *vnode)
        });
        let total = loads.clone().map(|(operations, ..)| operations).sum();
        let (operations, keyspace, vnode) = loads.max()?;
        let keys = heat.keys.iter().filter(|(table, key, _)| {
            self.store.vnode_of(key) == vnode
                && self.store.table(*table).is_some_and(|table| table.keyspace == keyspace)
        });
        let token = |key: &[u8]| self.cluster.topology().token(key);
        let keys = keys.map(|(_, key, operations)| (token(key), per_second(*operations))).collect();
        let keyspace = Arc::clone(self.cluster.catalog().keyspace(keyspace)?);
        let (owner, node) = (&keyspace.def.name, self.cluster.own_name());
        let name = format!("vnode {vnode} of keyspace {owner} on {node}");
        let held = keyspace.placement.vnodes_of(self.env.id()).count() as u64;
        let hot = VnodeHeat { name, per_second: operations, keys };
        advice::for_heat(self.store.vnode_count().get().into(), &hot, total, held)
    }
}

spawner!(VnodeAdmin);
