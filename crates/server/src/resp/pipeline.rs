//! The commands of one connection that are under way, and their answers in order.
//!
//! The connection polls a command once where it was read: on one node most reads are done then,
//! and cost no task and no wake-up. What has to wait moves into a set that is woken one by one.
//! By default a write runs alone, so that other clients see a connection's writes in their order,
//! unless it is [sequenced](meridian_service::Service::start_write); consecutive reads overlap. In
//! the unordered mode only commands that share a key wait.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::BytesMut;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use xxhash_rust::xxh3::xxh3_64;

use super::action::Work;
use super::reply::{Protocol, Reply};
use crate::PipelineOrder;

/// Keys up to which a command runs beside others. One with more waits until it is alone, so that
/// what is compared for each command stays short.
pub(super) const KEYS_BESIDE_OTHERS: usize = 16;
/// The output at which it is sent before another reply is encoded or another command starts.
pub(super) const FLUSH_BYTES: usize = 256 << 10;
/// The most sequenced writes that wait for their replies at a time.
const MAX_SEQUENCED: usize = 64;

/// How an answer is written, fixed when its command was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Envelope {
    pub(super) protocol: Protocol,
    /// Whether the client asked not to be answered.
    pub(super) silent: bool,
}

impl Envelope {
    fn put(self, reply: &Reply, out: &mut BytesMut) {
        if !self.silent {
            reply.encode(self.protocol, out);
        }
    }
}

/// What a command has in use while it runs.
pub(super) struct Claim<'k> {
    /// Hashes of its keys; more than [`KEYS_BESIDE_OTHERS`] claim all.
    pub(super) keys: &'k [u64],
    pub(super) writes: bool,
    /// Whether it is a write that later writes cannot overtake.
    pub(super) is_sequenced: bool,
}

/// The place of one answer.
struct Slot {
    envelope: Envelope,
    reply: Option<Reply>,
}

/// A key in use.
struct Held {
    by: u64,
    /// Two keys of one hash only wait for each other without need.
    key: u64,
    writes: bool,
}

/// A command that waits for something.
struct Running<'a> {
    number: u64,
    is_sequenced: bool,
    work: BoxFuture<'a, Reply>,
}

impl Future for Running<'_> {
    type Output = (u64, bool, Reply);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.work.as_mut().poll(cx).map(|reply| (self.number, self.is_sequenced, reply))
    }
}

/// See the module.
pub(super) struct Pipeline<'a> {
    is_ordered: bool,
    slots: VecDeque<Slot>,
    /// The number of the first slot.
    first: u64,
    running: FuturesUnordered<Running<'a>>,
    held: Vec<Held>,
    /// The command that runs alone.
    alone: Option<u64>,
    /// How many of the running commands are sequenced.
    sequenced: usize,
}

impl<'a> Pipeline<'a> {
    pub(super) fn new(order: PipelineOrder) -> Self {
        Self {
            is_ordered: order == PipelineOrder::Ordered,
            slots: VecDeque::new(),
            first: 0,
            running: FuturesUnordered::new(),
            held: Vec::new(),
            alone: None,
            sequenced: 0,
        }
    }

    /// Answers that are not written yet.
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.running.is_empty()
    }

    /// Whether work has to wait for a command before it.
    pub(super) fn must_wait(&self, work: &Work) -> bool {
        if self.running.is_empty() || work.follows_all() || work.blocking().is_some() {
            return !self.running.is_empty();
        }
        let (writes, mut keys, mut in_use) = (work.is_exclusive(), 0, self.alone.is_some());
        if self.is_ordered && self.sequenced > 0 {
            let may_follow =
                self.sequenced == self.running.len() && (work.fits_series() || work.is_one_write());
            return !may_follow || self.sequenced == MAX_SEQUENCED;
        }
        if self.is_ordered {
            return in_use || writes;
        }
        work.each_key(|key| {
            keys += 1;
            if !in_use && keys <= KEYS_BESIDE_OTHERS {
                let key = xxh3_64(key);
                in_use = self.held.iter().any(|held| held.key == key && (held.writes || writes));
            }
        });
        in_use || keys > KEYS_BESIDE_OTHERS
    }

    /// Takes an answer that is there already.
    pub(super) fn answer(&mut self, envelope: Envelope, reply: Reply, out: &mut BytesMut) {
        if self.slots.is_empty() {
            self.first += 1;
            envelope.put(&reply, out);
        } else {
            self.slots.push_back(Slot { envelope, reply: Some(reply) });
        }
    }

    /// Takes work that has started and is pending.
    pub(super) fn add(&mut self, envelope: Envelope, claim: Claim<'_>, work: BoxFuture<'a, Reply>) {
        let number = self.first + self.slots.len() as u64;
        let Claim { keys, writes, is_sequenced } = claim;
        if self.is_ordered && writes || keys.len() > KEYS_BESIDE_OTHERS {
            self.alone = Some(number);
        }
        if !self.is_ordered {
            self.held.extend(keys.iter().map(|&key| Held { by: number, key, writes }));
        }
        self.sequenced += usize::from(is_sequenced);
        self.slots.push_back(Slot { envelope, reply: None });
        self.running.push(Running { number, is_sequenced, work });
    }

    /// Is ready once a command has ended.
    pub(super) fn poll_ended(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut ended = false;
        while let Poll::Ready(Some((number, is_sequenced, reply))) =
            self.running.poll_next_unpin(cx)
        {
            ended = true;
            self.sequenced -= usize::from(is_sequenced);
            self.held.retain(|held| held.by != number);
            if self.alone == Some(number) {
                self.alone = None;
            }
            let at = usize::try_from(number - self.first).unwrap_or(usize::MAX);
            if let Some(slot) = self.slots.get_mut(at) {
                slot.reply = Some(reply);
            }
        }
        if ended { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Writes the answers whose turn it is, until the output is full.
    pub(super) fn write_answers(&mut self, out: &mut BytesMut) {
        while out.len() < FLUSH_BYTES
            && let Some(Slot { envelope, reply: Some(reply) }) = self.slots.front()
        {
            envelope.put(reply, out);
            self.slots.pop_front();
            self.first += 1;
        }
    }
}

#[cfg(test)]
#[path = "pipeline_tests.rs"]
mod tests;
