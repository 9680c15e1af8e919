//! Removes collected keys from their list once the table's `watch_retention` has passed.

use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;
use meridian_lsm::{Db, WriteBatch};
use meridian_types::{Millis, TableId, TableSettings, duration};

use super::history::{CollectedKeys, HEAD_AT, Listed, UNDATED, table_of};
use crate::error::StoreError;
use crate::format::key::token_of;
use crate::format::records::{COLLECTED_DOTS, COLLECTED_KEY};
use crate::tables::Tables;
use crate::tables::table::Table;
use crate::write::Writer;

const DEFAULT_RETENTION: Duration = Duration::from_hours(24);
const PAGE_RECORDS: usize = 2_000;

/// One page of a pass over the list.
pub(crate) struct Retention<'a> {
    pub(crate) db: &'a Db,
    pub(crate) tables: &'a Tables,
    pub(crate) writer: &'a Writer,
    pub(crate) list: CollectedKeys<'a>,
    pub(crate) now: Millis,
}

impl Retention<'_> {
    /// Returns where the next page starts.
    pub(crate) fn trim(&self, from: Option<Bytes>) -> Result<Option<Bytes>, StoreError> {
        let start = Bound::Included(from.unwrap_or(Bytes::from_static(&[COLLECTED_KEY])));
        let end = Bound::Excluded(Bytes::from_static(&[COLLECTED_DOTS + 1]));
        let snapshot = self.db.snapshot().uncached();
        // The view is the later one, so a table that it lacks has been dropped.
        let (mut records, view) =
            (self.list.0.scan((start, end), &snapshot), self.tables.pinned_view());
        let mut dropped = WriteBatch::new();
        let mut setting: Option<(TableId, Duration)> = None;
        for stored in records.by_ref().take(PAGE_RECORDS) {
            let (key, value) = stored?;
            let Some(id) = table_of(&key) else { continue };
            let Some(table) = view.tables.get(&id) else {
                dropped.delete(self.list.0, key);
                continue;
            };
            if !key.starts_with(&[COLLECTED_KEY]) {
                continue;
            }
            setting.take_if(|(of, _)| *of != id);
            let read = || (id, retention_of(&view.catalog.table_settings(&table.def.name)));
            let (listed, (_, retention)) =
                (Listed::from_bytes(&value)?, setting.get_or_insert_with(read));
            if listed.at == UNDATED || has_passed(*retention, listed.at, self.now) {
                self.date_or_remove(table, &key, listed)?;
            }
        }
        if !dropped.is_empty() {
            self.db.write(dropped)?;
        }
        Ok(records.next().transpose()?.map(|(key, _)| key))
    }

    fn date_or_remove(&self, table: &Table, key: &[u8], listed: Listed) -> Result<(), StoreError> {
        let vnode = self.tables.count().vnode_of(token_of(&key[HEAD_AT..]).unwrap_or_default());
        let (vnode, mut batch) = (self.writer.lock(&table.vnodes, vnode)?, WriteBatch::new());
        if self.list.get(key)?.as_ref() != Some(&listed) {
            return Ok(());
        }
        if listed.at == UNDATED {
            batch.put(self.list.0, key, Listed { at: self.now, ..listed }.to_bytes());
        } else {
            batch.delete(self.list.0, key);
            self.list.note_removed(&mut batch, (&vnode, table.def.id), &listed.dots)?;
        }
        vnode.write_unseen(batch)
    }
}

pub(super) fn has_passed(retention: Duration, since: Millis, now: Millis) -> bool {
    Duration::from_millis(now.since(since)) > retention
}

pub(super) fn retention_of(settings: &TableSettings) -> Duration {
    let set = settings.get(TableSettings::WATCH_RETENTION);
    set.and_then(|text| duration::parse(text).ok()).unwrap_or(DEFAULT_RETENTION)
}
