//! Keyspace notifications. A node watches the databases that its own subscribers ask about.
//!
//! The setting is in the memory of the datacenter's nodes, which exchange it. The latest one wins.

mod classes;
mod feed;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use meridian_front::Front;
use meridian_service::Publication;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

pub(crate) use self::classes::Classes;
use self::feed::Feed;
use super::prelude::*;
use super::shared::script_cache::SCRIPT_CHANNEL;
use super::shared::{DATABASES, Shared};

/// Starts a message on the reserved channel that holds a setting.
const OFFER: u8 = b'N';
/// Starts the answer of a node that has not opened its watches yet.
const OPENING: u8 = b'O';

/// The interval at which a node offers its setting, for those that have started or missed it.
const REVIEW_EVERY: Duration = Duration::from_secs(5);
/// How long a client waits for watches to open, and the pause between two questions.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
const OPEN_PAUSE: Duration = Duration::from_millis(10);

/// The beginnings of a database's channels.
fn prefixes(database: u8) -> [String; 2] {
    ["keyspace", "keyevent"].map(|kind| format!("__{kind}@{database}__:"))
}

#[derive(Default)]
pub(crate) struct Notifier {
    /// When it was set, and to what.
    setting: Mutex<(u64, Classes)>,
    /// Count the reviews that were asked for, and those that are done.
    requested: watch::Sender<u64>,
    reviewed: watch::Sender<u64>,
    is_running: AtomicBool,
}

impl Notifier {
    pub(crate) fn classes(&self) -> Classes {
        self.setting.lock().1
    }

    /// Changes the setting on all nodes of the datacenter, and waits for their watches.
    pub(crate) async fn set(&self, front: &Front, classes: Classes) {
        self.exchange(front).await;
        let time = front.now().0.max(self.setting.lock().0.saturating_add(1));
        self.adopt((time, classes));
        let deadline = Instant::now() + OPEN_TIMEOUT;
        while (!self.exchange(front).await || self.is_opening()) && Instant::now() < deadline {
            sleep(OPEN_PAUSE).await;
        }
    }

    /// Waits until the present subscriptions have their watches.
    pub(crate) async fn review(&self) {
        self.requested.send_modify(|count| *count += 1);
        let (wanted, mut reviewed) = (*self.requested.borrow(), self.reviewed.subscribe());
        drop(timeout(OPEN_TIMEOUT, reviewed.wait_for(|count| *count >= wanted)).await);
    }

    /// The answer to another node's message, if that is an offer.
    pub(crate) fn answer(&self, message: &[u8]) -> Option<Bytes> {
        self.receive(message.strip_prefix(&[OFFER])?);
        Some(self.encode(if self.is_opening() { OPENING } else { OFFER }))
    }

    fn is_opening(&self) -> bool {
        self.is_running.load(Ordering::Relaxed)
            && *self.reviewed.borrow() < *self.requested.borrow()
    }

    fn encode(&self, tag: u8) -> Bytes {
        let (time, classes) = *self.setting.lock();
        [&[tag][..], &time.to_be_bytes(), classes.to_string().as_bytes()].concat().into()
    }

    fn receive(&self, encoded: &[u8]) {
        if let Some((time, letters)) = encoded.split_first_chunk()
            && let Some(classes) = Classes::parse(letters)
        {
            self.adopt((u64::from_be_bytes(*time), classes));
        }
    }

    fn adopt(&self, offered: (u64, Classes)) {
        let mut setting = self.setting.lock();
        if offered > *setting {
            *setting = offered;
            self.requested.send_modify(|count| *count += 1);
        }
    }

    /// Exchanges the setting with the other nodes, and returns whether their watches are open.
    pub(crate) async fn exchange(&self, front: &Front) -> bool {
        let offer = Publication {
            channel: SCRIPT_CHANNEL.into(),
            message: self.encode(OFFER),
            sharded: true,
        };
        let answers = front.survey(&offer).await;
        answers.iter().for_each(|answer| self.receive(answer.get(1..).unwrap_or_default()));
        answers.iter().all(|answer| answer.first() != Some(&OPENING))
    }
}

/// Keeps a feed for each database that has subscribers. A second call returns at once.
pub(crate) async fn run(front: Front, shared: Arc<Shared>) {
    let (notifier, mut feeds) = (&shared.notifier, BTreeMap::new());
    let mut requested = notifier.requested.subscribe();
    if notifier.is_running.swap(true, Ordering::Relaxed) {
        return;
    }
    loop {
        let count = *requested.borrow_and_update();
        if count > 0 {
            notifier.exchange(&front).await;
        }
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
        notifier.reviewed.send_replace(count);
        drop(timeout(REVIEW_EVERY, requested.changed()).await);
    }
}
