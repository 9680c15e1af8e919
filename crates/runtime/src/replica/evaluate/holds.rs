//! The keys that staged parts hold between their evaluation and their commit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use meridian_service::Transaction;
use meridian_types::TableId;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// The held keys of this node. A transaction on a typed table checks them under its vnode's lock.
#[derive(Debug, Default)]
pub(crate) struct KeyHolds {
    keys: Mutex<BTreeMap<(TableId, Bytes), Release>>,
    /// The number of holds. It is usually zero, and then no transaction needs the lock.
    count: AtomicUsize,
    abandoned: AtomicU64,
}

/// Signals the end of a hold.
#[derive(Clone, Debug)]
pub(crate) struct Release(Arc<Semaphore>);

impl Release {
    pub(crate) async fn wait(&self) {
        // The semaphore has no permits, so this returns when it is closed.
        drop(self.0.acquire().await);
    }
}

/// Holds the keys of one part until it is dropped.
#[derive(Debug)]
pub(crate) struct Hold {
    holds: Arc<KeyHolds>,
    keys: Vec<(TableId, Bytes)>,
    release: Release,
    /// Whether the part's deltas may still be applied after the hold has ended.
    pub(crate) is_in_doubt: bool,
}

fn keys_of(table: TableId, transaction: &Transaction) -> impl Iterator<Item = (TableId, Bytes)> {
    let watched = transaction.watched.iter().map(|(key, _)| key);
    transaction.keys.iter().chain(watched).map(move |key| (table, key.clone()))
}

impl KeyHolds {
    /// The hold for which a transaction must wait, if any.
    pub(crate) fn blocker(&self, table: TableId, transaction: &Transaction) -> Option<Release> {
        if self.count.load(Ordering::Acquire) == 0 {
            return None;
        }
        let held = self.keys.lock();
        keys_of(table, transaction).find_map(|key| held.get(&key).cloned())
    }

    /// Holds all keys of a transaction, or returns the hold that is in the way.
    pub(crate) fn hold(
        self: &Arc<Self>,
        table: TableId,
        transaction: &Transaction,
    ) -> Result<Hold, Release> {
        let (keys, mut held): (Vec<_>, _) =
            (keys_of(table, transaction).collect(), self.keys.lock());
        if let Some(other) = keys.iter().find_map(|key| held.get(key)) {
            return Err(other.clone());
        }
        let release = Release(Arc::new(Semaphore::new(0)));
        held.extend(keys.iter().map(|key| (key.clone(), release.clone())));
        self.count.fetch_add(1, Ordering::Release);
        Ok(Hold { holds: Arc::clone(self), keys, release, is_in_doubt: false })
    }

    /// The counter lane of staged increments; other increments use lane 0.
    ///
    /// Each increment of a lane continues the previous one's total. A part that is abandoned in
    /// doubt may be replayed after later increments, so these use a new lane.
    pub(crate) fn lane(&self) -> u64 {
        1 + self.abandoned.load(Ordering::Acquire)
    }
}

impl Hold {
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.iter().map(|(_, key)| key)
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.holds.abandoned.fetch_add(self.is_in_doubt.into(), Ordering::Release);
        let mut held = self.holds.keys.lock();
        self.keys.iter().for_each(|key| drop(held.remove(key)));
        self.holds.count.fetch_sub(1, Ordering::Release);
        drop(held);
        self.release.0.close();
    }
}
