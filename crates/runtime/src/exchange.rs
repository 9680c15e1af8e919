//! A request that waits for other nodes: its machine, and who waits for its answer.

use std::sync::Arc;

use meridian_coordinator::{GetMachine, PutMachine};
use meridian_service::RequestError;
use meridian_transport::Class;
use meridian_types::{ConsistencyLevel, Millis, NodeId, RequestId};
use meridian_wire::replica::PeerBody;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::get::{GetAnswer, ReadRow};
use crate::in_flight::Call;
use crate::node::Inner;
use crate::page::PageExchange;
use crate::put::PutAnswer;

/// How much longer a background request waits each time its link is found moving a large message.
const EXTENSION_MS: u64 = 10_000;

/// The limit of all extensions together: enough for the largest message at 2.4 Mbit/s.
const MAX_EXTENSION_MS: u64 = 3_600_000;

/// One waiting request.
#[expect(
    clippy::large_enum_variant,
    reason = "each lives in an allocation of its own, and most are puts and gets"
)]
pub(crate) enum Exchange {
    Put(Running<PutMachine, PutAnswer>),
    Get(Running<GetMachine, GetAnswer>, ReadRow),
    Page(PageExchange),
    Ask(Ask),
}

/// A machine that runs, and who waits for its answer.
pub(crate) struct Running<M, A> {
    pub(crate) machine: M,
    /// The client's request, for the traces of the nodes that it touches.
    pub(crate) trace: RequestId,
    /// When nobody waits for the answer any more.
    pub(crate) deadline: Millis,
    /// Whether a hint counts for its level, so that it must be durable before it does.
    pub(crate) counts_hints: bool,
    answered: bool,
    reply: Option<oneshot::Sender<A>>,
    answer: Option<A>,
    pub(crate) scheduled: Option<Millis>,
}

impl<M, A> Running<M, A> {
    pub(crate) fn new(machine: M, trace: RequestId, deadline: Millis) -> Self {
        Self {
            machine,
            trace,
            deadline,
            counts_hints: false,
            answered: false,
            reply: None,
            answer: None,
            scheduled: None,
        }
    }

    /// Answers whoever waits, or keeps the answer for whoever will look.
    pub(crate) fn reply(&mut self, answer: A) {
        self.answered = true;
        match self.reply.take() {
            // A client that went away is no failure of its request.
            Some(reply) => drop(reply.send(answer)),
            None => self.answer = Some(answer),
        }
    }

    pub(crate) fn is_answered(&self) -> bool {
        self.answered
    }

    /// The answer, if it was given before anybody waited.
    pub(crate) fn take_answer(&mut self) -> Option<A> {
        self.answer.take()
    }

    /// Where the answer will come.
    pub(crate) fn wait(&mut self) -> Waiting<A> {
        if let Some(answer) = self.take_answer() {
            return Waiting::Answered(answer);
        }
        let (sender, receiver) = oneshot::channel();
        self.reply = Some(sender);
        Waiting::For(receiver)
    }
}

/// An answer, or where it will come.
pub(crate) enum Waiting<A> {
    Answered(A),
    For(oneshot::Receiver<A>),
}

impl<T> Waiting<Result<T, RequestError>> {
    /// Waits for the answer of a read. A machine that ends with its node answers "stopping".
    pub(crate) async fn answer(self) -> Result<T, RequestError> {
        match self {
            Self::Answered(answer) => answer,
            Self::For(reply) => reply.await.unwrap_or(Err(RequestError::Stopping)),
        }
    }

    /// Waits for the answer of a write at a level. A machine that ends with its node leaves the
    /// write unknown: other replicas may have it.
    pub(crate) async fn written(self, level: ConsistencyLevel) -> Result<T, RequestError> {
        let Self::For(reply) = self else { return self.answer().await };
        reply.await.unwrap_or_else(|_ended| {
            let why = "the node stopped".to_owned();
            Err(RequestError::Failed { level, acks: Vec::new(), why, write: true })
        })
    }
}

/// What one node is asked without a machine: repair, catalogs, requests that are handed on.
pub(crate) struct Ask {
    pub(crate) to: NodeId,
    pub(crate) reply: Option<oneshot::Sender<Result<PeerBody, Lost>>>,
    pub(crate) deadline: Millis,
    /// Only background requests have one: no client waits for them.
    extension: Option<Extension>,
}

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

/// A question that was not answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Lost {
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

impl Inner {
    /// Puts a request into the table. Whoever starts it locks it before the first message goes
    /// out, so that no answer overtakes what is done to it until then.
    pub(crate) fn register(
        &self,
        call: Call,
        exchange: Exchange,
        bytes: usize,
    ) -> Arc<Mutex<Exchange>> {
        let exchange = Arc::new(Mutex::new(exchange));
        self.exchanges.insert(call, Arc::clone(&exchange), bytes);
        exchange
    }

    /// After a step: moves the wake-up, and forgets the request at its end.
    pub(crate) fn after_step(
        &self,
        call: Call,
        done: bool,
        wakeup: Option<Millis>,
        scheduled: &mut Option<Millis>,
    ) {
        let wakeup = if done { None } else { wakeup };
        self.exchanges.timers().reschedule(call, *scheduled, wakeup);
        *scheduled = wakeup;
        if done {
            self.exchanges.remove(call);
        }
    }

    /// Tells every waiting request that a node is gone.
    pub(crate) fn tell_node_down(self: &Arc<Self>, node: NodeId) {
        for (call, exchange) in self.exchanges.all() {
            match &mut *exchange.lock() {
                Exchange::Put(put) => self.put_node_down(call, put, node),
                Exchange::Get(get, row) => self.get_node_down(call, get, row, node),
                Exchange::Page(page) => self.page_node_down(call, page, node),
                Exchange::Ask(ask) if ask.to == node => self.end_ask(call, ask, Err(Lost::Down)),
                Exchange::Ask(_) => {}
            }
        }
    }

    /// Wakes one request whose time has come.
    pub(crate) fn wake(self: &Arc<Self>, call: Call) {
        let Some(exchange) = self.exchanges.get(call) else { return };
        match &mut *exchange.lock() {
            Exchange::Put(put) => {
                put.scheduled = None;
                self.put_time_passed(call, put);
            }
            Exchange::Get(get, row) => {
                get.scheduled = None;
                self.get_time_passed(call, get, row);
            }
            Exchange::Page(page) => self.page_time_passed(call, page),
            Exchange::Ask(ask) => {
                let (fragments, now) = (self.background_fragments(ask.to), self.host.now());
                let extension = ask.extension.as_mut().filter(|_| ask.reply.is_some());
                match extension.and_then(|extension| extension.grant(fragments, now)) {
                    Some(later) => {
                        self.exchanges.timers().reschedule(call, Some(ask.deadline), Some(later));
                        ask.deadline = later;
                    }
                    None => self.end_ask(call, ask, Err(Lost::Late)),
                }
            }
        }
    }

    fn background_fragments(&self, peer: NodeId) -> u64 {
        self.links.get().map_or(0, |links| links.fragments_moved(peer, Class::Background))
    }

    pub(crate) fn end_ask(&self, call: Call, ask: &mut Ask, answer: Result<PeerBody, Lost>) {
        self.exchanges.timers().reschedule(call, Some(ask.deadline), None);
        self.exchanges.remove(call);
        if let Some(reply) = ask.reply.take() {
            // Whoever asked may have stopped waiting.
            drop(reply.send(answer));
        }
    }

    /// Asks one node and waits for its answer, at most `timeout_ms` plus any [`Extension`].
    pub(crate) async fn ask(
        self: &Arc<Self>,
        to: NodeId,
        class: Class,
        trace: Option<RequestId>,
        body: PeerBody,
        timeout_ms: u64,
    ) -> Result<PeerBody, Lost> {
        let call = self.exchanges.next_call();
        let (sender, receiver) = oneshot::channel();
        let deadline = self.host.now().plus(timeout_ms);
        let extension = (class == Class::Background).then(|| Extension {
            fragments: self.background_fragments(to),
            until: deadline.plus(MAX_EXTENSION_MS),
        });
        self.register(call, Exchange::Ask(Ask { to, reply: Some(sender), deadline, extension }), 0);
        self.exchanges.timers().reschedule(call, None, Some(deadline));
        let message = crate::peer::encode_by(call, trace, timeout_ms, body);
        if self.send(to, class, message).is_err() {
            self.with_ask(call, |ask| self.end_ask(call, ask, Err(Lost::NotSent)));
        }
        receiver.await.unwrap_or(Err(Lost::Down))
    }

    pub(crate) fn with_ask(&self, call: Call, then: impl FnOnce(&mut Ask)) {
        let Some(exchange) = self.exchanges.get(call) else { return };
        if let Exchange::Ask(ask) = &mut *exchange.lock() {
            then(ask);
        }
    }
}
