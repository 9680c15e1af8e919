//! The cluster as this node sees it.

use meridian_service::{ClusterView, DcView, NodeView, Outcome};
use meridian_types::NodeState;

use super::Status;
use crate::cluster::{Peer, PeerStatus};

impl Status {
    pub(crate) fn describe_cluster(&self) -> Outcome {
        let hints = self.hints.counts();
        let datacenters = self.cluster.topology().dcs().iter();
        let lost = self.rebuild_state.status().vnodes as u64;
        let verified = self.verifier.results.get();
        let lag = |node| self.reporter.lag(node);
        let now = self.env.now();
        // A node counts itself as up since its start.
        let me =
            PeerStatus { linked: true, state: NodeState::Up, since: self.env.started(), phi: 0.0 };
        let standing = |node| self.cluster.peers().get(node).map_or(me, Peer::status);
        let nodes = self.cluster.topology().nodes().iter().map(|node| NodeView {
            id: node.id,
            name: node.name.clone(),
            datacenter: self.cluster.dc_name_of(node.id).to_owned(),
            rack: node.rack.clone(),
            alive: self.cluster.is_alive(node.id),
            state: standing(node.id).state,
            state_ms: now.since(standing(node.id).since),
            phi: standing(node.id).phi,
            incarnation: self.rpc.incarnation_of(node.id),
            hints: hints.get(&node.id).copied().unwrap_or(0),
            differing_vnodes: self.cluster.peers().get(node.id).map_or(0, |peer| peer.differing()),
            unsound_vnodes: self.cluster.peers().get(node.id).map_or(lost, |peer| peer.unsound()),
            behind_dots: lag(node.id).behind,
            behind_ms: lag(node.id).behind_ms,
            resp_cluster: self
                .cluster
                .resp_listeners
                .of(node.id)
                .map(|address| address.to_string()),
        });
        Outcome::Cluster(ClusterView {
            name: self.env.options().cluster.clone(),
            answered_by: self.env.id(),
            default_consistency: self.env.options().default_consistency,
            datacenters: datacenters
                .map(|dc| DcView { id: dc.id, name: dc.name.clone() })
                .collect(),
            nodes: nodes.collect(),
            verified: verified.last_round,
            differing_rows: verified.left,
        })
    }
}
