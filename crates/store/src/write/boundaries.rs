//! Mints the copies of counters that [`Boundary`] asks for when another replica's write arrives.
//!
//! An arriving increment can erase a boundary, which is then copied from the row that it replaces.
//! An arriving head row can need one that increments have erased, which is then restored from the
//! counter history. Either is stored no later than that write. Anti-entropy delivers it.

use bytes::Bytes;
use meridian_crdt::typed::{Boundary, Checkpoint, Mask, Subkey, observed_by};
use meridian_crdt::{Context, Delta, Entry, Row, VnodeClock};

use super::counter_history::{CounterHistory, RowCheckpoints};
use super::group::StagedGroup;
use super::guard::VnodeGuard;
use crate::engine::Engine;
use crate::error::StoreError;
use crate::format::key::StoredKey;
use crate::mint::Minter;
use crate::mint::hlc::HlcBounds;
use crate::tables::masks::Cleared;
use crate::tables::table::Place;
use crate::vnode::locks::Vnode;

/// The most restored boundaries in one WAL batch.
const RESTORED_TOGETHER: usize = 1_000;

/// Finds and mints boundaries.
pub(crate) struct Boundaries<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) minter: &'a Minter,
    pub(crate) counter_history: &'a CounterHistory,
}

impl Boundaries<'_> {
    /// The deltas to apply to `after`, which is about to replace the stored row. Their dots are
    /// added to `clock`, and their timestamps to `carried`.
    pub(crate) fn keep_boundaries(
        &self,
        (place, vnode): (&Place, &Vnode),
        after: &Row,
        (clock, bounds): (&mut VnodeClock, &mut HlcBounds),
    ) -> Result<Vec<Delta>, StoreError> {
        let (table, stored) = (&*place.table, Bytes::copy_from_slice(&place.key));
        let Some(subkey) = table.subkey(&stored)?.filter(Subkey::is_cell) else {
            return Ok(Vec::new());
        };
        let (mut cleared, snapshot) = (Cleared::new(|_| true), self.engine.snapshot());
        cleared.go_to(table, &stored, &snapshot)?;
        let head = table.row_at(&stored[..stored.len() - subkey.to_bytes().len()], &snapshot)?;
        let mask = cleared.mask();
        let is_observed = !head.entries().is_empty() || !mask.is_empty();
        if !is_observed {
            return Ok(Vec::new());
        }
        let (before, now) = (table.row_at(&stored, &snapshot)?, self.minter.hlc().last().millis());
        let unused = self.minter.dots_after(vnode, clock).peek()?;
        let lost = Boundary::lost((head.entries(), &mask, now), &subkey, (&before, after), unused)
            .map_err(table.undecodable(&stored))?;
        lost.iter().map(|it| self.mint_boundary(vnode, it, (&mut *clock, &mut *bounds))).collect()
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
        if !self.counter_history.covers(table) || !table.may_clear(&place.key)? {
            return Ok(Vec::new());
        }
        let corrupt = |key: &[u8], cause: String| table.corrupt(key, None, cause);
        let observed = observed_by(arriving).map_err(|it| corrupt(&place.key, it.to_string()))?;
        let (snapshot, now) = (self.engine.snapshot(), self.minter.hlc().last().millis());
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
                self.minter.dots(vnode).peek()?,
            );
            let row = Place { key: StoredKey::from(&stored_key[..]), ..place.clone() };
            let needed = needed.map_err(|it| corrupt(&stored_key, it.to_string()))?;
            missing.extend(needed.into_iter().map(|boundary| (row.clone(), boundary)));
        }
        Ok(missing)
    }

    /// Stores boundaries as this replica's writes. They change nothing until their head row arrives.
    pub(crate) fn store_boundaries(
        &self,
        vnode: &mut VnodeGuard<'_>,
        boundaries: &[(Place, Boundary)],
    ) -> Result<(), StoreError> {
        for part in boundaries.chunks(RESTORED_TOGETHER) {
            let mut clock = VnodeClock::clone(vnode.clock());
            let (mut staged, mut bounds) = (StagedGroup::default(), HlcBounds::default());
            for (place, boundary) in part {
                let delta = self.mint_boundary(vnode, boundary, (&mut clock, &mut bounds))?;
                staged.add(place.clone(), delta, None);
            }
            staged.store(vnode, bounds)?;
        }
        Ok(())
    }

    fn mint_boundary(
        &self,
        vnode: &Vnode,
        boundary: &Boundary,
        (clock, bounds): (&mut VnodeClock, &mut HlcBounds),
    ) -> Result<Delta, StoreError> {
        let dot = self.minter.dots_after(vnode, clock).mint(&Context::default())?;
        let (stamp, mark) = self.minter.hlc().tick(self.minter.hlc().last().millis());
        clock.insert(dot);
        *bounds = bounds.max(mark);
        Ok(boundary.delta(dot, stamp))
    }
}
