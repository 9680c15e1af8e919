//! What clients publish, from node to node of a datacenter: sent once, and kept by nobody.

use std::sync::Arc;

use meridian_service::{Audience, Publication};
use meridian_transport::Class;
use meridian_wire::replica::PeerBody;
use parking_lot::RwLock;

use super::rpc::{Rpc, encode};
use crate::cluster::ClusterView;

/// The fact of a node that takes what clients publish. Those of earlier versions do not tell it.
pub(super) const PUBSUB_FACT: &str = "channels";

/// Those who listen at this node's doors, once there are doors.
#[derive(Default)]
pub(crate) struct Subscribers(RwLock<Option<Arc<dyn Audience>>>);

impl Subscribers {
    pub(crate) fn subscribe(&self, audience: Arc<dyn Audience>) {
        *self.0.write() = Some(audience);
    }

    pub(crate) fn hear(&self, said: &Publication) {
        if let Some(audience) = &*self.0.read() {
            audience.hear(said);
        }
    }
}

/// Forwards published messages within the datacenter.
pub(crate) struct PubSub {
    cluster: Arc<ClusterView>,
    rpc: Arc<Rpc>,
    subscribers: Subscribers,
}

impl PubSub {
    pub(crate) fn new(cluster: Arc<ClusterView>, rpc: Arc<Rpc>) -> Self {
        Self { subscribers: Subscribers::default(), cluster, rpc }
    }

    pub(crate) fn subscribers(&self) -> &Subscribers {
        &self.subscribers
    }

    /// Tells the nodes nearby. They share the queues of requests, so whatever a link does not take is lost
    /// to them, and counted there.
    pub(crate) fn publish(&self, said: &Publication) {
        let mut message = None;
        for peer in self
            .cluster
            .others()
            .filter(|peer| peer.takes_channels() && self.cluster.is_near(peer.id))
        {
            let body = || PeerBody::Published(said.clone());
            let message = message.get_or_insert_with(|| encode(0, None, body()));
            if let Err(why) = self.rpc.send(peer.id, Class::Foreground, message.clone()) {
                tracing::debug!(
                    peer = self.cluster.name_of(peer.id),
                    ?why,
                    "cannot forward a published message to the peer"
                );
            }
        }
    }
}
