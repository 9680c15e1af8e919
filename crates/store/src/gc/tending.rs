//! The upkeep of the due index: it opens windows, builds the index of existing rows and removes the
//! entries of dropped tables. None of this needs another replica, or collection to be enabled.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use meridian_lsm::WriteBatch;
use meridian_types::{Catalog, KeyspaceId, Millis, TableId, VnodeId};

use super::refile::{BATCH_BYTES, BATCH_ENTRIES, Moment, Refiler};
use crate::due::needs::{Filed, written};
use crate::due::read::Span;
use crate::due::schedule;
use crate::error::StoreError;
use crate::format::due::{Due, Section, Slot};
use crate::format::key::{self, PagePosition, successor};
use crate::tables::table::Table;
use crate::vnode::agenda::Work;
use crate::vnode::locks::Vnodes;

/// Where no pass has ended for this long, the seconds that renewals left behind are removed here.
const PRUNE_AFTER_MS: u64 = 60_000;

/// Where the upkeep continues. Only the position of a build is stored; a start repeats the rest.
#[derive(Default)]
pub(crate) struct Tending {
    visits: VecDeque<Visit>,
    /// When the vnodes were last searched for seconds to prune.
    listed: Millis,
    /// The catalog whose dropped tables are being removed, or have been.
    catalog: Arc<Catalog>,
    uncleaned: Uncleaned,
}

/// Where entries of dropped tables may be left.
struct Uncleaned {
    /// The last one is being cleaned.
    sections: Vec<Section>,
    /// Its first table that is left, and the next key in that table once its removal has begun.
    table: TableId,
    from: Bytes,
}

impl Default for Uncleaned {
    fn default() -> Self {
        Self { sections: Section::ALL.into(), table: TableId(0), from: Bytes::new() }
    }
}

/// A vnode with work for the upkeep.
struct Visit {
    name: (KeyspaceId, VnodeId),
    /// The seconds before this time are pruned.
    prunes: Option<Millis>,
    from: PagePosition,
}

pub(crate) struct Tender<'a> {
    pub(crate) refiler: Refiler<'a>,
    pub(crate) state: &'a mut Tending,
}

impl Tender<'_> {
    /// Whether a step may have work. It reads nothing from the disk.
    pub(crate) fn is_due(&self, now: Millis) -> bool {
        let (Refiler { tables, due, .. }, state) = (self.refiler, &*self.state);
        !state.visits.is_empty()
            || tables.view().keyspaces.values().any(|it| it.agenda.has(Work::Opening, now))
            || now.0.abs_diff(state.listed.0) >= PRUNE_AFTER_MS
            || !Arc::ptr_eq(&tables.view().catalog, &state.catalog)
            || !state.uncleaned.sections.is_empty()
            || !due.unbuilt().is_empty()
    }

    /// Does about `rows` rows of each kind of work, and returns whether there is more. A failure of
    /// one kind does not hold up the others.
    pub(crate) fn step(&mut self, now: Millis, rows: usize) -> Result<bool, StoreError> {
        let rows = rows.max(1);
        let steps = [self.visit_vnodes(now, rows), self.clean(rows), self.build(rows)];
        steps.into_iter().try_fold(false, |any, more| Ok(more? || any))
    }

    fn visit_vnodes(&mut self, now: Millis, mut rows_left: usize) -> Result<bool, StoreError> {
        if self.state.visits.is_empty() {
            self.list_visits(now);
        }
        while rows_left > 0
            && let Some(mut visit) = self.state.visits.pop_front()
        {
            let Some(vnodes) = self.refiler.tables.vnodes_of(visit.name.0, visit.name.1) else {
                continue;
            };
            if !self.visit(&vnodes, &mut visit, now, &mut rows_left)? {
                self.state.visits.push_front(visit);
            }
        }
        Ok(!self.state.visits.is_empty())
    }

    fn list_visits(&mut self, now: Millis) {
        let is_time = now.0.abs_diff(self.state.listed.0) >= PRUNE_AFTER_MS;
        if is_time {
            self.state.listed = now;
        }
        let prunes = now.0.checked_sub(PRUNE_AFTER_MS).filter(|_| is_time).map(Millis);
        for vnodes in self.refiler.tables.pinned_view().keyspaces.values() {
            let opened = vnodes.agenda.until(Work::Opening, now);
            let mut found = BTreeMap::from_iter(opened.into_iter().map(|(_, id)| (id, None)));
            if let Some(until) = prunes {
                let stale = vnodes.agenda.until(Work::Pruning, until).into_iter();
                found.extend(stale.filter(|(since, _)| *since < until).map(|(_, id)| (id, prunes)));
            }
            for (vnode, prunes) in found {
                if vnodes.lock(vnode).passing.stream.is_none() {
                    let (name, from) = ((vnodes.keyspace, vnode), (TableId(0), Bytes::new()));
                    self.state.visits.push_back(Visit { name, prunes, from });
                }
            }
        }
    }

    /// Continues a visit, and returns whether it has ended.
    fn visit(
        &self,
        vnodes: &Vnodes,
        visit: &mut Visit,
        now: Millis,
        rows_left: &mut usize,
    ) -> Result<bool, StoreError> {
        let (Refiler { engine, tables, due, .. }, vnode) = (self.refiler, visit.name.1);
        for table in tables.of_keyspace(vnodes.keyspace, Some(&visit.from)) {
            if visit.from.0 != table.def.id {
                visit.from = (table.def.id, Bytes::new());
            }
            loop {
                let moment = Moment::of(engine, vnodes, vnode);
                let spans = self.spans(&table, visit, now, &moment);
                let found = spans.iter().flat_map(|span| due.scan(span, &moment.snapshot));
                let entries: Vec<Due> = found.take(BATCH_ENTRIES).collect::<Result<_, _>>()?;
                *rows_left = rows_left.saturating_sub(entries.len().max(1));
                let Some(last) = entries.last() else { break };
                self.refiler.refile((&table, vnode), &entries, &moment)?;
                visit.from.1 = successor(&last.key);
                if *rows_left == 0 {
                    return Ok(false);
                }
            }
        }
        self.refiler.find_first((vnodes, vnode), Section::Far, now)?;
        self.survey(vnodes, vnode, now)?;
        vnodes.lock(vnode).change_schedule(|it| it.pruned = visit.prunes.unwrap_or(it.pruned));
        Ok(true)
    }

    /// What is left of a visit in one table.
    fn spans(&self, table: &Table, visit: &Visit, now: Millis, moment: &Moment) -> Vec<Span> {
        let (due, at) = (self.refiler.due, moment.snapshot.seqno());
        let (place, vnode) = ((table.def.id, visit.name.1), table.vnodes.lock(visit.name.1));
        let schedule = vnode.schedule();
        let far = due.timed(Section::Far, place, schedule.far.floor(at)..=now);
        let first = schedule.near.floor(at).max(schedule.pruned);
        let near = visit.prunes.map(|last| due.timed(Section::Near, place, first..=last));
        [far].into_iter().chain(near).map(|span| span.starting_at(&visit.from.1)).collect()
    }

    /// Learns after a start whether a vnode has a backlog, even if no pass can run.
    fn survey(&self, vnodes: &Vnodes, vnode: VnodeId, now: Millis) -> Result<(), StoreError> {
        let Refiler { engine, tables, due, .. } = self.refiler;
        if vnodes.lock(vnode).schedule().near.is_known() {
            return Ok(());
        }
        for table in tables.of_keyspace(vnodes.keyspace, None) {
            for span in Section::BY_ROW.map(|section| due.span(section, table.def.id, vnode)) {
                if due.scan(&span, &engine.snapshot()).next().transpose()?.is_some() {
                    schedule(&mut vnodes.lock(vnode), Slot::Waiting, Some(now));
                }
            }
        }
        self.refiler.find_first((vnodes, vnode), Section::Near, now)
    }

    /// Removes entries of dropped tables, and returns whether there may be more.
    fn clean(&mut self, mut rows_left: usize) -> Result<bool, StoreError> {
        let Refiler { engine, tables, due, .. } = self.refiler;
        let view = tables.pinned_view();
        if !Arc::ptr_eq(&view.catalog, &self.state.catalog) {
            self.state.catalog = view.catalog.clone();
            self.state.uncleaned = Uncleaned::default();
        }
        let Uncleaned { sections, table: first, from } = &mut self.state.uncleaned;
        while rows_left > 0
            && let Some(&section) = sections.last()
        {
            let (snapshot, mut batch) = (engine.snapshot().uncached(), WriteBatch::new());
            let table = match from.is_empty() {
                true => due.next_table(section, *first, &snapshot)?,
                false => Some(*first),
            };
            if let Some(table) = table.filter(|table| due.is_dropped(tables, *table)) {
                let span = Span::of_table(section, table).starting_at(from);
                for entry in due.scan(&span, &snapshot).take(BATCH_ENTRIES) {
                    let entry = entry?;
                    due.delete(&mut batch, &entry);
                    (*first, *from) = (table, successor(&entry.key));
                }
            }
            rows_left = rows_left.saturating_sub(batch.len().max(1));
            if !batch.is_empty() {
                tables.write_index(batch)?;
            } else if let Some(next) = table.and_then(|table| table.0.checked_add(1)) {
                (*first, *from) = (TableId(next), Bytes::new());
            } else {
                (*first, *from) = (TableId(0), Bytes::new());
                sections.pop();
            }
        }
        Ok(!sections.is_empty())
    }

    /// Continues the first build whose table is open, and returns whether there was one.
    fn build(&self, rows: usize) -> Result<bool, StoreError> {
        let Refiler { tables, due, .. } = self.refiler;
        for (id, from) in due.unbuilt() {
            let next = match tables.get(id) {
                Ok(table) => self.index_rows(&table, from, rows)?,
                Err(_) if due.is_dropped(tables, id) => None,
                // Its catalog may still arrive.
                Err(_) => continue,
            };
            let mut batch = WriteBatch::new();
            due.put_progress(&mut batch, id, next.as_ref());
            tables.write_index(batch)?;
            due.note_progress(id, next);
            return Ok(true);
        }
        Ok(false)
    }

    /// Indexes rows of one vnode, and returns the first row that is left. A row that has changed
    /// since the snapshot got its new entries with that write.
    fn index_rows(
        &self,
        table: &Table,
        from: Bytes,
        rows: usize,
    ) -> Result<Option<Bytes>, StoreError> {
        let Refiler { engine, tables, writer, due } = self.refiler;
        let (snapshot, mut last) = (engine.snapshot().uncached(), from.clone());
        let (mut vnode, mut found, mut next, mut bytes) = (None, Vec::new(), None, 0);
        let all = table.tree.scan((Bound::Included(from), Bound::Unbounded), &snapshot);
        for (read, stored) in all.enumerate() {
            let (key, value) = stored.map_err(|cause| table.failed(&last, cause))?;
            let here = tables.count().vnode_of(key::token_of(&key).unwrap_or_default());
            if *vnode.get_or_insert(here) != here || read == rows || bytes >= BATCH_BYTES {
                next = Some(key);
                break;
            }
            bytes += key.len() + value.len();
            found.extend(table.set_aside.contain(&key, || {
                let row = table.decode(&key, Some(value))?;
                let slots = due.slots(table, &key, &row, &Filed::default());
                Ok((!slots.is_empty()).then(|| (key.clone(), slots, written(&row))))
            })?);
            last = key;
        }
        if let Some(vnode) = vnode.filter(|_| !found.is_empty()) {
            let (mut vnode, mut batch) = (writer.lock(&table.vnodes, vnode)?, WriteBatch::new());
            for (stored, slots, written) in found {
                vnode.file_slots(&mut batch, (table, &stored), &slots, written)?;
            }
            vnode.write_unseen(batch)?;
        }
        Ok(next)
    }
}
