//! The `Calls` service: runs the [data methods](super::methods) for the calls of one stream.
//! `proto/meridian/v1/calls.proto` specifies the protocol.
//!
//! One task reads the stream and waits for its calls. It goes on while the client does not read, so
//! that every finished reply counts towards the memory for slow clients.

mod outbox;

use std::future::{poll_fn, ready};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use meridian_base::poll_set::{PollSet, when_woken};
use meridian_front::memory::Held;
use meridian_service::CallContext;
use meridian_types::RequestId;
use meridian_wire::client::{REQUEST_ID, encode_merge_failure, encode_partial_context};
use meridian_wire::v1::calls_server::Calls;
use meridian_wire::v1::{Call, CallBatch, CallFailure, CallLimits, CallReply, CallReplyBatch};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tonic::{Request, Response, Status, Streaming};
use uuid::Uuid;

use self::outbox::Outbox;
use super::gate::too_large;
use super::methods::{Answer, Asked, METHODS, Serving};
use super::{Desk, caller, time_for_service};
use crate::access::Principal;
use crate::front::Front;
use crate::http::{Activity, Running};
use crate::idempotency::IdempotencyKey;
use crate::listener::CONNECTION;

/// The largest message of a client. So few bytes cannot exceed the limit on a request's elements.
pub(super) const BATCH_BYTES: u32 = 64 << 10;
const _: () = assert!(BATCH_BYTES as usize <= crate::elements::BASE);

/// Below nginx's default limit on a request body, with room for cancellations.
const STREAM_BYTES: u64 = 1_000_000;

/// Below the time after which proxies give up on a silent stream.
const IDLE: Duration = Duration::from_secs(30);

/// With fewer HTTP/2 streams on a connection, streams of calls could keep unary calls out.
const MIN_STREAMS: u32 = 8;

/// A connection may have the calls of so many full streams: one, and its successor.
const FULL_STREAMS: usize = 2;

/// A batch counts towards the memory for slow clients until the response takes it.
type Replies = mpsc::Sender<Result<(CallReplyBatch, Held), Status>>;

#[tonic::async_trait]
impl Calls for Desk {
    type OpenStream = BoxStream<'static, Result<CallReplyBatch, Status>>;

    async fn open(
        &self,
        request: Request<Streaming<CallBatch>>,
    ) -> Result<Response<Self::OpenStream>, Status> {
        let (front, calls) = (Arc::clone(&self.front), self.front.limits().streams);
        let connection = request.extensions().get::<Arc<Activity>>().cloned();
        let Some(connection) = connection.filter(|_| calls >= MIN_STREAMS) else {
            return Err(Status::unimplemented("this listener serves only unary calls"));
        };
        let stream = CallStream {
            caller: caller(&front, &request)?,
            front,
            connection,
            running: PollSet::default(),
            outbox: Outbox::new(),
            last_id: 0,
            is_open: true,
        };
        let (replies, mut unsent): (Replies, _) = mpsc::channel(1);
        tokio::spawn(
            self.front.panics.watch(CONNECTION, stream.run(request.into_inner(), replies)),
        );

        let (mut first, mut limits) = (CallReplyBatch::default(), CallLimits::default());
        (limits.calls, limits.batch_bytes, limits.stream_bytes) =
            (calls, BATCH_BYTES, STREAM_BYTES);
        first.limits = Some(limits);
        let rest = futures::stream::poll_fn(move |cx| unsent.poll_recv(cx));
        let rest = rest.map(|next| next.map(|(batch, _held)| batch));
        Ok(Response::new(futures::stream::iter([Ok(first)]).chain(rest).boxed()))
    }
}

struct CallStream {
    front: Arc<Front>,
    caller: Principal,
    connection: Arc<Activity>,
    running: PollSet<Started>,
    outbox: Outbox<Option<Running>>,
    /// The id of the last call that was started.
    last_id: u64,
    /// Whether further calls are started.
    is_open: bool,
}

impl CallStream {
    async fn run(mut self, incoming: Streaming<CallBatch>, replies: Replies) {
        let result = self.serve(incoming, &replies).await;
        // This cancels the calls that are left.
        drop(self);
        if let Err(status) = result {
            drop(replies.send(Err(status)).await);
        }
    }

    async fn serve(
        &mut self,
        mut incoming: Streaming<CallBatch>,
        replies: &Replies,
    ) -> Result<(), Status> {
        let mut stopping = when_woken(self.front.stopping().clone().cancelled_owned());
        let (mut gone, mut held) = (when_woken(replies.closed()), self.connection.hold());
        let (mut idle, mut called_at, mut is_reading) = (pin!(sleep(IDLE)), Instant::now(), true);
        while self.is_open || !self.running.is_empty() || !self.outbox.is_empty() {
            let had_replies = !self.outbox.is_empty();
            // The order matters: a cancellation that has arrived must precede its call's next step.
            tokio::select! {
                biased;
                () = &mut gone => break,
                () = &mut stopping, if self.is_open => self.close(),
                batch = incoming.next(), if is_reading => match batch.transpose()? {
                    Some(batch) => {
                        if !batch.calls.is_empty() {
                            called_at = Instant::now();
                        }
                        self.receive(batch)?;
                        tokio::task::coop::consume_budget().await;
                    }
                    None => (self.is_open, is_reading) = (false, false),
                },
                () = poll_fn(|cx| self.poll_calls(cx)) => {
                    // Calls that are about to end then share the write. A lone call does not wait.
                    if !had_replies && !self.running.is_empty() {
                        tokio::task::yield_now().await;
                    }
                }
                room = replies.reserve(), if had_replies => match room {
                    Ok(room) => room.send(Ok(self.next_batch(&mut held))),
                    Err(_gone) => break,
                },
                () = &mut idle, if self.is_open => {
                    if called_at.elapsed() >= IDLE {
                        self.close();
                    }
                    idle.as_mut().reset(called_at + IDLE);
                }
            }
            held.resize(self.outbox.bytes());
        }
        Ok(())
    }

    /// Moves the count of the batch's bytes out of `held`. A last part keeps its whole response.
    fn next_batch(&mut self, held: &mut Held) -> (CallReplyBatch, Held) {
        let before = self.outbox.bytes();
        let (batch, mut moved) = (self.outbox.next_batch(), self.connection.hold());
        held.resize(self.outbox.bytes());
        moved.resize(before - self.outbox.bytes());
        (batch, moved)
    }

    /// Leaves all further calls to the client, which makes them as unary calls.
    fn close(&mut self) {
        if std::mem::take(&mut self.is_open) {
            self.outbox.close_after(self.last_id);
        }
    }

    fn poll_calls(&mut self, cx: &Context<'_>) -> Poll<()> {
        let outbox = &mut self.outbox;
        self.running.poll(cx, |done| outbox.push(done.reply, done.slot))
    }

    fn receive(&mut self, batch: CallBatch) -> Result<(), Status> {
        let CallBatch { calls, mut cancel, .. } = batch;
        let front = &self.front;
        if !front.authenticator().renew(&mut self.caller, || front.now()) {
            self.close();
        }
        for call in calls {
            if self.is_open {
                self.start(call)?;
            }
        }
        if !cancel.is_empty() {
            cancel.sort_unstable();
            let outbox = &mut self.outbox;
            self.running.retain(|call| {
                let is_cancelled = cancel.binary_search(&call.id).is_ok();
                if is_cancelled {
                    let done = call.finish(Err(Status::cancelled("the call was cancelled")));
                    outbox.push(done.reply, done.slot);
                }
                !is_cancelled
            });
        }
        Ok(())
    }

    fn start(&mut self, call: Call) -> Result<(), Status> {
        let most = self.front.limits().streams as usize;
        if call.id <= self.last_id {
            return Err(Status::invalid_argument("the ids of calls must increase"));
        }
        if self.running.len() + self.outbox.len() >= most {
            return Err(Status::resource_exhausted(format!("more than {most} unanswered calls")));
        }
        let Some(slot) = self.connection.try_run(FULL_STREAMS * most) else {
            self.close();
            return Ok(());
        };
        self.last_id = call.id;
        let given = Uuid::from_slice(&call.request_id).ok().map(RequestId);
        let timeout = (call.timeout_micros > 0).then(|| Duration::from_micros(call.timeout_micros));
        let context = self.front.context(given, timeout.map(time_for_service));
        let (id, new_request_id) = (call.id, given.is_none().then_some(context.id));
        let serving = match given.is_some() || call.request_id.is_empty() {
            true => self.dispatch(call, context),
            false => Err(Status::invalid_argument(format!(
                "{REQUEST_ID}: not a valid UUID; not_applied"
            ))),
        };
        let serving = serving.unwrap_or_else(|status| ready(Err(status)).boxed());
        let mut started = Started { id, new_request_id, serving, slot: Some(slot) };
        let polled = started.poll_unpin(&mut Context::from_waker(self.running.next_waker()));
        match polled {
            Poll::Ready(done) => self.outbox.push(done.reply, done.slot),
            Poll::Pending => self.running.push(started),
        }
        Ok(())
    }

    fn dispatch(&self, call: Call, context: CallContext) -> Result<Serving, Status> {
        let Call { method, request, mut session, idempotency_key, traceparent, .. } = call;
        let front = &self.front;
        let method = METHODS.iter().find(|it| it.path == method);
        // Without a message, as for a unary call.
        let method = method.ok_or_else(|| Status::unimplemented(""))?;
        if request.len() > front.limits().request_bytes {
            return Err(too_large(front.limits()).into());
        }
        front.continue_trace(&context, |_| {
            (!traceparent.is_empty()).then_some(traceparent.as_bytes())
        });
        let is_in_session = !session.is_empty();
        session.retain(|token| !token.is_empty());
        let asked = Asked {
            // The rate limits decide about each call, not once about the stream.
            caller: front
                .limiter()
                .for_command(&self.caller)
                .unwrap_or_else(|| self.caller.clone()),
            context,
            session: is_in_session.then_some(session),
            key: IdempotencyKey::new(&idempotency_key),
        };
        Ok((method.serve)(Arc::clone(front), asked, request))
    }
}

/// A call that has no result yet. Dropping it cancels the call.
struct Started {
    id: u64,
    /// Set if the client gave none.
    new_request_id: Option<RequestId>,
    serving: Serving,
    slot: Option<Running>,
}

struct Done {
    reply: CallReply,
    slot: Option<Running>,
}

impl Started {
    fn finish(&mut self, answer: Answer) -> Done {
        let mut reply = CallReply { id: self.id, ..Default::default() };
        if let Some(RequestId(id)) = self.new_request_id {
            reply.request_id = Bytes::copy_from_slice(id.as_bytes());
        }
        match answer {
            Ok(answered) => {
                reply.response = answered.response;
                reply.session = answered.session.unwrap_or_default();
                reply.merge_fault =
                    answered.merge_fault.as_ref().map(encode_merge_failure).unwrap_or_default();
                reply.partial_context = answered
                    .partial_context
                    .as_ref()
                    .map(encode_partial_context)
                    .unwrap_or_default();
            }
            Err(status) => {
                let mut failure = CallFailure::default();
                (failure.code, failure.message) =
                    (status.code().into(), status.message().to_owned());
                failure.details = Bytes::copy_from_slice(status.details());
                reply.failure = Some(failure);
            }
        }
        Done { reply, slot: self.slot.take() }
    }
}

impl Future for Started {
    type Output = Done;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Done> {
        let polled = self.serving.poll_unpin(cx);
        polled.map(|answer| self.finish(answer))
    }
}
