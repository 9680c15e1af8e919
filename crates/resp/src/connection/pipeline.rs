//! The running commands of one connection, and their replies in order.
//!
//! The connection polls a command once where it was read: on one node most reads are done then,
//! and cost no task and no wake-up. What has to wait moves into a set that is woken one by one.
//! By default a command runs alone, so that a connection's commands take effect in their order,
//! unless it is a [sequenced](meridian_service::Service::start_write) write. In the unordered mode
//! only commands that share a key wait.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use bytes::BytesMut;
use futures::future::BoxFuture;
use meridian_base::poll_set::PollSet;
use meridian_front::PipelineOrder;
use xxhash_rust::xxh3::xxh3_64;

use crate::codec::budget::ReplyBudget;
use crate::codec::reply::{Protocol, Reply};
use crate::commands::plan::{Flags, Plan};

/// A command with more keys runs alone, which keeps the check for conflicts short.
pub(crate) const KEYS_BESIDE_OTHERS: usize = 16;
/// The output at which it is sent before another reply is encoded or another command starts.
pub(crate) const FLUSH_BYTES: usize = 256 << 10;
/// The most sequenced writes that wait for their replies at a time.
const MAX_SEQUENCED: usize = 64;

/// How a reply is written. It is fixed when the command is parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Envelope {
    pub(crate) protocol: Protocol,
    /// Whether the client asked not to be answered.
    pub(crate) silent: bool,
}

impl Envelope {
    fn put(self, reply: &Reply, out: &mut BytesMut) {
        if !self.silent {
            reply.encode(self.protocol, out);
        }
    }
}

/// The keys that a running command uses.
pub(crate) struct Claim<'k> {
    /// Hashes of its keys; more than [`KEYS_BESIDE_OTHERS`] claim all.
    pub(crate) keys: &'k [u64],
    pub(crate) writes: bool,
    /// Whether it is a write that later writes cannot overtake.
    pub(crate) is_sequenced: bool,
    /// Whether it has had its effect, and only waits to learn its reply.
    pub(crate) is_applied: bool,
    /// The number of commands that it stands for.
    pub(crate) commands: usize,
}

/// The position of one reply.
struct Slot {
    envelope: Envelope,
    reply: Option<Reply>,
    commands: usize,
    /// The size of the reply.
    bytes: usize,
}

/// A key in use.
struct Held {
    by: u64,
    /// A hash collision only causes a needless wait.
    key: u64,
    writes: bool,
}

struct Running<'a> {
    number: u64,
    is_sequenced: bool,
    is_applied: bool,
    future: BoxFuture<'a, Reply>,
}

impl Future for Running<'_> {
    type Output = (u64, bool, bool, Reply);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.future
            .as_mut()
            .poll(cx)
            .map(|reply| (self.number, self.is_sequenced, self.is_applied, reply))
    }
}

pub(crate) struct Pipeline<'a> {
    is_ordered: bool,
    slots: VecDeque<Slot>,
    /// The number of the first slot.
    first: u64,
    running: PollSet<Running<'a>>,
    held: Vec<Held>,
    /// The command of an unordered pipeline that runs alone.
    alone: Option<u64>,
    /// How many of the running commands are sequenced.
    sequenced: usize,
    /// How many of them are applied, and so hold up no other.
    applied: usize,
    /// The sums over all slots.
    commands: usize,
    queued_bytes: usize,
}

impl<'a> Pipeline<'a> {
    pub(crate) fn new(order: PipelineOrder) -> Self {
        Self {
            is_ordered: order == PipelineOrder::Ordered,
            slots: VecDeque::new(),
            first: 0,
            running: PollSet::default(),
            held: Vec::new(),
            alone: None,
            sequenced: 0,
            applied: 0,
            commands: 0,
            queued_bytes: 0,
        }
    }

    pub(crate) const fn is_ordered(&self) -> bool {
        self.is_ordered
    }

    /// Changes the order once no command runs, and returns whether it is in effect.
    pub(crate) fn adopt(&mut self, order: PipelineOrder) -> bool {
        let is_ordered = order == PipelineOrder::Ordered;
        if self.is_idle() {
            self.is_ordered = is_ordered;
        }
        self.is_ordered == is_ordered
    }

    /// The number of unwritten replies.
    pub(crate) const fn len(&self) -> usize {
        self.commands
    }

    /// Whether the only command just waits for the next WAL write.
    pub(crate) const fn ends_soon(&self) -> bool {
        self.commands == 1 && self.sequenced == 1
    }

    /// The size of the finished replies that are not written yet.
    pub(crate) const fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.running.is_empty()
    }

    /// Whether a command must wait for an earlier one.
    pub(crate) fn must_wait(&self, plan: &Plan) -> bool {
        if self.running.is_empty() || plan.is_blocking() {
            return !self.running.is_empty();
        }
        let active = self.running.len() - self.applied;
        if active == 0 || plan.has(Flags::BARRIER) {
            return active > 0;
        }
        if self.is_ordered && self.sequenced > 0 {
            let may_follow =
                self.sequenced == active && plan.has(Flags::GROUPED | Flags::ONE_WRITE);
            return !may_follow || self.sequenced == MAX_SEQUENCED;
        }
        if self.is_ordered {
            return true;
        }
        let (writes, mut keys, mut in_use) = (plan.is_exclusive(), 0, self.alone.is_some());
        plan.each_key(|key| {
            keys += 1;
            if !in_use && keys <= KEYS_BESIDE_OTHERS {
                let key = xxh3_64(key);
                in_use = self.held.iter().any(|held| held.key == key && (held.writes || writes));
            }
        });
        in_use || keys > KEYS_BESIDE_OTHERS
    }

    /// Adds the reply of a command that has already finished.
    pub(crate) fn reply(&mut self, envelope: Envelope, reply: Reply, out: &mut BytesMut) {
        if self.slots.is_empty() {
            self.first += 1;
            envelope.put(&reply, out);
        } else {
            let (bytes, commands) = (
                ReplyBudget::size_of(&reply),
                if let Reply::Each(all) = &reply { all.len() } else { 1 },
            );
            self.queued_bytes += bytes;
            self.commands += commands;
            self.slots.push_back(Slot { envelope, reply: Some(reply), commands, bytes });
        }
    }

    /// The waker for the first poll of the next command.
    pub(crate) fn next_waker(&mut self) -> &Waker {
        self.running.next_waker()
    }

    /// Adds a command that has started and is pending.
    pub(crate) fn add(
        &mut self,
        envelope: Envelope,
        claim: Claim<'_>,
        future: BoxFuture<'a, Reply>,
    ) {
        let number = self.first + self.slots.len() as u64;
        let Claim { keys, writes, is_sequenced, is_applied, commands } = claim;
        if keys.len() > KEYS_BESIDE_OTHERS {
            self.alone = Some(number);
        }
        if !self.is_ordered {
            self.held.extend(keys.iter().map(|&key| Held { by: number, key, writes }));
        }
        self.sequenced += usize::from(is_sequenced);
        self.applied += usize::from(is_applied);
        self.commands += commands;
        self.slots.push_back(Slot { envelope, reply: None, commands, bytes: 0 });
        self.running.push(Running { number, is_sequenced, is_applied, future });
    }

    /// Is ready once a command has ended.
    pub(crate) fn poll_ended(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.running.poll(cx, |(number, is_sequenced, is_applied, reply)| {
            self.sequenced -= usize::from(is_sequenced);
            self.applied -= usize::from(is_applied);
            self.held.retain(|held| held.by != number);
            if self.alone == Some(number) {
                self.alone = None;
            }
            let at = usize::try_from(number - self.first).unwrap_or(usize::MAX);
            if let Some(slot) = self.slots.get_mut(at) {
                slot.bytes = ReplyBudget::size_of(&reply);
                self.queued_bytes += slot.bytes;
                slot.reply = Some(reply);
            }
        })
    }

    /// Frees the replies of a client that has gone. Those that finish later find no slot.
    pub(crate) fn discard_replies(&mut self) {
        self.slots.clear();
    }

    /// Writes finished replies in order, until the output is full.
    pub(crate) fn write_replies(&mut self, out: &mut BytesMut) {
        while out.len() < FLUSH_BYTES
            && let Some(Slot { envelope, reply: Some(reply), commands, bytes }) = self.slots.front()
        {
            envelope.put(reply, out);
            self.queued_bytes -= bytes;
            self.commands -= commands;
            self.slots.pop_front();
            self.first += 1;
        }
    }
}

#[cfg(test)]
#[path = "pipeline_tests.rs"]
mod tests;
