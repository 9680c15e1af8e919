//! A coordinator's state machine and the client that waits for its result.

use meridian_service::RequestError;
use meridian_types::{ConsistencyLevel, Millis, RequestId};
use tokio::sync::oneshot;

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
