//! Connects the gossip state machine to the links and the cluster view
//! (docs/internals/membership.md).

use std::sync::Arc;

use meridian_gossip::{Gossip, GossipOptions, Identity, Message};
use meridian_store::Store;
use meridian_transport::Class;
use meridian_types::{Incarnation, NodeId, NodeState};
use meridian_wire::replica::PeerBody;

use super::rpc::{Rpc, encode};
use crate::cluster::{ClusterView, PeerStatus};
use crate::env::{Env, millis};

/// Sends gossip and publishes its results to the cluster view.
pub(crate) struct Gossiper {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
}

impl Gossiper {
    /// The initial gossip state of this node.
    pub(crate) fn start_gossip(&self, seed: u64) -> Gossip {
        let identity = Identity {
            node: self.env.id(),
            dc: self.env.dc(),
            incarnation: self.store.actor().incarnation,
            wall: self.env.wall(),
        };
        let interval_ms = millis(self.env.options().gossip_every);
        let options = GossipOptions { interval_ms, ..GossipOptions::default() };
        Gossip::new(identity, options, seed, self.env.now())
    }

    /// Sends a gossip message. Gossip tolerates loss, so a refused message is dropped.
    pub(crate) fn send_gossip(&self, to: NodeId, message: Message) {
        let message = encode(0, None, PeerBody::Gossip(message));
        self.rpc.tell(to, Class::Control, message, "gossip");
    }

    /// Publishes the control plane's view of the peers to request planning, `status` and the
    /// metrics.
    pub(crate) fn publish_members(&self, node: &meridian_node::Node) {
        self.cluster.set_alive(node.liveness().view());
        for (id, known) in node.liveness().peers() {
            let Some(peer) = self.cluster.peers().get(id) else { continue };
            let by_link = if known.linked { NodeState::Up } else { NodeState::Down };
            let (state, since) =
                known.judged.map_or((by_link, known.since), |judged| (judged.state, judged.since));
            // Gossip takes seconds to suspect a peer, but its uptime here ends with its link.
            let since = if state == NodeState::Up && !known.linked { known.since } else { since };
            peer.set_status(PeerStatus { linked: known.linked, state, since, phi: 0.0 });
        }
        let known = node.gossip().members(self.env.now()).map(|member| member.node);
        self.cluster.resp_listeners.show(node.gossip(), known);
        for member in node.gossip().members(self.env.now()) {
            if let Some(peer) = self.cluster.peers().get(member.node) {
                peer.set_status(PeerStatus { phi: member.phi, ..peer.status() });
            }
        }
    }

    pub(crate) fn note_judged(&self, node: NodeId, state: NodeState) {
        if !self.env.is_stopping() {
            tracing::info!(
                peer = self.cluster.name_of(node),
                %state,
                "gossip: peer status changed"
            );
        }
    }

    pub(crate) fn note_outlived(&self, life: Incarnation, removed: bool) {
        if removed {
            tracing::error!(%life, "this node was removed from the cluster; rejoining");
        } else {
            tracing::error!(
                %life,
                "peers know a newer incarnation of this node: either its clock went backwards, \
                 or a second process is using its identity and must be stopped"
            );
        }
    }
}
