//! The store's event counters.

use std::sync::atomic::{AtomicU64, Ordering};

/// A count of events.
#[derive(Debug, Default)]
pub(crate) struct Count(AtomicU64);

impl Count {
    pub(crate) fn add(&self) {
        self.add_many(1);
    }

    pub(crate) fn add_many(&self, events: u64) {
        self.0.fetch_add(events, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Returns the count and resets it.
    pub(crate) fn take(&self) -> u64 {
        self.0.swap(0, Ordering::Relaxed)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) blind: Count,
    pub(crate) applied: Count,
    pub(crate) duplicates: Count,
    pub(crate) joined: Count,
    pub(crate) reissued: Count,
    pub(crate) put_back: Count,
    pub(crate) pull_rows_examined: Count,
    pub(crate) counted_rows: Count,
    pub(crate) forgotten_entries: Count,
    pub(crate) forgotten_rows: Count,
    /// The collected keys without a date that trimming has not heard of.
    pub(crate) undated_keys: Count,
}
