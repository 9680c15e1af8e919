//! Keeps a bounded number of snapshots for readers that may never come back.

use std::collections::BTreeMap;

use meridian_types::Millis;
use parking_lot::Mutex;

/// How long an unused snapshot is kept. It stops compaction from dropping overwritten rows.
const LEASE_MS: u64 = 300_000;

/// Beyond this number, the least recently used one goes.
const MAX_LEASES: usize = 2_048;

/// Values by a random id, each with the time of its last use.
pub(crate) struct Leases<T>(Mutex<BTreeMap<u64, (Millis, T)>>);

impl<T> Default for Leases<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Leases<T> {
    pub(super) fn insert(&self, id: u64, value: T, now: Millis) {
        let mut leases = self.0.lock();
        if leases.len() >= MAX_LEASES
            && let Some((_, oldest)) = leases.iter().map(|(id, (used, _))| (*used, *id)).min()
        {
            leases.remove(&oldest);
        }
        leases.insert(id, (now, value));
    }

    pub(super) fn renew(&self, id: u64, now: Millis) -> Option<T>
    where
        T: Clone,
    {
        let mut leases = self.0.lock();
        let (used, value) = leases.get_mut(&id)?;
        *used = now;
        Some(value.clone())
    }

    pub(super) fn remove(&self, id: u64) -> Option<T> {
        self.0.lock().remove(&id).map(|(_, value)| value)
    }

    pub(super) fn expire(&self, now: Millis) {
        self.0.lock().retain(|_, (used, _)| now < used.plus(LEASE_MS));
    }
}
