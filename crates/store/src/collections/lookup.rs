//! What this replica shows of a key of a typed table: for who leads a change of it.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::typed::{Element, Expiry, Head, Hiding, Kind, Mask, Part, Selection, Subkey};
use meridian_crdt::{DecodeError, Row, VnodeClock};
use meridian_lsm::Snapshot;
use meridian_types::{Millis, RowName, TableDef, WriteId};

use super::cardinality::{end_of_kind, of_kind};
use super::operations::end_behind;
use super::skip_cleared::Walk;
use crate::error::StoreError;
use crate::recovery::orphans::proven;
use crate::store::{Inner, Store};
use crate::tables::view::Place;
use crate::vnode::locks::Vnode;

/// A key of a typed table, as far as this replica has it: all of one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Look {
    /// What it is; `None` where nothing is shown.
    pub kind: Option<Kind>,
    /// When its life ends, or has ended.
    pub expires: Option<Millis>,
    /// Whether its life is over: then the next write begins by clearing what is there.
    pub has_ended: bool,
    /// Whether there may be rows besides the one of a value.
    pub has_more: bool,
    /// What the rows that were asked for show.
    pub elements: Vec<Option<Element>>,
    /// Their fields, but for those that never held more than a value.
    pub fields: BTreeMap<Bytes, Field>,
}

impl Look {
    /// The element of a stored row. A string also determines the key's deadline.
    fn show(
        &mut self,
        (mask, expiry): (&Mask, &Expiry),
        subkey: &Subkey,
        row: &Row,
    ) -> Result<Option<Element>, DecodeError> {
        let element = Element::of(subkey, &expiry.shown(mask, subkey, row)?)?;
        if element.is_some() && subkey.kind() == Some(Kind::Value) {
            self.expires = expiry.deadline(mask, subkey, row)?;
        }
        Ok(element)
    }
}

/// What is hidden of a field's rows.
struct Hides {
    /// `None`: what the key's head row hides.
    mask: Option<Mask>,
    /// Whether it was looked up what the field holds.
    is_known: bool,
}

/// A field of a map that may hold more than a value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Field {
    /// What it holds; `None` where nothing is shown.
    pub kind: Option<Kind>,
    /// Whether it has a head row: whatever is no value has one before it, so where there is none, nobody
    /// need look for more.
    pub has_head: bool,
}

impl Store {
    /// Looks at a key and at some of its rows.
    ///
    /// What a key is says its first row that shows something. Who knows a row that is likely to do so had
    /// better ask for it, too: rows that were cleared long ago and are not forgotten yet may have to be
    /// passed one by one.
    ///
    /// # Errors
    /// A row that cannot be read.
    pub fn look(
        &self,
        table: &TableDef,
        key: &[u8],
        subkeys: &[Subkey],
        now: Millis,
    ) -> Result<Look, StoreError> {
        Ok(self.look_under(table, key, subkeys, now)?.0)
    }

    /// As [`Self::look`], with the clock of that moment. Who keeps it makes the next write copy it.
    pub(super) fn look_under(
        &self,
        table: &TableDef,
        key: &[u8],
        subkeys: &[Subkey],
        now: Millis,
    ) -> Result<(Look, Arc<VnodeClock>), StoreError> {
        let place = self.inner.locate(&self.row_key(table, RowName::join(key, b"")))?;
        let moment = {
            let mut vnode = place.table.vnodes.lock(place.vnode);
            if vnode.has_orders {
                self.inner.expire_caches((&place.table, &mut vnode), &place.key, now)?;
            }
            self.inner.moment(&place, &vnode)
        };
        let look = self.inner.look_at(&place, &moment, key, subkeys, now)?;
        Ok((look, moment.clock))
    }

    /// Looks at a key that is this, and at some of its members, which this replica chooses. `None` where
    /// their order has to be found first: see [`Self::arrange`].
    ///
    /// # Errors
    /// As [`Self::look`].
    pub fn look_for(
        &self,
        table: &TableDef,
        key: &[u8],
        (kind, selection): (Kind, &Selection),
        now: Millis,
    ) -> Result<Option<(Vec<Subkey>, Look)>, StoreError> {
        let inner = &*self.inner;
        let place = inner.locate(&self.row_key(table, RowName::join(key, b"")))?;
        let (chosen, moment) = {
            let mut vnode = place.table.vnodes.lock(place.vnode);
            inner.expire_caches((&place.table, &mut vnode), &place.key, now)?;
            let chosen = inner.orders.choose(&(table.id, of_kind(&place.key, kind)), selection);
            (chosen, inner.moment(&place, &vnode))
        };
        let Some(chosen) = chosen else { return Ok(None) };
        let row = |element| match element {
            Element::Member(name) | Element::Scored(name, _) => {
                Some(Subkey { field: None, part: Part::Row(kind, name) })
            }
            _ => None,
        };
        let subkeys: Vec<_> = chosen.into_iter().filter_map(row).collect();
        let look = inner.look_at(&place, &moment, key, &subkeys, now)?;
        Ok(Some((subkeys, look)))
    }

    /// Whether this replica remembers a write of the key with this name: then it was done.
    #[must_use]
    pub fn knows_write(&self, table: &TableDef, key: &[u8], id: WriteId, now: Millis) -> bool {
        let token = self.inner.partitioner.token(key);
        self.inner.write_ids.find(id, table.id, token, now).is_some()
    }
}

/// What the rows of a key are looked at with: all of one moment.
pub(crate) struct Moment {
    pub(crate) clock: Arc<VnodeClock>,
    snapshot: Snapshot,
    /// Kinds whose members are known, in their order, and whether there are any.
    known: Vec<(Kind, bool)>,
}

impl Inner {
    pub(super) fn moment(&self, place: &Place, vnode: &Vnode) -> Moment {
        let known = |kind| {
            let key = (place.table.def.id, of_kind(&place.key, kind));
            Some((kind, self.orders.has_members(&key)?))
        };
        let known = match vnode.has_orders {
            true => [Kind::Set, Kind::SortedSet].into_iter().filter_map(known).collect(),
            false => Vec::new(),
        };
        Moment { clock: vnode.clock().clone(), snapshot: self.db.snapshot(), known }
    }

    pub(crate) fn look_at(
        &self,
        place: &Place,
        moment: &Moment,
        key: &[u8],
        subkeys: &[Subkey],
        now: Millis,
    ) -> Result<Look, StoreError> {
        let (Moment { clock, snapshot, known }, table) = (moment, &place.table);
        let corrupt =
            |stored: &[u8], cause: DecodeError| table.corrupt(stored, None, cause.to_string());
        let head = proven(table.row_at(&place.key, snapshot)?, clock);
        let has_head = !head.entries().is_empty();
        let expiry = Expiry::at(head.entries(), now).map_err(|cause| corrupt(&place.key, cause))?;
        let head = Head::of(head.entries()).map_err(|cause| corrupt(&place.key, cause))?;
        let mut look = Look {
            expires: expiry.collection_deadline(),
            has_ended: head.has_ended(now),
            has_more: has_head,
            ..Look::default()
        };
        if look.has_ended {
            look.elements.resize(subkeys.len(), None);
            return Ok(look);
        }
        let mask = Mask::from(head.cleared);
        let mut fields: BTreeMap<&Bytes, Hides> = BTreeMap::new();
        for subkey in subkeys {
            let mask = match &subkey.field {
                None => &mask,
                Some(field) => {
                    let is_value = matches!(subkey.part, Part::Row(Kind::Value, _));
                    if !fields.get(field).is_some_and(|it| is_value || it.is_known) {
                        let (found, hides) =
                            self.look_at_field(place, moment, (&mask, &expiry), (field, is_value))?;
                        look.fields.extend(found.map(|found| (field.clone(), found)));
                        fields.insert(field, hides);
                    }
                    fields.get(field).and_then(|it| it.mask.as_ref()).unwrap_or(&mask)
                }
            };
            let stored =
                table.stored_key(place.token.high(), &RowName::join(key, &subkey.to_bytes()));
            let row = proven(table.row_at(&stored, snapshot)?, clock);
            let element = look.show((mask, &expiry), subkey, &row);
            let element = element.map_err(|cause| corrupt(&stored, cause))?;
            look.elements.push(element);
        }
        let there = known.iter().filter(|(_, is_there)| *is_there).map(|(kind, _)| *kind);
        let shown = shown_kind(subkeys, &look.elements).into_iter().chain(there).min();
        if shown != Some(Kind::Value) {
            self.look_before(place, moment, (mask, &expiry), shown, &mut look)?;
        }
        if let Some(shown) = shown {
            look.kind.get_or_insert(shown);
            look.has_more = true;
        }
        Ok(look)
    }

    /// What a field holds, and what is hidden of its rows. Where only a `value` is asked for and there cannot
    /// be more, it is not looked at: the caller does that.
    fn look_at_field(
        &self,
        place: &Place,
        Moment { clock, snapshot, .. }: &Moment,
        (mask, expiry): (&Mask, &Expiry),
        (field, is_value): (&Bytes, bool),
    ) -> Result<(Option<Field>, Hides), StoreError> {
        let table = &place.table;
        let stored = |part| {
            let subkey = Subkey { field: Some(field.clone()), part };
            Bytes::from([&place.key[..], &subkey.to_bytes()].concat())
        };
        let corrupt =
            |stored: &[u8], cause: DecodeError| table.corrupt(stored, None, cause.to_string());
        let head_key = stored(Part::Head);
        let head = proven(table.row_at(&head_key, snapshot)?, clock);
        let mut hiding = Hiding::by(mask.clone());
        let head_of = Subkey::head(Some(field.clone()));
        hiding.go_to(&head_of, &head).map_err(|cause| corrupt(&head_key, cause))?;
        let has_head = !mask.left_of(&head).entries().is_empty();
        let is_known = has_head || !is_value;
        let hidden = (!head.entries().is_empty()).then(|| hiding.mask().clone());
        let hides = Hides { mask: hidden, is_known };
        if !is_known {
            return Ok((None, hides));
        }
        if !has_head {
            let value = Part::Row(Kind::Value, Bytes::new());
            let (subkey, stored) =
                (Subkey { field: Some(field.clone()), part: value.clone() }, stored(value));
            let row = proven(table.row_at(&stored, snapshot)?, clock);
            let row = expiry
                .shown(hiding.mask(), &subkey, &row)
                .map_err(|cause| corrupt(&stored, cause))?;
            let shown = Element::of(&subkey, &row).map_err(|cause| corrupt(&stored, cause))?;
            return Ok((Some(Field { kind: shown.map(|_| Kind::Value), has_head }), hides));
        }
        let walk = (head_key.clone(), hiding.mask().clone());
        let end = end_behind(&head_key);
        let range = (Bound::Excluded(head_key), end);
        let mut kind = None;
        let walk = Walk::new((self, &**table), (&**clock, snapshot), walk, range);
        for found in walk.shown(|mask, subkey, row| expiry.shown(mask, subkey, row)) {
            let (stored, row) = found?;
            let Some(subkey) = table.subkey(&stored)? else { continue };
            let shown = Element::of(&subkey, &row).map_err(|cause| corrupt(&stored, cause))?;
            if let (Some(_), Part::Row(of, _)) = (shown, &subkey.part) {
                kind = Some(*of);
                break;
            }
        }
        Ok((Some(Field { kind, has_head }), hides))
    }

    /// Finds the first row that shows something. Only what lies before one that does so can make the key
    /// something else.
    fn look_before(
        &self,
        place: &Place,
        Moment { clock, snapshot, known }: &Moment,
        (mask, expiry): (Mask, &Expiry),
        shown: Option<Kind>,
        look: &mut Look,
    ) -> Result<(), StoreError> {
        let (table, has_head) = (&place.table, look.has_more);
        let corrupt =
            |stored: &[u8], cause: DecodeError| table.corrupt(stored, None, cause.to_string());
        let head = Bytes::copy_from_slice(&place.key);
        let end = shown.map_or_else(|| end_behind(&head), |kind| of_kind(&head, kind));
        let mut start = Bound::Excluded(head.clone());
        // Where it is known that nothing is shown nobody need look.
        let vacant = known.iter().filter(|(kind, _)| shown.is_none_or(|shown| *kind < shown));
        let parts = vacant.map(|(kind, _)| (of_kind(&head, *kind), end_of_kind(&head, *kind)));
        for (until, from) in parts.chain([(end, Bytes::new())]) {
            let range = (std::mem::replace(&mut start, Bound::Included(from)), until);
            let (hidden, mut hiding) = ((head.clone(), mask.clone()), Hiding::by(mask.clone()));
            for found in Walk::new((self, &**table), (&**clock, snapshot), hidden, range) {
                look.has_more = true;
                if look.kind.is_some() {
                    return Ok(());
                }
                let (stored, row) = found?;
                let subkey = Subkey::from_bytes(&stored.slice(place.key.len()..));
                let subkey = subkey.map_err(|cause| corrupt(&stored, cause))?;
                hiding.go_to(&subkey, &row).map_err(|cause| corrupt(&stored, cause))?;
                let element = look.show((hiding.mask(), expiry), &subkey, &row);
                if element.map_err(|cause| corrupt(&stored, cause))?.is_some() {
                    (look.kind, look.has_more) = (subkey.kind(), has_head);
                }
            }
        }
        Ok(())
    }
}

/// What a key is at the latest, by rows of it that show something.
fn shown_kind(subkeys: &[Subkey], elements: &[Option<Element>]) -> Option<Kind> {
    let rows = subkeys.iter().zip(elements);
    rows.filter(|(_, element)| element.is_some()).filter_map(|(subkey, _)| subkey.kind()).min()
}
