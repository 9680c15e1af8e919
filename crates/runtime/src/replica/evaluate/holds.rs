//! The keys that staged parts hold on this node alone, below the quorum levels.
//!
//! A hold covers whole slots, because a script can use keys of its slot that it has not declared.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use meridian_coordinator::leadership::SlotHold;
use meridian_service::Transaction;
use meridian_types::{Partitioner, TableId, Token};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::cluster::TableRef;

/// A table and a hash slot, or a key's token if the partitioner has no slots.
type HeldSlot = (TableId, u128);

/// The held keys of this node. A transaction on a typed table checks them under its vnode's lock.
#[derive(Debug)]
pub(crate) struct KeyHolds {
    partitioner: Partitioner,
    slots: Mutex<BTreeMap<HeldSlot, Release>>,
    /// The number of holds. It is usually zero, and then no transaction needs the lock.
    count: AtomicUsize,
    abandoned: AtomicU64,
}

/// Signals the end of a hold.
#[derive(Clone, Debug)]
pub(crate) struct Release(Arc<Semaphore>);

impl Release {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Semaphore::new(0)))
    }

    pub(crate) fn end(&self) {
        self.0.close();
    }

    pub(crate) async fn wait(&self) {
        // The semaphore has no permits, so this returns when it is closed.
        drop(self.0.acquire().await);
    }
}

/// Holds the keys of one part until it is dropped.
#[derive(Debug)]
pub(crate) struct Hold {
    holds: Arc<KeyHolds>,
    slots: Vec<HeldSlot>,
    release: Release,
    /// Whether the part's deltas may still be applied after the hold has ended.
    pub(crate) is_in_doubt: bool,
}

/// What a hold on a key covers. A typed program can use any key of its slot, whereas a part on
/// another table has one key, so that two parts of a transaction may share a slot.
pub(crate) fn held_unit(table: &TableRef, partitioner: Partitioner, token: Token) -> u128 {
    if table.is_typed() { SlotHold::slot_of(partitioner, token) } else { token.0 }
}

/// The keys that a transaction declares or watches.
pub(crate) fn keys_of(transaction: &Transaction) -> impl Iterator<Item = &Bytes> {
    let watched = transaction.watched.iter().map(|(key, _)| key);
    transaction.keys.iter().chain(watched)
}

impl KeyHolds {
    pub(crate) fn new(partitioner: Partitioner) -> Self {
        let (slots, count, abandoned) = Default::default();
        Self { partitioner, slots, count, abandoned }
    }

    fn slot_of(&self, table: &TableRef, key: &[u8]) -> HeldSlot {
        (table.def.id, held_unit(table, self.partitioner, self.partitioner.token(key)))
    }

    /// The hold for which a transaction must wait, if any.
    pub(crate) fn blocker(&self, table: &TableRef, transaction: &Transaction) -> Option<Release> {
        if self.count.load(Ordering::Acquire) == 0 {
            return None;
        }
        let held = self.slots.lock();
        keys_of(transaction).find_map(|key| held.get(&self.slot_of(table, key)).cloned())
    }

    /// Holds all keys of a transaction, or returns the hold that is in the way.
    pub(crate) fn hold(
        self: &Arc<Self>,
        table: &TableRef,
        transaction: &Transaction,
    ) -> Result<Hold, Release> {
        let slots = Vec::from_iter(keys_of(transaction).map(|key| self.slot_of(table, key)));
        let mut held = self.slots.lock();
        if let Some(other) = slots.iter().find_map(|slot| held.get(slot)) {
            return Err(other.clone());
        }
        let release = Release::new();
        held.extend(slots.iter().map(|slot| (*slot, release.clone())));
        self.count.fetch_add(1, Ordering::Release);
        Ok(Hold { holds: Arc::clone(self), slots, release, is_in_doubt: false })
    }

    /// The counter lane of staged increments; other increments use lane 0 or 1.
    ///
    /// Each increment of a lane continues the previous one's total. A part that is abandoned in
    /// doubt may be replayed after later increments, so these use a new lane.
    pub(crate) fn lane(&self) -> u64 {
        2 + self.abandoned.load(Ordering::Acquire)
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.holds.abandoned.fetch_add(self.is_in_doubt.into(), Ordering::Release);
        let mut held = self.holds.slots.lock();
        self.slots.iter().for_each(|slot| drop(held.remove(slot)));
        self.holds.count.fetch_sub(1, Ordering::Release);
        drop(held);
        self.release.end();
    }
}
