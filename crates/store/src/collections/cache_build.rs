//! Builds the counts and member indexes of large collections, without holding the vnode lock.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::VnodeClock;
use meridian_crdt::typed::{Element, Kind, Part, Selected, Selection, Span, Subkey, Tally};
use meridian_types::{Millis, RowName, TableDef};

use super::lookup::KeySnapshot;
use crate::cache::member_index::{Found, Told};
use crate::cache::{CollectionCaches, end_of_kind, of_kind};
use crate::engine::Engine;
use crate::engine::counters::Counters;
use crate::error::StoreError;
use crate::tables::Tables;
use crate::tables::masks::Cleared;
use crate::tables::skip_cleared::Walk;
use crate::vnode::cardinality_cache::Kept;
use crate::vnode::recent_dots::RecentDots;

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

/// Counts and indexes collections.
pub(crate) struct CacheBuilder<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) tables: &'a Tables,
    pub(crate) caches: &'a CollectionCaches,
    pub(crate) recent: &'a RecentDots,
    pub(crate) counters: &'a Counters,
}

impl CacheBuilder<'_> {
    pub(crate) fn count(
        &self,
        table: &TableDef,
        key: &[u8],
        now: Millis,
    ) -> Result<Counted, StoreError> {
        let place = self.tables.locate_head(table, key)?;
        let mut vnode = place.table.vnodes.lock(place.vnode);
        if vnode.has_orders {
            self.caches.expire_caches((&place.table, &mut vnode), &place.key, now)?;
        }
        let moment = KeySnapshot::new(self.engine, self.caches, &place, &vnode);
        drop(vnode);
        let (kind, expires) = moment.kind(self.recent, &place, now)?;
        let (elements, clock) = match kind {
            Some(kind) => self.tally(table, (key, kind), false, now)?,
            None => (Tally::default(), moment.clock),
        };
        Ok(Counted { kind, expires, elements, clock, selected: None })
    }

    pub(crate) fn cache_count(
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
        let place = self.tables.locate_head(table, key)?;
        let (table, head) = (&*place.table, Bytes::copy_from_slice(&place.key));
        let tallied = (table.def.id, of_kind(&head, kind));
        let (clock, snapshot, count, expired) = {
            let mut vnode = table.vnodes.lock(place.vnode);
            let expired = self.caches.expire_caches((table, &mut vnode), &head, now)?;
            if let Some(known) = vnode.tallies.known(&tallied) {
                return Ok((known, vnode.clock().clone()));
            }
            let count = vnode.tallies.begin(tallied.clone());
            (vnode.clock().clone(), self.engine.snapshot(), count, expired)
        };
        let mask = table.mask(&head, table.row_at(&head, &snapshot)?.entries())?;
        let range = (Bound::Included(tallied.1.clone()), end_of_kind(&head, kind));
        let walk = Walk::new((self.recent, table), (&*clock, &snapshot), (head, mask), range);
        let (mut tally, mut cleared) = (Tally::default(), Cleared::new(|_| true));
        for found in walk {
            let (stored, row) = found?;
            self.counters.counted_rows.add();
            cleared.go_to(table, &stored, &snapshot)?;
            let row = table.cached_view((&cleared, &expired), &stored, row)?;
            if let Some(subkey) = table.subkey(&stored)? {
                tally.add(&subkey, &row).map_err(table.undecodable(&stored))?;
            }
        }
        let mut vnode = table.vnodes.lock(place.vnode);
        Ok(match vnode.tallies.counted(&tallied, count, tally, self.caches.counted_anew()) {
            Some(now) => {
                if always_cache {
                    vnode.tallies.put(tallied, Kept::counted(now));
                }
                (now, vnode.clock().clone())
            }
            None => (tally, clock),
        })
    }

    pub(crate) fn arrange(
        &self,
        table: &TableDef,
        key: &[u8],
        kind: Kind,
        selection: &Selection,
    ) -> Result<(), StoreError> {
        let place = self.tables.locate_head(table, key)?;
        let (table, head) = (&*place.table, Bytes::copy_from_slice(&place.key));
        let ordered = (table.def.id, of_kind(&head, kind));
        let (of, clock, snapshot, begun, expired) = {
            let mut vnode = table.vnodes.lock(place.vnode);
            vnode.has_orders = true;
            let Some(begun) = self.caches.indexes().begin(&ordered, vnode.id(), selection) else {
                return Ok(());
            };
            let expired = vnode.expired_in_caches(table.def.id, &head);
            (vnode.id(), vnode.clock().clone(), self.engine.snapshot(), begun, expired)
        };
        let mask = table.mask(&head, table.row_at(&head, &snapshot)?.entries())?;
        let range = (Bound::Included(ordered.1.clone()), end_of_kind(&head, kind));
        let behind = head.len();
        let walk = Walk::new((self.recent, table), (&*clock, &snapshot), (head, mask), range);
        let mut found = Found::new(of, selection);
        for row in walk.shown(|mask, subkey, row| expired.shown(mask, subkey, row)) {
            let (stored, row) = row?;
            let corrupt = table.undecodable(&stored);
            let subkey = Subkey::from_bytes(&stored.slice(behind..)).map_err(corrupt)?;
            found.add(&subkey, &row).map_err(corrupt)?;
        }
        // A writer takes the index out of the cache while it holds this lock.
        let _vnode = table.vnodes.lock(place.vnode);
        self.caches.indexes().arranged(&ordered, begun, found);
        Ok(())
    }

    pub(crate) fn select(
        &self,
        table: &TableDef,
        key: &[u8],
        (kind, selection): (Kind, &Selection),
        now: Millis,
    ) -> Result<Option<Counted>, StoreError> {
        let place = self.tables.locate_head(table, key)?;
        let (told, moment) = {
            let mut vnode = place.table.vnodes.lock(place.vnode);
            self.caches.expire_caches((&place.table, &mut vnode), &place.key, now)?;
            let named = match &selection.span {
                Span::Member(name) => {
                    let subkey = Subkey { field: None, part: Part::Row(kind, name.clone()) };
                    let row = self.tables.row_key(table, RowName::join(key, &subkey.to_bytes()));
                    let row = self.caches.visible_row(&self.tables.locate(&row)?, &vnode)?;
                    Element::of(&subkey, &row).map_err(place.table.undecodable(&place.key))?
                }
                _ => None,
            };
            let ordered = (table.id, of_kind(&place.key, kind));
            let told = self.caches.indexes().tell(&ordered, selection, named.as_ref());
            (told, KeySnapshot::new(self.engine, self.caches, &place, &vnode))
        };
        let (selected, elements) = match told {
            Told::Nothing => return Ok(None),
            Told::Part(tally) => (None, tally),
            Told::Whole(selected, tally) => (Some(selected), tally),
        };
        let (is, expires) = moment.kind(self.recent, &place, now)?;
        let (selected, elements) = match is == Some(kind) {
            true => (selected, elements),
            false => (Some(Selected::default()), Tally::default()),
        };
        Ok(Some(Counted { kind: is, expires, elements, clock: moment.clock, selected }))
    }
}
