//! Finds the rows whose writes have left their table's history, so that the runtime can fold them.

use bytes::Bytes;
use meridian_crdt::{Row, VnodeClock};
use meridian_lsm::WriteBatch;
use meridian_types::{Millis, RowKey, TableId, VnodeId};

use super::refile::{BATCH_BYTES, BATCH_ENTRIES, Refiler, RowsOf, value_bytes};
use crate::due::history;
use crate::due::read::Span;
use crate::error::StoreError;
use crate::format::due::{Due, Slot};
use crate::format::key::{self, successor};
use crate::tables::table::Table;

/// A page passes at most so many entries that must wait.
const MAX_PASSED: usize = 16 * BATCH_ENTRIES;

/// What [`crate::Store::aged_rows`] looks for.
pub struct AgedSearch<'a> {
    /// The table.
    pub table: TableId,
    /// The writes up to this time have left the history. `None` if the table folds nothing, and so
    /// needs no entries.
    pub since: Option<Millis>,
    /// [`AgedPage::next`], or empty.
    pub from: &'a Bytes,
    /// How many milliseconds longer this replica leaves a vnode's writes alone. `None` skips them.
    pub delay_ms: &'a dyn Fn(VnodeId) -> Option<u64>,
}

/// A page of the rows that may need a fold.
#[derive(Debug, Default)]
pub struct AgedPage {
    /// Each comes up again until it is [passed](crate::Store::pass_aged_row).
    pub rows: Vec<AgedRow>,
    /// Where the next page starts.
    pub next: Option<Bytes>,
}

/// A row with several entries that have left the history.
#[derive(Debug)]
pub struct AgedRow {
    /// Its name.
    pub name: RowKey,
    /// The writes up to this time have left the history, and their delay has passed.
    pub since: Millis,
    due: Due,
}

pub(crate) struct Histories<'a>(pub(crate) Refiler<'a>);

impl Histories<'_> {
    pub(crate) fn page(&self, search: &AgedSearch<'_>) -> Result<AgedPage, StoreError> {
        let Refiler { engine, tables, .. } = self.0;
        let (table, snapshot) = (&*tables.get(search.table)?, engine.snapshot().uncached());
        let (entries, next) = self.due_entries(table, search)?;
        let Some(since) = search.since else {
            let mut batch = WriteBatch::new();
            entries.iter().for_each(|due| self.0.due.delete(&mut batch, due));
            if !batch.is_empty() {
                tables.write_index(batch)?;
            }
            return Ok(AgedPage { rows: Vec::new(), next });
        };
        let (mut page, mut bytes) = (AgedPage { rows: Vec::new(), next }, 0);
        let mut rows = RowsOf::new(table, &entries, &snapshot);
        for due in &entries {
            if bytes >= BATCH_BYTES {
                page.next = Some(due.key.clone());
                break;
            }
            let Some(row) = rows.take(due)? else { continue };
            bytes += value_bytes(&row);
            let (keyspace, vnode) = (table.def.keyspace, self.vnode_of(due));
            let Some(delay_ms) = (search.delay_ms)(vnode) else { continue };
            let since = Millis(since.0.saturating_sub(delay_ms));
            if !has_aged_entries(&row, since) {
                self.refile(table, due, since, None, &|row| !has_aged_entries(row, since))?;
                continue;
            }
            let position = table.position(&due.stored).map_err(table.undecodable(&due.stored))?;
            let name = RowKey { keyspace, table: table.def.id, vnode, key: position.key };
            page.rows.push(AgedRow { name, due: due.clone(), since });
        }
        Ok(page)
    }

    pub(crate) fn pass(
        &self,
        AgedRow { name, due, since }: &AgedRow,
        examined: &VnodeClock,
        retry: Option<Millis>,
    ) -> Result<(), StoreError> {
        let is_examined = |row: &Row| {
            row.entries().iter().all(|it| it.stamp.millis() > *since || examined.contains(it.dot))
        };
        self.refile(&*self.0.tables.get(name.table)?, due, *since, retry, &is_examined)
    }

    /// The next entries whose windows have left the history, and where more may follow.
    fn due_entries(
        &self,
        table: &Table,
        search: &AgedSearch<'_>,
    ) -> Result<(Vec<Due>, Option<Bytes>), StoreError> {
        let last =
            search.since.map_or(u64::MAX, |it| it.0.saturating_sub(history::window_ms(table)));
        let span = Span::of_history(table.def.id, Millis(last)).starting_at(search.from);
        let mut entries = Vec::new();
        for (passed, due) in
            self.0.due.scan(&span, &self.0.engine.snapshot().uncached()).enumerate()
        {
            let due = due?;
            let Slot::History(start) = due.slot else { continue };
            let next = successor(&due.key);
            let has_waited = |delay_ms| last - start.0 >= delay_ms;
            if search.since.is_none()
                || (search.delay_ms)(self.vnode_of(&due)).is_some_and(has_waited)
            {
                entries.push(due);
            }
            if entries.len() == BATCH_ENTRIES || passed == MAX_PASSED {
                return Ok((entries, Some(next)));
            }
        }
        Ok((entries, None))
    }

    /// Replaces an entry with that of its row's next value, if the row as it is now `is_done`.
    fn refile(
        &self,
        table: &Table,
        due: &Due,
        since: Millis,
        retry: Option<Millis>,
        is_done: &dyn Fn(&Row) -> bool,
    ) -> Result<(), StoreError> {
        let vnode = self.0.writer.lock(&table.vnodes, self.vnode_of(due))?;
        // The entries of a stream precede its rows.
        if vnode.passing.stream.is_some() {
            return Ok(());
        }
        let row = table.set_aside.or_skip(&due.stored, || table.row_now(&due.stored))?;
        let Some(row) = row.filter(is_done) else { return Ok(()) };
        let mut batch = WriteBatch::new();
        self.0.due.delete(&mut batch, due);
        let later = history::written(&row).filter(|it| *it > since && row.entries().len() > 1);
        if let Some(next) = later.chain(retry).min() {
            self.0.due.put(&mut batch, (table.def.id, &due.stored), history::slot_of(table, next));
        }
        vnode.write_unseen(batch)
    }

    fn vnode_of(&self, due: &Due) -> VnodeId {
        self.0.tables.count().vnode_of(key::token_of(&due.stored).unwrap_or_default())
    }
}

/// A fold record counts, because a provisional fold keeps its writes there.
fn has_aged_entries(row: &Row, since: Millis) -> bool {
    let aged = row.entries().iter().filter(|it| it.value.is_some() && it.stamp.millis() <= since);
    aged.count() > 1
}
