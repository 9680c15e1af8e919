//! Groups: the deltas of one transaction, which are stored in one WAL batch or not at all.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use meridian_crdt::typed::may_lose_boundary;
use meridian_crdt::{Delta, DotSet, Row, VnodeClock};
use meridian_lsm::{Commit, WriteBatch};
use meridian_types::{Hlc, Millis, RowKey, TableId, WriteId};

use super::observer::ChangeSource;
use super::write::{Applied, refuse_behind_pull};
use crate::error::StoreError;
use crate::format::key::{self, StoredKey};
use crate::recovery::orphans::put_stored;
use crate::store::{Inner, Store};
use crate::tables::hlc::Carried;
use crate::tables::view::Place;
use crate::vnode::locks::Vnode;

/// The approximate bytes of a batch for each row, besides its key and values.
const ROW_OVERHEAD: usize = 128;

/// A row that a group changes.
pub(crate) struct StagedRow {
    pub(crate) place: Place,
    /// The stored row. It is kept only while the vnode has collection caches to update.
    pub(crate) before: Option<Row>,
    pub(crate) after: Row,
    dots: DotSet,
    value_bytes: usize,
}

impl StagedRow {
    /// The new row without orphaned entries, given the clock from before the group.
    pub(crate) fn proven_after(&self, clock: &VnodeClock) -> Row {
        let entries = self.after.entries().iter();
        let proven = entries.filter(|it| clock.contains(it.dot) || self.dots.contains(it.dot));
        Row::new(proven.cloned(), self.after.context().clone())
    }
}

/// The rows of a group before they are stored. The vnode must stay locked until then.
pub(crate) struct StagedGroup {
    /// In storage order, so each head row precedes the rows that it masks.
    rows: BTreeMap<(TableId, StoredKey), Box<StagedRow>>,
    dots: DotSet,
    top: Hlc,
    bytes: usize,
    /// Whether every node can decode a row that has write contexts.
    keeps_lineages: bool,
}

impl StagedGroup {
    pub(crate) fn new(store: &Inner) -> Self {
        let (rows, dots, keeps_lineages) =
            (BTreeMap::new(), DotSet::default(), store.all_upgraded());
        Self { rows, dots, top: Hlc::ZERO, bytes: 0, keeps_lineages }
    }

    /// Adds a delta whose dot the vnode's clock lacks. `stored` is the row, if the caller has
    /// already read it under the same lock.
    pub(crate) fn add(
        &mut self,
        vnode: &Vnode,
        place: Place,
        delta: Delta,
        stored: Option<Row>,
    ) -> Result<(), StoreError> {
        let value_bytes = delta.entry.value.as_ref().map_or(0, Bytes::len);
        self.bytes += ROW_OVERHEAD + place.key.len() + value_bytes;
        let row = match self.rows.entry((place.table.def.id, key::copy(&place.key))) {
            Entry::Occupied(row) => row.into_mut(),
            Entry::Vacant(free) => {
                let after = stored.map_or_else(|| place.table.row_now(&place.key), Ok)?;
                let has_caches = !vnode.tallies.is_empty() || vnode.has_orders;
                let (before, dots) = (has_caches.then(|| after.clone()), DotSet::default());
                free.insert(Box::new(StagedRow { place, before, after, dots, value_bytes: 0 }))
            }
        };
        self.dots.insert(delta.entry.dot);
        self.top = self.top.max(delta.entry.stamp);
        row.dots.insert(delta.entry.dot);
        row.value_bytes += value_bytes;
        match self.keeps_lineages {
            true => row.after.apply_keeping_lineage(row.place.table.policy(), delta),
            false => row.after.apply(row.place.table.policy(), delta),
        }
        Ok(())
    }
}

impl Store {
    /// Applies the deltas that another replica minted in one transaction, in one WAL batch. Deltas
    /// with known dots are skipped. All rows must lie in one vnode.
    ///
    /// # Errors
    /// Nothing was changed, unless an error of the storage engine says otherwise.
    pub fn apply_group(
        &self,
        group: &[(RowKey, Delta)],
        write_id: Option<WriteId>,
        now: Millis,
    ) -> Result<Applied, StoreError> {
        let inner = &*self.inner;
        let mut applied = Applied { new: false, commit: Commit::default() };
        let Some((first, _)) = group.first() else { return Ok(applied) };
        let (mut live, mut dropped) = (Vec::with_capacity(group.len()), Vec::new());
        for (row, delta) in group {
            if row.keyspace != first.keyspace {
                let (table, given, actual) = (row.table, first.keyspace, row.keyspace);
                return Err(StoreError::WrongKeyspace { table, given, actual });
            }
            if row.vnode != first.vnode {
                return Err(StoreError::WrongVnode { given: first.vnode, actual: row.vnode });
            }
            match inner.locate_left(row)? {
                Some(place) if group.len() == 1 && !place.table.is_typed() => {
                    return self.apply(row, delta, write_id, now);
                }
                Some(place) => live.push((place, delta)),
                None => dropped.push((row, delta.entry.dot)),
            }
        }
        if let Some((place, _)) = live.first() {
            let (table, token) = (place.table.clone(), place.token);
            let mut vnode = table.vnodes.lock(first.vnode);
            inner.check_open()?;
            table.vnodes.check_here(first.vnode)?;
            applied = inner.apply_locked(&mut vnode, live, now)?;
            // The dots may have arrived earlier through a pull, which carries no write ID.
            if let Some(id) = write_id {
                inner.write_ids.note_group((id, table.def.id, token), group, None, now);
            }
        }
        for (row, dot) in dropped {
            let Applied { new, commit } = inner.know(row, dot)?;
            applied = Applied { new: new || applied.new, commit };
        }
        Ok(applied)
    }
}

impl Inner {
    pub(super) fn apply_locked(
        &self,
        vnode: &mut Vnode,
        deltas: Vec<(Place, &Delta)>,
        now: Millis,
    ) -> Result<Applied, StoreError> {
        let (keyspace, id) = vnode.id();
        for (place, delta) in &deltas {
            if !vnode.clock().contains(delta.entry.dot) {
                let arrives_too = |key: &[u8]| deltas.iter().any(|(it, _)| *it.key == *key);
                let arriving = std::slice::from_ref(&delta.entry);
                let missing = self.missing_boundaries((place, vnode), arriving, arrives_too)?;
                self.store_boundaries(vnode, &missing)?;
            }
        }
        let (mut staged, mut carried) = (StagedGroup::new(self), Carried::default());
        let (mut own, mut thinned) = (Vec::new(), Vec::new());
        for (place, delta) in deltas {
            let dot = delta.entry.dot;
            if vnode.clock().contains(dot) || staged.dots.contains(dot) {
                if !staged.dots.contains(dot) && !self.has_applied(vnode, dot)? {
                    return Err(StoreError::Void { keyspace, vnode: id, dot });
                }
                self.counters.duplicates.add();
                continue;
            }
            refuse_behind_pull(vnode, &place, dot, None)?;
            carried = carried.max(self.admit_stamp(&place, vnode, delta.entry.stamp, now)?);
            own.extend((dot.actor == self.actor).then_some(dot.counter));
            if place.table.is_typed() && may_lose_boundary(&delta.entry) {
                thinned.push(place.clone());
            }
            staged.add(vnode, place, delta.clone(), None)?;
        }
        if staged.dots.is_empty() {
            return Ok(Applied { new: false, commit: vnode.commit() });
        }
        self.refuse_fenced(vnode, &staged.dots)?;
        for place in thinned {
            self.stage_boundaries(vnode, &place, &mut staged, &mut carried)?;
        }
        let commit = self.store_group(vnode, staged, carried)?;
        for counter in own {
            self.reservations.remove((keyspace, id, counter));
        }
        Ok(Applied { new: true, commit })
    }

    /// Adds what [`Self::keep_boundaries`] mints for one row of the group.
    fn stage_boundaries(
        &self,
        vnode: &Vnode,
        place: &Place,
        staged: &mut StagedGroup,
        carried: &mut Carried,
    ) -> Result<(), StoreError> {
        let Some(row) = staged.rows.get(&(place.table.def.id, place.key.clone())) else {
            return Ok(());
        };
        let mut clock = VnodeClock::clone(vnode.clock());
        clock.join(&staged.dots.clone().into());
        let copies = self.keep_boundaries((place, vnode), &row.after, (&mut clock, carried))?;
        copies.into_iter().try_for_each(|copy| staged.add(vnode, place.clone(), copy, None))
    }

    /// Writes the rows and their dots in one batch, then updates the vnode's clock and caches.
    pub(crate) fn store_group(
        &self,
        vnode: &mut Vnode,
        group: StagedGroup,
        carried: Carried,
    ) -> Result<Commit, StoreError> {
        let StagedGroup { mut rows, dots, top, bytes, .. } = group;
        let mut clock = VnodeClock::clone(vnode.clock());
        let mut batch = WriteBatch::with_capacity(bytes);
        let dots = VnodeClock::from(dots);
        clock.join(&dots);
        for row in rows.values_mut() {
            let StagedRow { place, after, dots: new, .. } = &mut **row;
            self.record_checkpoints((&mut batch, vnode), (place, after), new)?;
            after.strip(&clock);
            vnode.forgetting.note(after);
            if place.table.may_clear(&place.key)? {
                vnode.forgetting.set_debris(true);
            }
            put_stored(&mut batch, &place.table.tree, &place.key, after);
        }
        let whole_clock = vnode.is_clock_due();
        self.store_dots(&mut batch, vnode.id(), dots.dots(), whole_clock.then_some(&clock));
        let commit = self.write_in(vnode, batch, carried)?;
        for row in rows.values() {
            let has_context = !row.after.context().is_empty();
            self.note_stored(vnode.id(), &row.place, &row.dots, Some(has_context));
            self.report_change(&row.place, ChangeSource::Write);
            self.counters.applied.add();
            vnode.watches.invalidate(row.place.table.def.id, row.place.token);
            if vnode.load.wrote(row.value_bytes) {
                self.note_key(&row.place);
            }
        }
        // This step needs the clock from before the group.
        self.update_caches(vnode, rows.values().map(|row| &**row));
        vnode.clock_stored(whole_clock);
        vnode.raise(top);
        vnode.replace(clock);
        vnode.remember(commit.seqno(), self.clocks_apart);
        Ok(commit)
    }
}
