//! The setting for keyspace notifications. It is in the memory of the datacenter's nodes, which
//! exchange it. The latest one wins, and a configured one counts as the oldest.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use meridian_front::Front;
use meridian_service::Publication;
use meridian_service::pool::Holder;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::event_classes::Classes;
use super::script_cache::SCRIPT_CHANNEL;

/// Starts a message on the reserved channel that holds a setting.
const OFFER: u8 = b'N';
/// Starts the answer of a node that has not opened its watches yet.
const OPENING: u8 = b'O';

/// The interval at which a node offers its setting, for those that have started or missed it.
const REVIEW_EVERY: Duration = Duration::from_secs(1);
/// How long a client waits for watches to open, and the pause between two questions.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
const OPEN_PAUSE: Duration = Duration::from_millis(10);

#[derive(Default)]
pub(crate) struct Notifier {
    /// When it was set, and to what.
    setting: Mutex<(u64, Classes)>,
    /// Count the reviews that were asked for, and those that are done.
    requested: watch::Sender<u64>,
    reviewed: watch::Sender<u64>,
    is_running: AtomicBool,
    /// Follows from the setting. Every write reads it.
    needs_labels: AtomicBool,
}

impl Notifier {
    pub(crate) fn classes(&self) -> Classes {
        self.setting.lock().1
    }

    pub(crate) fn needs_labels(&self) -> bool {
        self.needs_labels.load(Ordering::Relaxed)
    }

    /// Takes the setting of the node's configuration.
    pub(crate) fn configure(&self, classes: Classes) {
        self.adopt((0, classes));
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

    /// Returns whether the caller is the first, and so must open the watches.
    pub(crate) fn claim(&self) -> bool {
        !self.is_running.swap(true, Ordering::Relaxed)
    }

    /// Ends the review with the number `done`, and waits for the next. Returns its number.
    pub(crate) async fn next_review(&self, front: &Front, done: u64) -> u64 {
        self.reviewed.send_replace(done);
        let mut requested = self.requested.subscribe();
        drop(timeout(REVIEW_EVERY, requested.wait_for(|count| *count > done)).await);
        let count = *requested.borrow();
        if count > 0 {
            // A slow node must not delay a new subscriber's watch.
            drop(timeout(REVIEW_EVERY / 2, self.exchange(front)).await);
        }
        count
    }

    fn is_opening(&self) -> bool {
        self.is_running.load(Ordering::Relaxed)
            && *self.reviewed.borrow() < *self.requested.borrow()
    }

    fn encode(&self, tag: u8) -> Bytes {
        let (time, classes) = *self.setting.lock();
        [&[tag][..], &time.to_be_bytes(), &classes.letters()].concat().into()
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
            self.needs_labels.store(offered.1.needs_labels(), Ordering::Relaxed);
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
        let answers = front.ask_all(|| Holder::NODE, &offer).await.given;
        answers.iter().for_each(|answer| self.receive(answer.get(1..).unwrap_or_default()));
        answers.iter().all(|answer| answer.first() != Some(&OPENING))
    }
}
