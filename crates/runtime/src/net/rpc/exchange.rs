//! Requests that wait for replies, and the events that reach them.

use std::any::Any;
use std::sync::Arc;

use bytes::Bytes;
use meridian_coordinator::message::{ReplicaReply, ReplicaRequest};
use meridian_register::RegisterRequest;
use meridian_repair::message::{RepairReply, RepairRequest};
use meridian_service::CallContext;
use meridian_service::account::{Account, Work};
use meridian_transport::Class;
use meridian_types::{Millis, NodeId, RequestId, VnodeId};
use meridian_wire::replica::PeerBody;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::in_flight::Call;
use super::reply::encode_by;
use super::{Awaited, Rpc};
use crate::env::{Alarm, account, millis};

/// How much longer a background request waits each time its link is found moving a large message.
const EXTENSION_MS: u64 = 10_000;

/// The limit of all extensions together: enough for the largest message at 2.4 Mbit/s.
const MAX_EXTENSION_MS: u64 = 3_600_000;

/// A request that waits for replies.
///
/// The RPC layer calls these methods under the request's own lock, on the task that brought the
/// event. They must not lock another request, except that a proposal locks its puts.
pub(crate) trait Exchange: Any + Send {
    /// A replica has replied.
    fn replied(&mut self, rpc: &Rpc, call: Call, from: NodeId, reply: ReplicaReply);

    /// What the last reply has left to do outside the request's lock.
    fn take_unlocked_work(&mut self) -> Option<Box<dyn FnOnce() + Send>> {
        None
    }

    /// A peer has become unreachable or has restarted.
    fn node_down(&mut self, rpc: &Rpc, call: Call, node: NodeId);

    /// A link has refused a message of the request.
    fn not_sent(&mut self, rpc: &Rpc, call: Call, node: NodeId) {
        self.node_down(rpc, call, node);
    }

    /// The request's timer has fired.
    fn time_passed(&mut self, rpc: &Rpc, call: Call);

    /// A hint that the request stored for `target` is durable.
    fn hint_stored(&mut self, _call: Call, _target: NodeId) {}

    /// The replicas whose latency and timeouts count in the metrics.
    fn awaited(&mut self) -> Option<&mut Awaited> {
        None
    }

    /// The account that pays for the work that a reply reports.
    fn account(&self) -> Option<&Account> {
        None
    }
}

/// A request to one node that needs no state machine: repair, catalogs and forwarded requests.
struct Ask<T> {
    to: NodeId,
    reply: Option<oneshot::Sender<Result<T, RpcError>>>,
    /// Only background requests have one: no client waits for them.
    extension: Option<Extension>,
    account: Option<Account>,
}

/// The type in which an [`Ask`] receives its reply.
pub(crate) trait Answer: From<PeerBody> + Send + 'static {}

impl<T: From<PeerBody> + Send + 'static> Answer for T {}

/// Extends a deadline while large messages move over the link. With a fixed timeout, a row above
/// some size would never be repaired over a slow link.
struct Extension {
    fragments: u64,
    until: Millis,
}

impl Extension {
    /// The new deadline, if the link's fragment count has changed since the last call.
    fn grant(&mut self, fragments: u64, now: Millis) -> Option<Millis> {
        let has_moved = std::mem::replace(&mut self.fragments, fragments) != fragments;
        (has_moved && now < self.until).then(|| now.plus(EXTENSION_MS))
    }
}

/// Why a request got no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RpcError {
    /// Nothing was sent: the link is down or its queue is full.
    #[error("the message could not be sent")]
    NotSent,
    /// The link went down after it was sent.
    #[error("the link went down")]
    Down,
    /// No answer came in time.
    #[error("the request timed out")]
    Late,
}

impl Rpc {
    /// Adds a request to the table. The caller locks it before it sends the first message, so that
    /// no reply overtakes the first step.
    pub(crate) fn register<X: Exchange>(
        &self,
        call: Call,
        exchange: X,
        bytes: usize,
    ) -> Arc<Mutex<X>> {
        let exchange = Arc::new(Mutex::new(exchange));
        self.in_flight.insert(call, exchange.clone(), bytes);
        exchange
    }

    /// Reschedules the request's timer after a step, or removes the request if it is done.
    pub(crate) fn after_step(
        &self,
        call: Call,
        done: bool,
        wakeup: Option<Millis>,
        scheduled: &mut Option<Millis>,
    ) {
        if done {
            self.in_flight.remove(call);
        } else if std::mem::replace(scheduled, wakeup) != wakeup {
            self.in_flight.schedule(call, wakeup);
        }
    }

    pub(super) fn not_sent(&self, call: Call, node: NodeId) {
        let Some(exchange) = self.in_flight.get(call) else { return };
        let mut exchange = exchange.lock();
        if let Some(awaited) = exchange.awaited() {
            awaited.forget(node);
        }
        exchange.not_sent(self, call, node);
    }

    /// Tells every waiting request that a node is gone.
    pub(crate) fn tell_node_down(&self, node: NodeId) {
        for (call, exchange) in self.in_flight.all() {
            let mut exchange = exchange.lock();
            if let Some(awaited) = exchange.awaited() {
                awaited.forget(node);
            }
            self.env.host().isolate("request failover", || exchange.node_down(self, call, node));
        }
    }

    /// Wakes a request whose timer has fired.
    fn wake(&self, call: Call) {
        let Some(exchange) = self.in_flight.get(call) else { return };
        let mut exchange = exchange.lock();
        // A reply may have ended the request before the lock was free.
        let was_waiting = self.in_flight.get(call).is_some();
        exchange.time_passed(self, call);
        if was_waiting
            && self.in_flight.get(call).is_none()
            && let Some(awaited) = exchange.awaited()
        {
            awaited.timed_out(self);
        }
    }

    /// Tells a request that its hint for `target` is durable.
    pub(crate) fn hint_stored(&self, call: Call, target: NodeId) {
        let Some(exchange) = self.in_flight.get(call) else { return };
        exchange.lock().hint_stored(call, target);
    }

    /// Charges a request for the work of a peer. Call it before passing on that peer's reply.
    pub(crate) fn charge(&self, call: Call, work: Work) {
        let Some(exchange) = self.in_flight.get(call) else { return };
        let exchange = exchange.lock();
        if let Some(account) = exchange.account() {
            account.charge(work);
        }
    }

    /// Passes a reply to the [`Self::ask`] that waits for it.
    pub(crate) fn ask_answered<T: Answer>(&self, call: Call, body: T) {
        self.with_exchange(call, |ask| self.end_ask(call, ask, Ok(body)));
    }

    /// Extends the deadline of an ask whose link is making progress, or ends it.
    fn ask_timed_out<T>(&self, call: Call, ask: &mut Ask<T>) {
        let (fragments, now) = (self.background_fragments(ask.to), self.env.now());
        let extension = ask.extension.as_mut().filter(|_| ask.reply.is_some());
        match extension.and_then(|extension| extension.grant(fragments, now)) {
            Some(later) => self.in_flight.schedule(call, Some(later)),
            None => self.end_ask(call, ask, Err(RpcError::Late)),
        }
    }

    fn background_fragments(&self, peer: NodeId) -> u64 {
        self.links().map_or(0, |links| links.fragments_moved(peer, Class::Background))
    }

    fn end_ask<T>(&self, call: Call, ask: &mut Ask<T>, answer: Result<T, RpcError>) {
        self.in_flight.remove(call);
        if let Some(reply) = ask.reply.take() {
            // The caller may have stopped waiting.
            drop(reply.send(answer));
        }
    }

    /// Asks one node and waits for its answer, at most `timeout_ms` plus any [`Extension`].
    pub(crate) async fn ask(
        &self,
        to: NodeId,
        class: Class,
        trace: Option<RequestId>,
        body: PeerBody,
        timeout_ms: u64,
    ) -> Result<PeerBody, RpcError> {
        self.ask_now(to, class, trace, body, timeout_ms).await
    }

    /// As [`Self::ask`], but sends the request before the first poll.
    pub(crate) fn ask_now(
        &self,
        to: NodeId,
        class: Class,
        trace: Option<RequestId>,
        body: PeerBody,
        timeout_ms: u64,
    ) -> impl Future<Output = Result<PeerBody, RpcError>> + use<> {
        let call = self.call_on(vnode_of(&body).unwrap_or(VnodeId(0)));
        let reply =
            self.start_ask((call, to), class, timeout_ms, encode_by(call, trace, timeout_ms, body));
        async { reply.await.unwrap_or(Err(RpcError::Down)) }
    }

    /// As [`Self::ask`], for a replica's reply. Any other reply counts as none.
    pub(crate) async fn request(
        &self,
        (to, class): (NodeId, Class),
        trace: Option<RequestId>,
        request: ReplicaRequest,
        timeout_ms: u64,
    ) -> Result<ReplicaReply, RpcError> {
        let reply = self.ask(to, class, trace, PeerBody::Request(request), timeout_ms).await?;
        if let PeerBody::Reply(reply) = reply { Ok(reply) } else { Err(RpcError::Down) }
    }

    /// Sends a repair request in the background. `None` if no repair reply arrives.
    pub(crate) async fn ask_repair(
        &self,
        to: NodeId,
        request: RepairRequest,
        timeout_ms: u64,
    ) -> Option<RepairReply> {
        match self.ask(to, Class::Background, None, PeerBody::Repair(request), timeout_ms).await {
            Ok(PeerBody::RepairReply(reply)) => Some(reply),
            Ok(_) | Err(_) => None,
        }
    }

    /// Sends a request to a replica at once, and measures its reply.
    pub(crate) fn ask_replica(
        self: &Arc<Self>,
        call: &CallContext,
        node: NodeId,
        request: ReplicaRequest,
    ) -> impl Future<Output = (NodeId, Option<ReplicaReply>)> + use<> {
        let (rpc, mut latency) = (Arc::clone(self), Awaited::default());
        latency.asked(self, node);
        let (body, timeout) = (PeerBody::Request(request), millis(call.timeout));
        let reply = self.ask_now(node, Class::Foreground, Some(call.id), body, timeout);
        async move {
            let Ok(PeerBody::Reply(reply)) = reply.await else { return (node, None) };
            latency.replied(&rpc, node);
            (node, Some(reply))
        }
    }

    /// Sends the message of a new call, and returns the receiver of its reply.
    pub(super) fn start_ask<T: Answer>(
        &self,
        (call, to): (Call, NodeId),
        class: Class,
        timeout_ms: u64,
        message: Bytes,
    ) -> oneshot::Receiver<Result<T, RpcError>> {
        let (sender, receiver) = oneshot::channel();
        let deadline = self.env.now().plus(timeout_ms);
        let extension = (class == Class::Background).then(|| Extension {
            fragments: self.background_fragments(to),
            until: deadline.plus(MAX_EXTENSION_MS),
        });
        self.register(
            call,
            Ask { to, reply: Some(sender), extension, account: account::current() },
            0,
        );
        self.in_flight.schedule(call, Some(deadline));
        // A half-open link takes the request but cannot carry the reply, and never reports a failure.
        let is_linked = self.cluster.is_alive(to) || self.incarnation_of(to).is_some();
        if !is_linked || self.send(to, class, message).is_err() {
            self.with_exchange(call, |ask| self.end_ask::<T>(call, ask, Err(RpcError::NotSent)));
        }
        receiver
    }

    /// Whether a request still waits for replies.
    pub(crate) fn is_waiting(&self, call: Call) -> bool {
        self.in_flight.get(call).is_some()
    }

    /// Runs `then` on a request under its lock, if the request still waits.
    pub(crate) fn with_exchange<X: Exchange>(&self, call: Call, then: impl FnOnce(&mut X)) {
        let Some(exchange) = self.in_flight.get(call) else { return };
        let mut locked = exchange.lock();
        let any: &mut dyn Any = &mut *locked;
        if let Some(exchange) = any.downcast_mut() {
            then(exchange);
        }
    }

    /// Wakes a shard's requests when their time has come.
    pub(super) async fn wake_requests(self: Arc<Self>, shard: usize) {
        let mut alarm = Alarm::new(Arc::clone(self.env.host()));
        loop {
            let (due, until) = self.in_flight.take_due(shard, self.env.now());
            for call in due {
                self.env.host().isolate("request timeout", || self.wake(call));
            }
            tokio::select! {
                biased;
                () = alarm.until(until) => {}
                () = self.in_flight.earlier(shard) => {}
            }
        }
    }

    pub(crate) fn replica_answered(&self, from: NodeId, call: Call, reply: ReplicaReply) {
        if let Some(peer) = self.cluster.peers().get(from)
            && !matches!(reply, ReplicaReply::Clock { .. })
        {
            match &reply {
                ReplicaReply::Refused(_) => peer.metrics.failures.inc(),
                _ => peer.metrics.acks.inc(),
            };
        }
        let Some(exchange) = self.in_flight.get(call) else { return };
        let mut exchange = exchange.lock();
        if let Some(awaited) = exchange.awaited() {
            awaited.replied(self, from);
        }
        exchange.replied(self, call, from, reply);
        if let Some(work) = exchange.take_unlocked_work() {
            drop(exchange);
            work();
        }
    }

    /// Logs a reply of a kind that the waiting request did not ask for.
    pub(crate) fn note_mismatched_reply(&self, from: NodeId) {
        tracing::warn!(
            peer = %self.cluster.name_of(from),
            "the replica's reply does not match the request"
        );
    }
}

/// The vnode of a frequent request that need not keep its order with those of other vnodes.
fn vnode_of(body: &PeerBody) -> Option<VnodeId> {
    match body {
        PeerBody::Request(ReplicaRequest::Offer(offer)) => Some(offer.0.row.vnode),
        PeerBody::Request(ReplicaRequest::Reserve(reserve)) => Some(reserve.row.vnode),
        PeerBody::Register(
            RegisterRequest::Key { row, .. } | RegisterRequest::FirstBallot { row, .. },
        ) => Some(row.vnode),
        PeerBody::Register(RegisterRequest::EarlyCommit(commit)) => Some(commit.row.vnode),
        _ => None,
    }
}

impl<T: Answer> Exchange for Ask<T> {
    fn account(&self) -> Option<&Account> {
        self.account.as_ref()
    }

    fn replied(&mut self, rpc: &Rpc, call: Call, _from: NodeId, reply: ReplicaReply) {
        rpc.end_ask(call, self, Ok(PeerBody::Reply(reply).into()));
    }

    fn node_down(&mut self, rpc: &Rpc, call: Call, node: NodeId) {
        if self.to == node {
            rpc.end_ask(call, self, Err(RpcError::Down));
        }
    }

    fn not_sent(&mut self, rpc: &Rpc, call: Call, _node: NodeId) {
        rpc.end_ask(call, self, Err(RpcError::NotSent));
    }

    fn time_passed(&mut self, rpc: &Rpc, call: Call) {
        rpc.ask_timed_out(call, self);
    }
}
