//! A coordinator's state machine and the client that waits for its result.

use meridian_service::RequestError;
use meridian_types::{ConsistencyLevel, Millis, RequestId};
use tokio::sync::oneshot;

use crate::env::failure;
use crate::net::Awaited;

/// A running machine and the channel for its result.
pub(crate) struct Running<M, A> {
    pub(crate) machine: M,
    /// The ID of the client request, for the traces of other nodes.
    pub(crate) trace: RequestId,
    /// When the client stops waiting.
    pub(crate) deadline: Millis,
    /// Whether hints count towards the level, and so must be durable first.
    pub(crate) counts_hints: bool,
    answered: bool,
    reply: Option<oneshot::Sender<A>>,
    answer: Option<A>,
    pub(crate) scheduled: Option<Millis>,
    pub(crate) awaited: Awaited,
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
            awaited: Awaited::default(),
        }
    }

    /// Sends the result to the waiting client, or stores it for a later [`Self::wait`].
    pub(crate) fn reply(&mut self, answer: A) {
        self.answered = true;
        match self.reply.take() {
            // The request succeeds even if its client has gone.
            Some(reply) => drop(reply.send(answer)),
            None => self.answer = Some(answer),
        }
    }

    pub(crate) fn is_answered(&self) -> bool {
        self.answered
    }

    /// Returns the result, or a receiver for it.
    pub(crate) fn wait(&mut self) -> Waiting<A> {
        if let Some(answer) = self.answer.take() {
            return Waiting::Answered(answer);
        }
        let (sender, receiver) = oneshot::channel();
        self.reply = Some(sender);
        Waiting::For(receiver)
    }
}

/// A result, or a receiver for it.
pub(crate) enum Waiting<A> {
    Answered(A),
    For(oneshot::Receiver<A>),
}

impl<T> Waiting<Result<T, RequestError>> {
    /// Waits for the result of a read. If the node stops first, the result is "stopping".
    pub(crate) async fn answer(self) -> Result<T, RequestError> {
        match self {
            Self::Answered(answer) => answer,
            Self::For(reply) => reply.await.unwrap_or(Err(RequestError::Stopping)),
        }
    }

    /// Waits for the result of a write. If the node stops first, the outcome is unknown, because
    /// other replicas may have the write.
    pub(crate) async fn written(self, level: ConsistencyLevel) -> Result<T, RequestError> {
        let Self::For(reply) = self else { return self.answer().await };
        reply.await.unwrap_or_else(|_ended| Err(failure(level, "the node stopped", true)))
    }
}
