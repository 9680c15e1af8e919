//! Runs a command inside a transaction. Its requests go into a queue, which is served from the slot
//! between two polls, so nothing ever waits.

use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use futures::channel::oneshot;
use meridian_service::{ListCommand, ListOutcome, Outcome, Request, RequestError, Slot};
use meridian_types::Millis;
use parking_lot::Mutex;

use super::request::{has_effect, is_write};
use crate::codec::error::{CommandError, Result};

/// Polls in a row without a request after which a command counts as stuck. Stream combinators yield
/// now and then, so a few are normal.
const MAX_IDLE_POLLS: usize = 1_024;

type Answer<T> = oneshot::Sender<Result<T, RequestError>>;

enum Call {
    Request(Request, Answer<Outcome>),
    List(ListCommand, Answer<ListOutcome>),
}

impl Call {
    /// Runs the call, and returns whether it wrote. An error aborts the transaction.
    fn serve(self, slot: &mut dyn Slot) -> Result<bool, RequestError> {
        match self {
            Self::Request(request, sender) => {
                let writes = is_write(&request);
                answer(slot.run(request), sender, |outcome| writes && has_effect(outcome))
            }
            Self::List(command, sender) => answer(slot.list(&command), sender, |it| it.changed > 0),
        }
    }
}

fn answer<T>(
    result: Result<T, RequestError>,
    sender: Answer<T>,
    wrote: impl FnOnce(&T) -> bool,
) -> Result<bool, RequestError> {
    let has_written = match &result {
        Err(error) if is_fault(error) => return Err(error.clone()),
        result => result.as_ref().is_ok_and(wrote),
    };
    // The command drops a read whose result it no longer needs.
    let _ = sender.send(result);
    Ok(has_written)
}

/// Whether an error concerns the node rather than the command.
fn is_fault(error: &RequestError) -> bool {
    match error {
        RequestError::AnswerFull { .. } => false,
        RequestError::Storage { .. } => true,
        other => other.is_retryable(),
    }
}

/// One command's access to the slot.
pub(crate) struct SlotCalls {
    pub(crate) now: Millis,
    pub(crate) seed: u64,
    queue: Mutex<Vec<Call>>,
    has_written: AtomicBool,
}

impl SlotCalls {
    pub(crate) fn new(now: Millis, seed: u64) -> Self {
        Self { now, seed, queue: Mutex::default(), has_written: AtomicBool::new(false) }
    }

    pub(crate) fn has_written(&self) -> bool {
        self.has_written.load(Ordering::Relaxed)
    }

    pub(crate) async fn call(&self, request: Request) -> Result<Outcome, RequestError> {
        let (sender, receiver) = oneshot::channel();
        self.queue.lock().push(Call::Request(request, sender));
        receiver.await.unwrap_or(Err(RequestError::Stopping))
    }

    pub(crate) async fn list(&self, command: ListCommand) -> Result<ListOutcome, RequestError> {
        let (sender, receiver) = oneshot::channel();
        self.queue.lock().push(Call::List(command, sender));
        receiver.await.unwrap_or(Err(RequestError::Stopping))
    }

    /// Runs a command to its end. The outer error aborts the transaction; the inner one is the
    /// command's reply and means that the command wrote nothing.
    pub(crate) fn drive<T>(
        &self,
        slot: &mut dyn Slot,
        command: impl Future<Output = Result<T>>,
    ) -> Result<Result<T>, RequestError> {
        let (mut command, mut cx) = (pin!(command), Context::from_waker(Waker::noop()));
        let mut idle = 0;
        while idle < MAX_IDLE_POLLS {
            match command.as_mut().poll(&mut cx) {
                Poll::Ready(Err(error)) if self.has_written() => return Err(error.into_request()),
                Poll::Ready(result) => return Ok(result),
                Poll::Pending => idle += 1,
            }
            let calls = std::mem::take(&mut *self.queue.lock());
            for call in calls {
                if call.serve(slot)? {
                    self.has_written.store(true, Ordering::Relaxed);
                }
                idle = 0;
            }
        }
        Err(CommandError::UnexpectedOutcome.into_request())
    }
}
