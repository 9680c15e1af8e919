//! The subscriptions and unsent messages of one connection.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use meridian_service::pool::Holder;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::DATABASES;
use super::channels::{ChannelKind, Channels, Name};
use crate::codec::error::Result;
use crate::codec::reply::{Protocol, Reply};

/// As Redis's `client-output-buffer-limit pubsub`.
const MAX_WAITING_BYTES: usize = 32 << 20;
/// The approximate overhead of a message.
const MESSAGE_WEIGHT: usize = 64;

/// Messages that were not written yet.
#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    waiting: Mutex<Waiting>,
    /// Signals a new message or an overflow.
    changed: Notify,
}

#[derive(Debug, Default)]
struct Waiting {
    /// Each with this subscriber's share of its memory, and the database that it is about.
    messages: VecDeque<(Bytes, usize, Option<u8>)>,
    bytes: usize,
    shares: usize,
    /// Whether the mailbox has overflowed. No later message may be sent then.
    is_broken: bool,
}

impl Mailbox {
    /// Adds a message that so many subscribers share. An overflow closes the connection.
    pub(crate) fn put(&self, message: Bytes, receivers: usize, database: Option<u8>) {
        let mut waiting = self.waiting.lock();
        if waiting.is_broken {
            return;
        }
        let bytes = waiting.bytes + message.len() + MESSAGE_WEIGHT;
        if bytes > MAX_WAITING_BYTES && !waiting.messages.is_empty() {
            *waiting = Waiting { is_broken: true, ..Waiting::default() };
        } else {
            waiting.bytes = bytes;
            let share = message.len() / receivers + MESSAGE_WEIGHT;
            waiting.shares += share;
            waiting.messages.push_back((message, share, database));
        }
        drop(waiting);
        self.changed.notify_one();
    }

    fn next(&self) -> Option<(Bytes, Option<u8>)> {
        let mut waiting = self.waiting.lock();
        let (message, share, database) = waiting.messages.pop_front()?;
        waiting.shares -= share;
        waiting.bytes -= message.len() + MESSAGE_WEIGHT;
        Some((message, database))
    }

    fn write(&self, (protocol, hidden): (Protocol, u16), limit: usize, out: &mut BytesMut) {
        while out.len() < limit {
            let Some((message, database)) = self.next() else { return };
            if database.is_some_and(|database| hidden & 1 << database != 0) {
                continue;
            }
            out.reserve(message.len());
            out.put_u8(protocol.push_mark());
            out.put_slice(&message[1..]);
        }
    }
}

/// A request to subscribe or unsubscribe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Subscription {
    pub(crate) kind: ChannelKind,
    pub(crate) subscribes: bool,
    /// Empty to unsubscribe from all names of the kind.
    pub(crate) names: Vec<Bytes>,
}

/// Dropping it ends its subscriptions.
#[derive(Debug)]
pub(crate) struct Subscriber {
    connection: u64,
    channels: Arc<Channels>,
    mailbox: Arc<Mailbox>,
    /// Channels and patterns, which Redis counts together; and sharded channels.
    names: [BTreeSet<Name>; 2],
    /// One bit for each database that the client may not read.
    hidden: u16,
    /// Whether a subscription may get keyspace notifications, and whether one is new.
    is_notified: bool,
    pub(crate) needs_watches: bool,
}

/// Resolves when the subscriber has messages or has overflowed.
pub(crate) async fn messages(subscriber: Option<&Subscriber>) {
    match subscriber {
        Some(subscriber) => subscriber.changed().await,
        None => std::future::pending().await,
    }
}

impl Subscriber {
    pub(crate) fn new(connection: u64, channels: &Arc<Channels>) -> Self {
        let (channels, mailbox) = (Arc::clone(channels), Arc::default());
        Self {
            connection,
            channels,
            mailbox,
            names: Default::default(),
            hidden: u16::MAX,
            is_notified: false,
            needs_watches: false,
        }
    }

    /// Applies the client's current rights to its keyspace notifications.
    pub(crate) fn restrict(&mut self, may_read: impl Fn(u8) -> bool) {
        if self.is_notified {
            self.hidden = (0..DATABASES).map(|it| u16::from(!may_read(it)) << it).sum();
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.names.iter().all(BTreeSet::is_empty)
    }

    /// Waits for a message or an overflow.
    pub(crate) async fn changed(&self) {
        self.mailbox.changed.notified().await;
    }

    /// Its share of the memory of its unsent messages.
    pub(crate) fn held_bytes(&self) -> usize {
        self.mailbox.waiting.lock().shares
    }

    pub(crate) fn is_too_slow(&self) -> bool {
        self.mailbox.waiting.lock().is_broken
    }

    /// Writes messages until the output has `limit` bytes.
    pub(crate) fn write(&self, protocol: Protocol, limit: usize, out: &mut BytesMut) {
        self.mailbox.write((protocol, self.hidden), limit, out);
    }

    /// Subscribes or unsubscribes, and writes a confirmation for each name.
    pub(crate) fn change(
        &mut self,
        subscription: Subscription,
        holder: Holder,
        protocol: Protocol,
        out: &mut BytesMut,
    ) -> Result<()> {
        let Subscription { kind, subscribes, names } = subscription;
        let current = &mut self.names[usize::from(kind == ChannelKind::Sharded)];
        let mut names: Vec<Name> = names.into_iter().map(|name| (kind, name)).collect();
        if subscribes {
            let new = names.iter().filter(|name| !current.contains(*name)).cloned().collect();
            self.channels.add(self.connection, holder, &self.mailbox, &new)?;
            self.needs_watches |= new.iter().any(|(_, name)| kind.may_match(name, b"__key"));
            self.is_notified |= self.needs_watches;
        } else {
            if names.is_empty() {
                names = current.iter().filter(|(of, _)| *of == kind).cloned().collect();
            }
            let gone = names.iter().filter(|name| current.contains(*name)).cloned().collect();
            self.channels.remove(self.connection, &gone);
            // After its last confirmation, the client would take a message for a reply.
            self.mailbox.write((protocol, self.hidden), usize::MAX, out);
        }
        let [begun, ended, _] = kind.words();
        let mut confirm = |name: Reply, current: &BTreeSet<Name>| {
            let word = Reply::word(if subscribes { begun } else { ended });
            Reply::Push(vec![word, name, Reply::count(current.len())]).encode(protocol, out);
        };
        if names.is_empty() {
            confirm(Reply::Null, current);
        }
        for name in names {
            let shown = Reply::Bulk(name.1.clone());
            if subscribes {
                current.insert(name);
            } else {
                current.remove(&name);
            }
            confirm(shown, current);
        }
        Ok(())
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.names.iter().for_each(|names| self.channels.remove(self.connection, names));
    }
}
