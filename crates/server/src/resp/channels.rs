//! Who listens to which channel at this node's doors.
//!
//! What is published lies in the mailbox of every listener before [`Channels::tell`] returns: nobody
//! waits for a listener, and nothing is kept for those who come later.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use meridian_service::Publication;
use parking_lot::RwLock;

use super::error::CommandError;
use super::glob;
use super::listener::Mailbox;
use super::reply::{Protocol, Reply};

/// Bytes of all names that are listened to, each as often as somebody does.
const MAX_NAME_BYTES: usize = 128 << 20;
/// What a subscription takes besides its name, about.
const NAME_WEIGHT: usize = 256;
/// Different patterns: whatever is published is held against each of them.
const MAX_PATTERNS: usize = 4_096;

/// What a name is. The order sorts the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// A channel.
    Channel,
    /// A pattern of channels.
    Pattern,
    /// One of those channels that a Redis cluster keeps in one shard. Here they differ in name alone.
    Sharded,
}

impl Kind {
    /// The command that begins, the one that ends, and what a message is called.
    pub(super) fn words(self) -> [&'static str; 3] {
        match self {
            Self::Channel => ["subscribe", "unsubscribe", "message"],
            Self::Pattern => ["psubscribe", "punsubscribe", "pmessage"],
            Self::Sharded => ["ssubscribe", "sunsubscribe", "smessage"],
        }
    }
}

/// What can be listened to.
pub(super) type Name = (Kind, Bytes);

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Channels(RwLock<Table>);

#[derive(Debug, Default)]
struct Table {
    /// By name, then by connection.
    listeners: BTreeMap<Name, BTreeMap<u64, Arc<Mailbox>>>,
    name_bytes: usize,
}

fn weight<'n>(names: impl IntoIterator<Item = &'n Name>) -> usize {
    names.into_iter().map(|(_, name)| NAME_WEIGHT + name.len()).sum()
}

impl Table {
    fn of(&self, kind: Kind) -> impl Iterator<Item = (&Bytes, &BTreeMap<u64, Arc<Mailbox>>)> {
        let from = self.listeners.range((kind, Bytes::new())..);
        from.take_while(move |((of, _), _)| *of == kind).map(|((_, name), who)| (name, who))
    }
}

/// A message as it is sent: in both dialects the same, but for the first byte.
fn push(kind: Kind, parts: &[&Bytes]) -> Bytes {
    let word = Reply::word(kind.words()[2]);
    let parts = parts.iter().map(|part| Reply::Bulk(Bytes::clone(part)));
    let parts = std::iter::once(word).chain(parts).collect();
    let mut out = BytesMut::new();
    Reply::Push(parts).encode(Protocol::Resp2, &mut out);
    out.freeze()
}

impl Channels {
    /// Puts a message into the mailboxes of those who listen; how often it was put into one.
    pub(super) fn tell(&self, said: &Publication) -> usize {
        let Publication { channel, message, sharded } = said;
        let kind = if *sharded { Kind::Sharded } else { Kind::Channel };
        let table = self.0.read();
        let mut told = 0;
        let mut put = |who: &BTreeMap<u64, Arc<Mailbox>>, push: Bytes| {
            told += who.len();
            who.values().for_each(|mailbox| mailbox.put(push.clone()));
        };
        if let Some(who) = table.listeners.get(&(kind, channel.clone())) {
            put(who, push(kind, &[channel, message]));
        }
        if !sharded {
            for (pattern, who) in table.of(Kind::Pattern) {
                if glob::matches(pattern, channel) {
                    put(who, push(Kind::Pattern, &[pattern, channel, message]));
                }
            }
        }
        told
    }

    /// What [`Self::tell`] would return.
    pub(super) fn receivers(&self, Publication { channel, sharded, .. }: &Publication) -> usize {
        if *sharded {
            return self.count(&(Kind::Sharded, channel.clone()));
        }
        let named = self.count(&(Kind::Channel, channel.clone()));
        let table = self.0.read();
        let matching = table.of(Kind::Pattern).filter(|(it, _)| glob::matches(it, channel));
        named + matching.map(|(_, who)| who.len()).sum::<usize>()
    }

    /// Lets a connection listen to names that it does not listen to yet: to all, or to none.
    pub(super) fn add(
        &self,
        connection: u64,
        mailbox: &Arc<Mailbox>,
        names: &BTreeSet<Name>,
    ) -> Result<(), CommandError> {
        let mut table = self.0.write();
        let is_new = |name: &&Name| name.0 == Kind::Pattern && !table.listeners.contains_key(name);
        let new = names.iter().filter(is_new).count();
        if new > 0 && table.of(Kind::Pattern).count() + new > MAX_PATTERNS {
            let why =
                format!("this node has reached its limit of {MAX_PATTERNS} pattern subscriptions");
            return Err(CommandError::Refused(why));
        }
        let bytes = table.name_bytes + weight(names);
        if bytes > MAX_NAME_BYTES {
            let why = "this node has reached its limit for channel subscriptions";
            return Err(CommandError::Refused(why.to_owned()));
        }
        table.name_bytes = bytes;
        for name in names {
            let who = table.listeners.entry(name.clone()).or_default();
            who.insert(connection, Arc::clone(mailbox));
        }
        Ok(())
    }

    /// A connection does not listen to these names any more, to which it did.
    pub(super) fn remove(&self, connection: u64, names: &BTreeSet<Name>) {
        let mut table = self.0.write();
        table.name_bytes -= weight(names);
        for name in names {
            if let Some(who) = table.listeners.get_mut(name) {
                who.remove(&connection);
                if who.is_empty() {
                    table.listeners.remove(name);
                }
            }
        }
    }

    /// The names that somebody listens to, and that fit a pattern.
    pub(super) fn names(&self, kind: Kind, pattern: &[u8]) -> Vec<Bytes> {
        let table = self.0.read();
        let names = table.of(kind).map(|(name, _)| name);
        names.filter(|name| glob::matches(pattern, name)).cloned().collect()
    }

    /// How many listen to a name.
    pub(super) fn count(&self, name: &Name) -> usize {
        self.0.read().listeners.get(name).map_or(0, BTreeMap::len)
    }
}
