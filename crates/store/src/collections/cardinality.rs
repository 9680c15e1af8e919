//! How many elements a key of a typed table has here: a sum that is kept while its rows change.
//!
//! Each kind has a sum of its own, because a key that became two things shows one of them alone.

use std::cell::OnceCell;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::typed::{Kind, Mask, Part, Selected, Subkey, Tally};
use meridian_crdt::{DecodeError, Dot, Row, VnodeClock};
use meridian_lsm::Snapshot;
use meridian_types::{Millis, Mutation, RowName, TableDef, broken};

use super::lookup::Look;
use super::operations::Cleared;
use super::skip_cleared::Walk;
use crate::error::StoreError;
use crate::recovery::orphans::proven;
use crate::rows::group::StagedRow;
use crate::store::{Inner, Store};
use crate::tables::view::{Place, Table};
use crate::vnode::cardinality_cache::{Kept, TalliedKey};
use crate::vnode::locks::Vnode;
use crate::vnode::member_index::Order;

/// What this replica counts of a key.
#[derive(Clone, Debug, PartialEq)]
pub struct Counted {
    /// What it is; `None` where nothing is shown.
    pub kind: Option<Kind>,
    /// When its life ends.
    pub expires: Option<Millis>,
    /// Its members, or what its fields hold.
    pub elements: Tally,
    /// The clock of that moment: everything in it is counted.
    pub clock: Arc<VnodeClock>,
    /// The members that were asked for, as far as they are known.
    pub selected: Option<Selected>,
}

impl Store {
    /// How many elements a key has. The rows of a large one are looked at once; from then on the number is
    /// kept up to date, until many others were asked for, or some of them are cleared by somebody who had
    /// not seen all.
    ///
    /// # Errors
    /// A row that cannot be read.
    pub fn count(&self, table: &TableDef, key: &[u8], now: Millis) -> Result<Counted, StoreError> {
        let (look, clock) = self.look_under(table, key, &[], now)?;
        let (elements, clock) = match look.kind {
            Some(kind) => self.tally(table, (key, kind), false, now)?,
            None => (Tally::default(), clock),
        };
        let Look { kind, expires, .. } = look;
        Ok(Counted { kind, expires, elements, clock, selected: None })
    }

    /// Counts a key's elements of one kind and caches the number, however small it is, for
    /// [`crate::SlotTransaction::cached_count`].
    ///
    /// # Errors
    /// A row cannot be read.
    pub fn cache_count(
        &self,
        table: &TableDef,
        key: &[u8],
        kind: Kind,
        now: Millis,
    ) -> Result<(), StoreError> {
        self.tally(table, (key, kind), true, now).map(drop)
    }

    fn tally(
        &self,
        table: &TableDef,
        (key, kind): (&[u8], Kind),
        always_cache: bool,
        now: Millis,
    ) -> Result<(Tally, Arc<VnodeClock>), StoreError> {
        let inner = &*self.inner;
        let place = inner.locate(&self.row_key(table, RowName::join(key, b"")))?;
        let (table, head) = (&*place.table, Bytes::copy_from_slice(&place.key));
        let tallied = (table.def.id, of_kind(&head, kind));
        let (clock, snapshot, count, expired) = {
            let mut vnode = table.vnodes.lock(place.vnode);
            let expired = inner.expire_caches((table, &mut vnode), &head, now)?;
            if let Some(known) = vnode.tallies.known(&tallied) {
                return Ok((known, vnode.clock().clone()));
            }
            let count = vnode.tallies.begin(tallied.clone());
            (vnode.clock().clone(), inner.db.snapshot(), count, expired)
        };
        let mask = table.mask(&head, table.row_at(&head, &snapshot)?.entries())?;
        let range = (Bound::Included(tallied.1.clone()), end_of_kind(&head, kind));
        let walk = Walk::new((inner, table), (&*clock, &snapshot), (head, mask), range);
        let (mut tally, mut cleared) = (Tally::default(), Cleared::new(|_| true));
        for found in walk {
            let (stored, row) = found?;
            inner.counters.counted_rows.add();
            cleared.go_to(table, &stored, &snapshot)?;
            let row = table.cached_view((&cleared, &expired), &stored, row)?;
            table.tally(&stored, |subkey| tally.add(subkey, &row))?;
        }
        let mut vnode = table.vnodes.lock(place.vnode);
        Ok(match vnode.tallies.counted(&tallied, count, tally, inner.counted_anew) {
            Some(now) => {
                if always_cache {
                    vnode.tallies.put(tallied, Kept::counted(now));
                }
                (now, vnode.clock().clone())
            }
            None => (tally, clock),
        })
    }
}

/// Where the rows of a key begin that say that it is this.
pub(super) fn of_kind(head: &[u8], kind: Kind) -> Bytes {
    [head, &[kind as u8]].concat().into()
}

/// Behind them.
pub(super) fn end_of_kind(head: &[u8], kind: Kind) -> Bytes {
    [head, &[kind as u8 + 1]].concat().into()
}

/// What is known of a key while one of its rows is changed.
pub(crate) enum Tallied {
    /// Nothing.
    Nothing,
    /// Of the row's kind, without the row.
    Row(Known),
    /// Of all kinds, and what the head row hid of them.
    Head(Vec<Known>, Mask),
}

/// How many elements of a kind a key has, and their order, as far as anybody asked.
pub(crate) struct Known {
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

impl Inner {
    /// Rows of a vnode are changed in a way that nobody sums up.
    pub(crate) fn count_anew(&self, vnode: &mut Vnode) {
        vnode.watches.clear();
        self.drop_vnode_caches(vnode);
    }

    /// Drops the vnode's cached counts and member indexes.
    pub(crate) fn drop_vnode_caches(&self, vnode: &mut Vnode) {
        vnode.tallies.clear();
        self.dead_ranges.clear(vnode.id().1);
        if std::mem::take(&mut vnode.has_orders) {
            self.orders.forget(vnode.id());
        }
    }

    pub(super) fn take_known(&self, vnode: &mut Vnode, key: TalliedKey) -> Option<Known> {
        let order = if vnode.has_orders { self.orders.take(&key) } else { None };
        let tally = vnode.tallies.take(&key);
        (tally.is_some() || order.is_some()).then_some(Known { key, tally, order })
    }

    fn put_known(&self, vnode: &mut Vnode, known: Known) {
        let Known { key, tally, order } = known;
        if let Some(order) = order {
            self.orders.put(key.clone(), order);
        }
        if let Some(tally) = tally {
            vnode.tallies.put(key, tally);
        }
    }

    /// Takes a row away from what is known of its key, if anything is.
    pub(crate) fn tally_before(
        &self,
        place: &Place,
        vnode: &mut Vnode,
    ) -> Result<Tallied, StoreError> {
        if vnode.tallies.is_empty() && !vnode.has_orders {
            return Ok(Tallied::Nothing);
        }
        let Some(subkey) = place.table.subkey(&place.key)? else { return Ok(Tallied::Nothing) };
        let head = &place.key[..place.key.len() - subkey.to_bytes().len()];
        let tallied = |kind| (place.table.def.id, of_kind(head, kind));
        if subkey.part == Part::Head {
            if subkey.field.is_some() {
                // What a field's own head row clears is counted anew.
                self.take_known(vnode, tallied(Kind::Map));
                return Ok(Tallied::Nothing);
            }
            let all = Kind::ALL.into_iter();
            let known: Vec<_> =
                all.filter_map(|kind| self.take_known(vnode, tallied(kind))).collect();
            if known.is_empty() {
                return Ok(Tallied::Nothing);
            }
            return Ok(Tallied::Head(known, self.hidden_now(place)?));
        }
        let known = subkey.kind().and_then(|kind| self.take_known(vnode, tallied(kind)));
        let Some(mut known) = known else { return Ok(Tallied::Nothing) };
        let row = self.row_left(place, vnode)?;
        place.table.tally(&place.key, |subkey| known.take(subkey, &row))?;
        Ok(Tallied::Row(known))
    }

    /// Adds the row as it is now, and ends the watches on its key.
    pub(crate) fn tally_after(
        &self,
        place: &Place,
        vnode: &mut Vnode,
        tallied: Tallied,
    ) -> Result<(), StoreError> {
        vnode.watches.invalidate(place.table.def.id, place.token);
        match tallied {
            Tallied::Nothing => {}
            Tallied::Row(mut known) => {
                let row = self.row_left(place, vnode)?;
                place.table.tally(&place.key, |subkey| known.add(subkey, &row))?;
                self.put_known(vnode, known);
            }
            Tallied::Head(all, before) => {
                let after = self.hidden_now(place)?;
                let is_same = after == before;
                // Whoever clears has seen what he had: here that may be everything there is.
                let mut left = vnode.clock().dots().difference(after.dots());
                let own = place.table.row_now(&place.key)?;
                left = left.difference(&own.entries().iter().map(|entry| entry.dot).collect());
                for known in all {
                    if is_same {
                        self.put_known(vnode, known);
                    } else if left.is_empty() || broken(Mutation::EmptyAfterClear) {
                        self.put_known(vnode, known.emptied());
                    }
                }
            }
        }
        Ok(())
    }

    /// Updates the caches for the stored rows of a group, given in storage order. The vnode's clock
    /// must not include the group's dots yet.
    pub(crate) fn update_caches<'r>(
        &self,
        vnode: &mut Vnode,
        rows: impl Iterator<Item = &'r StagedRow>,
    ) {
        if vnode.tallies.is_empty() && !vnode.has_orders {
            return;
        }
        let (mut cleared, snapshot) = (Cleared::new(|_| true), OnceCell::new());
        for row in rows {
            // The group is stored. The next reader of a corrupt row reports the error.
            if self.update_caches_of_row(vnode, row, &mut cleared, &snapshot).is_err() {
                return self.count_anew(vnode);
            }
        }
    }

    fn update_caches_of_row(
        &self,
        vnode: &mut Vnode,
        row: &StagedRow,
        cleared: &mut Cleared<impl Fn(Dot) -> bool>,
        snapshot: &OnceCell<Snapshot>,
    ) -> Result<(), StoreError> {
        let StagedRow { place, before: Some(before), after, .. } = row else { return Ok(()) };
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
        cleared.go_to(table, &stored, snapshot.get_or_init(|| self.db.snapshot()))?;
        // If the group emptied the caches, the new mask also hides all of `before`.
        let view = (&*cleared, &vnode.expired_in_caches(table.def.id, head));
        let before = table.cached_view(view, &stored, proven(before.clone(), vnode.clock()))?;
        let after = table.cached_view(view, &stored, row.proven_after(vnode.clock()))?;
        table.tally(&stored, |subkey| known.take(subkey, &before))?;
        table.tally(&stored, |subkey| known.add(subkey, &after))?;
        self.put_known(vnode, known);
        Ok(())
    }

    /// What the head row that is there hides.
    fn hidden_now(&self, place: &Place) -> Result<Mask, StoreError> {
        place.table.mask(&place.key, place.table.row_now(&place.key)?.entries())
    }

    /// A row as it is shown now.
    pub(super) fn row_left(&self, place: &Place, vnode: &Vnode) -> Result<Row, StoreError> {
        let stored = Bytes::copy_from_slice(&place.key);
        let mut cleared = Cleared::new(|_| true);
        cleared.go_to(&place.table, &stored, &self.db.snapshot())?;
        let suffix = place.table.subkey(&stored)?.map_or(0, |subkey| subkey.to_bytes().len());
        let expired = vnode.expired_in_caches(place.table.def.id, &stored[..stored.len() - suffix]);
        let row = proven(place.table.row_now(&stored)?, vnode.clock());
        place.table.cached_view((&cleared, &expired), &stored, row)
    }
}

impl Table {
    /// Counts a row in or out.
    fn tally(
        &self,
        stored: &[u8],
        count: impl FnOnce(&Subkey) -> Result<(), DecodeError>,
    ) -> Result<(), StoreError> {
        let Some(subkey) = self.subkey(stored)? else { return Ok(()) };
        count(&subkey).map_err(|cause| self.corrupt(stored, None, cause.to_string()))
    }
}
