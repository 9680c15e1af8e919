//! Finds the order of a key's members, for who takes some of them: see [`crate::vnode::member_index`].

use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::DecodeError;
use meridian_crdt::typed::{Element, Kind, Part, Selected, Selection, Span, Subkey, Tally};
use meridian_types::{Millis, RowName, TableDef};

use super::cardinality::{Counted, end_of_kind, of_kind};
use super::lookup::Look;
use super::skip_cleared::Walk;
use crate::error::StoreError;
use crate::store::Store;
use crate::vnode::member_index::{Found, Told};

impl Store {
    /// Looks at all rows of a key that make it a set or a sorted set, if the order of its members is not
    /// known; from then on it is kept up to date, until others need its room.
    ///
    /// # Errors
    /// A row that cannot be read.
    pub fn arrange(
        &self,
        table: &TableDef,
        key: &[u8],
        kind: Kind,
        selection: &Selection,
    ) -> Result<(), StoreError> {
        let inner = &*self.inner;
        let place = inner.locate(&self.row_key(table, RowName::join(key, b"")))?;
        let (table, head) = (&*place.table, Bytes::copy_from_slice(&place.key));
        let ordered = (table.def.id, of_kind(&head, kind));
        let (of, clock, snapshot, begun, expired) = {
            let mut vnode = table.vnodes.lock(place.vnode);
            vnode.has_orders = true;
            let Some(begun) = inner.orders.begin(&ordered, vnode.id(), selection) else {
                return Ok(());
            };
            let expired = vnode.expired_in_caches(table.def.id, &head);
            (vnode.id(), vnode.clock().clone(), inner.db.snapshot(), begun, expired)
        };
        let mask = table.mask(&head, table.row_at(&head, &snapshot)?.entries())?;
        let range = (Bound::Included(ordered.1.clone()), end_of_kind(&head, kind));
        let behind = head.len();
        let walk = Walk::new((inner, table), (&*clock, &snapshot), (head, mask), range);
        let mut found = Found::new(of, selection);
        for row in walk.shown(|mask, subkey, row| expired.shown(mask, subkey, row)) {
            let (stored, row) = row?;
            let corrupt = |cause: DecodeError| table.corrupt(&stored, None, cause.to_string());
            let subkey = Subkey::from_bytes(&stored.slice(behind..)).map_err(corrupt)?;
            found.add(&subkey, &row).map_err(corrupt)?;
        }
        // A change that is half noted is not in its place: its writer holds this lock.
        let _vnode = table.vnodes.lock(place.vnode);
        inner.orders.arranged(&ordered, begun, found);
        Ok(())
    }

    /// Selects members of a key, if it is this, and counts as [`Self::count`] does. `None` where their order
    /// has to be found first: see [`Self::arrange`].
    ///
    /// # Errors
    /// A row that cannot be read.
    pub fn select(
        &self,
        table: &TableDef,
        key: &[u8],
        (kind, selection): (Kind, &Selection),
        now: Millis,
    ) -> Result<Option<Counted>, StoreError> {
        let inner = &*self.inner;
        let place = inner.locate(&self.row_key(table, RowName::join(key, b"")))?;
        let (told, moment) = {
            let mut vnode = place.table.vnodes.lock(place.vnode);
            inner.expire_caches((&place.table, &mut vnode), &place.key, now)?;
            let named = match &selection.span {
                Span::Member(name) => {
                    let subkey = Subkey { field: None, part: Part::Row(kind, name.clone()) };
                    let row = self.row_key(table, RowName::join(key, &subkey.to_bytes()));
                    let row = inner.row_left(&inner.locate(&row)?, &vnode)?;
                    let corrupt = |cause: DecodeError| {
                        place.table.corrupt(&place.key, None, cause.to_string())
                    };
                    Element::of(&subkey, &row).map_err(corrupt)?
                }
                _ => None,
            };
            let ordered = (table.id, of_kind(&place.key, kind));
            let told = inner.orders.tell(&ordered, selection, named.as_ref());
            (told, inner.moment(&place, &vnode))
        };
        let (selected, elements) = match told {
            Told::Nothing => return Ok(None),
            Told::Part(tally) => (None, tally),
            Told::Whole(selected, tally) => (Some(selected), tally),
        };
        let Look { kind: is, expires, .. } = inner.look_at(&place, &moment, key, &[], now)?;
        let (selected, elements) = match is == Some(kind) {
            true => (selected, elements),
            false => (Some(Selected::default()), Tally::default()),
        };
        Ok(Some(Counted { kind: is, expires, elements, clock: moment.clock, selected }))
    }
}
