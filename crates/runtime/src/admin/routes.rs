//! Tells SDKs which nodes exist and which of them store each token.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_service::{CallContext, RequestError};
use meridian_topology::Placement;
use meridian_types::{DcId, NodeId};
use meridian_wire::v1::{GetRoutesRequest, GetRoutesResponse, Member, RouteNode, RouteRing};

use crate::cluster::ClusterView;
use crate::env::Env;
use crate::net::Discovery;

/// Serves `GetRoutes`.
pub(crate) struct Routes {
    env: Arc<Env>,
    cluster: Arc<ClusterView>,
    discovery: Arc<Discovery>,
    /// Derived from the secret, because two clusters can have the same name and node names.
    cluster_id: String,
}

impl Routes {
    pub(crate) fn new(env: Arc<Env>, cluster: Arc<ClusterView>, discovery: Arc<Discovery>) -> Self {
        let id_of = |secret: &[u8]| {
            let key = blake3::derive_key("meridian 2026 cluster id v1", secret);
            blake3::keyed_hash(&key, env.options().cluster.as_bytes()).to_hex()[..32].to_owned()
        };
        let mut ids = vec![id_of(&env.options().secret)];
        ids.extend(env.accepted_secret().map(id_of));
        ids.sort();
        Self { cluster_id: ids.join("+"), env, cluster, discovery }
    }

    pub(crate) async fn get(
        self: Arc<Self>,
        _context: CallContext,
        request: GetRoutesRequest,
    ) -> Result<GetRoutesResponse, RequestError> {
        if !self.cluster.is_informed() {
            let level = self.env.options().default_consistency;
            return Err(RequestError::OwnersChanged { level, write: false });
        }
        let node = |Member { id, name, datacenter, grpc, .. }| {
            let up = self.cluster.is_alive(NodeId(id));
            RouteNode { name, datacenter, grpc, up }
        };
        let mut response = GetRoutesResponse {
            cluster_id: self.cluster_id.clone(),
            node: self.cluster.own_name().to_owned(),
            datacenter: self.cluster.dc_name_of(self.env.id()).to_owned(),
            nodes: self.discovery.members().into_iter().map(node).collect(),
            partitioner: self.cluster.topology().partitioner().name().to_owned(),
            ..GetRoutesResponse::default()
        };
        let catalog = self.cluster.catalog_snapshot();
        if let Some(keyspace) = catalog.keyspaces().find(|it| it.def.name == request.keyspace) {
            let placement = &*keyspace.placement;
            response.version = format!("{}-{}", placement.vnode_count(), keyspace.layout());
            if response.version != request.known_version {
                response.rings = placement.dcs().map(|dc| self.ring(placement, dc)).collect();
            }
        }
        Ok(response)
    }

    fn ring(&self, placement: &Placement, dc: DcId) -> RouteRing {
        let lists = || placement.vnode_count().vnodes().map(|it| placement.replicas(it).in_dc(dc));
        // The lists differ in length while the replication factor changes.
        let width = lists().map(<[NodeId]>::len).max().unwrap_or(0);
        let (mut nodes, mut numbers) = (Vec::new(), BTreeMap::new());
        let mut number = |node: &NodeId| {
            *numbers.entry(*node).or_insert_with(|| {
                nodes.push(self.cluster.name_of(*node).to_owned());
                u32::try_from(nodes.len()).unwrap_or(0)
            })
        };
        let slots = lists().flat_map(|list| (0..width).map(move |at| list.get(at)));
        let replicas = slots.map(|node| node.map_or(0, &mut number)).collect();
        RouteRing {
            datacenter: self.cluster.topology().dc_name(dc).unwrap_or_default().to_owned(),
            nodes,
            width: u32::try_from(width).unwrap_or(0),
            replicas,
        }
    }
}
