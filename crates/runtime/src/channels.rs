//! What clients publish, from node to node of a datacenter: sent once, and kept by nobody.

use std::sync::Arc;

use meridian_service::{Audience, Publication};
use meridian_transport::Class;
use meridian_wire::replica::PeerBody;
use parking_lot::RwLock;

use crate::node::Inner;
use crate::peer::encode;

/// The fact of a node that takes what clients publish. Those of earlier versions do not tell it.
pub(crate) const FACT: &str = "channels";

/// Those who listen at this node's doors, once there are doors.
#[derive(Default)]
pub(crate) struct Ears(RwLock<Option<Arc<dyn Audience>>>);

impl Ears {
    pub(crate) fn belong_to(&self, audience: Arc<dyn Audience>) {
        *self.0.write() = Some(audience);
    }

    pub(crate) fn hear(&self, said: &Publication) {
        if let Some(audience) = &*self.0.read() {
            audience.hear(said);
        }
    }
}

impl Inner {
    /// Tells the nodes nearby. They share the queues of requests, so whatever a link does not take is lost
    /// to them, and counted there.
    pub(crate) fn tell_nearby(&self, said: &Publication) {
        let mut message = None;
        for peer in self.others().filter(|peer| peer.takes_channels() && self.is_near(peer.id)) {
            let body = || PeerBody::Published(said.clone());
            let message = message.get_or_insert_with(|| encode(0, None, body()));
            if let Err(why) = self.send(peer.id, Class::Foreground, message.clone()) {
                tracing::debug!(
                    peer = self.name_of(peer.id),
                    ?why,
                    "cannot forward a published message to the peer"
                );
            }
        }
    }
}
