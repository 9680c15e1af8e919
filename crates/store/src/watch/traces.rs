//! Finds the writes behind the changes of keys: their labels, and the entries that have none.

use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::typed::label::{self, Effect, Label, Trace};
use meridian_crdt::{Dot, DotSet, Row, VnodeClock};
use meridian_lsm::Snapshot;
use meridian_types::{Millis, TableId, VnodeId};

use super::changes::{ChangeFinder, ChangePage, ChangesSince};
use crate::error::StoreError;
use crate::format::key::{self, end_behind, head_len};
use crate::tables::expired::expired_at;
use crate::tables::table::Table;
use crate::vnode::overwritten::OverwrittenExpiry;
use crate::vnode::retired::missing_dots;

/// The most labels that are read of one key. A page ends with the key that brings it to as many.
const MAX_LABELS: usize = 50_000;
/// The most other rows that are read of one key.
const MAX_ROWS: usize = 1_000;

pub(crate) fn is_label(stored: &[u8]) -> bool {
    head_len(stored).is_some_and(|head| stored[head..].starts_with(label::PREFIX))
}

impl ChangeFinder<'_> {
    pub(crate) fn expired_at(
        &self,
        (table, vnode): (TableId, VnodeId),
        key: &[u8],
        between: (Millis, Millis),
    ) -> Result<Option<Millis>, StoreError> {
        let table = &*self.tables.get(table)?;
        let locked = table.vnodes.lock(vnode);
        let (clock, snapshot) = (locked.clock().clone(), self.engine.snapshot());
        drop(locked);
        let head = key::encode(self.tables.token(key).high(), key);
        expired_at((self.recent, table), (&clock, &snapshot), &head, between)
    }

    pub(crate) fn overwritten_expiries(
        &self,
        (table, vnode): (TableId, VnodeId),
        seen: &VnodeClock,
        now: Millis,
    ) -> Result<Vec<OverwrittenExpiry>, StoreError> {
        let vnodes = self.tables.vnodes_with(self.tables.get(table)?.def.keyspace, &[vnode])?;
        let mut vnode = vnodes.lock(vnode);
        let records = vnode.overwritten.read(table, now).iter().copied();
        Ok(records.filter(|it| !seen.contains(it.write.1)).collect())
    }

    pub(crate) fn traces(
        &self,
        wanted: &ChangesSince<'_>,
        ChangePage { clock, keys, next }: &mut ChangePage,
    ) -> Result<Vec<(Vec<Trace>, bool)>, StoreError> {
        let (table, snapshot) = (&*self.tables.get(wanted.table)?, &self.engine.snapshot());
        let (place, seen) = ((table.def.keyspace, wanted.vnode), wanted.seen);
        let unseen = match wanted.initial {
            true => clock.dots().counted(),
            false => missing_dots(clock, seen, &self.retired.closings_for(place, clock, seen)?),
        };
        let (mut found, mut labelled, mut labels) = (Vec::new(), DotSet::default(), 0);
        for (key, _) in &*keys {
            let head = Bytes::copy_from_slice(&key::encode(self.tables.token(key).high(), key));
            let mut key = KeyTraces { table, snapshot, head, traces: Vec::new(), has_gap: false };
            key.read_labels(&unseen, &mut labelled)?;
            labels += key.traces.len();
            found.push(key);
            if labels >= MAX_LABELS {
                break;
            }
        }
        if found.len() < keys.len() {
            keys.truncate(found.len());
            *next = keys.last().map(|(_, after)| after.clone());
        }
        let others = unseen.difference(&labelled);
        let rows = self.recent.rows_of(place, &others);
        for key in &mut found {
            let Some(rows) = &rows else {
                key.scan(&others, seen.dots())?;
                continue;
            };
            let range = (wanted.table, key.head.clone())..(wanted.table, end_behind(&key.head));
            for (_, stored) in rows.range(range).take(MAX_ROWS) {
                key.examine((stored, &table.row_at(stored, snapshot)?), &others, seen.dots())?;
            }
        }
        Ok(found.into_iter().map(|key| (key.traces, key.has_gap)).collect())
    }
}

struct KeyTraces<'a> {
    table: &'a Table,
    snapshot: &'a Snapshot,
    head: Bytes,
    traces: Vec<Trace>,
    /// Whether a write was collected, or lies beyond a limit.
    has_gap: bool,
}

impl KeyTraces<'_> {
    fn stored(&self, subkey: &[u8]) -> Bytes {
        [&self.head[..], subkey].concat().into()
    }

    fn read_labels(&mut self, unseen: &DotSet, labelled: &mut DotSet) -> Result<(), StoreError> {
        for (actor, counters) in unseen.actors() {
            for (first, last) in counters.ranges() {
                let [start, end] = [first, last.saturating_add(1)]
                    .map(|counter| self.stored(&Label::position(Dot::new(actor, counter))));
                let range = (Bound::Included(start), Bound::Excluded(end));
                for found in self.table.tree.scan(range, self.snapshot) {
                    if self.traces.len() == MAX_LABELS {
                        self.has_gap = true;
                        return Ok(());
                    }
                    let (stored, value) = found.map_err(|it| self.table.failed(&self.head, it))?;
                    if let Some(label) = Label::decode(&stored.slice(self.head.len()..))
                        && let Some(entry) =
                            self.table.decode(&stored, Some(value))?.entry(label.dot)
                    {
                        labelled.insert_counters(actor, &label.counters());
                        self.traces.push((entry.stamp, label.dot, Effect::Labelled(label.text)));
                    }
                }
            }
        }
        Ok(())
    }

    /// Looks for writes that the index of recent dots does not have.
    fn scan(&mut self, dots: &DotSet, seen: &DotSet) -> Result<(), StoreError> {
        let range =
            (Bound::Included(self.head.clone()), Bound::Excluded(self.stored(label::PREFIX)));
        let (table, mut rows) = (self.table, 0);
        for found in table.tree.scan(range, self.snapshot).take(MAX_ROWS) {
            let (stored, value) = found.map_err(|cause| table.failed(&self.head, cause))?;
            self.examine((&stored, &table.decode(&stored, Some(value))?), dots, seen)?;
            rows += 1;
        }
        self.has_gap |= self.traces.is_empty() && matches!(rows, 0 | MAX_ROWS);
        Ok(())
    }

    fn examine(
        &mut self,
        (stored, row): (&Bytes, &Row),
        dots: &DotSet,
        seen: &DotSet,
    ) -> Result<(), StoreError> {
        self.has_gap |= row.entries().is_empty() && self.traces.is_empty();
        for entry in row.entries().iter().filter(|entry| dots.contains(entry.dot)) {
            let effect = Effect::of(self.table.subkey(stored)?.as_ref(), entry, seen);
            let effect = effect.map_err(self.table.undecodable(stored))?;
            self.traces.extend(effect.map(|effect| (entry.stamp, entry.dot, effect)));
        }
        Ok(())
    }
}
