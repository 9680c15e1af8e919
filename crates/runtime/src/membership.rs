//! What gossip needs of the world, and who is told what it thinks (docs/internals/membership.md).

use std::sync::Arc;

use bytes::Bytes;
use meridian_gossip::{Gossip, GossipOptions, Identity, Message};
use meridian_transport::Class;
use meridian_types::{Incarnation, Millis, NodeId, NodeState};
use meridian_wire::replica::PeerBody;

use crate::channels;
use crate::node::Inner;
use crate::peer::encode;
use crate::put::millis;

/// Messages of gossip that wait for the control plane. Of more the newest are lost, which gossip is
/// made for.
pub(crate) const MAX_GOSSIP: usize = 256;

/// What is thought of another node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Standing {
    /// Whether its link is up.
    pub(crate) linked: bool,
    /// Whether it runs, by gossip; by the link, as long as gossip has not heard of it.
    pub(crate) state: NodeState,
    /// Since when.
    pub(crate) since: Millis,
    /// How sure it is that it is gone.
    pub(crate) phi: f64,
}

/// A node's gossip at its start.
pub(crate) fn gossip(inner: &Inner, seed: u64) -> Gossip {
    let identity = Identity {
        node: inner.id,
        dc: inner.dc,
        incarnation: inner.store.actor().incarnation,
        wall: inner.host.wall(),
    };
    let interval_ms = millis(inner.options.gossip_every);
    let options = GossipOptions { interval_ms, ..GossipOptions::default() };
    let mut gossip = Gossip::new(identity, options, seed, inner.host.now());
    if let Err(why) = gossip.set_fact(channels::FACT, Bytes::new()) {
        tracing::error!(
            %why,
            "cannot advertise pub/sub support; other nodes will not forward published messages"
        );
    }
    gossip
}

impl Inner {
    /// Sends a message of gossip. One that the link does not take is lost, like any other may be.
    pub(crate) fn send_gossip(&self, to: NodeId, message: Message) {
        let message = encode(0, None, PeerBody::Gossip(message));
        if let Err(why) = self.send(to, Class::Control, message) {
            tracing::trace!(peer = self.name_of(to), ?why, "cannot send gossip to the peer");
        }
    }

    /// Shows what the control plane thinks of the others: to plans, `status` and the metrics.
    pub(crate) fn show_members(&self, node: &meridian_node::Node) {
        let view = node.liveness().view();
        if **self.alive.load() != view {
            self.alive.store(Arc::new(view));
        }
        for (id, known) in node.liveness().peers() {
            let Some(peer) = self.peers.get(id) else { continue };
            let by_link = if known.linked { NodeState::Up } else { NodeState::Down };
            let (state, since) =
                known.judged.map_or((by_link, known.since), |judged| (judged.state, judged.since));
            peer.set_standing(Standing { linked: known.linked, state, since, phi: 0.0 });
        }
        let known = node.gossip().members(self.host.now()).map(|member| member.node);
        self.shard_doors.show(node.gossip(), known);
        for member in node.gossip().members(self.host.now()) {
            if let Some(peer) = self.peers.get(member.node) {
                peer.set_standing(Standing { phi: member.phi, ..peer.standing() });
                peer.set_takes_channels(node.gossip().fact(member.node, channels::FACT).is_some());
            }
        }
    }

    pub(crate) fn note_judged(&self, node: NodeId, state: NodeState) {
        if !self.is_stopping() {
            tracing::info!(peer = self.name_of(node), %state, "gossip: peer status changed");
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
