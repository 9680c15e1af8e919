//! Mints the copies of counters that [`Boundary`] asks for when another replica's write arrives.
//!
//! An arriving increment can erase a boundary, which is then copied from the row that it replaces.
//! An arriving head row can need one that increments have erased, which is then restored from the
//! counter history. Either is stored no later than that write. Anti-entropy delivers it.

use bytes::Bytes;
use meridian_crdt::typed::{Boundary, Checkpoint, Kind, Mask, Subkey, observed_by};
use meridian_crdt::{Delta, Dot, DotSet, Entry, Row, VnodeClock};
use meridian_lsm::WriteBatch;
use meridian_types::{KeyspaceId, VnodeId};

use super::counter_history::{RowCheckpoints, Trimmed};
use super::operations::Cleared;
use crate::error::StoreError;
use crate::format::key::StoredKey;
use crate::rows::group::StagedGroup;
use crate::store::{Inner, Store};
use crate::tables::hlc::Carried;
use crate::tables::view::Place;
use crate::vnode::locks::Vnode;

/// The most restored boundaries in one WAL batch.
const RESTORED_TOGETHER: usize = 1_000;

impl Store {
    /// Starts recording the history of counters in keyspaces that span datacenters. Only
    /// [`Self::reclaim`] frees it.
    pub fn record_counter_history(&self) {
        self.inner.counter_history.enable();
    }

    /// The number of checkpoints in a vnode's counter history.
    ///
    /// # Errors
    /// The history cannot be read.
    pub fn counter_checkpoints(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
    ) -> Result<u64, StoreError> {
        Ok(self.inner.trim_counter_history((keyspace, vnode), |_| false)?.kept)
    }
}

impl Inner {
    /// The deltas to apply to `after`, which is about to replace the stored row. Their dots are
    /// added to `clock`, and their timestamps to `carried`.
    pub(crate) fn keep_boundaries(
        &self,
        (place, vnode): (&Place, &Vnode),
        after: &Row,
        (clock, carried): (&mut VnodeClock, &mut Carried),
    ) -> Result<Vec<Delta>, StoreError> {
        let (table, stored) = (&*place.table, Bytes::copy_from_slice(&place.key));
        let Some(subkey) = table.subkey(&stored)?.filter(Subkey::is_cell) else {
            return Ok(Vec::new());
        };
        let (mut cleared, snapshot) = (Cleared::new(|_| true), self.db.snapshot());
        cleared.go_to(table, &stored, &snapshot)?;
        let head = table.row_at(&stored[..stored.len() - subkey.to_bytes().len()], &snapshot)?;
        let mask = cleared.mask();
        let is_observed = !head.entries().is_empty() || !mask.is_empty();
        if !is_observed || table.vnodes.admit(place.vnode, None).is_err() {
            return Ok(Vec::new());
        }
        let (before, now) = (table.row_at(&stored, &snapshot)?, self.stamps.last().millis());
        let unused = self.next_dot(vnode, clock)?;
        let lost = Boundary::lost((head.entries(), &mask, now), &subkey, (&before, after), unused)
            .map_err(|cause| table.corrupt(&stored, None, cause.to_string()))?;
        lost.iter().map(|it| self.mint_boundary(vnode, it, (&mut *clock, &mut *carried))).collect()
    }

    /// Whether a table's counters have a history. Within one datacenter, commands have one order.
    fn has_counter_history(&self, place: &Place) -> bool {
        place.table.is_typed()
            && self.counter_history.is_enabled()
            && self.view().multi_dc.contains(&place.table.def.keyspace)
    }

    /// Adds the checkpoints of a row's new entries to `batch`. A string needs none, because its
    /// `DEL` or `EXPIRE` always carries its totals.
    pub(crate) fn record_checkpoints(
        &self,
        (batch, vnode): (&mut WriteBatch, &mut Vnode),
        (place, row): (&Place, &Row),
        new: &DotSet,
    ) -> Result<(), StoreError> {
        if !self.has_counter_history(place) {
            return Ok(());
        }
        let entries = row.entries().iter().filter(|entry| new.contains(entry.dot));
        let mut checkpoints = entries.filter_map(Checkpoint::of).peekable();
        let is_in_collection =
            |it: Subkey| it.is_cell() && (it.field.is_some() || it.kind() != Some(Kind::Value));
        if checkpoints.peek().is_none()
            || !place.table.subkey(&place.key)?.is_some_and(is_in_collection)
        {
            return Ok(());
        }
        for checkpoint in checkpoints {
            self.counter_history.record(batch, place, &checkpoint);
            vnode.forgetting.set_debris(true);
        }
        Ok(())
    }

    /// The boundaries that the rows behind a head row need before it gets the `arriving` entries;
    /// nothing for any other row. Rows that arrive with it are left out: they bring their own.
    pub(crate) fn missing_boundaries(
        &self,
        (place, vnode): (&Place, &Vnode),
        arriving: &[Entry],
        arrives_too: impl Fn(&[u8]) -> bool,
    ) -> Result<Vec<(Place, Boundary)>, StoreError> {
        let table = &*place.table;
        if !self.has_counter_history(place)
            || !table.may_clear(&place.key)?
            || table.vnodes.admit(place.vnode, None).is_err()
        {
            return Ok(Vec::new());
        }
        let corrupt = |key: &[u8], cause: String| table.corrupt(key, None, cause);
        let observed = observed_by(arriving).map_err(|it| corrupt(&place.key, it.to_string()))?;
        let (snapshot, now) = (self.db.snapshot(), self.stamps.last().millis());
        let (mut cleared, mut missing) = (Cleared::new(|_| true), Vec::new());
        for found in self.counter_history.find(place, &observed, &snapshot)? {
            let RowCheckpoints { stored_key, checkpoints } = found;
            let subkey = table.subkey(&stored_key)?.filter(|_| !arrives_too(&stored_key));
            let Some(subkey) = subkey else { continue };
            cleared.go_to(table, &stored_key, &snapshot)?;
            let mut hidden = table.mask(&place.key, arriving)?.dots().clone();
            hidden.union_with(cleared.mask().dots());
            // Only the head row of the key holds deadlines, not that of a field.
            let key_head = &stored_key[..stored_key.len() - subkey.to_bytes().len()];
            let stored_head = table.row_at(key_head, &snapshot)?;
            let head = if *key_head == *place.key { arriving } else { stored_head.entries() };
            let needed = Boundary::needed(
                (head, &Mask::from(hidden), now),
                (&subkey, &table.row_at(&stored_key, &snapshot)?),
                checkpoints.into_iter().map(Checkpoint::into_boundary).collect(),
                self.next_dot(vnode, vnode.clock())?,
            );
            let row = Place { key: StoredKey::from_slice(&stored_key), ..place.clone() };
            let needed = needed.map_err(|it| corrupt(&stored_key, it.to_string()))?;
            missing.extend(needed.into_iter().map(|boundary| (row.clone(), boundary)));
        }
        Ok(missing)
    }

    /// Stores boundaries as this replica's writes. They change nothing until their head row arrives.
    pub(crate) fn store_boundaries(
        &self,
        vnode: &mut Vnode,
        boundaries: &[(Place, Boundary)],
    ) -> Result<(), StoreError> {
        for part in boundaries.chunks(RESTORED_TOGETHER) {
            let mut clock = VnodeClock::clone(vnode.clock());
            let (mut staged, mut carried) = (StagedGroup::new(self), Carried::default());
            for (place, boundary) in part {
                let delta = self.mint_boundary(vnode, boundary, (&mut clock, &mut carried))?;
                staged.add(vnode, place.clone(), delta, None)?;
            }
            self.store_group(vnode, staged, carried)?;
        }
        Ok(())
    }

    fn mint_boundary(
        &self,
        vnode: &Vnode,
        boundary: &Boundary,
        (clock, carried): (&mut VnodeClock, &mut Carried),
    ) -> Result<Delta, StoreError> {
        let dot = self.next_dot(vnode, clock)?;
        let (stamp, mark) = self.stamps.tick(self.stamps.last().millis());
        clock.insert(dot);
        *carried = carried.max(mark);
        Ok(boundary.delta(dot, stamp))
    }

    /// Frees the checkpoints of a vnode that no write can need; see [`Checkpoint::next`].
    pub(crate) fn trim_counter_history(
        &self,
        vnode: (KeyspaceId, VnodeId),
        is_stable: impl Fn(Dot) -> bool,
    ) -> Result<Trimmed, StoreError> {
        let write = |batch| self.write(batch, Carried::default()).map(drop);
        self.counter_history.trim(vnode, (is_stable, &self.db.snapshot()), write)
    }
}
