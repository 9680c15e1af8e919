//! Lists the nodes and their addresses.

use std::sync::Arc;

use meridian_service::{CallContext, RequestError};
use meridian_types::NodeId;
use meridian_wire::v1::{ListNodesRequest, ListNodesResponse, ListedNode, Member};

use crate::cluster::ClusterView;
use crate::net::Discovery;

/// Serves `ListNodes`.
pub(crate) struct NodeList {
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) discovery: Arc<Discovery>,
}

impl NodeList {
    pub(crate) async fn list(
        self: Arc<Self>,
        _context: CallContext,
        _request: ListNodesRequest,
    ) -> Result<ListNodesResponse, RequestError> {
        let members = self.discovery.members().into_iter().map(|member| {
            let is_up = self.cluster.is_alive(NodeId(member.id));
            listed(member, if is_up { "up" } else { "down" })
        });
        let waiting = self.discovery.waiting().into_iter().map(|node| listed(node, "waiting"));
        Ok(ListNodesResponse { nodes: members.chain(waiting).collect() })
    }
}

fn listed(member: Member, state: &str) -> ListedNode {
    let Member { id, name, datacenter, rack, internode, reached_at, resp, rest, grpc, .. } = member;
    let internode = if internode.is_empty() { reached_at } else { internode };
    ListedNode { id, name, datacenter, rack, state: state.to_owned(), internode, resp, rest, grpc }
}
