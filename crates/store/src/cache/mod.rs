//! The caches of collections: counts, member indexes and dead ranges. Writes update them under the
//! vnode lock. Each kind of a key has its own count and index.
//!
//! Expiry changes what a row shows without a write. A vnode therefore records what had expired of a
//! key when its caches were built, and writes update the caches under that same view. A reader first
//! compares it with the present one, and drops the caches if they differ.

pub(crate) mod dead_ranges;
pub(crate) mod member_index;
pub(crate) mod member_selection;
pub(crate) mod persisted_counts;
pub(crate) mod persisted_indexes;
mod ranked_list;

use std::cell::OnceCell;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::typed::{Expired, Kind, Part, Subkey};
use meridian_crdt::{DecodeError, Dot, DotSet, Entry, Row};
use meridian_lsm::Snapshot;
use meridian_types::{Millis, Mutation, TableId, broken};

use self::dead_ranges::DeadRangeCache;
use self::member_index::{MemberIndexes, Order};
use crate::engine::Engine;
use crate::error::StoreError;
use crate::tables::masks::Cleared;
use crate::tables::table::{Place, Table, proven};
use crate::vnode::cardinality_cache::{Kept, TalliedKey};
use crate::vnode::locks::Vnode;

/// The most keys of a vnode that have both caches and expired elements.
const MAX_KEYS: usize = 256;

/// A row of a group that is being stored.
#[derive(Clone, Copy)]
pub(crate) struct ChangedRow<'a> {
    pub(crate) place: &'a Place,
    /// The row's dots that the vnode's clock lacks.
    pub(crate) dots: &'a DotSet,
    /// Whether the key loses its version. It does not if repair has only extended the row's context
    /// or removed tombstones.
    pub(crate) is_modified: bool,
    pub(crate) value_bytes: usize,
    /// The row before and after. Required for a typed row if the vnode has caches.
    pub(crate) versions: Option<(&'a Row, &'a Row)>,
}

pub(crate) struct CollectionCaches {
    engine: Arc<Engine>,
    indexes: MemberIndexes,
    dead_ranges: DeadRangeCache,
    counted_anew: u64,
}

impl CollectionCaches {
    pub(crate) fn new(engine: Arc<Engine>, counted_anew: u64) -> Self {
        let (indexes, dead_ranges) = Default::default();
        Self { engine, indexes, dead_ranges, counted_anew }
    }

    pub(crate) const fn indexes(&self) -> &MemberIndexes {
        &self.indexes
    }

    pub(crate) const fn dead_ranges(&self) -> &DeadRangeCache {
        &self.dead_ranges
    }

    /// The largest count that is not worth caching.
    pub(crate) const fn counted_anew(&self) -> u64 {
        self.counted_anew
    }

    /// Updates the caches for the stored rows of a group, given in storage order. The vnode's clock
    /// must not include the group's dots yet.
    pub(crate) fn update_caches<'r>(
        &self,
        vnode: &mut Vnode,
        rows: impl Iterator<Item = ChangedRow<'r>>,
    ) {
        if !vnode.has_caches() {
            return;
        }
        let (mut cleared, snapshot) = (Cleared::new(|_| true), OnceCell::new());
        for row in rows {
            // The group is stored. The next reader of a corrupt row reports the error.
            if self.update_caches_of_row(vnode, row, &mut cleared, &snapshot).is_err() {
                return self.invalidate_vnode(vnode);
            }
        }
    }

    fn update_caches_of_row(
        &self,
        vnode: &mut Vnode,
        row: ChangedRow<'_>,
        cleared: &mut Cleared<impl Fn(Dot) -> bool>,
        snapshot: &OnceCell<Snapshot>,
    ) -> Result<(), StoreError> {
        let ChangedRow { place, dots, versions: Some((before, after)), .. } = row else {
            return Ok(());
        };
        let table = &*place.table;
        let Some(subkey) = table.subkey(&place.key)? else { return Ok(()) };
        let head = &place.key[..place.key.len() - subkey.to_bytes().len()];
        let cache_key = |kind| (table.def.id, of_kind(head, kind));
        let Some(kind) = subkey.kind() else {
            let mask = table.mask(head, after.entries())?;
            if mask == table.mask(head, before.entries())? {
                return Ok(());
            }
            let is_empty = vnode.clock().dots().is_subset(mask.dots());
            for kind in Kind::ALL {
                let known = self.take_known(vnode, cache_key(kind));
                if let Some(known) = known.filter(|_| is_empty || broken(Mutation::EmptyAfterClear))
                {
                    self.put_known(vnode, known.emptied());
                }
            }
            return Ok(());
        };
        let known = self.take_known(vnode, cache_key(kind));
        // A field's head row can hide any number of rows, so the map is counted again.
        let Some(mut known) = known.filter(|_| subkey.part != Part::Head) else { return Ok(()) };
        let stored = Bytes::copy_from_slice(&place.key);
        cleared.go_to(table, &stored, snapshot.get_or_init(|| self.engine.snapshot()))?;
        // If the group emptied the caches, the new mask also hides all of `before`.
        let view = (&*cleared, &vnode.expired_in_caches(table.def.id, head));
        let before = table.cached_view(view, &stored, proven(before.clone(), vnode.clock()))?;
        let is_proven = |it: &&Entry| vnode.clock().contains(it.dot) || dots.contains(it.dot);
        let entries = after.entries().iter().filter(is_proven).cloned();
        let after = table.cached_view(view, &stored, Row::new(entries, after.context().clone()))?;
        known.take(&subkey, &before).map_err(table.undecodable(&stored))?;
        known.add(&subkey, &after).map_err(table.undecodable(&stored))?;
        self.put_known(vnode, known);
        Ok(())
    }

    /// A stored row as the caches count it.
    pub(crate) fn visible_row(&self, place: &Place, vnode: &Vnode) -> Result<Row, StoreError> {
        let stored = Bytes::copy_from_slice(&place.key);
        let mut cleared = Cleared::new(|_| true);
        cleared.go_to(&place.table, &stored, &self.engine.snapshot())?;
        let suffix = place.table.subkey(&stored)?.map_or(0, |subkey| subkey.to_bytes().len());
        let expired = vnode.expired_in_caches(place.table.def.id, &stored[..stored.len() - suffix]);
        let row = proven(place.table.row_now(&stored)?, vnode.clock());
        place.table.cached_view((&cleared, &expired), &stored, row)
    }

    /// Drops a key's caches if elements have expired or were revived since they were built, and
    /// returns what its caches leave out from now on.
    pub(crate) fn expire_caches(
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
        let has_caches = vnode.has_caches();
        if has_caches
            && *table.expiry_now(head, now)?.expired()
                != vnode.expired_in_caches(table.def.id, head)
        {
            self.drop_caches(vnode, &(table.def.id, head.clone()));
        }
        Ok(())
    }

    /// Drops a vnode's caches and key versions, after its rows changed outside a group.
    pub(crate) fn invalidate_vnode(&self, vnode: &mut Vnode) {
        vnode.watches.clear();
        self.drop_vnode_caches(vnode);
    }

    /// Drops the vnode's cached counts, member indexes and dead ranges.
    pub(crate) fn drop_vnode_caches(&self, vnode: &mut Vnode) {
        vnode.tallies.clear();
        self.dead_ranges.clear(vnode.id().1);
        if std::mem::take(&mut vnode.has_orders) {
            self.indexes.forget(vnode.id());
        }
    }

    fn drop_caches(&self, vnode: &mut Vnode, key: &(TableId, Bytes)) {
        vnode.expired.remove(key);
        for kind in Kind::ALL {
            self.take_known(vnode, (key.0, of_kind(&key.1, kind)));
        }
    }

    fn take_known(&self, vnode: &mut Vnode, key: TalliedKey) -> Option<Known> {
        let order = if vnode.has_orders { self.indexes.take(&key) } else { None };
        let tally = vnode.tallies.take(&key);
        (tally.is_some() || order.is_some()).then_some(Known { key, tally, order })
    }

    fn put_known(&self, vnode: &mut Vnode, known: Known) {
        let Known { key, tally, order } = known;
        if let Some(order) = order {
            self.indexes.put(key.clone(), order);
        }
        if let Some(tally) = tally {
            vnode.tallies.put(key, tally);
        }
    }
}

/// The count and index of one kind of a key, while they are updated.
struct Known {
    key: TalliedKey,
    tally: Option<Kept>,
    order: Option<Box<Order>>,
}

impl Known {
    /// Takes a row away as it was.
    fn take(&mut self, subkey: &Subkey, row: &Row) -> Result<(), DecodeError> {
        if let Some(kept) = &mut self.tally {
            kept.tally.take(subkey, row)?;
        }
        self.order.as_mut().map_or(Ok(()), |order| order.take(subkey, row))
    }

    /// Adds a row as it is.
    fn add(&mut self, subkey: &Subkey, row: &Row) -> Result<(), DecodeError> {
        if let Some(kept) = &mut self.tally {
            kept.tally.add(subkey, row)?;
        }
        self.order.as_mut().map_or(Ok(()), |order| order.add(subkey, row))
    }

    /// Of a key that has just lost all its elements.
    fn emptied(self) -> Self {
        let tally = self.tally.filter(Kept::is_counted).map(|_| Kept::nothing());
        Self { tally, order: self.order.and_then(|order| order.emptied()), ..self }
    }
}

/// The stored key at which a key's rows of one kind start.
pub(crate) fn of_kind(head: &[u8], kind: Kind) -> Bytes {
    [head, &[kind as u8]].concat().into()
}

/// The stored key before which they end.
pub(crate) fn end_of_kind(head: &[u8], kind: Kind) -> Bytes {
    [head, &[kind as u8 + 1]].concat().into()
}
