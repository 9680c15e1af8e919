//! The subscriptions of this node. A message is in every subscriber's mailbox when
//! [`Channels::deliver`] returns, so a publisher never waits for a subscriber.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use meridian_service::Publication;
use meridian_service::pool::{Holder, Permit, Pool};
use parking_lot::RwLock;

use super::subscriber::Mailbox;
use crate::codec::error::{Result, refused};
use crate::codec::glob;
use crate::codec::reply::{Protocol, Reply};

/// The size limit of all subscriptions.
const MAX_NAME_BYTES: usize = 128 << 20;
/// The approximate size of a subscription without its name.
const NAME_WEIGHT: usize = 256;
/// Every message is matched against each distinct pattern.
const MAX_PATTERNS: usize = 4_096;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ChannelKind {
    Channel,
    Pattern,
    /// A channel of `SSUBSCRIBE`. Here that is only a separate namespace.
    Sharded,
}

impl ChannelKind {
    /// Whether a subscription to `name` may get the messages of a channel with this prefix.
    pub(crate) fn may_match(self, name: &[u8], prefix: &[u8]) -> bool {
        match self {
            Self::Channel => name.starts_with(prefix),
            Self::Pattern => {
                name.starts_with(prefix) || prefix.starts_with(glob::literal_prefix(name))
            }
            Self::Sharded => false,
        }
    }

    /// The first word of the two confirmations and of a message.
    pub(crate) fn words(self) -> [&'static str; 3] {
        match self {
            Self::Channel => ["subscribe", "unsubscribe", "message"],
            Self::Pattern => ["psubscribe", "punsubscribe", "pmessage"],
            Self::Sharded => ["ssubscribe", "sunsubscribe", "smessage"],
        }
    }
}

pub(crate) type Name = (ChannelKind, Bytes);

#[derive(Debug, Default)]
pub(crate) struct Channels(RwLock<Table>);

#[derive(Debug)]
struct Table {
    subscribers: BTreeMap<Name, Subscribers>,
    name_bytes: Pool,
    patterns: Pool,
    /// A pattern counts against the user who subscribed to it first.
    pattern_permits: BTreeMap<Name, Permit>,
}

/// The subscriptions to one name, by connection.
type Subscribers = BTreeMap<u64, Subscribed>;

#[derive(Debug)]
struct Subscribed {
    mailbox: Arc<Mailbox>,
    _name_bytes: Permit,
}

impl Default for Table {
    fn default() -> Self {
        Self {
            subscribers: BTreeMap::new(),
            name_bytes: Pool::new("bytes of subscriptions", MAX_NAME_BYTES),
            patterns: Pool::new("patterns", MAX_PATTERNS),
            pattern_permits: BTreeMap::new(),
        }
    }
}

impl Table {
    fn of(&self, kind: ChannelKind) -> impl Iterator<Item = (&Bytes, &Subscribers)> {
        let from = self.subscribers.range((kind, Bytes::new())..);
        from.take_while(move |((of, _), _)| *of == kind)
            .map(|((_, name), mailboxes)| (name, mailboxes))
    }
}

/// Encodes a message. RESP2 and RESP3 differ only in the first byte.
fn push(kind: ChannelKind, parts: &[&Bytes]) -> Bytes {
    let word = Reply::word(kind.words()[2]);
    let parts = parts.iter().map(|part| Reply::Bulk(Bytes::clone(part)));
    let parts = std::iter::once(word).chain(parts).collect();
    let mut out = BytesMut::new();
    Reply::Push(parts).encode(Protocol::Resp2, &mut out);
    out.freeze()
}

impl Channels {
    /// Delivers a message, and returns the number of its receivers.
    pub(crate) fn deliver(&self, publication: &Publication) -> usize {
        self.deliver_about(None, publication)
    }

    /// Whether some subscription may get the messages of a channel with this prefix.
    pub(crate) fn may_match(&self, prefix: &[u8]) -> bool {
        let table = self.0.read();
        let next = table
            .subscribers
            .range((ChannelKind::Channel, Bytes::copy_from_slice(prefix))..)
            .next();
        next.is_some_and(|((kind, name), _)| kind.may_match(name, prefix))
            || table
                .of(ChannelKind::Pattern)
                .any(|(name, _)| ChannelKind::Pattern.may_match(name, prefix))
    }

    /// A message about a database reaches only the subscribers that may read it.
    pub(crate) fn deliver_about(&self, database: Option<u8>, publication: &Publication) -> usize {
        let Publication { channel, message, sharded } = publication;
        let kind = if *sharded { ChannelKind::Sharded } else { ChannelKind::Channel };
        let table = self.0.read();
        let mut receivers = 0;
        let mut put = |mailboxes: &Subscribers, push: Bytes| {
            receivers += mailboxes.len();
            mailboxes
                .values()
                .for_each(|it| it.mailbox.put(push.clone(), mailboxes.len(), database));
        };
        if let Some(mailboxes) = table.subscribers.get(&(kind, channel.clone())) {
            put(mailboxes, push(kind, &[channel, message]));
        }
        if !sharded {
            for (pattern, mailboxes) in table.of(ChannelKind::Pattern) {
                if glob::matches(pattern, channel) {
                    put(mailboxes, push(ChannelKind::Pattern, &[pattern, channel, message]));
                }
            }
        }
        receivers
    }

    /// The number that [`Self::deliver`] would return.
    pub(crate) fn receivers(&self, Publication { channel, sharded, .. }: &Publication) -> usize {
        if *sharded {
            return self.count(&(ChannelKind::Sharded, channel.clone()));
        }
        let named = self.count(&(ChannelKind::Channel, channel.clone()));
        let table = self.0.read();
        let matching = table.of(ChannelKind::Pattern).filter(|(it, _)| glob::matches(it, channel));
        named + matching.map(|(_, mailboxes)| mailboxes.len()).sum::<usize>()
    }

    /// Adds new subscriptions of a connection, all or none.
    pub(crate) fn add(
        &self,
        connection: u64,
        holder: Holder,
        mailbox: &Arc<Mailbox>,
        names: &BTreeSet<Name>,
    ) -> Result<()> {
        let mut table = self.0.write();
        let is_new =
            |name: &&Name| name.0 == ChannelKind::Pattern && !table.subscribers.contains_key(name);
        let claim = |name: &Name| Some((name.clone(), table.patterns.try_claim(holder, 1).ok()?));
        let Some(patterns) = names.iter().filter(is_new).map(claim).collect::<Option<Vec<_>>>()
        else {
            let why =
                format!("this node has reached its limit of {MAX_PATTERNS} pattern subscriptions");
            return Err(refused(why));
        };
        let claim = |name: &Name| table.name_bytes.try_claim(holder, NAME_WEIGHT + name.1.len());
        let Ok(permits) = names.iter().map(claim).collect::<Result<Vec<_>, _>>() else {
            let why = "this node has reached its limit for channel subscriptions";
            return Err(refused(why));
        };
        table.pattern_permits.extend(patterns);
        for (name, permit) in names.iter().zip(permits) {
            let subscribed = Subscribed { mailbox: Arc::clone(mailbox), _name_bytes: permit };
            table.subscribers.entry(name.clone()).or_default().insert(connection, subscribed);
        }
        Ok(())
    }

    /// Removes existing subscriptions of a connection.
    pub(crate) fn remove(&self, connection: u64, names: &BTreeSet<Name>) {
        let mut table = self.0.write();
        for name in names {
            if let Some(mailboxes) = table.subscribers.get_mut(name) {
                mailboxes.remove(&connection);
                if mailboxes.is_empty() {
                    table.subscribers.remove(name);
                    table.pattern_permits.remove(name);
                }
            }
        }
    }

    /// The subscribed names that match a pattern.
    pub(crate) fn names(&self, kind: ChannelKind, pattern: &[u8]) -> Vec<Bytes> {
        let table = self.0.read();
        let names = table.of(kind).map(|(name, _)| name);
        names.filter(|name| glob::matches(pattern, name)).cloned().collect()
    }

    /// The number of subscribers.
    pub(crate) fn count(&self, name: &Name) -> usize {
        self.0.read().subscribers.get(name).map_or(0, BTreeMap::len)
    }
}
