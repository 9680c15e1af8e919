//! One stream of calls, as `proto/meridian/v1/calls.proto` specifies it.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use meridian_client_wire::v1::calls_client::CallsClient;
use meridian_client_wire::v1::{Call, CallBatch, CallLimits, CallReply, CallReplyBatch};
use meridian_client_wire::{Message, why};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tonic::codegen::tokio_stream::Stream;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Status};

/// The most that a call adds to the stream besides its message: a tag, a length and gRPC's prefix.
/// It is also the most that a cancellation adds.
const FRAMING_BYTES: usize = 17;

/// So many cancellations fit into any batch.
const MAX_CANCELS: usize = 4_096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Opening,
    /// It was refused, or broke, at this time.
    Failed(Instant),
    Fresh,
    /// It needs a successor, but may take calls until then.
    Spent,
}

/// A call's result, or `None` if the node has not started it.
type Ended = Option<Result<CallReply, Status>>;

#[derive(Default)]
struct State {
    limits: Option<CallLimits>,
    failed_at: Option<Instant>,
    /// Whether it takes no more calls.
    is_closed: bool,
    last_id: u64,
    sent_bytes: u64,
    /// In the order of their ids. All are in `unanswered` too.
    unsent: VecDeque<Call>,
    cancel: Vec<u64>,
    /// At most `limits.calls`.
    unanswered: BTreeMap<u64, Unanswered>,
    writer: Option<Waker>,
}

struct Unanswered {
    /// `None` if the reply is no longer wanted.
    caller: Option<oneshot::Sender<Ended>>,
    parts: Vec<u8>,
    answer_bytes: usize,
}

impl Unanswered {
    fn end(&mut self, ended: Ended) {
        self.parts = Vec::new();
        if let Some(caller) = self.caller.take() {
            drop(caller.send(ended));
        }
    }

    fn receive(&mut self, mut reply: CallReply) {
        if self.caller.is_none() {
            return;
        }
        if let Some(failure) = reply.failure.take() {
            let code = Code::from_i32(failure.code);
            return self.end(Some(Err(Status::with_details(
                code,
                failure.message,
                failure.details,
            ))));
        }
        if self.parts.len() + reply.response.len() > self.answer_bytes {
            let why = format!("the response exceeds the limit of {} bytes", self.answer_bytes);
            return self.end(Some(Err(Status::out_of_range(why))));
        }
        if reply.more || !self.parts.is_empty() {
            self.parts.extend_from_slice(&reply.response);
            if reply.more {
                return;
            }
            reply.response = std::mem::take(&mut self.parts).into();
        }
        self.end(Some(Ok(reply)));
    }
}

impl State {
    fn phase(&self) -> Phase {
        if let Some(at) = self.failed_at {
            return Phase::Failed(at);
        }
        match &self.limits {
            None => Phase::Opening,
            Some(it) if self.is_closed || self.sent_bytes >= it.stream_bytes / 2 => Phase::Spent,
            Some(_) => Phase::Fresh,
        }
    }

    /// Queues a call, if the limits allow it.
    fn add(&mut self, mut call: Call, answer_bytes: usize) -> Option<oneshot::Receiver<Ended>> {
        let limits = self.limits.as_ref().filter(|_| !self.is_closed)?;
        call.id = self.last_id + 1;
        let bytes = call.encoded_len() + FRAMING_BYTES;
        if bytes > limits.batch_bytes as usize
            || self.sent_bytes + bytes as u64 > limits.stream_bytes
            || self.unanswered.len() >= limits.calls as usize
        {
            return None;
        }
        let (caller, reply) = oneshot::channel();
        (self.last_id, self.sent_bytes) = (call.id, self.sent_bytes + bytes as u64);
        let unanswered = Unanswered { caller: Some(caller), parts: Vec::new(), answer_bytes };
        self.unanswered.insert(call.id, unanswered);
        self.unsent.push_back(call);
        Some(reply)
    }

    fn abandon(&mut self, id: u64) {
        if let Ok(at) = self.unsent.binary_search_by_key(&id, |it| it.id) {
            self.unsent.remove(at);
            self.unanswered.remove(&id);
        } else if let Some(unanswered) = self.unanswered.get_mut(&id) {
            (unanswered.caller, unanswered.parts) = (None, Vec::new());
            self.cancel.push(id);
            self.sent_bytes += FRAMING_BYTES as u64;
        }
    }

    fn next_batch(&mut self) -> Option<CallBatch> {
        let (mut batch, mut room) =
            (CallBatch::default(), self.limits.as_ref()?.batch_bytes as usize);
        batch.cancel.extend(self.cancel.drain(..self.cancel.len().min(MAX_CANCELS)));
        room = room.saturating_sub(batch.encoded_len());
        while let Some(call) = self.unsent.front()
            && let Some(left) = room.checked_sub(call.encoded_len() + FRAMING_BYTES)
        {
            room = left;
            batch.calls.extend(self.unsent.pop_front());
        }
        (!batch.calls.is_empty() || !batch.cancel.is_empty()).then_some(batch)
    }

    /// The client keeps its side open until then, because it may still have to cancel.
    fn is_finished(&self) -> bool {
        self.is_closed && self.unanswered.is_empty()
    }

    fn receive(&mut self, batch: CallReplyBatch) {
        let CallReplyBatch { limits, replies, closing_after, .. } = batch;
        self.limits = self.limits.take().or(limits);
        for reply in replies {
            let (id, is_last) = (reply.id, !reply.more);
            if let Some(unanswered) = self.unanswered.get_mut(&id) {
                unanswered.receive(reply);
            }
            if is_last {
                self.unanswered.remove(&id);
            }
        }
        if let Some(id) = closing_after {
            self.close_from(id.saturating_add(1));
        }
    }

    /// Gives the calls from this id on back to their callers, and those that were never sent.
    fn close_from(&mut self, id: u64) {
        let id = self.unsent.front().map_or(id, |unsent| unsent.id.min(id));
        self.is_closed = true;
        self.unsent.clear();
        self.unanswered.split_off(&id).values_mut().for_each(|it| it.end(None));
    }

    fn end(&mut self, why: &str) {
        self.failed_at = (self.limits.is_none() || !self.is_closed).then(Instant::now);
        self.close_from(u64::MAX);
        for mut unanswered in std::mem::take(&mut self.unanswered).into_values() {
            unanswered.end(Some(Err(Status::unavailable(why))));
        }
    }
}

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<State>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes the writer if the change has given it something to do.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.lock();
        let result = change(&mut state);
        let has_work = !state.unsent.is_empty() || !state.cancel.is_empty() || state.is_finished();
        let writer = state.writer.take_if(|_| has_work);
        drop(state);
        if let Some(writer) = writer {
            writer.wake();
        }
        result
    }

    async fn read(&self, channel: Channel, request: tonic::Request<Self>) -> Result<(), Status> {
        let mut replies = CallsClient::new(channel).open(request).await?.into_inner();
        while let Some(batch) = replies.message().await? {
            self.change(|state| state.receive(batch));
        }
        Ok(())
    }
}

/// The body of the request.
impl Stream for Shared {
    type Item = CallBatch;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<CallBatch>> {
        let mut state = self.lock();
        let batch = state.next_batch();
        if batch.is_some() || state.is_finished() {
            return Poll::Ready(batch);
        }
        state.writer = Some(cx.waker().clone());
        Poll::Pending
    }
}

/// Dropping it closes the stream once its calls have ended.
pub(super) struct CallStream(Shared);

impl CallStream {
    pub(super) fn open(channel: Channel, authorization: Option<&MetadataValue<Ascii>>) -> Self {
        let shared = Shared::default();
        let (reader, mut request) = (shared.clone(), tonic::Request::new(shared.clone()));
        if let Some(authorization) = authorization {
            request.metadata_mut().insert("authorization", authorization.clone());
        }
        tokio::spawn(async move {
            let ended = reader.read(channel, request).await;
            let why = ended.map_or_else(|it| why(&it), |()| "the stream ended".to_owned());
            reader.change(|state| state.end(&why));
        });
        Self(shared)
    }

    pub(super) fn phase(&self) -> Phase {
        self.0.lock().phase()
    }

    pub(super) fn has_unanswered(&self) -> bool {
        !self.0.lock().unanswered.is_empty()
    }

    /// Returns `None` if the stream cannot take the call.
    pub(super) fn send(&self, call: Call, answer_bytes: usize) -> Option<Sent> {
        let (reply, id) = self.0.change(|it| Some((it.add(call, answer_bytes)?, it.last_id)))?;
        Some(Sent { stream: self.0.clone(), id: Some(id), reply })
    }
}

impl Drop for CallStream {
    fn drop(&mut self) {
        self.0.change(|state| state.is_closed = true);
    }
}

/// Dropping it cancels the call.
pub(super) struct Sent {
    stream: Shared,
    /// `None` once the call has ended.
    id: Option<u64>,
    reply: oneshot::Receiver<Ended>,
}

impl Sent {
    pub(super) async fn reply(mut self) -> Ended {
        let ended = (&mut self.reply).await;
        self.id = None;
        ended.unwrap_or_else(|_| Some(Err(Status::unavailable("the stream ended"))))
    }
}

impl Drop for Sent {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.stream.change(|state| state.abandon(id));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    use super::*;
    use crate::ClientOptions;
    use crate::node::Node;

    fn accepted() -> State {
        let mut limits = CallLimits::default();
        (limits.calls, limits.batch_bytes, limits.stream_bytes) = (4, 1_000, 3_000);
        State { limits: Some(limits), ..State::default() }
    }

    fn add(state: &mut State, bytes: usize) -> Option<oneshot::Receiver<Ended>> {
        let call = Call { request: vec![0; bytes].into(), ..Default::default() };
        state.add(call, 4)
    }

    /// The ids of the next batch's calls and cancellations.
    fn write(state: &mut State) -> (Vec<u64>, Vec<u64>) {
        let batch = state.next_batch().unwrap_or_default();
        (batch.calls.iter().map(|it| it.id).collect(), batch.cancel)
    }

    fn reply(state: &mut State, id: u64, response: &'static str, more: bool) {
        let (mut batch, mut reply) = (CallReplyBatch::default(), CallReply::default());
        (reply.id, reply.response, reply.more) = (id, response.into(), more);
        batch.replies.push(reply);
        state.receive(batch);
    }

    fn ended(call: &mut oneshot::Receiver<Ended>) -> Option<Result<Vec<u8>, Code>> {
        let result = call.try_recv().unwrap()?;
        Some(result.map(|it| it.response.to_vec()).map_err(|it| it.code()))
    }

    /// A node that never answers, and whose connection has this stream.
    async fn frozen_node(state: State) -> (Node, TcpListener) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let node = Node::new(&address, &ClientOptions::new([address.clone()]), None).unwrap();
        let stream = CallStream(Shared(Arc::new(Mutex::new(state))));
        node.connection().await.unwrap().streams().current = Some(stream);
        (node, listener)
    }

    #[tokio::test]
    async fn leaving_a_node_with_abandoned_calls_closes_the_socket_despite_a_probe() {
        let mut state = accepted();
        add(&mut state, 0).unwrap();
        write(&mut state);
        state.abandon(1);
        let (node, listener) = frozen_node(state).await;
        let (mut socket, _) = listener.accept().await.unwrap();
        let _probe = node.connection().await.unwrap().for_probe();
        node.fail("silent");
        let (mut bytes, limit) = (Vec::new(), std::time::Duration::from_secs(60));
        assert!(tokio::time::timeout(limit, socket.read_to_end(&mut bytes)).await.is_ok());
    }

    #[tokio::test]
    async fn a_pause_follows_a_broken_stream_even_on_a_new_connection() {
        for was_closed in [false, true] {
            let mut state = State { is_closed: was_closed, ..accepted() };
            state.end("ended");
            let (node, _listener) = frozen_node(state).await;
            node.fail("no answer");
            let connection = node.connection().await.unwrap();
            connection.unary_call_succeeded();
            connection.streams().advance(|| CallStream(Shared::default()));
            assert_eq!(connection.streams().next.is_some(), was_closed);
        }
    }

    #[test]
    fn calls_keep_within_the_limits() {
        assert!(add(&mut State::default(), 0).is_none());
        let mut state = accepted();
        assert!(add(&mut state, 1_000).is_none());
        assert!([400, 400, 400, 0].into_iter().all(|bytes| add(&mut state, bytes).is_some()));
        assert!(add(&mut state, 0).is_none());
        assert_eq!([write(&mut state).0, write(&mut state).0], [[1, 2], [3, 4]]);
        (1..=4).for_each(|id| reply(&mut state, id, "", false));
        assert_eq!(state.phase(), Phase::Fresh);
        assert!(add(&mut state, 900).is_some() && add(&mut state, 900).is_none());
        assert_eq!(state.phase(), Phase::Spent);
    }

    #[test]
    fn parts_are_joined_up_to_the_limit_of_an_answer() {
        let mut state = accepted();
        let [mut fits, mut exceeds] = [0; 2].map(|bytes| add(&mut state, bytes).unwrap());
        write(&mut state);
        for (id, part, more) in
            [(1, "ab", true), (2, "abc", true), (2, "de", true), (1, "cd", false)]
        {
            reply(&mut state, id, part, more);
        }
        assert_eq!(ended(&mut fits), Some(Ok(b"abcd".to_vec())));
        assert_eq!(ended(&mut exceeds), Some(Err(Code::OutOfRange)));
        assert_eq!(state.unanswered.len(), 1);
    }

    #[test]
    fn an_abandoned_call_is_withdrawn_or_counts_until_its_reply() {
        let mut state = accepted();
        add(&mut state, 0).unwrap();
        write(&mut state);
        add(&mut state, 0).unwrap();
        state.abandon(1);
        state.abandon(2);
        assert_eq!((write(&mut state), state.unanswered.len()), ((vec![], vec![1]), 1));
        reply(&mut state, 1, "", false);
        assert!(state.unanswered.is_empty());
    }

    #[test]
    fn only_calls_that_the_node_cannot_have_started_are_sent_again() {
        for closing_after in [None, Some(1)] {
            let mut state = accepted();
            let [mut first, mut second] = [0; 2].map(|bytes| add(&mut state, bytes).unwrap());
            write(&mut state);
            let (mut unsent, mut batch) = (add(&mut state, 0).unwrap(), CallReplyBatch::default());
            batch.closing_after = closing_after;
            state.receive(batch);
            state.end("broken");
            assert_eq!(ended(&mut first), Some(Err(Code::Unavailable)));
            assert_eq!(ended(&mut second).is_none(), closing_after.is_some());
            assert_eq!(ended(&mut unsent), None);
            assert!(state.is_finished() && add(&mut state, 0).is_none());
        }
    }
}
