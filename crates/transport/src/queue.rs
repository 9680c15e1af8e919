//! Messages that wait for one peer in one class, and the stream that takes them.
//!
//! The stream is polled by the connection's own task, which takes what waits as a frame and flushes
//! when there is nothing left: no task and no timer stands between `send` and the socket. One that
//! is sent while the socket is busy joins the next frame.

use std::collections::VecDeque;
use std::mem::take;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use meridian_types::DcId;
use meridian_wire::link::Frame;
use meridian_wire::v1;
use meridian_wire::v1::link_up::Item;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::backlog::Backlog;
use crate::compression::{Compressor, MAX_ITEM_BYTES};
use crate::fragments::{FRAGMENT_ABOVE, REMOTE_FRAGMENT_BYTES, split};
use crate::{Class, ClassStats, LinkOptions, SendRefused};

/// Messages above the limit of a frame have a byte budget of their own, this many times that of the
/// others. With one budget, either kind could keep the other out of the queue.
const OVERSIZED_SHARE: usize = 8;

/// Gossip and the comparisons of an idle cluster stay below this. A ping would double their cost.
const QUIET_BYTES: usize = 16 << 10;

/// Bounds of one queue and its frames.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueueBounds {
    messages: usize,
    bytes: usize,
    message_bytes: usize,
    frame_messages: usize,
    frame_bytes: usize,
    fragment_above: usize,
    /// So many bytes since the last ping do not end a stream's rest.
    quiet_bytes: usize,
}

impl QueueBounds {
    pub(crate) fn new(options: &LinkOptions, peer: DcId, class: Class) -> Self {
        let largest = if options.is_remote(peer) { REMOTE_FRAGMENT_BYTES } else { FRAGMENT_ABOVE };
        Self {
            messages: options.queue_messages,
            bytes: options.queue_bytes,
            message_bytes: options.message_bytes,
            frame_messages: options.frame_messages,
            frame_bytes: options.frame_bytes.min(largest),
            fragment_above: options.message_bytes.min(largest),
            quiet_bytes: if class == Class::Foreground { 0 } else { QUIET_BYTES },
        }
    }
}

/// Messages that wait. They are taken only while a stream is attached and open.
#[derive(Debug)]
pub(crate) struct Queue {
    bounds: QueueBounds,
    inner: Mutex<Inner>,
    /// Follows [`Inner::backlog`], for requests to read without the lock.
    is_backlogged: AtomicBool,
    used: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    /// Which stream is attached; one with another number has ended.
    attached: u64,
    /// Whether the attached stream may carry messages: its handshake is done.
    open: bool,
    hello: Option<v1::Hello>,
    ping: Option<v1::Ping>,
    bytes_since_ping: usize,
    messages: VecDeque<Bytes>,
    /// Queued bytes, without those of oversized messages.
    bytes: usize,
    oversized_bytes: usize,
    /// The largest message that the peer accepts in fragments.
    max_fragmented: usize,
    /// The unsent rest of the first message, once its first fragment has been sent.
    rest: Option<Bytes>,
    /// Counts the fragments that were sent, and the pongs that came during a backlog.
    progress: u64,
    /// The number of messages that the attached stream has taken.
    taken: u64,
    backlog: Backlog,
    compresses: bool,
    waker: Option<Waker>,
    stats: ClassStats,
}

impl Queue {
    pub(crate) fn new(bounds: QueueBounds) -> Arc<Self> {
        Arc::new(Self {
            bounds,
            inner: Mutex::default(),
            is_backlogged: AtomicBool::new(false),
            used: Notify::new(),
        })
    }

    /// Takes a message, if there is room for it.
    pub(crate) fn push(&self, message: Bytes) -> Result<(), SendRefused> {
        let mut inner = self.inner.lock();
        let (bytes, limit) = (message.len(), self.bounds.message_bytes.max(inner.max_fragmented));
        if bytes > limit {
            return Err(SendRefused::TooLarge { bytes, limit });
        }
        if !inner.open {
            inner.stats.refused_down += 1;
            return Err(SendRefused::Down);
        }
        let is_too_many = inner.messages.len() >= self.bounds.messages;
        let (used, budget) = inner.budget_for(bytes, &self.bounds);
        if is_too_many || (*used > 0 && used.saturating_add(bytes) > budget) {
            inner.stats.refused_full += 1;
            return Err(SendRefused::Full);
        }
        *used += bytes;
        inner.messages.push_back(message);
        inner.taken += 1;
        let before = inner.bytes_since_ping;
        inner.bytes_since_ping += bytes;
        if (before..before + bytes).contains(&self.bounds.quiet_bytes) {
            self.used.notify_one();
        }
        let waker = inner.waker.take();
        drop(inner);
        if let Some(waker) = waker {
            waker.wake();
        }
        Ok(())
    }

    /// Attaches a new stream, whose first item is `hello`. A stream that was attached before ends.
    pub(crate) fn attach(self: &Arc<Self>, hello: v1::Hello) -> (Attached, QueueStream) {
        let (number, _dropped) = self.change(|inner| {
            let dropped = inner.end();
            inner.hello = Some(hello);
            inner.ping = None;
            (inner.attached, dropped)
        });
        (
            Attached { queue: Arc::clone(self), number },
            QueueStream { queue: Arc::clone(self), number, compressor: Compressor::default() },
        )
    }

    pub(crate) fn stats(&self) -> ClassStats {
        let inner = self.inner.lock();
        ClassStats {
            queued_messages: inner.messages.len(),
            queued_bytes: inner.bytes + inner.oversized_bytes,
            ..inner.stats
        }
    }

    pub(crate) fn progress(&self) -> u64 {
        self.inner.lock().progress
    }

    pub(crate) fn is_backlogged(&self) -> bool {
        self.is_backlogged.load(Ordering::Relaxed)
    }

    /// Changes something that the stream has to look at.
    fn change<T>(&self, change: impl FnOnce(&mut Inner) -> T) -> T {
        let mut inner = self.inner.lock();
        let result = change(&mut inner);
        self.is_backlogged.store(inner.backlog.exists(), Ordering::Relaxed);
        let waker = inner.waker.take();
        drop(inner);
        if let Some(waker) = waker {
            waker.wake();
        }
        result
    }
}

impl Inner {
    /// Ends the attached stream. The messages are given back, to be freed without the lock.
    fn end(&mut self) -> VecDeque<Bytes> {
        self.attached += 1;
        (self.open, self.compresses, self.taken, self.backlog) = (false, false, 0, Backlog::None);
        (self.bytes, self.oversized_bytes, self.rest) = (0, 0, None);
        self.stats.dropped_messages += self.messages.len() as u64;
        take(&mut self.messages)
    }

    /// The bytes in use and the bytes allowed, for messages of this size.
    fn budget_for(&mut self, bytes: usize, bounds: &QueueBounds) -> (&mut usize, usize) {
        match bytes > bounds.message_bytes {
            true => (&mut self.oversized_bytes, bounds.bytes.saturating_mul(OVERSIZED_SHARE)),
            false => (&mut self.bytes, bounds.bytes),
        }
    }

    fn is_fragmented(&self, message: &Bytes, bounds: &QueueBounds) -> bool {
        message.len() > bounds.fragment_above && message.len() <= self.max_fragmented
    }

    /// The next fragment of the first message, if that message is sent in fragments.
    fn fragment(&mut self, bounds: &QueueBounds) -> Option<v1::Fragment> {
        let message = self.messages.front().filter(|it| self.is_fragmented(it, bounds))?.clone();
        let bytes = message.len();
        let is_first = self.rest.is_none();
        let fragment = split(self.rest.get_or_insert(message), bounds.frame_bytes);
        let is_last = fragment.remaining == 0;
        // An ordinary message frees its place when sending starts, as it does in a frame. An oversized
        // one keeps it to the end, so that a queue never holds two of the largest size.
        let frees_its_place = if bytes > bounds.message_bytes { is_last } else { is_first };
        if frees_its_place {
            *self.budget_for(bytes, bounds).0 -= bytes;
        }
        if is_last {
            self.rest = None;
            self.messages.pop_front();
            self.stats.sent_messages += 1;
        }
        self.progress += 1;
        self.stats.sent_frames += 1;
        self.stats.sent_bytes += fragment.data.len() as u64;
        Some(fragment)
    }

    /// The next frame of what waits; something must.
    fn frame(&mut self, bounds: &QueueBounds) -> Frame {
        let mut messages = Vec::with_capacity(self.messages.len().min(bounds.frame_messages));
        let mut bytes = 0;
        while let Some(message) = self.messages.front() {
            let joins = messages.is_empty() || bytes + message.len() <= bounds.frame_bytes;
            if !joins
                || self.is_fragmented(message, bounds)
                || messages.len() >= bounds.frame_messages
            {
                break;
            }
            bytes += message.len();
            messages.extend(self.messages.pop_front());
        }
        self.bytes -= bytes;
        self.stats.sent_frames += 1;
        self.stats.sent_messages += messages.len() as u64;
        self.stats.sent_bytes += bytes as u64;
        Frame { messages, excess: 0 }
    }
}

/// Holds a stream at its queue. Dropped, the stream ends and the messages that wait are dropped.
#[derive(Debug)]
pub(crate) struct Attached {
    queue: Arc<Queue>,
    number: u64,
}

impl Attached {
    /// The handshake is done: messages are taken from now on.
    pub(crate) fn open(&self) {
        self.change(|inner| {
            inner.open = true;
            inner.stats.opened += 1;
        });
    }

    /// Sets the size up to which the peer accepts messages in fragments.
    pub(crate) fn allow_fragments(&self, limit: usize) {
        self.change(|inner| inner.max_fragmented = limit);
    }

    /// Sends a ping, before what waits.
    pub(crate) fn ping(&self, number: u64, rest: Duration) {
        let rest_ms = u32::try_from(rest.as_millis()).unwrap_or(u32::MAX);
        self.change(|inner| {
            (inner.ping, inner.bytes_since_ping) = (Some(v1::Ping { number, rest_ms }), 0);
            inner.backlog.pinged(inner.taken, Instant::now());
        });
    }

    /// Notes a pong, with the number of messages that the peer has received. The stream is not woken.
    /// Returns whether no message is overdue.
    pub(crate) fn pong(&self, messages: u64) -> bool {
        let mut inner = self.queue.inner.lock();
        if inner.attached == self.number {
            inner.progress += u64::from(inner.backlog.exists());
            inner.backlog.arrived(messages);
            self.queue.is_backlogged.store(inner.backlog.exists(), Ordering::Relaxed);
        }
        matches!(inner.backlog, Backlog::None)
    }

    /// Completes when the stream has taken messages that deserve a ping.
    pub(crate) async fn used(&self) {
        self.queue.used.notified().await;
    }

    /// Compresses the messages from now on.
    pub(crate) fn compress(&self) {
        self.change(|inner| inner.compresses = true);
    }

    fn change(&self, change: impl FnOnce(&mut Inner)) {
        self.queue.change(|inner| {
            if inner.attached == self.number {
                change(inner);
            }
        });
    }
}

impl Drop for Attached {
    fn drop(&mut self) {
        let mut dropped = VecDeque::new();
        self.change(|inner| dropped = inner.end());
    }
}

/// What the node that dialed sends.
pub(crate) struct QueueStream {
    queue: Arc<Queue>,
    number: u64,
    compressor: Compressor,
}

impl Stream for QueueStream {
    type Item = v1::LinkUp;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<v1::LinkUp>> {
        let mut inner = self.queue.inner.lock();
        if inner.attached != self.number {
            return Poll::Ready(None);
        }
        let item = if let Some(hello) = inner.hello.take() {
            Item::Hello(hello)
        } else if let Some(ping) = inner.ping.take() {
            Item::Ping(ping)
        } else if inner.messages.is_empty() {
            let waker = context.waker();
            if !inner.waker.as_ref().is_some_and(|known| known.will_wake(waker)) {
                inner.waker = Some(waker.clone());
            }
            return Poll::Pending;
        } else if let Some(fragment) = inner.fragment(&self.queue.bounds) {
            Item::Fragment(fragment)
        } else {
            Item::Frame(inner.frame(&self.queue.bounds))
        };
        let compresses = inner.compresses && matches!(item, Item::Frame(_) | Item::Fragment(_));
        drop(inner);
        let item = v1::LinkUp { item: Some(item) };
        Poll::Ready(match compresses && item.encoded_len() <= MAX_ITEM_BYTES {
            true => self.compressor.compress(&item).ok(),
            false => Some(item),
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, StreamExt};

    use super::*;

    const BOUNDS: QueueBounds = QueueBounds {
        messages: 4,
        bytes: 10,
        message_bytes: 20,
        frame_messages: 3,
        frame_bytes: 8,
        fragment_above: 20,
        quiet_bytes: 0,
    };

    fn opened() -> (Arc<Queue>, Attached, QueueStream) {
        let queue = Queue::new(BOUNDS);
        let (attached, mut stream) = queue.attach(v1::Hello::default());
        assert!(matches!(next(&mut stream), Some(Item::Hello(_))));
        attached.open();
        (queue, attached, stream)
    }

    fn next(stream: &mut QueueStream) -> Option<Item> {
        stream.next().now_or_never().flatten().and_then(|up| up.item)
    }

    fn message(len: usize) -> Bytes {
        Bytes::from(vec![0; len])
    }

    fn lengths(item: Option<Item>) -> Vec<usize> {
        let Some(Item::Frame(frame)) = item else { panic!("{item:?}") };
        frame.messages.iter().map(Bytes::len).collect()
    }

    #[test]
    fn refuses_what_is_over_a_bound() {
        let (queue, _attached, mut stream) = opened();
        for _ in 0..4 {
            assert_eq!(queue.push(message(1)), Ok(()));
        }
        assert_eq!(queue.push(message(1)), Err(SendRefused::Full));
        assert_eq!(lengths(next(&mut stream)), [1, 1, 1]);
        assert_eq!(queue.push(message(10)), Err(SendRefused::Full));
        assert_eq!(queue.push(message(9)), Ok(()));
        let too_large = Err(SendRefused::TooLarge { bytes: 21, limit: 20 });
        assert_eq!(queue.push(message(21)), too_large);
        let stats = queue.stats();
        assert_eq!((stats.queued_messages, stats.queued_bytes, stats.refused_full), (2, 10, 2));
    }

    #[test]
    fn an_empty_queue_takes_a_message_over_its_bytes() {
        let (queue, _attached, mut stream) = opened();
        assert_eq!(queue.push(message(20)), Ok(()));
        assert_eq!(queue.push(message(0)), Err(SendRefused::Full));
        assert_eq!(lengths(next(&mut stream)), [20]);
    }

    #[test]
    fn frames_end_at_their_bounds() {
        let (queue, _attached, mut stream) = opened();
        for len in [4, 4, 1] {
            queue.push(message(len)).unwrap();
        }
        assert_eq!(lengths(next(&mut stream)), [4, 4]);
        for _ in 0..3 {
            queue.push(message(1)).unwrap();
        }
        assert_eq!(lengths(next(&mut stream)), [1, 1, 1]);
        assert_eq!(lengths(next(&mut stream)), [1]);
        assert_eq!(queue.stats().sent_frames, 3);
    }

    #[test]
    fn a_ping_passes_what_waits() {
        let (queue, attached, mut stream) = opened();
        queue.push(message(1)).unwrap();
        attached.ping(7, Duration::ZERO);
        assert_eq!(next(&mut stream), Some(Item::Ping(v1::Ping { number: 7, rest_ms: 0 })));
        assert_eq!(lengths(next(&mut stream)), [1]);
        assert_eq!(next(&mut stream), None);
    }

    #[test]
    fn what_waits_for_a_broken_stream_is_dropped_and_counted() {
        let (queue, attached, mut stream) = opened();
        queue.push(message(1)).unwrap();
        queue.push(message(2)).unwrap();
        drop(attached);
        assert_eq!(stream.next().now_or_never(), Some(None));
        assert_eq!(queue.push(message(1)), Err(SendRefused::Down));
        let stats = queue.stats();
        assert_eq!((stats.dropped_messages, stats.refused_down), (2, 1));
        assert_eq!((stats.queued_messages, stats.queued_bytes), (0, 0));
    }

    #[test]
    fn an_old_stream_takes_nothing_of_a_new_one() {
        let (queue, first, mut old) = opened();
        let (second, mut new) = queue.attach(v1::Hello::default());
        assert_eq!(queue.push(message(1)), Err(SendRefused::Down));
        drop(first);
        assert!(matches!(next(&mut new), Some(Item::Hello(_))));
        second.open();
        queue.push(message(1)).unwrap();
        assert_eq!(old.next().now_or_never(), Some(None));
        assert_eq!(lengths(next(&mut new)), [1]);
    }
}
