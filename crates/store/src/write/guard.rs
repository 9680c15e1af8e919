//! A vnode that is locked for writing.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::Ordering;

use bytes::Bytes;
use meridian_crdt::discards::Discard;
use meridian_crdt::{Context, Dot, DotSet, Entry, Row, VnodeClock};
use meridian_lsm::{Commit, Tree, WriteBatch};
use meridian_types::{Hlc, Millis, Mutation, broken};
use parking_lot::MutexGuard;

use super::overwritten::StoredGroup;
use super::{ChangeSource, Derived, Writer};
use crate::cache::ChangedRow;
use crate::due::needs::{Filed, written};
use crate::due::schedule;
use crate::engine::spill::Spill;
use crate::error::StoreError;
use crate::format::due::Slot;
use crate::format::records;
use crate::mint::hlc::HlcBounds;
use crate::mint::receipts::Receipt;
use crate::replica_state::VnodeState;
use crate::tables::indexes::IndexedRow;
use crate::tables::masks::Cleared;
use crate::tables::table::{Place, Table};
use crate::vnode::clock_history::Past;
use crate::vnode::locks::Vnode;

/// A write that spills pieces of this size takes so long that its thread gives up its other tasks.
const SLOW_PIECE_BYTES: usize = 16 << 10;

/// Rows and their new dots, which are stored in one WAL batch or not at all.
pub(crate) struct Group<'a> {
    /// The encoded rows.
    pub(crate) batch: WriteBatch,
    pub(crate) dots: &'a DotSet,
    pub(crate) clock: NewClock,
    /// The highest timestamp in the rows.
    pub(crate) top: Hlc,
    pub(crate) bounds: HlcBounds,
}

/// The vnode's clock after a group.
pub(crate) enum NewClock {
    /// The present clock and one more dot. This spares a blind write a copy of the clock.
    With(Dot),
    Whole(VnodeClock),
}

pub(crate) struct VnodeGuard<'a> {
    writer: &'a Writer,
    vnode: MutexGuard<'a, Vnode>,
    /// Goes into the WAL batch of the next group, so that no crash separates them.
    pub(crate) receipt: Option<Receipt>,
}

impl std::ops::Deref for VnodeGuard<'_> {
    type Target = Vnode;

    fn deref(&self) -> &Vnode {
        &self.vnode
    }
}

impl std::ops::DerefMut for VnodeGuard<'_> {
    fn deref_mut(&mut self) -> &mut Vnode {
        &mut self.vnode
    }
}

impl<'a> VnodeGuard<'a> {
    /// Fails if the store is closed. Otherwise closing it waits for this guard.
    pub(crate) fn new(
        writer: &'a Writer,
        vnode: MutexGuard<'a, Vnode>,
    ) -> Result<Self, StoreError> {
        writer.engine.check_open().map(|()| Self { writer, vnode, receipt: None })
    }

    pub(super) const fn writer(&self) -> &'a Writer {
        self.writer
    }

    /// Lets waiting threads take the lock, and takes it again.
    pub(crate) fn yield_lock(&mut self) -> Result<(), StoreError> {
        MutexGuard::bump(&mut self.vnode);
        self.writer.engine.check_open()
    }

    /// A copy of the clock with one more dot.
    pub(crate) fn clock_with(&self, dot: Dot) -> VnodeClock {
        let mut clock = VnodeClock::clone(self.clock());
        clock.insert(dot);
        clock
    }

    /// Adds a whole row to the batch of a group. `is_stored` names the values that it had before.
    pub(crate) fn put_row(
        &mut self,
        batch: &mut WriteBatch,
        (place, row): (&Place, &Row),
        (before, is_stored): (&Filed, &dyn Fn(&Entry) -> bool),
    ) -> Result<(), StoreError> {
        place.table.put(batch, &place.key, row);
        self.derive(batch, (place, row), (before, is_stored))
    }

    /// Adds a row that a batch stores to the due index and the secondary indexes.
    pub(super) fn derive(
        &mut self,
        batch: &mut WriteBatch,
        (place, row): (&Place, &Row),
        (before, is_stored): (&Filed, &dyn Fn(&Entry) -> bool),
    ) -> Result<(), StoreError> {
        self.file_row(batch, (&place.table, &place.key), row, before)?;
        let values = IndexedRow::new(&place.key, row.entries()).except(is_stored);
        self.index_values(batch, &place.table, values)
    }

    /// Stores a changed row's entries in the due index no later than `batch`.
    pub(crate) fn file_row(
        &mut self,
        batch: &mut WriteBatch,
        (table, stored): (&Table, &[u8]),
        row: &Row,
        before: &Filed,
    ) -> Result<(), StoreError> {
        let due = self.writer.due();
        let mut slots = due.slots(table, stored, row, before);
        // A rebuild can bring back a row whose clear has been swept.
        if table.is_typed() && self.may_have_orphans() {
            let (mut cleared, stored) = (Cleared::new(|_| true), Bytes::copy_from_slice(stored));
            let is_read = cleared.go_to(table, &stored, &self.writer.db.snapshot()).is_ok();
            if !is_read || row.entries().iter().any(|entry| cleared.hides(entry)) {
                slots.push(Slot::Waiting);
            }
        }
        // A row that had a deadline was counted then. A blind write knows only the recent entries.
        let is_new = |slot: &Slot| {
            !matches!(slot, Slot::Counter(_) | Slot::History(_))
                && !due.has_recent((table.def.id, stored), *slot)
        };
        if !before.has_deadline() && slots.iter().any(is_new) {
            due.added.fetch_add(1, Ordering::Relaxed);
        }
        // All writes to a busy key share an entry.
        slots.retain(|it| {
            !(matches!(it, Slot::History(_)) && due.has_recent((table.def.id, stored), *it))
        });
        if before.has_context && row.context().is_empty() {
            due.delete_context(batch, table.def.id, stored);
        }
        self.file_slots(batch, (table, stored), &slots, written(row))
    }

    /// Stores entries of the due index no later than `batch`. `written` dates the row.
    pub(crate) fn file_slots(
        &mut self,
        batch: &mut WriteBatch,
        (table, stored): (&Table, &[u8]),
        slots: &[Slot],
        written: Option<Millis>,
    ) -> Result<(), StoreError> {
        let due = self.writer.due();
        for slot in slots {
            schedule(&mut self.vnode, *slot, written);
            let put = |batch: &mut WriteBatch| due.put(batch, (table.def.id, stored), *slot);
            if slot.section().is_by_row() {
                // The same batch may have deleted this entry, and must then have the last word.
                put(batch);
            } else {
                let write_ahead = &|piece| self.write_ahead(table, piece);
                Spill { batch: &mut *batch, write_ahead }.add(stored.len(), put)?;
            }
        }
        Ok(())
    }

    /// Stores the entries of the table's secondary indexes no later than `batch`.
    #[inline]
    pub(super) fn index_values(
        &self,
        batch: &mut WriteBatch,
        table: &Table,
        values: IndexedRow<'_>,
    ) -> Result<(), StoreError> {
        if !table.indexes.has_any() {
            return Ok(());
        }
        let write_ahead = &|piece| self.write_ahead(table, piece);
        table.indexes.add(&mut Spill { batch, write_ahead }, values, self.clock())
    }

    /// Stores the writes that a row has discarded no later than `batch`.
    pub(crate) fn keep_discarded(
        &self,
        batch: &mut WriteBatch,
        place: &Place,
        lost: Vec<Discard>,
    ) -> Result<(), StoreError> {
        let write_ahead = &|piece| self.write_ahead(&place.table, piece);
        self.writer.conflicts().keep(&mut Spill { batch, write_ahead }, place, lost)
    }

    fn write_ahead(&self, table: &Table, piece: WriteBatch) -> Result<(), StoreError> {
        if piece.bytes() < SLOW_PIECE_BYTES {
            return self.write_unseen(piece);
        }
        let mut written = Ok(());
        table.vnodes.blocking(&mut || written = self.writer.db.write_ref(&piece).map(drop));
        Ok(written?)
    }

    /// Does what [`Self::write_group`] would for orphans that go into an SSTable instead.
    pub(crate) fn note_ingested(&mut self, rows: &[&(Place, &Row)]) -> Result<(), StoreError> {
        let (mut bounds, mut followed) = (HlcBounds::default(), Hlc::ZERO);
        let mut batch = WriteBatch::new();
        for (place, row) in rows {
            self.file_row(&mut batch, (&place.table, &place.key), row, &Filed::default())?;
            self.writer.report_change(place, ChangeSource::Repair);
            for stamp in row.entries().iter().map(|entry| entry.stamp) {
                if stamp > followed {
                    let more = self.writer.minter.hlc().follow(stamp);
                    followed = if more.is_ahead() { followed } else { stamp };
                    bounds = bounds.max(more);
                    self.raise(stamp);
                }
            }
        }
        self.write_batch(batch, bounds, None).map(drop)
    }

    /// Writes a group: every local write, replica write and repaired row ends here.
    ///
    /// 1. The rows, their dots and the HLC's bounds go into one WAL batch.
    /// 2. The indexes and caches follow the rows. Nothing can fail from here on.
    /// 3. The clock gets the dots, which wakes sessions, and the watchers of the rows are woken.
    ///
    /// A panic in the second step is passed on only after the third, or the dots would be reused.
    pub(crate) fn write_group<'r>(
        &mut self,
        group: Group<'_>,
        rows: impl Iterator<Item = ChangedRow<'r>> + Clone,
        source: ChangeSource,
    ) -> Result<Commit, StoreError> {
        let Group { mut batch, dots, clock, top, bounds } = group;
        let (has_dots, is_whole) = (!dots.is_empty(), self.is_clock_due());
        self.assert_advances(dots, &clock);
        match &clock {
            _ if !has_dots => {}
            _ if !is_whole => self.add_dots(&mut batch, dots),
            NewClock::With(dot) => self.put_clock(&mut batch, &self.clock_with(*dot)),
            NewClock::Whole(clock) => self.put_clock(&mut batch, clock),
        }
        let first = rows.clone().next().filter(|_| has_dots);
        let past = first.and_then(|row| self.keep_clock(&mut batch, Some(&*row.place.table)));
        if let Some(receipt) = self.receipt.take() {
            receipt.add_to(&mut batch);
        }
        let before = self.overwritten.is_observing().then(|| self.writer.db.snapshot());
        let commit = self.write_batch(batch, bounds, None)?;
        let derived = &self.writer.derived;
        let followed = catch_unwind(AssertUnwindSafe(|| {
            if let Some(before) = before {
                let stored = StoredGroup { recent: &derived.recent, before, top, source };
                stored.note_expiries(self, rows.clone().collect());
            }
            rows.clone().for_each(|row| self.index_row(row, source));
            derived.caches.update_caches(&mut self.vnode, rows.clone());
        }));
        self.raise(top);
        if has_dots {
            self.clock_stored(is_whole);
            match clock {
                NewClock::With(dot) => self.insert(dot),
                NewClock::Whole(clock) => self.replace(clock),
            }
            self.past.changed(past);
        }
        let names = rows.map(|row| (row.place.table.def.name.table(), &row.place.key[..]));
        self.feed.rows_changed(self.id().1, names);
        if let Err(panic) = followed {
            derived.caches.invalidate_vnode(&mut self.vnode);
            self.overwritten.withdraw_all();
            resume_unwind(panic);
        }
        Ok(commit)
    }

    /// A dot that is stored twice hides a write from the replicas that have its first use, and a
    /// clock that shrinks or lacks a stored dot makes joins revive or drop values.
    fn assert_advances(&self, dots: &DotSet, clock: &NewClock) {
        let present = self.clock();
        match clock {
            NewClock::With(dot) => {
                assert!(!present.contains(*dot), "dot {dot} is stored twice");
                assert!(
                    dots.contains(*dot) && dots.len() == 1,
                    "a group has other dots than {dot}"
                );
            }
            NewClock::Whole(_) if dots.is_empty() => {}
            NewClock::Whole(clock) => {
                assert!(present.is_covered_by(clock), "a group would shrink the clock");
                assert!(dots.is_subset(clock.dots()), "a group's clock lacks its dots");
                assert!(dots.intersection(present.dots()).is_empty(), "a dot is stored twice");
            }
        }
    }

    /// Stores a receipt that no group has taken, because the rows were here already.
    pub(crate) fn store_receipt(&mut self) -> Result<(), StoreError> {
        let Some(receipt) = self.receipt.take() else { return Ok(()) };
        let mut batch = WriteBatch::new();
        receipt.add_to(&mut batch);
        self.write(batch)
    }

    fn index_row(&mut self, row: ChangedRow<'_>, source: ChangeSource) {
        let Derived { recent, caches, hot_keys, .. } = &self.writer.derived;
        let (place, table) = (row.place, row.place.table.def.id);
        recent.applied(self.id(), row.dots, table, &place.key);
        place.table.set_aside.release(&place.key);
        if place.table.is_typed() {
            caches.dead_ranges().row_written(place.vnode, table, &place.key);
        }
        if row.is_modified {
            self.watches.invalidate(&place.table.def.name, place.token);
        }
        self.writer.report_change(place, source);
        if source == ChangeSource::Write && self.load.wrote(row.value_bytes) {
            hot_keys.note(place);
        }
    }

    /// Replaces a row without a new dot. The caller drops the caches if its visible elements change.
    pub(crate) fn replace_row(
        &mut self,
        (table, key): (&Table, &[u8]),
        row: &Row,
    ) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        self.file_row(&mut batch, (table, key), row, &Filed::default())?;
        // It may be masked by a clear that has been swept.
        self.file_slots(&mut batch, (table, key), &[Slot::Waiting], None)?;
        self.replace_rows(batch, table, &[(key, row)])
    }

    /// Writes `batch` with rows that change without a new dot. It must have their due entries.
    pub(crate) fn replace_rows(
        &mut self,
        mut batch: WriteBatch,
        table: &Table,
        rows: &[(&[u8], &Row)],
    ) -> Result<(), StoreError> {
        for (key, row) in rows {
            table.set_aside.contain(key, || {
                table.put(&mut batch, key, row);
                self.index_values(&mut batch, table, IndexedRow::new(key, row.entries()))
            })?;
        }
        self.write(batch)
    }

    /// Records which dots every replica had when `batch` collected tombstones. If the batch fails, the
    /// record stays in memory, which at worst causes a needless full sync.
    pub(crate) fn note_agreed(&mut self, batch: &mut WriteBatch, had: &VnodeClock) {
        if !had.is_covered_by(self.gc.agreed()) {
            let ((keyspace, id), mut agreed) = (self.id(), self.gc.agreed().clone());
            agreed.join(had);
            batch.put(self.records(), records::agreed_key(keyspace, id), agreed.to_bytes());
            self.gc.set_agreed(agreed);
        }
    }

    /// Adds a dot that will never have a delta to the clock.
    pub(crate) fn skip_dot(&mut self, dot: Dot) -> Result<(), StoreError> {
        if !self.clock().contains(dot) {
            let mut batch = WriteBatch::new();
            self.add_dots(&mut batch, &DotSet::from_iter([dot]));
            let past = self.keep_clock(&mut batch, None);
            self.write(batch)?;
            self.past.changed(past);
            self.clock_stored(false);
            self.insert(dot);
        }
        Ok(())
    }

    /// Writes `batch` together with a clock that includes the present one, and any new replica state.
    pub(crate) fn join_clock(
        &mut self,
        mut batch: WriteBatch,
        clock: VnodeClock,
        state: Option<VnodeState>,
    ) -> Result<(), StoreError> {
        assert!(self.clock().is_covered_by(&clock), "a join would shrink the clock");
        let new = clock.beyond(self.clock());
        self.writer.retired.refuse_fenced(self, &new)?;
        let mut past = None;
        if !new.is_empty() {
            self.add_dots(&mut batch, &new);
            past = self.keep_clock(&mut batch, None);
        }
        if state.is_some() || !batch.is_empty() {
            self.write_batch(batch, HlcBounds::default(), state)?;
        }
        if !new.is_empty() {
            self.past.changed(past);
            self.passing.interferences += 1;
            self.watches.note_gap();
            self.overwritten.withdraw_all();
            self.replace(clock);
            self.feed.vnode_changed(self.id().1);
        }
        Ok(())
    }

    /// Writes a batch that readers of the vnode must wait for.
    pub(crate) fn write(&mut self, batch: WriteBatch) -> Result<(), StoreError> {
        self.write_batch(batch, HlcBounds::default(), None).map(drop)
    }

    /// As [`Self::write`], with a new replica state.
    pub(crate) fn write_with_state(
        &mut self,
        batch: WriteBatch,
        state: VnodeState,
    ) -> Result<(), StoreError> {
        self.write_batch(batch, HlcBounds::default(), Some(state)).map(drop)
    }

    /// Writes a batch that no reader sees, such as a fence or the deletes of a vnode that has left.
    pub(crate) fn write_unseen(&self, batch: WriteBatch) -> Result<(), StoreError> {
        self.writer.write(batch, HlcBounds::default()).map(drop)
    }

    /// Writes the replica states of several vnodes in one batch.
    pub(crate) fn write_states(states: Vec<(&mut Self, VnodeState)>) -> Result<(), StoreError> {
        let Some((first, _)) = states.first() else { return Ok(()) };
        let mut batch = WriteBatch::new();
        states.iter().for_each(|(vnode, state)| vnode.put_state(&mut batch, state));
        let commit = first.writer.write(batch, HlcBounds::default())?;
        states.into_iter().for_each(|(vnode, state)| vnode.state_written(commit, state));
        Ok(())
    }

    fn write_batch(
        &mut self,
        mut batch: WriteBatch,
        bounds: HlcBounds,
        state: Option<VnodeState>,
    ) -> Result<Commit, StoreError> {
        // A start would take a clock without a state record for that of a healthy replica.
        if state.is_none() && !self.is_unrecorded() {
            return self.writer.write(batch, bounds).inspect(|commit| self.written(*commit));
        }
        let state = state.unwrap_or_else(|| self.state().into_owned());
        self.put_state(&mut batch, &state);
        self.writer.write(batch, bounds).inspect(|commit| self.state_written(*commit, state))
    }

    fn state_written(&mut self, commit: Commit, state: VnodeState) {
        if state.kind.is_unproven() {
            self.gc.forget_sweeps();
        }
        if self.may_have_orphans() {
            self.past.clear();
        }
        self.written(commit);
        self.recorded(state);
    }

    fn records(&self) -> &Tree {
        self.writer.engine.records()
    }

    fn put_state(&self, batch: &mut WriteBatch, state: &VnodeState) {
        batch.put(self.records(), records::state_key(self.id().0, self.id().1), state.to_bytes());
        if self.may_have_orphans() {
            self.past.delete(batch, self.records());
        }
    }

    /// Adds the present clock to the batch that changes it, if the vnode's history needs it.
    fn keep_clock(&self, batch: &mut WriteBatch, written: Option<&Table>) -> Option<Past> {
        let now = || self.writer.db.visible_seqno();
        let memtable_start = written.map_or(0, |table| table.memtable.of(&table.tree, now));
        let is_due = self.past.is_due(memtable_start, self.writer.derived.clocks_apart);
        (is_due && !self.may_have_orphans() && !self.clock().is_empty())
            .then(|| self.past.keep(batch, self.records(), self.clock(), now()))
    }

    fn put_clock(&self, batch: &mut WriteBatch, clock: &VnodeClock) {
        batch.put(self.records(), records::clock_key(self.id().0, self.id().1), clock.to_bytes());
    }

    fn add_dots(&self, batch: &mut WriteBatch, dots: &DotSet) {
        batch.merge(self.records(), records::clock_key(self.id().0, self.id().1), dots.to_bytes());
    }
}

/// Refuses a write that would be shown beside the old values which its prerequisite removes.
pub(crate) fn refuse_premature(vnode: &Vnode, context: &Context) -> Result<(), StoreError> {
    let unmet = context.prerequisite().filter(|dot| !vnode.clock().contains(*dot));
    let Some(dot) = unmet else { return Ok(()) };
    let (keyspace, vnode) = vnode.id();
    Err(StoreError::BehindPull { keyspace, vnode, dot })
}

/// Refuses a write to a row that a running full sync has passed, if its peer had seen the write.
pub(crate) fn refuse_behind_pull(
    vnode: &Vnode,
    place: &Place,
    dot: Dot,
    by: Option<u64>,
) -> Result<(), StoreError> {
    let is_refused = vnode.passing.refuses(place.table.def.id, &place.key, dot, by);
    if is_refused && !broken(Mutation::ForgetWhatPullPassed) {
        let (keyspace, vnode) = vnode.id();
        return Err(StoreError::BehindPull { keyspace, vnode, dot });
    }
    Ok(())
}
