//! Applies the deltas that other replicas minted.

use meridian_crdt::typed::may_lose_boundary;
use meridian_crdt::{Delta, Dot, DotSet, VnodeClock};
use meridian_lsm::{Commit, WriteBatch};
use meridian_types::{Millis, RowKey, WriteId};
use meridian_vfs::at_once;

use super::bulk_reader::{BulkReader, MIN_BULK_ROWS};
use super::read::RowReader;
use crate::engine::counters::Counters;
use crate::error::StoreError;
use crate::mint::Minter;
use crate::mint::hlc::HlcBounds;
use crate::node::LocalNode;
use crate::tables::Tables;
use crate::tables::table::Place;
use crate::vnode::locks::Vnode;
use crate::vnode::recent_dots::RecentDots;
use crate::vnode::retired::RetiredActors;
use crate::write::Writer;
use crate::write::boundaries::Boundaries;
use crate::write::group::{StagedGroup, store_delta};
use crate::write::guard::{VnodeGuard, refuse_behind_pull, refuse_premature};

/// An applied delta.
#[derive(Clone, Copy, Debug)]
pub struct Applied {
    /// Whether the replica did not have its dot yet.
    pub new: bool,
    /// What to wait for before it is acknowledged.
    pub commit: Commit,
}

/// Deduplicates, checks and stores replicated deltas.
pub(crate) struct ReplicaWrites<'a> {
    pub(crate) node: &'a LocalNode,
    pub(crate) tables: &'a Tables,
    pub(crate) minter: &'a Minter,
    pub(crate) writer: &'a Writer,
    pub(crate) recent: &'a RecentDots,
    pub(crate) retired: &'a RetiredActors,
    pub(crate) counters: &'a Counters,
    pub(crate) boundaries: Boundaries<'a>,
    pub(crate) reader: RowReader<'a>,
}

impl ReplicaWrites<'_> {
    pub(crate) fn apply(
        &self,
        row: &RowKey,
        delta: &Delta,
        write_id: Option<WriteId>,
        now: Millis,
    ) -> Result<Applied, StoreError> {
        if let Some(applied) = self.apply_at_once(row, delta, write_id, now) {
            return applied;
        }
        // Load the row first, so that other users of the vnode do not wait for the disk.
        self.reader.read_with_commit(row)?;
        self.apply_to(self.tables.locate_unless_dropped(row)?, row, delta, write_id, now)
    }

    pub(crate) fn apply_at_once(
        &self,
        row: &RowKey,
        delta: &Delta,
        write_id: Option<WriteId>,
        now: Millis,
    ) -> Option<Result<Applied, StoreError>> {
        let place = self.tables.locate_unless_dropped(row);
        let is_typed = matches!(&place, Ok(Some(place)) if place.table.is_typed());
        let apply = || self.apply_to(place?, row, delta, write_id, now);
        if is_typed { Some(apply()) } else { at_once(apply) }
    }

    /// `place` is `None` if the row's table was dropped.
    fn apply_to(
        &self,
        place: Option<Place>,
        row: &RowKey,
        delta: &Delta,
        write_id: Option<WriteId>,
        now: Millis,
    ) -> Result<Applied, StoreError> {
        let dot = delta.entry.dot;
        let Some(place) = place else { return self.apply_to_dropped(row, dot) };
        let mut vnode = self.writer.lock_owned(&place.table.vnodes, place.vnode)?;
        let new = self.is_new(&vnode, &place, delta)?;
        let is_known = |id| self.minter.recall((id, row.table, place.token), now).is_some();
        let write_id = write_id.filter(|id| new || !is_known(*id));
        vnode.receipt = self.minter.row_receipt(write_id, (&place, delta), now);
        if new {
            if !vnode.closings.is_open() {
                self.retired.refuse_fenced(&vnode, &DotSet::from_iter([dot]))?;
            }
            let bounds = self.minter.admit_stamp(&place, &vnode, delta.entry.stamp, now)?;
            let involves_boundaries = place.table.is_typed()
                && (may_lose_boundary(&delta.entry) || place.table.may_clear(&place.key)?);
            if involves_boundaries {
                self.apply_locked(&mut vnode, vec![(place.clone(), delta)], now)?;
            } else {
                store_delta(&mut vnode, &place, delta, None, bounds)?;
            }
        }
        // A known dot may have come through a pull, which has no write ID and ends no reservation.
        self.minter.release(vnode.id(), dot);
        vnode.store_receipt()?;
        // On a typed table the delta is a command's whole group.
        match write_id.filter(|_| place.table.is_typed()) {
            Some(id) => {
                let (name, group) = ((id, row.table, place.token), [(row.clone(), delta.clone())]);
                self.minter.write_ids().note_group(name, &group, None, now);
            }
            None => self.minter.remember(write_id, &place, delta, now),
        }
        Ok(Applied { new, commit: vnode.commit() })
    }

    /// Returns false for a duplicate. Refuses a dot that is void or premature, or that a full sync has passed.
    fn is_new(&self, vnode: &Vnode, place: &Place, delta: &Delta) -> Result<bool, StoreError> {
        let dot = delta.entry.dot;
        if !vnode.clock().contains(dot) {
            refuse_premature(vnode, &delta.context)?;
            return refuse_behind_pull(vnode, place, dot, None).map(|()| true);
        }
        if !self.retired.has_applied(vnode, dot)? {
            return Err(StoreError::Void { keyspace: vnode.id().0, vnode: place.vnode, dot });
        }
        self.counters.duplicates.add();
        Ok(false)
    }

    pub(crate) fn apply_group(
        &self,
        group: &[(RowKey, Delta)],
        write_id: Option<WriteId>,
        now: Millis,
    ) -> Result<Applied, StoreError> {
        if let [(row, delta)] = group {
            return self.apply(row, delta, write_id, now);
        }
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
            match self.tables.locate_unless_dropped(row)? {
                Some(place) => live.push((place, delta)),
                None => dropped.push((row, delta.entry.dot)),
            }
        }
        if let Some((place, delta)) = live.first() {
            let (table, token) = (place.table.clone(), place.token);
            let mut vnode = self.writer.lock_owned(&table.vnodes, first.vnode)?;
            vnode.receipt = self.minter.row_receipt(write_id, (place, delta), now);
            applied = self.apply_locked(&mut vnode, live, now)?;
            // The dots may have arrived earlier through a pull, which carries no write ID.
            vnode.store_receipt()?;
            if let Some(id) = write_id {
                self.minter.write_ids().note_group((id, table.def.id, token), group, None, now);
            }
        }
        for (row, dot) in dropped {
            let Applied { new, commit } = self.apply_to_dropped(row, dot)?;
            applied = Applied { new: new || applied.new, commit };
        }
        Ok(applied)
    }

    fn apply_locked(
        &self,
        vnode: &mut VnodeGuard<'_>,
        deltas: Vec<(Place, &Delta)>,
        now: Millis,
    ) -> Result<Applied, StoreError> {
        for (place, delta) in &deltas {
            if !vnode.clock().contains(delta.entry.dot) {
                let arrives_too = |key: &[u8]| deltas.iter().any(|(it, _)| *it.key == *key);
                let arriving = std::slice::from_ref(&delta.entry);
                let missing =
                    self.boundaries.missing_boundaries((place, vnode), arriving, arrives_too)?;
                self.boundaries.store_boundaries(vnode, &missing)?;
            }
        }
        let (mut staged, mut bounds) = (StagedGroup::default(), HlcBounds::default());
        let (mut own, mut thinned) = (Vec::new(), Vec::new());
        // Many values that replace nothing come from a restore or an import.
        let is_bulk =
            deltas.len() >= MIN_BULK_ROWS && deltas.iter().all(|it| it.1.context.is_empty());
        let bulk =
            is_bulk.then(|| BulkReader::new(self.reader.engine, deltas.iter().map(|it| &it.0)));
        for (place, delta) in deltas {
            let dot = delta.entry.dot;
            if staged.dots().contains(dot) {
                self.counters.duplicates.add();
                continue;
            }
            if !self.is_new(vnode, &place, delta)? {
                continue;
            }
            bounds = bounds.max(self.minter.admit_stamp(&place, vnode, delta.entry.stamp, now)?);
            own.extend((dot.actor == self.node.actor()).then_some(dot));
            if place.table.is_typed() && may_lose_boundary(&delta.entry) {
                thinned.push(place.clone());
            }
            let stored = bulk.as_ref().map_or(Ok(None), |reader| reader.row_to_stage(&place))?;
            staged.add(place, delta.clone(), stored);
        }
        if staged.dots().is_empty() {
            return Ok(Applied { new: false, commit: vnode.commit() });
        }
        self.retired.refuse_fenced(vnode, staged.dots())?;
        for place in thinned {
            self.stage_boundaries(vnode, &place, &mut staged, &mut bounds)?;
        }
        let commit = staged.store(vnode, bounds)?;
        own.into_iter().for_each(|dot| self.minter.release(vnode.id(), dot));
        Ok(Applied { new: true, commit })
    }

    /// Adds the boundaries that one row of the group would erase.
    fn stage_boundaries(
        &self,
        vnode: &VnodeGuard<'_>,
        place: &Place,
        staged: &mut StagedGroup,
        bounds: &mut HlcBounds,
    ) -> Result<(), StoreError> {
        let Some(row) = staged.row(place)? else {
            return Ok(());
        };
        let mut clock = VnodeClock::clone(vnode.clock());
        clock.join(&staged.dots().clone().into());
        let copies = self.boundaries.keep_boundaries((place, vnode), &row, (&mut clock, bounds))?;
        copies.into_iter().for_each(|copy| staged.add(place.clone(), copy, None));
        Ok(())
    }

    /// Records only the dot of a write to a dropped table, so that the clock has no gap.
    fn apply_to_dropped(&self, row: &RowKey, dot: Dot) -> Result<Applied, StoreError> {
        let vnodes = self.tables.vnodes_with(row.keyspace, &[row.vnode])?;
        let mut vnode = self.writer.lock_owned(&vnodes, row.vnode)?;
        let new = !vnode.clock().contains(dot);
        if new {
            let clock = vnode.clock_with(dot);
            vnode.join_clock(WriteBatch::new(), clock, None)?;
            // The key may be watched since before a truncation.
            vnode.watches.clear();
            // A pull of this dot then needs no scan.
            self.recent.applied(vnode.id(), &[dot].into_iter().collect(), row.table, &[]);
        }
        Ok(Applied { new, commit: vnode.commit() })
    }
}
