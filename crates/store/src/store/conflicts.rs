//! The counts of concurrent writes, and the writes that last-write-wins has discarded.

use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::DotSet;
use meridian_crdt::discards::Discards;
use meridian_lsm::{KeyRange, WriteBatch};
use meridian_types::{ConflictPolicy, Millis, RingPosition, RowKey, TableId};

use super::Store;
use crate::error::StoreError;
use crate::format::key::{end_behind, successor, token_of};
use crate::format::records::DISCARDED;
use crate::tables::table::Table;
use crate::watch::trim_schedule::Lists;
use crate::write::conflicts::{decode, record_key};

/// A page ends after this many records, or bytes of them.
const PAGE_RECORDS: usize = 500;
const PAGE_BYTES: usize = 512 << 10;

/// Where the key of a record has the stored key of its row.
const ROW_AT: usize = 5;

/// Elements in order, and whether more follow.
type Page<T> = (Vec<T>, bool);

#[doc(hidden)]
impl Store {
    /// The concurrent writes to a table that this node has counted, and the discarded ones of them.
    #[must_use]
    pub fn conflict_counts(&self, table: TableId) -> (u64, u64) {
        let Ok(table) = self.owners.tables.get(table) else { return (0, 0) };
        let count = table.conflicts.count.get();
        (count, if table.conflicts.policy == ConflictPolicy::Lww { count } else { 0 })
    }

    /// Sets the time from which writes that are discarded next are kept.
    pub fn date_discards(&self, now: Millis) {
        self.owners.writer.conflicts().set_time(now);
    }

    /// The discarded writes of the rows after a position.
    ///
    /// # Errors
    /// The table is unknown, or a record cannot be read.
    pub fn discarded_after(
        &self,
        table: TableId,
        after: &RingPosition,
        now: Millis,
    ) -> Result<Page<(RingPosition, Discards)>, StoreError> {
        let (end, table) = (end_behind(&record_key(table, b"")), self.owners.tables.get(table)?);
        let after = record_key(table.def.id, &table.stored_key(after.token, &after.key));
        let (records, has_more) =
            self.discard_records((Bound::Excluded(after), Bound::Excluded(end)))?;
        let rows = records.into_iter().map(|(key, mut kept)| {
            let stored = key.slice(ROW_AT..);
            kept.expire(table.conflicts.keep_ms, now);
            Ok((table.position(&stored).map_err(table.undecodable(&stored))?, kept))
        });
        Ok((rows.collect::<Result<_, StoreError>>()?, has_more))
    }

    /// The discarded writes of one row, after marking those in `resolved`.
    ///
    /// # Errors
    /// The table is unknown, or the record cannot be read or written.
    pub fn discarded_of(
        &self,
        row: &RowKey,
        resolved: &DotSet,
        now: Millis,
    ) -> Result<(RingPosition, Discards), StoreError> {
        let place = self.owners.tables.locate(row)?;
        let key = record_key(row.table, &place.key);
        if !resolved.is_empty() {
            self.update_discarded(&place.table, &key, |kept| kept.resolve(resolved))?;
            self.owners.engine.sync()?;
        }
        let stored = self.owners.engine.records().get_latest(&key)?;
        let mut kept = stored.as_ref().map(decode).transpose()?.unwrap_or_default();
        kept.expire(place.table.conflicts.keep_ms, now);
        Ok((RingPosition { token: place.token.high(), key: row.key.clone() }, kept))
    }

    /// Durably adds discarded writes from a backup.
    ///
    /// # Errors
    /// The table is unknown, or a record cannot be read or written.
    pub fn restore_discarded(&self, rows: &[(RowKey, Discards)]) -> Result<(), StoreError> {
        for (row, saved) in rows {
            let place = self.owners.tables.locate(row)?;
            self.update_discarded(&place.table, &record_key(row.table, &place.key), |kept| {
                *kept = Discards::of(&[kept.all(), saved.all()].concat());
            })?;
        }
        self.owners.engine.sync().map(drop)
    }

    /// Removes one page of what need not be kept. Returns where the next page starts.
    pub(super) fn trim_discarded(
        &self,
        from: Bytes,
        now: Millis,
    ) -> Result<Option<Bytes>, StoreError> {
        let super::Owners { engine, tables, trims, .. } = &*self.owners;
        let lists = Lists {
            tree: engine.records(),
            snapshot: &engine.snapshot().uncached(),
            end: Bytes::from_static(&[DISCARDED + 1]),
            retention: &|id| Some(tables.get(id).ok()?.conflicts.keep_ms),
        };
        let Some((range, end)) = trims.next(&lists, from, now)? else { return Ok(None) };
        let (records, has_more) = self.discard_records(range)?;
        let next = records.last().filter(|_| has_more).map_or(end, |(key, _)| successor(key));
        let mut dropped = WriteBatch::new();
        for (key, mut kept) in records {
            let id = key[1..].first_chunk().map(|id| TableId(u32::from_be_bytes(*id)));
            let Some(table) = id.and_then(|id| self.owners.tables.get(id).ok()) else {
                dropped.delete(self.owners.engine.records(), key);
                continue;
            };
            let (count, keep_ms) = (kept.all().len(), table.conflicts.keep_ms);
            kept.expire(keep_ms, now);
            kept.all().iter().for_each(|write| trims.kept(&key, write.at));
            if kept.all().len() < count {
                self.update_discarded(&table, &key, |kept| kept.expire(keep_ms, now))?;
            }
        }
        if !dropped.is_empty() {
            self.owners.db.write(dropped)?;
        }
        Ok(Some(next))
    }

    fn discard_records(&self, range: KeyRange) -> Result<Page<(Bytes, Discards)>, StoreError> {
        let (engine, mut page, mut bytes) = (&self.owners.engine, Vec::new(), 0);
        for record in engine.records().scan(range, &engine.snapshot().uncached()) {
            if page.len() >= PAGE_RECORDS || bytes >= PAGE_BYTES {
                return Ok((page, true));
            }
            let (key, value) = record?;
            bytes += key.len() + value.len();
            page.push((key, decode(&value)?));
        }
        Ok((page, false))
    }

    fn update_discarded(
        &self,
        table: &Table,
        key: &[u8],
        change: impl FnOnce(&mut Discards),
    ) -> Result<(), StoreError> {
        let super::Owners { tables, writer, .. } = &*self.owners;
        let vnode = tables.count().vnode_of(token_of(&key[ROW_AT..]).unwrap_or_default());
        let (vnode, mut batch) = (writer.lock(&table.vnodes, vnode)?, WriteBatch::new());
        writer.conflicts().update(&mut batch, key, change)?;
        if batch.is_empty() { Ok(()) } else { vnode.write_unseen(batch) }
    }
}
