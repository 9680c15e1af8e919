//! The links as the components of one ring use them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_transport::{
    Class, HandshakeRefusal, LinkState, Peer, PeerState, PeerStats, SendRefused,
};
use meridian_types::{Incarnation, NodeId};
use meridian_wire::replica::RingFrame;

use super::RingLinks;
use crate::env::Network;

/// Marks each message with its ring. Closing it leaves the transport open for the next ring.
pub(crate) struct RingNetwork {
    transport: Arc<dyn Network>,
    links: Arc<RingLinks>,
    splits: u8,
    is_closed: AtomicBool,
}

impl RingNetwork {
    pub(crate) fn new(transport: Arc<dyn Network>, links: Arc<RingLinks>, splits: u8) -> Self {
        Self { transport, links, splits, is_closed: AtomicBool::new(false) }
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    fn marked(&self, message: Bytes) -> Result<Bytes, SendRefused> {
        if self.is_closed() {
            return Err(SendRefused::Down);
        }
        Ok(RingFrame::Message { splits: self.splits, message }.encode())
    }

    /// The incarnation in a handshake is outdated once a split has started a new one.
    fn latest_incarnation(&self, peer: NodeId, of_handshake: Incarnation) -> Incarnation {
        let known = (self.splits > 0).then(|| self.links.incarnation_of(peer)).flatten();
        known.map_or(of_handshake, |known| known.max(of_handshake))
    }
}

#[deny(clippy::missing_trait_methods, reason = "a default would hide the transport's method")]
impl Network for RingNetwork {
    fn set_peers(&self, peers: Vec<Peer>) {
        if !self.is_closed() {
            self.transport.set_peers(peers);
        }
    }

    fn send(&self, to: NodeId, class: Class, message: Bytes) -> Result<(), SendRefused> {
        self.transport.send(to, class, self.marked(message)?)
    }

    fn send_on_shard(&self, to: NodeId, shard: usize, message: Bytes) -> Result<(), SendRefused> {
        self.transport.send_on_shard(to, shard, self.marked(message)?)
    }

    fn incarnation_of(&self, peer: NodeId) -> Option<Incarnation> {
        Some(self.latest_incarnation(peer, self.transport.incarnation_of(peer)?))
    }

    fn stats(&self) -> Vec<PeerStats> {
        self.transport.stats()
    }

    fn states(&self) -> Vec<PeerState> {
        let mut states = self.transport.states();
        for peer in &mut states {
            if let LinkState::Up { incarnation } = &mut peer.state {
                *incarnation = self.latest_incarnation(peer.id, *incarnation);
            }
        }
        states
    }

    fn fragments_moved(&self, peer: NodeId, class: Class) -> u64 {
        self.transport.fragments_moved(peer, class)
    }

    fn is_backlogged(&self, peer: NodeId) -> bool {
        self.transport.is_backlogged(peer)
    }

    fn refusals(&self) -> Vec<(NodeId, HandshakeRefusal)> {
        self.transport.refusals()
    }

    fn tls(&self) -> Option<&meridian_tls::NodeTls> {
        self.transport.tls()
    }

    fn local_addr(&self) -> Option<SocketAddr> {
        self.transport.local_addr()
    }

    fn close(self: Arc<Self>) -> BoxFuture<'static, ()> {
        self.is_closed.store(true, Ordering::Release);
        Box::pin(std::future::ready(()))
    }
}
