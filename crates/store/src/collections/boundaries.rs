//! Mints the copies of counters that [`Boundary`] asks for when another replica's write arrives.
//!
//! The caller stores them in the same batch as that write. Anti-entropy delivers them.

use bytes::Bytes;
use meridian_crdt::typed::{Boundary, Subkey};
use meridian_crdt::{Delta, Row, VnodeClock};

use super::operations::Cleared;
use crate::error::StoreError;
use crate::store::Inner;
use crate::tables::hlc::Carried;
use crate::tables::view::Place;
use crate::vnode::locks::Vnode;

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
        let mint = |boundary: Boundary| {
            let (dot, (stamp, mark)) = (self.next_dot(vnode, clock)?, self.stamps.tick(now));
            clock.insert(dot);
            *carried = carried.max(mark);
            Ok(boundary.delta(dot, stamp))
        };
        lost.into_iter().map(mint).collect()
    }
}
