//! Delivers published messages within a datacenter, at most once and without storing them.

use std::sync::Arc;

use meridian_service::{Audience, Publication};
use meridian_transport::Class;
use meridian_wire::replica::PeerBody;
use parking_lot::RwLock;

use super::rpc::{Rpc, encode};
use crate::cluster::ClusterView;

/// The gossip fact that a node accepts published messages. Older releases do not announce it.
pub(super) const PUBSUB_FACT: &str = "channels";

/// The local subscribers, once the client listeners have started.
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

    /// Sends a message to the other nodes of the datacenter. It shares the request queues; a link
    /// that refuses it drops and counts it.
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
