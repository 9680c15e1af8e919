//! The upkeep of the due index, and what it tells about the backlog of collection.

use std::sync::atomic::Ordering;

use meridian_crdt::VnodeClock;
use meridian_types::{KeyspaceId, Millis, TableId, VnodeId};

use super::Store;
use crate::due::read::Span;
use crate::error::StoreError;
use crate::format::due::Section;
use crate::gc::histories::{AgedPage, AgedRow, AgedSearch, Histories};
use crate::gc::tending::Tender;
use crate::vnode::agenda::Work;

/// A vnode with garbage that no pass has removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backlog {
    /// Its keyspace.
    pub keyspace: KeyspaceId,
    /// The vnode.
    pub vnode: VnodeId,
    /// The time of the oldest delete or deadline.
    pub since: Millis,
    /// Whether this replica cannot collect, because it is fresh or rebuilding.
    pub is_rebuilding: bool,
}

/// The size of a table's part of the due index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DueEntries {
    /// The entries that wait for a deadline.
    pub deadlines: u64,
    /// The entries that wait for the other replicas, or for a retirement.
    pub others: u64,
    /// The entries that wait for the end of a history.
    pub histories: u64,
}

impl Store {
    /// Whether [`Self::tend_due_index`] may have work. Ask every second, even if nothing is collected.
    #[must_use]
    pub fn is_due_index_untended(&self, now: Millis) -> bool {
        Tender { refiler: self.refiler(), state: &mut self.owners.tending.lock() }.is_due(now)
    }

    /// Does about `rows` rows of the upkeep of the due index, and returns whether there is more to
    /// do now.
    ///
    /// # Errors
    /// A row cannot be read, or the storage engine refuses writes. A later call repeats the step.
    pub fn tend_due_index(&self, now: Millis, rows: usize) -> Result<bool, StoreError> {
        Tender { refiler: self.refiler(), state: &mut self.owners.tending.lock() }.step(now, rows)
    }

    /// Notes whether a table's writes are folded. When that begins, its rows are indexed again.
    ///
    /// # Errors
    /// The storage engine refuses writes.
    pub fn set_folded(&self, table: TableId, is_folded: bool) -> Result<(), StoreError> {
        let _between_steps = self.owners.tending.lock();
        self.owners.engine.check_open()?;
        self.owners.due.set_folded(table, is_folded)
    }

    /// A page of the rows in which several values may have left the history. It removes the entries
    /// of the others.
    ///
    /// # Errors
    /// A row cannot be read, or the storage engine refuses writes.
    pub fn aged_rows(&self, search: &AgedSearch<'_>) -> Result<AgedPage, StoreError> {
        Histories(self.refiler()).page(search)
    }

    /// Notes that a row has nothing left to fold among the writes in `examined`. With a `retry`, it
    /// comes up again a history after that time.
    ///
    /// # Errors
    /// As [`Self::aged_rows`].
    pub fn pass_aged_row(
        &self,
        row: &AgedRow,
        examined: &VnodeClock,
        retry: Option<Millis>,
    ) -> Result<(), StoreError> {
        Histories(self.refiler()).pass(row, examined, retry)
    }

    /// The number of tables whose existing rows are still being added to the due index.
    #[must_use]
    pub fn unindexed_tables(&self) -> usize {
        self.owners.due.unbuilt().len()
    }

    /// The vnodes that still have garbage from before a time. It reads nothing from the disk, and
    /// locks no other vnode.
    #[must_use]
    pub fn backlog(&self, before: Millis) -> Vec<Backlog> {
        let mut found = Vec::new();
        for (&keyspace, vnodes) in &self.owners.tables.pinned_view().keyspaces {
            let listed = vnodes.agenda.until(Work::Backlog, before).into_iter();
            for (since, vnode) in listed.filter(|(since, _)| *since < before) {
                let is_rebuilding = !vnodes.lock(vnode).is_proven();
                found.push(Backlog { keyspace, vnode, since, is_rebuilding });
            }
        }
        found.sort_by_key(|it| it.since);
        found
    }

    /// An estimate of a vnode's rows that await collection, if deadlines up to `expired` count.
    ///
    /// # Errors
    /// The index cannot be read.
    pub fn backlog_rows(&self, backlog: &Backlog, expired: Millis) -> Result<u64, StoreError> {
        let snapshot = self.owners.engine.snapshot();
        let tables = self.owners.tables.of_keyspace(backlog.keyspace, None);
        let rows =
            tables.iter().map(|it| self.owners.due.estimate(it, backlog.vnode, expired, &snapshot));
        rows.sum()
    }

    /// The number of writes so far that have left work for the collector, except known renewals.
    #[must_use]
    pub fn writes_with_garbage(&self) -> u64 {
        self.owners.due.added.load(Ordering::Relaxed)
    }

    /// Counts a table's entries in the due index by reading them all.
    ///
    /// # Errors
    /// The index cannot be read.
    #[doc(hidden)]
    pub fn due_entries(&self, table: TableId) -> Result<DueEntries, StoreError> {
        let (snapshot, mut counted) = (self.owners.engine.snapshot(), DueEntries::default());
        for section in Section::ALL {
            for due in self.owners.due.scan(&Span::of_table(section, table), &snapshot) {
                match due?.slot.time() {
                    Some(_) => counted.deadlines += 1,
                    None if section == Section::History => counted.histories += 1,
                    None => counted.others += 1,
                }
            }
        }
        Ok(counted)
    }
}
