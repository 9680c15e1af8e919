//! What subscribers wait for. Every change has a subject, and a topic is a prefix of subjects.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use meridian_types::VnodeId;
use xxhash_rust::xxh3::xxh3_64;

use super::log::ChangeLog;
use crate::format::key::{self, StoredKey, TOKEN_BYTES};

/// The first byte of a subject.
const CLOCK: u8 = 0;
const ROW: u8 = 1;

/// Longer keys are cut, which only adds wake-ups.
const MAX_NAME_BYTES: usize = 256;

/// A topic outlives its last subscription, because a watcher has none between two polls. It ends
/// after so many positions, or when so many later ones are unused too.
pub(super) const UNUSED_POSITIONS: u64 = 65_536;
pub(super) const MAX_UNUSED: usize = 1_024;

/// The changes that a subscriber wants. Tables go by name, so that a truncation ends no wait.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Interest<'a> {
    /// Any change of a vnode's clock.
    Keyspace,
    /// Any change of this vnode's clock.
    Vnode(VnodeId),
    /// Writes to the keys with a prefix, which may be empty.
    Prefix {
        /// The table's name within the keyspace.
        table: &'a str,
        /// The prefix.
        prefix: &'a [u8],
    },
    /// Writes to any row of a key or partition.
    Key {
        /// The table's name within the keyspace.
        table: &'a str,
        /// The key.
        key: &'a [u8],
    },
}

impl Interest<'_> {
    pub(super) fn topic(&self) -> Bytes {
        let topic = match *self {
            Self::Keyspace => key::copy(&[CLOCK]),
            Self::Vnode(vnode) => clock_subject(vnode),
            Self::Key { table, key } => row_subject(table, &key::encode(0, key)),
            Self::Prefix { table, prefix } => {
                let stored = key::encode(0, prefix);
                row_subject(table, &stored[..stored.len() - key::END_OF_KEY.len()])
            }
        };
        Bytes::copy_from_slice(&topic)
    }
}

pub(super) fn clock_subject(vnode: VnodeId) -> StoredKey {
    key::concat([&[CLOCK], &vnode.0.to_be_bytes()])
}

pub(super) fn row_subject(table: &str, stored: &[u8]) -> StoredKey {
    let name = stored.get(TOKEN_BYTES..).unwrap_or_default();
    let name = &name[..name.len().min(MAX_NAME_BYTES)];
    key::concat([&[ROW], &xxh3_64(table.as_bytes()).to_be_bytes(), name])
}

/// The only vnode that a subscription concerns, if any, and a unique number.
pub(super) type SubscriberId = (Option<VnodeId>, u64);

#[derive(Debug, Default)]
pub(super) struct Topic {
    /// `log` has all matching changes after this position.
    pub(super) first: u64,
    pub(super) log: ChangeLog,
    pub(super) waiting: BTreeSet<SubscriberId>,
    subscriptions: usize,
    /// Its key in [`Topics::unused`], while it has no subscription.
    released: u64,
}

#[derive(Debug, Default)]
pub(super) struct Topics {
    topics: BTreeMap<Bytes, Topic>,
    /// By the position at which they lost their last subscription.
    unused: BTreeMap<u64, Bytes>,
}

impl Topics {
    pub(super) fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    pub(super) fn get_mut(&mut self, name: &[u8]) -> Option<&mut Topic> {
        self.topics.get_mut(name)
    }

    pub(super) fn subscribe(&mut self, name: Bytes, position: u64) {
        let new = || Topic { first: position, ..Topic::default() };
        let topic = self.topics.entry(name).or_insert_with(new);
        topic.subscriptions += 1;
        self.unused.remove(&std::mem::take(&mut topic.released));
    }

    /// `position` must be new, and not zero.
    pub(super) fn unsubscribe(&mut self, name: &Bytes, id: SubscriberId, position: u64) {
        let Some(topic) = self.topics.get_mut(name) else { return };
        topic.waiting.remove(&id);
        topic.subscriptions -= 1;
        if topic.subscriptions == 0 {
            topic.released = position;
            self.unused.insert(position, name.clone());
        }
    }

    pub(super) fn evict_unused(&mut self, position: u64) {
        while let Some((&released, name)) = self.unused.first_key_value()
            && (self.unused.len() > MAX_UNUSED || position - released > UNUSED_POSITIONS)
        {
            self.topics.remove(name);
            self.unused.remove(&released);
        }
    }

    /// Visits the topics that are prefixes of a subject. Each lookup shortens the subject, so their
    /// number does not depend on that of the topics.
    pub(super) fn each_matching(&mut self, mut subject: &[u8], mut visit: impl FnMut(&mut Topic)) {
        loop {
            let up_to = (Bound::Unbounded, Bound::Included(subject));
            let Some((name, topic)) = self.topics.range_mut::<[u8], _>(up_to).next_back() else {
                return;
            };
            let mut common = name.iter().zip(subject).take_while(|(a, b)| a == b).count();
            if common == name.len() {
                visit(topic);
                common -= 1;
            }
            subject = &subject[..common];
        }
    }
}
