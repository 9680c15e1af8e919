//! The cardinality cache and the member index, as a slot transaction uses them.
//!
//! A transaction borrows a key's index and edits it to match its pending writes. It reverts the
//! edits before it ends, and the commit then updates the index as any other write does.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::typed::{DeadRows, Element, Expired, Kind, Selected, Selection, Subkey, Tally};

use super::slot::{SlotKey, SlotTransaction};
use crate::cache::member_index::{Found, Order};
use crate::cache::of_kind;
use crate::error::StoreError;
use crate::vnode::cardinality_cache::TalliedKey;

/// A collection with more rows than this is not indexed under the vnode lock.
const INLINE_ROWS: usize = 1_024;

/// The indexes that a transaction has borrowed or created.
pub(super) type OpenIndexes = BTreeMap<TalliedKey, OpenIndex>;

pub(super) struct OpenIndex {
    order: Box<Order>,
    /// The edits to revert. `None` for a scratch index, which never enters the cache.
    edits: Option<Vec<(Element, bool)>>,
}

impl SlotTransaction<'_> {
    fn cache_key(&self, key: &SlotKey, kind: Kind) -> TalliedKey {
        (self.table.def.id, of_kind(&key.head, kind))
    }

    /// The number of a key's stored elements of one kind, if a cache has it.
    #[must_use]
    pub fn cached_count(&self, key: &SlotKey, kind: Kind) -> Option<Tally> {
        if !self.vnode.has_caches() {
            return None;
        }
        let (head, key) = (&key.head, self.cache_key(key, kind));
        let is_current = |_: &Tally| {
            let cached = self.vnode.expired_in_caches(self.table.def.id, head);
            self.table.expiry_now(head, self.now).is_ok_and(|it| *it.expired() == cached)
        };
        let borrowed = self.indexes.get(&key).filter(|open| open.edits.is_some());
        let borrowed = borrowed.and_then(|open| open.order.tally());
        borrowed
            .or_else(|| self.vnode.tallies.known(&key))
            .or_else(|| self.store.caches.indexes().tally(&key))
            .filter(is_current)
    }

    /// Opens the index of a key's stored members, without earlier edits. Returns false if the index
    /// must first be built with [`crate::Store::arrange`].
    ///
    /// # Errors
    /// A row cannot be read.
    pub fn open_index(
        &mut self,
        key: &SlotKey,
        kind: Kind,
        selection: &Selection,
    ) -> Result<bool, StoreError> {
        let cache_key = self.cache_key(key, kind);
        self.close_index(&cache_key);
        let expired =
            self.store.caches.expire_caches((self.table, &mut self.vnode), &key.head, self.now)?;
        let order = match self.store.caches.indexes().borrow(&cache_key) {
            Some(order) if kind == Kind::SortedSet && order.should_move(selection) => {
                self.store.caches.indexes().give_back(cache_key, order);
                return Ok(false);
            }
            Some(order) => order,
            None => match self.index_inline(key, (kind, selection), &expired)? {
                Some(order) => order,
                None => return Ok(false),
            },
        };
        self.vnode.has_orders = true;
        self.indexes.insert(cache_key, OpenIndex { order, edits: Some(Vec::new()) });
        Ok(true)
    }

    /// Opens an empty index, for a key that the transaction has cleared.
    pub fn open_empty_index(&mut self, key: &SlotKey, kind: Kind, selection: &Selection) {
        let cache_key = self.cache_key(key, kind);
        self.close_index(&cache_key);
        let order = Found::new(self.vnode.id(), selection).into_order();
        self.indexes.insert(cache_key, OpenIndex { order, edits: None });
    }

    /// Adds a member to an open index, or removes it.
    pub fn edit_index(&mut self, key: &SlotKey, kind: Kind, member: Element, is_present: bool) {
        let cache_key = self.cache_key(key, kind);
        let Some(open) = self.indexes.get_mut(&cache_key) else { return };
        if let Some(edits) = &mut open.edits {
            edits.push((member.clone(), is_present));
        }
        open.order.note(member, is_present);
    }

    /// Selects members from an open index. `named` is the member that the selection names, if any.
    /// Returns `None` if the index is partial and lacks the selected range.
    pub fn select(
        &mut self,
        key: &SlotKey,
        (kind, selection): (Kind, &Selection),
        named: Option<&Element>,
    ) -> Option<Selected> {
        let cache_key = self.cache_key(key, kind);
        self.indexes.get_mut(&cache_key)?.order.select(selection, named)
    }

    /// The subkey of a row of the key that was recently live. It is only a hint.
    #[must_use]
    pub fn witness(&self, key: &SlotKey) -> Option<Bytes> {
        let (table, stored) = self.vnode.witness.as_ref()?;
        let subkey = stored.strip_prefix(&key.head[..]).filter(|_| *table == self.table.def.id)?;
        Some(Bytes::copy_from_slice(subkey))
    }

    /// Sets the hint that [`Self::witness`] returns. A vnode keeps one.
    pub fn set_witness(&mut self, key: &SlotKey, subkey: &[u8]) {
        self.vnode.witness = Some((self.table.def.id, key.stored(subkey)));
    }

    fn index_inline(
        &self,
        key: &SlotKey,
        (kind, selection): (Kind, &Selection),
        expired: &Expired,
    ) -> Result<Option<Box<Order>>, StoreError> {
        let corrupt = self.table.undecodable(&key.head);
        let mask = self.table.mask(&key.head, self.row(key, b"")?.entries())?;
        let (start, end) = ([kind as u8], [kind as u8 + 1]);
        let range = (Bound::Included(&start[..]), Some(&end[..]));
        let rows = self.scan_without(key, (b"", mask.clone()), range, DeadRows::of(expired));
        let mut found = Found::new(self.vnode.id(), selection);
        for (examined, row) in rows.enumerate() {
            if examined == INLINE_ROWS {
                return Ok(None);
            }
            let (subkey, row) = row?;
            let subkey = Subkey::from_bytes(&subkey).map_err(corrupt)?;
            let row = expired.shown(&mask, &subkey, &row).map_err(corrupt)?;
            found.add(&subkey, &row).map_err(corrupt)?;
        }
        Ok(Some(found.into_order()))
    }

    fn close_index(&mut self, key: &TalliedKey) {
        let Some(OpenIndex { mut order, edits: Some(edits) }) = self.indexes.remove(key) else {
            return;
        };
        for (member, is_present) in edits.into_iter().rev() {
            order.note(member, !is_present);
        }
        self.store.caches.indexes().give_back(key.clone(), order);
    }

    pub(super) fn close_indexes(&mut self) {
        while let Some(key) = self.indexes.keys().next().cloned() {
            self.close_index(&key);
        }
    }
}
