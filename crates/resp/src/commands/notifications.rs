//! Keyspace notifications. A node watches the databases that its own subscribers ask about.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_crdt::typed::stream::Header;
use meridian_front::Front;
use meridian_service::{KeyChange, Publication, Watch, WatchEvent, WatchedKeys, WatchedState};
use meridian_types::Hlc;
use quick_cache::unsync::Cache;
use tokio::sync::oneshot;
use tokio_util::task::AbortOnDropHandle;
use xxhash_rust::xxh3::xxh3_128;

use crate::commands::prelude::*;
use crate::commands::shared::{DATABASES, Shared};

/// The pause before a failed watch is opened again.
const REOPEN_AFTER: Duration = Duration::from_millis(200);

/// The number of keys whose last state is remembered, so that a repeated state is no event.
const REMEMBERED: usize = 8_192;

/// A class and a name.
type Event = (u8, &'static str);

const SET: Event = (b'$', "set");
const XADD: Event = (b't', "xadd");
const DEL: Event = (b'g', "del");
const EXPIRED: Event = (b'x', "expired");

/// What a watch shows of a key. It knows states and no commands, so an event names the usual write.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Summary {
    event: Event,
    /// When the value or the first element was written.
    stamp: Hlc,
    expires: Option<Millis>,
    /// The number of entries that a stream has got.
    added: u64,
}

impl Summary {
    fn of(state: &WatchedState) -> Self {
        let mut added = 0;
        let (event, stamp, expires) = match state {
            WatchedState::Deleted => (DEL, None, None),
            WatchedState::Plain(values) => {
                let last = values.iter().max_by_key(|value| value.stamp);
                (SET, last.map(|it| it.stamp), last.and_then(|it| it.expires))
            }
            WatchedState::Typed(key) => {
                let event = match key.kind {
                    None => EXPIRED,
                    _ if key.is_list() => (b'l', "rpush"),
                    _ if key.is_stream() => XADD,
                    Some(Kind::Set | Kind::GSet) => (b's', "sadd"),
                    Some(Kind::Map) => (b'h', "hset"),
                    Some(Kind::SortedSet) => (b'z', "zadd"),
                    Some(Kind::HyperLogLog) => (b'$', "pfadd"),
                    Some(_) => SET,
                };
                if let (XADD, [KeyElement { element: Element::Value(header), .. }, ..]) =
                    (event, &key.elements[..])
                {
                    added = Header::decode(header).map_or(0, |header| header.added());
                }
                (event, key.elements.first().map(|it| it.stamp), key.expires)
            }
        };
        Self { event, stamp: stamp.unwrap_or_default(), expires, added }
    }

    fn events(self, before: Option<Self>) -> [Option<Event>; 2] {
        let is_rewritten = before.is_none_or(|it| (it.event, it.stamp) != (self.event, self.stamp));
        let has_new_expiry = self.expires != before.and_then(|it| it.expires);
        let is_new = match self.event {
            SET => is_rewritten,
            // The reads of a group are writes too.
            XADD => self.added != before.map_or(0, |it| it.added),
            EXPIRED => return [(before != Some(self)).then_some(EXPIRED), None],
            // Collecting the rows of an expired key is a write.
            DEL => return [before.is_none_or(|it| it.event != EXPIRED).then_some(DEL), None],
            _ => true,
        };
        let ttl = match self.expires {
            Some(_) => Some((b'g', "expire")),
            None => (!is_rewritten).then_some((b'g', "persist")),
        };
        [is_new.then_some(self.event), ttl.filter(|_| has_new_expiry)]
    }
}

/// The beginnings of a database's channels.
fn prefixes(database: u8) -> [String; 2] {
    ["keyspace", "keyevent"].map(|kind| format!("__{kind}@{database}__:"))
}

/// Keeps a feed for each database that has subscribers. A second call returns at once.
pub(crate) async fn run(front: Front, shared: Arc<Shared>) {
    let (notifier, mut feeds, mut review) = (&shared.notifier, BTreeMap::new(), 0);
    if !notifier.claim() {
        return;
    }
    loop {
        review = notifier.next_review(&front, review).await;
        for database in 0..DATABASES {
            let has_subscribers = |prefix: &String| shared.channels.may_match(prefix.as_bytes());
            if !notifier.classes().is_enabled() || !prefixes(database).iter().any(has_subscribers) {
                feeds.remove(&database);
            } else if let (false, Ok(table)) =
                (feeds.contains_key(&database), shared.database(database))
            {
                let (opening, opened) = oneshot::channel();
                let feed = Feed::new(front.clone(), Arc::clone(&shared), database, table);
                feeds.insert(database, AbortOnDropHandle::new(tokio::spawn(feed.run(opening))));
                drop(opened.await);
            }
        }
    }
}

/// Turns the watch of one database into notifications.
struct Feed {
    front: Front,
    shared: Arc<Shared>,
    database: u8,
    watch: Watch,
    /// When the watch was last known to work.
    complete_until: Millis,
    last: Cache<u128, Summary>,
}

impl Feed {
    fn new(front: Front, shared: Arc<Shared>, database: u8, table: TableName) -> Self {
        let mut watch = Watch::new(table, WatchedKeys::ALL);
        (watch.expiries, watch.summaries) = (true, true);
        Self {
            complete_until: front.now(),
            front,
            shared,
            database,
            watch,
            last: Cache::new(REMEMBERED),
        }
    }

    /// Runs until it is dropped. It drops `opening` once later writes will be reported.
    async fn run(mut self, opening: oneshot::Sender<()>) {
        let mut opening = Some(opening);
        loop {
            if self.front.policy_of(&self.watch.table).is_some()
                && let Err(error) = self.follow(&mut opening).await
            {
                tracing::debug!(%error, "the watch for keyspace notifications was interrupted");
                self.watch.cursor.take_if(|_| !error.is_retryable());
            }
            // Without a cursor, only their timestamps tell which keys were written meanwhile.
            (opening, self.watch.initial) =
                (None, self.watch.initial || self.watch.cursor.is_none());
            tokio::time::sleep(REOPEN_AFTER).await;
        }
    }

    async fn follow(
        &mut self,
        opening: &mut Option<oneshot::Sender<()>>,
    ) -> Result<(), RequestError> {
        let mut events = self.front.shared_watch(self.watch.clone()).await?;
        *opening = None;
        loop {
            match events.next().await? {
                WatchEvent::Change(change) => self.report(&change),
                WatchEvent::Checkpoint(checkpoint) => {
                    (self.watch.cursor, self.watch.initial) =
                        (Some(checkpoint.cursor), !checkpoint.initial_done);
                    if checkpoint.initial_done {
                        self.complete_until = self.front.now();
                    }
                }
                _ => {}
            }
        }
    }

    fn report(&mut self, KeyChange { key, state, .. }: &KeyChange) {
        let (summary, name) = (Summary::of(state), xxh3_128(key));
        if self.watch.initial
            && summary.stamp != Hlc::ZERO
            && summary.stamp.millis() < self.complete_until
        {
            return;
        }
        let before = self.last.get(&name).copied();
        let (events, classes) = (summary.events(before), self.shared.notifier.classes());
        self.last.insert(name, summary);
        for (_, event) in events.into_iter().flatten().filter(|(class, _)| classes.has(*class)) {
            let ([space, events], event) = (prefixes(self.database), &Bytes::from(event));
            for (class, prefix, suffix, message) in
                [(b'K', space, key, event), (b'E', events, event, key)]
            {
                if classes.has(class) {
                    let channel = [prefix.as_bytes(), suffix].concat().into();
                    let publication =
                        Publication { channel, message: message.clone(), sharded: false };
                    self.shared.channels.deliver_about(Some(self.database), &publication);
                }
            }
        }
    }
}
