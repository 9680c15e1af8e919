//! Requests and replies between nodes.

mod awaited;
mod edge;
mod exchange;
mod forward;
mod in_flight;
mod operation;
mod reply;
mod trace;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use meridian_service::RequestError;
use meridian_store::Store;
use meridian_transport::{Class, SendRefused};
use meridian_types::{Incarnation, NodeId, VnodeId};
use meridian_wire::replica::EntryHeader;

use super::Rounds;
use crate::cluster::ClusterView;
use crate::env::{Env, Network, Tasks};
use in_flight::InFlight;

pub(crate) use awaited::Awaited;
pub(crate) use exchange::{Exchange, RpcError};
pub(crate) use forward::{MAX_FORWARDED, Reports};
pub(crate) use in_flight::{Call, MAX_IN_FLIGHT, UNHURRIED};
pub(crate) use operation::operation_failed;
pub(crate) use reply::{Caller, encode, encode_by, names_user, reports_work};

/// Sends messages to peers and matches their replies with waiting requests.
pub(crate) struct Rpc {
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    rounds: Arc<Rounds>,
    /// Empty until the node has started its transport.
    links: OnceLock<Arc<dyn Network>>,
    in_flight: InFlight<dyn Exchange>,
    /// Set to a monotonic time whenever a peer has no room for a forwarded request.
    congested_until: AtomicU64,
}

impl Rpc {
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        rounds: Arc<Rounds>,
    ) -> Self {
        let in_flight = InFlight::new(env.random(), rounds.all().len());
        let congested_until = AtomicU64::new(0);
        Self { links: OnceLock::new(), in_flight, congested_until, env, store, cluster, rounds }
    }

    /// Starts the rounds and the timer of each shard.
    pub(crate) fn start(self: &Arc<Self>, tasks: &mut Tasks) {
        let scope = self.env.scope();
        for (index, shard) in self.rounds.all().iter().enumerate() {
            tasks.spawn(scope, "shard watchdog", shard.start(Arc::<Self>::downgrade(self)));
            tasks.spawn(scope, "request timers", Arc::clone(self).wake_requests(index));
        }
    }

    pub(crate) fn rounds(&self) -> &Rounds {
        &self.rounds
    }

    /// A number for a request that belongs to no vnode. All these keep their order.
    pub(crate) fn next_call(&self) -> Call {
        self.call_on(VnodeId(0))
    }

    /// A number for a request that travels with the shard of a vnode.
    pub(crate) fn call_on(&self, vnode: VnodeId) -> Call {
        self.in_flight.next_call(vnode.0.to_le_bytes()[0])
    }

    pub(crate) fn in_flight(&self) -> &InFlight<dyn Exchange> {
        &self.in_flight
    }

    /// The transport, once it has started.
    pub(crate) fn links(&self) -> Option<&Arc<dyn Network>> {
        self.links.get()
    }

    /// Installs the transport and connects to the peers.
    pub(crate) fn set_network(&self, links: Arc<dyn Network>) {
        // The transport is installed first, so that a peer's first message can be answered.
        self.links.get_or_init(|| links);
        self.refresh_peers();
    }

    /// Gives the transport the current list of peers.
    pub(crate) fn refresh_peers(&self) {
        if let Some(links) = self.links.get() {
            links.set_peers(self.cluster.link_peers());
        }
    }

    /// Sends a message whose loss the protocol tolerates. `what` names it in the log.
    pub(crate) fn tell(&self, to: NodeId, class: Class, message: Bytes, what: &'static str) {
        if let Err(why) = self.send(to, class, message) {
            tracing::debug!(peer = self.cluster.name_of(to), ?why, "cannot send {what}");
        }
    }

    /// Sends a message. A foreground entry joins its shard's round, and its call is told later if the
    /// link refuses it.
    pub(crate) fn send(&self, to: NodeId, class: Class, message: Bytes) -> Result<(), SendRefused> {
        self.send_untraced(to, class, self.with_span(message))
    }

    fn send_untraced(&self, to: NodeId, class: Class, message: Bytes) -> Result<(), SendRefused> {
        match EntryHeader::of(&message).filter(|_| class == Class::Foreground) {
            Some(header) if self.may_wait(to, &header) => {
                self.rounds.of(header.call).post_later(to, message)
            }
            Some(header) => self.rounds.of(header.call).post(to, message),
            None => self.send_alone(to, class, message),
        }
    }

    fn may_wait(&self, to: NodeId, header: &EntryHeader) -> bool {
        header.call & UNHURRIED != 0 && header.is_reply() && !self.cluster.is_near(to)
    }

    pub(crate) fn incarnation_of(&self, node: NodeId) -> Option<Incarnation> {
        if node == self.env.id() {
            return Some(self.store.actor().incarnation);
        }
        self.links()?.incarnation_of(node)
    }

    /// Whether this node or a peer is running out of room for requests. Peers do not know the users
    /// of forwarded requests, so this node must hold back its heaviest ones.
    pub(crate) fn is_congested(&self) -> bool {
        self.in_flight.counted() > MAX_IN_FLIGHT / 2
            || self.env.now().0 < self.congested_until.load(Ordering::Relaxed)
    }

    /// Refuses a request when too many wait already.
    pub(crate) fn check_room(&self) -> Result<(), RequestError> {
        if self.in_flight.has_room() {
            return Ok(());
        }
        let (queue, limit) = if self.in_flight.counted() < MAX_IN_FLIGHT {
            ("bytes in flight", self.in_flight.max_bytes())
        } else {
            ("requests in flight", MAX_IN_FLIGHT)
        };
        Err(RequestError::Overloaded { queue, limit })
    }
}
