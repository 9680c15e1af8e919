//! Forwards a client request to another node, which coordinates it.

use std::pin::{Pin, pin};
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::future::{Either, select};
use meridian_command::{ValueCommand, ValueReply};
use meridian_coordinator::leadership::ForwardedTransaction;
use meridian_coordinator::message::{Refusal, ReplicaReply, ReplicaRequest};
use meridian_coordinator::offer::WriteAttempt;
use meridian_service::{
    CallContext, Effect, MergeFailure, Outcome, PartialContext, Request, RequestError,
    SessionOutcome, TransactionOutcome,
};
use meridian_transport::Class;
use meridian_types::{ConsistencyLevel, NodeId};
use meridian_wire::command::forwarded;
use meridian_wire::replica::{PeerBody, annex};

use super::exchange::RpcError;
use super::{Call, Rpc, encode_by};
use crate::env::{failure, millis, report_merge_failure, with_merge_report};

/// The maximum number of forwarded requests that this node serves at once.
pub(crate) const MAX_FORWARDED: usize = 4_096;

/// How long this node counts as congested after a peer had no room for its request.
const CONGESTED_MS: u64 = 1_000;

/// A peer is not taken for stalled because a request with a very short timeout was late.
const MIN_SILENCE_MS: u64 = 200;

/// How long a silent peer gets to answer a ping, besides two round trips.
const PING_MS: u64 = 300;

/// An impaired node that a majority may need gets so many times the usual patience.
const NEEDED_PATIENCE: u64 = 10;

/// What the other node reports beside the outcome of a forwarded request.
#[derive(Default)]
pub(crate) struct Reports {
    merge_failure: Option<MergeFailure>,
    partial_context: Option<PartialContext>,
}

impl Reports {
    /// Serves a forwarded request, and collects its reports.
    pub(crate) async fn collect<F: Future>(serving: Pin<&mut F>) -> (F::Output, Self) {
        let ((output, partial_context), merge_failure) =
            with_merge_report(PartialContext::observe(serving)).await;
        (output, Self { merge_failure, partial_context })
    }

    /// The reports in an encoded reply, if it has any.
    pub(crate) fn of(message: &[u8]) -> Option<Self> {
        let (merge_failure, partial_context) =
            (annex::merge_failure_of(message), annex::partial_context_of(message));
        (merge_failure.is_some() || partial_context.is_some())
            .then_some(Self { merge_failure, partial_context })
    }

    pub(super) fn append_to(&self, mut message: Bytes) -> Bytes {
        if let Some(failure) = &self.merge_failure {
            message = annex::with_merge_failure(&message, failure);
        }
        if let Some(report) = &self.partial_context {
            message = annex::with_partial_context(&message, report);
        }
        message
    }
}

/// The reply to a forwarded request.
struct Reported(PeerBody, Reports);

impl From<PeerBody> for Reported {
    fn from(body: PeerBody) -> Self {
        Self(body, Reports::default())
    }
}

impl Rpc {
    /// Passes a reply with reports to the forwarded request that waits for it.
    pub(crate) fn forward_answered(&self, call: Call, reply: PeerBody, reports: Reports) {
        self.ask_answered(call, Reported(reply, reports));
    }

    /// The client error for a reply of the wrong kind.
    pub(crate) fn unexpected_reply(&self, node: NodeId) -> RequestError {
        let why = format!("{} sent an unexpected reply", self.cluster.name_of(node));
        RequestError::Storage { why, effect: Effect::Unknown }
    }

    /// Forwards an admin request to the node that it concerns.
    pub(crate) async fn forward(
        &self,
        context: &CallContext,
        node: NodeId,
        request: Request,
    ) -> Result<Outcome, RequestError> {
        let request = ReplicaRequest::Coordinate(request);
        self.coordinate_on(context, node, ConsistencyLevel::One, request).await
    }

    /// Forwards a command to a replica of its key, and returns its session's new token too. With an
    /// attempt, the replica offers the write before it stores it.
    pub(crate) async fn forward_command(
        &self,
        context: &CallContext,
        node: NodeId,
        command: ValueCommand,
        session: Option<Vec<Bytes>>,
        attempt: Option<&WriteAttempt>,
    ) -> Result<(ValueReply, Option<Bytes>), RequestError> {
        let (level, request) = (command.level, forwarded(command, session));
        let request = match attempt {
            Some(attempt) => ReplicaRequest::Attempt(Box::new((request, attempt.clone()))),
            None => ReplicaRequest::Coordinate(request),
        };
        Ok(match self.coordinate_on(context, node, level, request).await? {
            Outcome::InSession(SessionOutcome { token, outcome }) => {
                ((*outcome).try_into()?, Some(token))
            }
            outcome => (outcome.try_into()?, None),
        })
    }

    async fn coordinate_on(
        &self,
        context: &CallContext,
        node: NodeId,
        level: ConsistencyLevel,
        request: ReplicaRequest,
    ) -> Result<Outcome, RequestError> {
        match self.forward_request(context, node, level, request).await? {
            ReplicaReply::Coordinated(result) => {
                result.inspect_err(|it| self.note_refusal(node, it))
            }
            _ => Err(self.unexpected_reply(node)),
        }
    }

    /// Forwards a transaction to the replica that runs it.
    pub(crate) async fn forward_transaction(
        &self,
        context: &CallContext,
        node: NodeId,
        request: ForwardedTransaction,
    ) -> Result<TransactionOutcome, RequestError> {
        let level = request.transaction.consistency;
        let request = ReplicaRequest::Transact(Box::new(request));
        let ReplicaReply::Transacted(result) =
            self.forward_request(context, node, level, request).await?
        else {
            return Err(self.unexpected_reply(node));
        };
        result.inspect_err(|error| self.note_refusal(node, error))
    }

    /// Waits for something that depends on a node. Returns `None` if that node falls silent or is
    /// impaired.
    pub(crate) async fn unless_silent<F: Future + Unpin>(
        &self,
        node: NodeId,
        reply: F,
    ) -> Option<F::Output> {
        if node == self.env.id() {
            return Some(reply.await);
        }
        match select(reply, pin!(self.given_up(node))).await {
            Either::Left((reply, _)) => Some(reply),
            Either::Right(_) => None,
        }
    }

    async fn given_up(&self, node: NodeId) {
        let (impaired, patience) = (self.cluster.impaired(), self.patience_ms());
        let topology = self.cluster.topology();
        let may_be_needed = impaired.is_slow(node)
            && topology.dc_of(node).is_some_and(|dc| {
                topology.nodes_in(dc).any(|it| it.id != node && !self.cluster.is_responsive(it.id))
            });
        self.rounds.of(node.0.into()).timeout(self.env.now().plus(patience)).await;
        let found_slow = Box::pin(async {
            if may_be_needed {
                self.env.pause((NEEDED_PATIENCE - 1) * patience).await;
            }
            impaired.until_slow(node).await;
        });
        select(found_slow, Box::pin(self.fallen_silent(node))).await;
    }

    /// Completes when a peer has sent nothing for a while, not even the reply to a ping. A peer that
    /// is only busy with a slow request still answers that.
    async fn fallen_silent(&self, node: NodeId) {
        let patience = self.patience_ms();
        loop {
            self.cluster.impaired().doubt(node);
            if let Some(peer) = self.cluster.peers().get(node)
                && peer.silence.lasted_ms(self.env.now()) >= patience
            {
                let wait = PING_MS + 4 * peer.half_round_trip_ms();
                let ping = PeerBody::Request(ReplicaRequest::ReadClock);
                let pong = self.ask_now(node, Class::Foreground, None, ping, wait);
                if pong.await.is_err()
                    && peer.silence.overdue(self.env.now(), 2 * (patience + wait))
                {
                    return;
                }
            }
            self.env.pause(patience).await;
        }
    }

    /// Whether a peer has been stalled for as long as [`Self::unless_silent`] waits.
    pub(crate) fn is_silent(&self, node: NodeId) -> bool {
        let since = self.cluster.peers().get(node).and_then(|peer| peer.silence.stalled_since());
        since.is_some_and(|since| self.env.now().since(since) >= self.patience_ms() + PING_MS)
    }

    /// An operator who allows links a longer silence allows it to leaders too.
    pub(in crate::net) fn patience_ms(&self) -> u64 {
        (millis(self.env.options().down_after) / 15).max(MIN_SILENCE_MS)
    }

    /// Later commands try a stopping node last.
    fn note_refusal(&self, node: NodeId, error: &RequestError) {
        if let (RequestError::Stopping, Some(peer)) = (error, self.cluster.peers().get(node)) {
            peer.set_stopping(true);
        }
    }

    async fn forward_request(
        &self,
        context: &CallContext,
        node: NodeId,
        level: ConsistencyLevel,
        request: ReplicaRequest,
    ) -> Result<ReplicaReply, RequestError> {
        self.check_room()?;
        let body = PeerBody::Request(request);
        let timeout = millis(context.timeout);
        // The receiver runs it as a task, so any shard can carry it.
        let call = self.in_flight.next_call(context.id.to_bytes()[15]);
        let message = encode_by(call, Some(context.id), timeout, body);
        let answer = self.start_ask((call, node), Class::Foreground, timeout, message).await;
        let answer = answer.unwrap_or(Err(RpcError::Down)).map(|Reported(reply, reports)| {
            reports.merge_failure.into_iter().for_each(report_merge_failure);
            reports.partial_context.into_iter().for_each(PartialContext::report);
            reply
        });
        match answer {
            Ok(PeerBody::Reply(
                reply @ (ReplicaReply::Coordinated(_) | ReplicaReply::Transacted(_)),
            )) => Ok(reply),
            // The peer could not send its reply. Or it did nothing with this late copy, but may have
            // received the request twice.
            Ok(PeerBody::Reply(ReplicaReply::Refused(
                refusal @ (Refusal::DeadlinePassed | Refusal::Storage(_)),
            ))) => Err(failure(level, format!("{}: {refusal}", self.cluster.name_of(node)), true)),
            Ok(PeerBody::Reply(ReplicaReply::Refused(Refusal::Overloaded))) => {
                self.congested_until.store(self.env.now().plus(CONGESTED_MS).0, Ordering::Relaxed);
                let queue = "requests handed on";
                Err(RequestError::Overloaded { queue, limit: MAX_FORWARDED })
            }
            Ok(other) => {
                tracing::warn!(
                    peer = %self.cluster.name_of(node), ?other,
                    "unexpected reply to a forwarded request"
                );
                Err(self.unexpected_reply(node))
            }
            Err(RpcError::NotSent) => {
                let why = format!(
                    "cannot forward the request to {}; it had no effect",
                    self.cluster.name_of(node)
                );
                Err(RequestError::Failed { level, acks: Vec::new(), why, write: false })
            }
            Err(why @ (RpcError::Down | RpcError::Late)) => {
                // If the peer was silent, later requests prefer other replicas.
                if let Some(peer) = self.cluster.peers().get(node).filter(|_| why == RpcError::Late)
                {
                    peer.silence.overdue(self.env.now(), timeout.max(MIN_SILENCE_MS));
                }
                let why = format!("forwarded to {}: {why}", self.cluster.name_of(node));
                Err(failure(level, why, true))
            }
        }
    }
}
