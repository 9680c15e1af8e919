//! The expiries that writes without a label have erased from a vnode's rows (ADR 0094).
//!
//! A record is only a candidate while the replica may lack a renewal. It is withdrawn when an older
//! write to its key arrives, or a dot whose row is unknown.

use std::collections::{BTreeMap, VecDeque};

use meridian_crdt::Dot;
use meridian_types::{Hlc, Millis, TableId, Token};

const MAX_RECORDS: usize = 1_024;

/// The number of writes without a reader after which a table is no longer observed.
const IDLE_WRITES: u32 = 4_096;

/// A watch has reported older deadlines: this is twice the longest pause between its scans.
pub(crate) const KEPT_MS: u64 = 120_000;

/// The first write to a key after its deadline.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OverwrittenExpiry {
    pub key: Token,
    pub deadline: Millis,
    pub write: (Hlc, Dot),
}

#[derive(Debug, Default)]
struct Observed {
    unread_writes: u32,
    records: VecDeque<OverwrittenExpiry>,
}

/// The records of the tables whose keyspace notifications this replica serves.
#[derive(Debug, Default)]
pub(crate) struct OverwrittenExpiries(BTreeMap<TableId, Observed>);

impl OverwrittenExpiries {
    pub(crate) fn is_observing(&self) -> bool {
        !self.0.is_empty()
    }

    /// Returns a table's records, and observes it from now on.
    pub(crate) fn read(&mut self, table: TableId, now: Millis) -> &VecDeque<OverwrittenExpiry> {
        let observed = self.0.entry(table).or_default();
        observed.unread_writes = 0;
        observed.records.retain(|it| now < it.deadline.plus(KEPT_MS));
        &observed.records
    }

    /// Counts a group of writes.
    pub(crate) fn age(&mut self) {
        self.0.values_mut().for_each(|it| it.unread_writes += 1);
        self.0.retain(|_, it| it.unread_writes <= IDLE_WRITES);
    }

    pub(crate) fn observes(&self, table: TableId) -> bool {
        self.0.contains_key(&table)
    }

    pub(crate) fn add(&mut self, table: TableId, record: OverwrittenExpiry) {
        let Some(Observed { records, .. }) = self.0.get_mut(&table) else { return };
        if records.len() == MAX_RECORDS {
            records.pop_front();
        }
        records.push_back(record);
    }

    /// Withdraws the deadlines of a key that a write made at `time` may have changed.
    pub(crate) fn withdraw(&mut self, table: TableId, key: Token, time: Millis) {
        if let Some(observed) = self.0.get_mut(&table) {
            observed.records.retain(|it| it.key != key || it.deadline <= time);
        }
    }

    pub(crate) fn withdraw_all(&mut self) {
        self.0.values_mut().for_each(|it| it.records.clear());
    }
}
