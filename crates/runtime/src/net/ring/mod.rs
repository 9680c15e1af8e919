//! Keeps the messages of different rings apart, and spreads the news of a split.
//!
//! INVARIANT: components receive only messages of their own ring, because a vnode number means
//! something else in any other. A message of an earlier ring is dropped, as in a partition. One of a
//! later ring waits until this node has split too.
//!
//! The links themselves outlive a split, so that no connection has to be made again.

mod network;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use arc_swap::ArcSwap;
use bytes::Bytes;
use meridian_telemetry::Panics;
use meridian_topology::VnodeCount;
use meridian_transport::{Class, Inbound, LinkState, NodeProfile};
use meridian_types::{Incarnation, NodeId};
use meridian_wire::replica::{RingFrame, SplitNotice};
use meridian_wire::v1::{DiscoveryRequest, DiscoveryResponse};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::env::Network;

pub(crate) use network::RingNetwork;

/// The size of the messages that may wait for this node's split. Further ones are dropped.
const MAX_HELD_BYTES: usize = 64 << 20;

/// Sits between the transport and the components of the present ring.
pub(crate) struct RingLinks {
    initial_vnodes: VnodeCount,
    /// The incarnation that the transport's handshakes carry.
    handshake_incarnation: Incarnation,
    /// Weak, because the transport owns this receiver.
    transport: OnceLock<Weak<dyn Network>>,
    /// Replaced only while `state` is locked.
    route: ArcSwap<Route>,
    state: Mutex<State>,
    /// A copy of each peer's `shown`, so that writes take no lock. Replaced only while `state` is locked.
    incarnations: ArcSwap<BTreeMap<NodeId, Option<Incarnation>>>,
    wanted: Notify,
}

/// Where messages go.
struct Route {
    splits: u8,
    /// False while the components are replaced.
    is_open: bool,
    handler: Option<Arc<dyn Inbound>>,
}

struct State {
    own: SplitNotice,
    peers: BTreeMap<NodeId, PeerRing>,
    held: Vec<Held>,
    held_bytes: usize,
}

struct Held {
    from: NodeId,
    class: Class,
    splits: u8,
    message: Bytes,
}

#[derive(Default)]
struct PeerRing {
    /// The incarnation of the handshake, while the link is up.
    link: Option<Incarnation>,
    /// The latest notice since the link was last down.
    notice: Option<SplitNotice>,
    /// The incarnation under which the components know the link to be up.
    shown: Option<Incarnation>,
}

impl PeerRing {
    /// The incarnation under which the components should see the link. A peer on a later ring
    /// cannot answer, so it counts as down while requests may still wait for it.
    fn visible(&self, own: SplitNotice) -> Option<Incarnation> {
        let Some(notice) = self.notice else { return self.link };
        let is_unusable = notice.splits > own.splits && own.drained <= own.splits;
        self.link.filter(|_| !is_unusable).map(|link| link.max(notice.incarnation))
    }
}

impl RingLinks {
    pub(crate) fn new(initial_vnodes: VnodeCount, splits: u8, incarnation: Incarnation) -> Self {
        let own = SplitNotice { splits, wanted: splits, drained: splits, incarnation };
        Self {
            initial_vnodes,
            handshake_incarnation: incarnation,
            transport: OnceLock::new(),
            route: ArcSwap::from_pointee(Route { splits, is_open: true, handler: None }),
            state: Mutex::new(State { own, peers: BTreeMap::new(), held: vec![], held_bytes: 0 }),
            incarnations: ArcSwap::default(),
            wanted: Notify::new(),
        }
    }

    /// Installs the receiver of the node's first ring, before the transport starts.
    pub(crate) fn begin(&self, handler: Arc<dyn Inbound>) {
        let splits = self.own().splits;
        self.route.store(Arc::new(Route { splits, is_open: true, handler: Some(handler) }));
    }

    pub(crate) fn set_transport(&self, transport: &Arc<dyn Network>) {
        self.transport.get_or_init(|| Arc::downgrade(transport));
    }

    /// This node's progress.
    pub(crate) fn own(&self) -> SplitNotice {
        self.state.lock().own
    }

    /// Asks this node and its peers to reach `splits` splits. An impossible number is ignored.
    pub(crate) fn want(&self, splits: u8) {
        let mut state = self.state.lock();
        if splits > state.own.wanted && self.initial_vnodes.split(splits).is_some() {
            state.own.wanted = splits;
            drop(state);
            self.wanted.notify_one();
            self.tell(|_| true);
        }
    }

    /// Waits until [`Self::want`] has raised the number, if it has not since the last wait.
    pub(crate) async fn next_want(&self) {
        self.wanted.notified().await;
    }

    /// Tells the peers that this node needs no more answers from the ring before `splits` splits.
    pub(crate) fn drained(&self, splits: u8) {
        self.state.lock().own.drained = splits;
        self.tell(|_| true);
    }

    /// Whether every linked peer has said the same.
    pub(crate) fn have_peers_drained(&self, splits: u8) -> bool {
        let state = self.state.lock();
        let mut linked = state.peers.values().filter(|peer| peer.link.is_some());
        linked.all(|peer| peer.notice.is_some_and(|notice| notice.drained >= splits))
    }

    /// Whether every peer that has drained for this node's ring has reached it too.
    pub(crate) fn have_peers_followed(&self) -> bool {
        let state = self.state.lock();
        let mut notices = state.peers.values().filter_map(|peer| peer.notice);
        notices.all(|it| it.drained < state.own.splits || it.splits >= state.own.splits)
    }

    /// Whether a peer is known to be on a later ring.
    pub(crate) fn is_behind(&self) -> bool {
        let state = self.state.lock();
        let mut notices = state.peers.values().filter_map(|peer| peer.notice);
        !state.held.is_empty() || notices.any(|notice| notice.splits > state.own.splits)
    }

    /// The peers that the components see as linked.
    pub(crate) fn linked(&self) -> Vec<NodeId> {
        let state = self.state.lock();
        state.peers.iter().filter(|(_, peer)| peer.shown.is_some()).map(|(id, _)| *id).collect()
    }

    /// Repeats this node's notice to the peers that may have missed it.
    pub(crate) fn remind(&self) {
        let own = self.own();
        let tells_all = own.wanted > own.splits || own.incarnation != self.handshake_incarnation;
        self.tell(|peer| tells_all || peer.notice.is_none_or(|it| it.splits < own.splits));
    }

    /// Drops the waiting messages, whose senders have given up by now.
    pub(crate) fn drop_held(&self) {
        let mut state = self.state.lock();
        (state.held, state.held_bytes) = (Vec::new(), 0);
    }

    /// Stops delivering messages to the present components.
    pub(crate) fn suspend(&self) {
        let _state = self.state.lock();
        let Route { splits, ref handler, .. } = **self.route.load();
        self.route.store(Arc::new(Route { splits, is_open: false, handler: handler.clone() }));
    }

    /// Installs the components of the next ring and tells them the state of the links. Their
    /// messages wait until [`Self::resume`].
    pub(crate) fn switch(&self, splits: u8, incarnation: Incarnation, handler: Arc<dyn Inbound>) {
        let mut state = self.state.lock();
        let wanted = state.own.wanted.max(splits);
        state.own = SplitNotice { splits, wanted, drained: splits, incarnation };
        self.route.store(Arc::new(Route { splits, is_open: false, handler: Some(handler) }));
        let own = state.own;
        for (id, peer) in &mut state.peers {
            peer.shown = None;
            self.show(*id, peer, own);
        }
        drop(state);
        self.tell(|_| true);
    }

    /// Delivers the waiting messages of the present ring in their order, and then all new ones.
    pub(crate) fn resume(&self) {
        loop {
            let mut state = self.state.lock();
            let Route { splits, ref handler, .. } = **self.route.load();
            let handler = handler.clone();
            let due: Vec<Held> = state.held.extract_if(.., |held| held.splits <= splits).collect();
            state.held_bytes -= due.iter().map(|held| held.message.len()).sum::<usize>();
            if due.is_empty() {
                return self.route.store(Arc::new(Route { splits, is_open: true, handler }));
            }
            // A handler may ask for the state of a link.
            drop(state);
            for Held { from, class, message, .. } in
                due.into_iter().filter(|it| it.splits == splits)
            {
                if let Some(handler) = &handler {
                    handler.received(from, class, message);
                }
            }
        }
    }

    /// The incarnation of a peer as the components know it.
    fn incarnation_of(&self, peer: NodeId) -> Option<Incarnation> {
        *self.incarnations.load().get(&peer)?
    }

    /// Sends this node's notice to some linked peers. It follows the replica writes in their class,
    /// so that a peer has received them when it learns that this node has drained.
    fn tell(&self, is_wanted: impl Fn(&PeerRing) -> bool) {
        let state = self.state.lock();
        let peers = state.peers.iter().filter(|(_, peer)| peer.link.is_some() && is_wanted(peer));
        let (own, peers) = (state.own, Vec::from_iter(peers.map(|(id, _)| *id)));
        drop(state);
        peers.into_iter().for_each(|peer| self.send(peer, own));
    }

    fn send(&self, peer: NodeId, own: SplitNotice) {
        // A cluster that has never been split may have nodes that cannot read a notice.
        let transport = self.transport.get().filter(|_| own.wanted > 0).and_then(Weak::upgrade);
        if let Some(transport) = transport {
            // `remind` repeats a notice that is refused.
            _ = transport.send(peer, Class::Foreground, RingFrame::Notice(own).encode());
        }
    }

    fn show(&self, id: NodeId, peer: &mut PeerRing, own: SplitNotice) {
        let (visible, mut incarnations) = (peer.visible(own), (**self.incarnations.load()).clone());
        incarnations.insert(id, visible);
        self.incarnations.store(Arc::new(incarnations));
        if std::mem::replace(&mut peer.shown, visible) != visible
            && let Some(handler) = &self.route.load().handler
        {
            let state =
                visible.map_or(LinkState::Down, |incarnation| LinkState::Up { incarnation });
            handler.link_changed(id, state);
        }
    }

    fn noticed(&self, from: NodeId, notice: SplitNotice) {
        let mut state = self.state.lock();
        let own = state.own;
        let peer = state.peers.entry(from).or_default();
        let is_first = peer.notice.is_none();
        // Notices from different threads of the sender can overtake each other.
        let progress = |it: &SplitNotice| (it.incarnation, it.splits, it.drained, it.wanted);
        peer.notice = peer.notice.into_iter().chain([notice]).max_by_key(progress);
        self.show(from, peer, own);
        drop(state);
        self.want(notice.wanted);
        if is_first {
            self.send(from, self.own());
        }
    }

    /// Handles a message that the fast path could not deliver.
    #[cold]
    fn divert(&self, held: Held) {
        let (mut state, splits) = (self.state.lock(), held.splits);
        let route = self.route.load_full();
        if route.is_open && splits == route.splits {
            drop(state);
            let Some(handler) = &route.handler else { return };
            return handler.received(held.from, held.class, held.message);
        }
        if splits >= route.splits && state.held_bytes + held.message.len() <= MAX_HELD_BYTES {
            state.held_bytes += held.message.len();
            state.held.push(held);
        }
        drop(state);
        self.want(splits);
    }
}

impl Inbound for RingLinks {
    fn received(&self, from: NodeId, class: Class, message: Bytes) {
        let (splits, message) = match RingFrame::decode(message) {
            RingFrame::Message { splits, message } => (splits, message),
            RingFrame::Notice(notice) => return self.noticed(from, notice),
        };
        let route = self.route.load();
        match &route.handler {
            Some(handler) if route.is_open && route.splits == splits => {
                handler.received(from, class, message);
            }
            _ => self.divert(Held { from, class, splits, message }),
        }
    }

    fn link_changed(&self, id: NodeId, link: LinkState) {
        let mut state = self.state.lock();
        let own = state.own;
        let peer = state.peers.entry(id).or_default();
        match link {
            LinkState::Up { incarnation } => peer.link = Some(incarnation),
            LinkState::Down => (peer.link, peer.notice) = (None, None),
        }
        self.show(id, peer, own);
        drop(state);
        if link != LinkState::Down {
            self.send(id, own);
        }
    }

    fn node_name(&self, node: NodeId) -> Option<String> {
        self.route.load().handler.as_ref()?.node_name(node)
    }

    fn panics(&self) -> Option<Panics> {
        self.route.load().handler.as_ref()?.panics()
    }

    fn profile(&self) -> Option<NodeProfile> {
        self.route.load().handler.as_ref()?.profile()
    }

    fn cluster_protocol(&self) -> u32 {
        self.route.load().handler.as_ref().map_or(0, |it| it.cluster_protocol())
    }

    fn discover(&self, request: DiscoveryRequest) -> Option<DiscoveryResponse> {
        self.route.load().handler.as_ref()?.discover(request)
    }
}
