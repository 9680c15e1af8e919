//! Decides which entries every replica must still store, and finds those that this one lacks.

use bytes::Bytes;
use meridian_crdt::typed::{Expiry, TOMBSTONE_EXPIRY};
use meridian_crdt::{Context, Coverage, Entry, LiveEntry, Row, VnodeClock};
use meridian_lsm::Snapshot;
use meridian_types::{KeyspaceId, Millis, RowKey, TableId, VnodeId};

use crate::collections::operations::Cleared;
use crate::error::StoreError;
use crate::store::Store;
use crate::tables::view::Table;

impl Table {
    /// The time to pass to [`Row::live`] instead of `cut`. On a typed table the head row may have
    /// renewed an entry beyond its own deadline, and then no replica has collected any of the row.
    pub(crate) fn live_cut(
        &self,
        (stored, row): (&[u8], &Row),
        cut: Millis,
        at: impl FnOnce() -> Snapshot,
    ) -> Result<Millis, StoreError> {
        let is_past = |it: &Entry| it.expires.is_some_and(|at| TOMBSTONE_EXPIRY < at && at <= cut);
        if !row.entries().iter().any(is_past) {
            return Ok(cut);
        }
        let Some(subkey) = self.subkey(stored)? else { return Ok(cut) };
        let (mut cleared, at) = (Cleared::new(|_| true), at());
        cleared.go_to(self, &Bytes::copy_from_slice(stored), &at)?;
        let head = self.row_at(&stored[..stored.len() - subkey.to_bytes().len()], &at)?;
        let has_expired = Expiry::at(head.entries(), cut)
            .and_then(|expiry| expiry.is_collectable(&cleared.mask(), &subkey, row))
            .map_err(|cause| self.corrupt(stored, None, cause.to_string()))?;
        Ok(if has_expired { cut } else { TOMBSTONE_EXPIRY })
    }
}

impl Store {
    /// The time to pass to [`Row::live`] instead of `cut`, for any replica's version of a row.
    #[must_use]
    pub fn live_cut(&self, name: &RowKey, row: &Row, cut: Millis) -> Millis {
        let renewed = self.inner.locate(name).and_then(|place| {
            place.table.live_cut((&place.key, row), cut, || self.inner.db.snapshot())
        });
        renewed.unwrap_or(cut)
    }

    /// The rows in which this replica lacks one of another replica's `entries` although it has
    /// received it, and although no write explains that. `holder` is the other replica's clock at
    /// the time of its entries.
    ///
    /// # Errors
    /// The table is unknown, or a row cannot be read.
    pub fn lost_rows(
        &self,
        (keyspace, table, vnode): (KeyspaceId, TableId, VnodeId),
        entries: &[LiveEntry],
        holder: &VnodeClock,
    ) -> Result<Vec<RowKey>, StoreError> {
        let mut lost = Vec::new();
        let Some((clock, at)) = self.inner.proven_moment(keyspace, vnode)? else { return Ok(lost) };
        let applied = Coverage { clock: Some(holder), context: &Context::default() };
        let mut cleared = Cleared::new(|_| true);
        for &LiveEntry { ref row, dot, stamp } in entries {
            // The holder may not know yet that its entry is void.
            let may_be_void =
                clock.dots().is_closed(dot.actor) && !holder.dots().is_closed(dot.actor);
            if !clock.contains(dot) || may_be_void {
                continue;
            }
            let name = RowKey { keyspace, table, vnode, key: row.clone() };
            let place = self.inner.locate(&name)?;
            let own = place.table.row_at(&place.key, &at)?;
            let entry = Entry { dot, stamp, expires: None, value: None };
            if own.entry(dot).is_some()
                || own.may_have_replaced(place.table.policy(), &entry, &applied)
            {
                continue;
            }
            cleared.go_to(&place.table, &Bytes::copy_from_slice(&place.key), &at)?;
            if !cleared.hides(&entry) {
                lost.push(name);
            }
        }
        Ok(lost)
    }
}
