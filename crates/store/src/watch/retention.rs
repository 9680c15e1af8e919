//! Removes collected keys from their list once the table's `watch_retention` has passed.

use std::time::Duration;

use bytes::Bytes;
use meridian_crdt::DotSet;
use meridian_lsm::{Db, WriteBatch};
use meridian_types::{Millis, TableSettings, VnodeId, duration};

use super::history::{CollectedKeys, HEAD_AT, Listed, UNDATED, table_of};
use super::trim_schedule::{Lists, TrimSchedule};
use crate::error::StoreError;
use crate::format::key::token_of;
use crate::format::records::{COLLECTED_DOTS, COLLECTED_KEY};
use crate::tables::Tables;
use crate::tables::table::Table;
use crate::write::Writer;

const DEFAULT_RETENTION: Duration = Duration::from_hours(24);
const PAGE_RECORDS: usize = 2_000;

/// The records that change under one holding of a vnode's lock.
const LOCKED_RECORDS: usize = 128;

/// A record that needs a date, or has outlived the retention.
struct Due {
    vnode: VnodeId,
    key: Bytes,
    listed: Listed,
}

/// One page of a pass over the lists.
pub(crate) struct Retention<'a> {
    pub(crate) db: &'a Db,
    pub(crate) tables: &'a Tables,
    pub(crate) writer: &'a Writer,
    pub(crate) schedule: &'a TrimSchedule,
    pub(crate) list: CollectedKeys<'a>,
    pub(crate) now: Millis,
}

impl Retention<'_> {
    /// Returns where the next page starts.
    pub(crate) fn trim(&self, from: Option<Bytes>) -> Result<Option<Bytes>, StoreError> {
        let snapshot = &self.db.snapshot().uncached();
        // The view is the later one, so a table that it lacks has been dropped.
        let view = self.tables.pinned_view();
        let setting = |table: &Table| retention_of(&table.settings);
        let lists = Lists {
            tree: self.list.0,
            snapshot,
            end: Bytes::from_static(&[COLLECTED_DOTS + 1]),
            retention: &|id| {
                Some(setting(view.tables.get(&id)?).as_millis().try_into().unwrap_or(u64::MAX))
            },
        };
        let from = from.unwrap_or(Bytes::from_static(&[COLLECTED_KEY]));
        let Some((range, end)) = self.schedule.next(&lists, from, self.now)? else {
            return Ok(None);
        };
        let mut records = self.list.0.scan(range, snapshot);
        let (mut dropped, mut due, mut owner) = (WriteBatch::new(), Vec::new(), None);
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
            // A page of keys belongs to one table.
            let (_, retention) = *owner.get_or_insert_with(|| (table, setting(table)));
            let listed = Listed::from_bytes(&value)?;
            if listed.at == UNDATED || has_passed(retention, listed.at, self.now) {
                let token = token_of(&key[HEAD_AT..]).unwrap_or_default();
                due.push(Due { vnode: self.tables.count().vnode_of(token), key, listed });
            } else {
                self.schedule.kept(&key, listed.at);
            }
        }
        if let Some((table, _)) = owner {
            let by_vnode = due.chunk_by(|one, other| one.vnode == other.vnode);
            let mut groups = by_vnode.flat_map(|it| it.chunks(LOCKED_RECORDS));
            groups.try_for_each(|group| self.date_or_remove(table, group))?;
        }
        if !dropped.is_empty() {
            self.db.write(dropped)?;
        }
        Ok(Some(records.next().transpose()?.map_or(end, |(key, _)| key)))
    }

    /// Changes records of one vnode, except those that were written again.
    fn date_or_remove(&self, table: &Table, group: &[Due]) -> Result<(), StoreError> {
        let Some(first) = group.first() else { return Ok(()) };
        let vnode = self.writer.lock(&table.vnodes, first.vnode)?;
        let (mut batch, mut removed) = (WriteBatch::new(), DotSet::default());
        for Due { key, listed, .. } in group {
            if self.list.get(key)?.as_ref() != Some(listed) {
                continue;
            }
            if listed.at == UNDATED {
                let dated = Listed { at: self.now, dots: listed.dots.clone() };
                batch.put(self.list.0, key, dated.to_bytes());
            } else {
                batch.delete(self.list.0, key);
                removed.union_with(&listed.dots);
            }
        }
        self.list.note_removed(&mut batch, (&vnode, table.def.id), &removed)?;
        if batch.is_empty() { Ok(()) } else { vnode.write_unseen(batch) }
    }
}

pub(super) fn has_passed(retention: Duration, since: Millis, now: Millis) -> bool {
    Duration::from_millis(now.since(since)) > retention
}

pub(super) fn retention_of(settings: &TableSettings) -> Duration {
    let set = settings.get(TableSettings::WATCH_RETENTION);
    set.and_then(|text| duration::parse(text).ok()).unwrap_or(DEFAULT_RETENTION)
}
