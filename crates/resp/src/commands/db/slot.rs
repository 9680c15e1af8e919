//! Runs a command inside a transaction. Its requests go into a queue, which is served from the slot
//! between two polls, so nothing ever waits.

use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures::channel::oneshot;
use meridian_front::Cost;
use meridian_service::bounded::{BoundedOperation, BoundedOutcome};
use meridian_service::{
    ListCommand, ListOutcome, Outcome, Request, RequestError, Slot, StreamAccess, StreamRows,
};
use meridian_types::{Millis, TableName};
use parking_lot::Mutex;

use super::request::{has_effect, is_write};
use crate::codec::error::{CommandError, Result};

/// Polls in a row without a request after which a command counts as stuck. Stream combinators yield
/// now and then, so a few are normal.
const MAX_IDLE_POLLS: usize = 1_024;

/// One step of a command.
#[derive(Clone)]
pub(crate) enum Access {
    Request(Request),
    List(ListCommand),
    Stream(Bytes, StreamAccess),
    /// Only commands on one key use it, so it never leaves the replica.
    Bounded(Bytes, BoundedOperation),
    /// A key and its events.
    Label(Bytes, Bytes),
}

/// The result of the [`Access`] with the same name.
pub(crate) enum Accessed {
    Request(Outcome),
    List(ListOutcome),
    Stream(StreamRows),
    Bounded(BoundedOutcome),
    Label,
}

pub(crate) type Served = Result<Accessed, RequestError>;

impl Access {
    pub(crate) fn writes(&self) -> bool {
        match self {
            Self::Request(request) => is_write(request),
            Self::List(command) => command.operation.writes(),
            Self::Stream(_, access) => access.writes(),
            Self::Bounded(_, operation) => operation.writes(),
            Self::Label(..) => true,
        }
    }

    /// Runs the step. If it concerns several keys or elements, it adds them to `elements`. Steps on
    /// one do not count, because a command on one key may need several, and nor do those without an account.
    pub(crate) fn run(self, slot: &mut dyn Slot, elements: &mut usize) -> Served {
        if slot.account().is_none() {
            return self.serve(slot);
        }
        let named = match &self {
            Self::Request(request) => Cost::of_request(request).keys,
            Self::List(command) => Cost::of_list(command).keys,
            // The first row is the stream's header.
            Self::Stream(_, StreamAccess::Write(rows)) => rows.len().saturating_sub(1),
            Self::Stream(..) | Self::Bounded(..) | Self::Label(..) => 0,
        };
        let removes = matches!(self, Self::Stream(_, StreamAccess::Remove(..)));
        let served = self.serve(slot);
        let found = match &served {
            Ok(Accessed::Request(outcome)) => Cost::of_outcome(outcome).keys,
            Ok(Accessed::List(list)) => Cost::of_list_outcome(list).keys,
            Ok(Accessed::Stream(done)) if removes => done.length.try_into().unwrap_or(usize::MAX),
            Ok(Accessed::Stream(read)) => read.rows.len(),
            Ok(Accessed::Bounded(_) | Accessed::Label) | Err(_) => 0,
        };
        if let several @ 2.. = named.max(found) {
            *elements += several;
        }
        served
    }

    fn serve(self, slot: &mut dyn Slot) -> Served {
        match self {
            Self::Request(request) => slot.run(request).map(Accessed::Request),
            Self::List(command) => slot.list(&command).map(Accessed::List),
            Self::Stream(key, access) => slot.stream(&key, &access).map(Accessed::Stream),
            Self::Bounded(key, operation) => slot.bounded(&key, operation).map(Accessed::Bounded),
            Self::Label(key, events) => {
                slot.label(&key, events);
                Ok(Accessed::Label)
            }
        }
    }
}

impl Accessed {
    /// Whether a write with this result may have changed data.
    fn has_effect(&self) -> bool {
        match self {
            Self::Request(outcome) => has_effect(outcome),
            Self::List(outcome) => outcome.changed > 0,
            Self::Stream(_) => true,
            Self::Bounded(outcome) => outcome.refusal.is_none(),
            Self::Label => false,
        }
    }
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
    queue: Mutex<Vec<(TableName, Access, oneshot::Sender<Served>)>>,
    has_written: AtomicBool,
}

impl SlotCalls {
    pub(crate) fn new(now: Millis, seed: u64) -> Self {
        Self { now, seed, queue: Mutex::default(), has_written: AtomicBool::new(false) }
    }

    pub(crate) fn has_written(&self) -> bool {
        self.has_written.load(Ordering::Relaxed)
    }

    pub(crate) async fn call(&self, table: &TableName, access: Access) -> Served {
        let (sender, receiver) = oneshot::channel();
        self.queue.lock().push((table.clone(), access, sender));
        receiver.await.unwrap_or(Err(RequestError::Stopping))
    }

    /// Runs a command to its end. The outer error aborts the transaction; the inner one is the
    /// command's reply and means that the command wrote nothing.
    pub(crate) fn drive<T>(
        &self,
        mut serve: impl FnMut(&TableName, Access) -> Served,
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
            for (table, access, sender) in calls {
                let (writes, result) = (access.writes(), serve(&table, access));
                match &result {
                    Err(error) if is_fault(error) => return Err(error.clone()),
                    Ok(done) if writes && done.has_effect() => {
                        self.has_written.store(true, Ordering::Relaxed)
                    }
                    _ => {}
                }
                // The command drops a read whose result it no longer needs.
                drop(sender.send(result));
                idle = 0;
            }
        }
        Err(CommandError::UnexpectedOutcome.into_request())
    }
}
