//! The keys whose rows have changed and whose entries have yet to follow.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_types::TableId;

/// What a key costs beside its bytes.
const OVERHEAD_BYTES: usize = 96;

/// Why a row changed. The greater of two changes of a key counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Change {
    /// Repair copied it. That says nothing about its use, so the entry is only removed.
    Repair,
    /// A write arrived from a client, a replica or a hint.
    Write,
}

/// Changed keys, each once.
pub type Changes = BTreeMap<(TableId, Bytes), Change>;

/// A set of changed keys with a limit on its memory.
#[derive(Debug)]
pub struct Backlog {
    changes: Changes,
    bytes: usize,
    limit: usize,
    dropped: u64,
}

impl Backlog {
    /// An empty backlog of at most `limit` bytes.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        Self { changes: Changes::new(), bytes: 0, limit, dropped: 0 }
    }

    /// Adds a key, or counts it as dropped if the backlog is full.
    pub fn add(&mut self, table: TableId, key: Bytes, change: Change) {
        let (bytes, key) = (key.len() + OVERHEAD_BYTES, (table, key));
        if let Some(known) = self.changes.get_mut(&key) {
            *known = change.max(*known);
        } else if self.bytes + bytes > self.limit {
            self.dropped += 1;
        } else {
            self.bytes += bytes;
            self.changes.insert(key, change);
        }
    }

    /// Removes and returns all keys.
    pub fn take(&mut self) -> Changes {
        self.bytes = 0;
        std::mem::take(&mut self.changes)
    }

    /// The number of keys that wait.
    #[must_use]
    pub fn pending(&self) -> usize {
        self.changes.len()
    }

    /// The number of keys that found the backlog full.
    #[must_use]
    pub fn dropped(&self) -> u64 {
        self.dropped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_waits_once_and_a_full_backlog_counts_what_it_drops() {
        let (mut backlog, table) = (Backlog::new(2 * (OVERHEAD_BYTES + 1)), TableId(1));
        for key in ["a", "b", "a", "c"] {
            backlog.add(table, key.into(), Change::Write);
        }
        backlog.add(table, "b".into(), Change::Repair);
        assert_eq!((backlog.pending(), backlog.dropped()), (2, 1));
        assert!(backlog.take().into_values().eq([Change::Write; 2]));
        backlog.add(table, "c".into(), Change::Repair);
        assert_eq!((backlog.pending(), backlog.dropped()), (1, 1));
    }
}
