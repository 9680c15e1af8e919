//! Keeps cached counts and member indexes valid while elements expire.
//!
//! Expiry changes what a row shows without a write. A vnode therefore records what had expired of a
//! key when its caches were built, and writes update the caches under that same view. A reader first
//! compares it with the present one, and drops the caches if they differ.

use bytes::Bytes;
use meridian_crdt::typed::{Expired, Expiry, Kind, Subkey};
use meridian_crdt::{Dot, Row};
use meridian_types::{Millis, TableId};

use super::cardinality::of_kind;
use super::operations::Cleared;
use crate::error::StoreError;
use crate::store::Inner;
use crate::tables::view::Table;
use crate::vnode::locks::Vnode;

/// The most keys of a vnode that have both caches and expired elements.
const MAX_KEYS: usize = 256;

impl Vnode {
    /// What the caches of the key with this head row leave out.
    pub(super) fn expired_in_caches(&self, table: TableId, head: &[u8]) -> Expired {
        if self.expired.is_empty() {
            return Expired::default();
        }
        self.expired.get(&(table, Bytes::copy_from_slice(head))).cloned().unwrap_or_default()
    }
}

impl Table {
    /// Evaluates a key's head row at `now`. The caller holds the vnode lock.
    pub(super) fn expiry_now(&self, head: &[u8], now: Millis) -> Result<Expiry, StoreError> {
        let expiry = Expiry::at(self.row_now(head)?.entries(), now);
        expiry.map_err(|cause| self.corrupt(head, None, cause.to_string()))
    }

    /// A stored row as the caches count it. `cleared` must have reached the row.
    pub(super) fn cached_view(
        &self,
        (cleared, expired): (&Cleared<impl Fn(Dot) -> bool>, &Expired),
        stored: &[u8],
        row: Row,
    ) -> Result<Row, StoreError> {
        if expired.is_empty() {
            return cleared.shown(self, stored, row);
        }
        let subkey = self.subkey(stored)?.unwrap_or(Subkey::head(None));
        let shown = expired.shown(&cleared.mask(), &subkey, &row);
        shown.map_err(|cause| self.corrupt(stored, None, cause.to_string()))
    }
}

impl Inner {
    /// Drops a key's caches if elements have expired or were revived since they were built, and
    /// returns what its caches leave out from now on.
    pub(super) fn expire_caches(
        &self,
        (table, vnode): (&Table, &mut Vnode),
        head: &[u8],
        now: Millis,
    ) -> Result<Expired, StoreError> {
        let expired = table.expiry_now(head, now)?.expired().clone();
        if expired == vnode.expired_in_caches(table.def.id, head) {
            return Ok(expired);
        }
        let key = (table.def.id, Bytes::copy_from_slice(head));
        self.drop_caches(vnode, &key);
        if !expired.is_empty() {
            if vnode.expired.len() >= MAX_KEYS
                && let Some((evicted, _)) = vnode.expired.pop_first()
            {
                self.drop_caches(vnode, &evicted);
            }
            vnode.expired.insert(key, expired.clone());
        }
        Ok(expired)
    }

    /// Drops a key's caches if they still include elements that have expired. The collector calls
    /// this before it removes such rows, because nothing would reveal the difference afterwards.
    pub(crate) fn drop_outdated_caches(
        &self,
        (table, vnode): (&Table, &mut Vnode),
        head: &Bytes,
        now: Millis,
    ) -> Result<(), StoreError> {
        let has_caches = !vnode.tallies.is_empty() || vnode.has_orders;
        if has_caches
            && *table.expiry_now(head, now)?.expired()
                != vnode.expired_in_caches(table.def.id, head)
        {
            self.drop_caches(vnode, &(table.def.id, head.clone()));
        }
        Ok(())
    }

    fn drop_caches(&self, vnode: &mut Vnode, key: &(TableId, Bytes)) {
        vnode.expired.remove(key);
        for kind in Kind::ALL {
            self.take_known(vnode, (key.0, of_kind(&key.1, kind)));
        }
    }
}
