//! Reads and writes one typed key without the evaluator, for programs that embed a node.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::typed::{
    Element, Expiry, Head, Hiding, Kind, Mask, Operation, Part, Refused, Seen, Selection, Subkey,
};
use meridian_crdt::{Delta, DotSet};
use meridian_types::{Epoch, Millis, RowName, WriteId};

use super::slot::{SlotKey, SlotTransaction, SlotWrite};
use crate::error::StoreError;
use crate::mint::write_ids::SavedReply;
use crate::rows::write::Minted;

/// A typed key on this replica at one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Look {
    /// The data type; `None` if the key does not exist.
    pub kind: Option<Kind>,
    /// The deadline, which may have passed.
    pub expires: Option<Millis>,
    /// Whether the key has expired, so that the next write must clear it first.
    pub has_ended: bool,
    /// Whether the key may have rows besides that of a string.
    pub has_more: bool,
    /// The elements of the requested rows.
    pub elements: Vec<Option<Element>>,
    /// The fields of the requested rows, except those that never held more than a string.
    pub fields: BTreeMap<Bytes, Field>,
}

/// A field of a map that may hold a collection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Field {
    /// The data type; `None` if the field does not exist.
    pub kind: Option<Kind>,
    /// Whether the field has a head row. Without one it holds at most a string.
    pub has_head: bool,
}

/// An operation on a typed row failed.
#[derive(Debug, thiserror::Error)]
pub enum TypedError {
    /// The current value does not allow it. Nothing was changed.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The store refused it.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// An operation whose dot this replica mints.
#[derive(Clone, Debug)]
pub struct TypedWrite {
    /// The field of a map; `None` for the key itself.
    pub field: Option<Bytes>,
    /// The operation.
    pub operation: Operation,
    /// Whether an [`Operation::Clear`] applies only to an expired key, and spares later writes.
    pub begins_life: bool,
    /// Lets a retry get the same dot, so that an increment counts once.
    pub write_id: Option<WriteId>,
    /// As [`crate::LocalWrite::epoch`].
    pub epoch: Option<Epoch>,
}

pub(crate) fn operate(
    slot: &mut SlotTransaction<'_>,
    name: &[u8],
    write: &TypedWrite,
) -> Result<Option<Minted>, TypedError> {
    let (key, subkey) = (slot.locate(name)?, write.operation.subkey(write.field.clone()));
    if let Some(delta) = write.write_id.and_then(|id| slot.known_write(id, &key)?.first_delta()) {
        let (delta, commit) = (Delta::clone(&delta), slot.last_commit(true));
        return Ok(Some(Minted { delta, retried: true, commit }));
    }
    let (row, head) = (slot.row(&key, &subkey.to_bytes())?, head_of(slot, &key, None)?);
    let spared = match write.begins_life {
        false => DotSet::default(),
        true if head.has_ended(slot.now) => slot.written_after_expiry(&key, &row)?,
        true => return Ok(None),
    };
    let field = subkey.field.clone().map(|it| head_of(slot, &key, Some(it))).transpose()?;
    let masks = Vec::from_iter([head].into_iter().chain(field).map(|it| Mask::from(it.cleared)));
    let (masks, dot, stamp) = (&Vec::from_iter(&masks), slot.first_dot()?, slot.next_stamp());
    let seen = Seen { row: &row, masks, clock: slot.clock(), dot, stamp, spared: &spared };
    let Some(delta) = write.operation.delta(&seen)? else { return Ok(None) };
    let (name, stored) = (RowName::join(name, &subkey.to_bytes()), Some(row));
    let group =
        slot.commit(vec![SlotWrite { key: key.clone(), name, delta: delta.clone(), stored }])?;
    if let Some(id) = write.write_id {
        slot.remember((id, &key), &group, SavedReply { value: Box::new(()), bytes: 0 });
    }
    Ok(Some(Minted { delta, retried: false, commit: slot.last_commit(true) }))
}

fn head_of(
    slot: &SlotTransaction<'_>,
    key: &SlotKey,
    field: Option<Bytes>,
) -> Result<Head, StoreError> {
    let row = slot.row(key, &Subkey::head(field).to_bytes())?;
    Head::of(row.entries()).map_err(slot.table.undecodable(&key.head))
}

pub(crate) fn look(
    slot: &SlotTransaction<'_>,
    name: &[u8],
    subkeys: &[Subkey],
) -> Result<Look, StoreError> {
    let key = &slot.locate(name)?;
    let (head_row, corrupt) = (slot.row(key, b"")?, slot.table.undecodable(&key.head));
    let expiry = Expiry::at(head_row.entries(), slot.now).map_err(corrupt)?;
    let head = Head::of(head_row.entries()).map_err(corrupt)?;
    let mut look = Look {
        expires: expiry.collection_deadline(),
        has_ended: head.has_ended(slot.now),
        has_more: !head_row.entries().is_empty(),
        elements: vec![None; subkeys.len()],
        ..Look::default()
    };
    if look.has_ended {
        return Ok(look);
    }
    let mask = Mask::from(head.cleared);
    let rows_below =
        |head: &[u8], mask: &Mask| slot.scan(key, (head, mask.clone()), (Bound::Unbounded, None));
    let first_visible = |head: &[u8], mask: &Mask| {
        let mut hiding = Hiding::by(mask.clone());
        for found in rows_below(head, mask) {
            let (subkey, row) = found?;
            let subkey = Subkey::from_bytes(&subkey).map_err(corrupt)?;
            hiding.go_to(&subkey, &row).map_err(corrupt)?;
            let shown = expiry.shown(hiding.mask(), &subkey, &row).map_err(corrupt)?;
            if Element::of(&subkey, &shown).map_err(corrupt)?.is_some() {
                return Ok(Some((subkey, row)));
            }
        }
        Ok::<_, StoreError>(None)
    };
    if let Some((subkey, row)) = first_visible(b"", &mask)? {
        look.kind = subkey.kind();
        if look.kind == Some(Kind::Value) {
            look.expires = expiry.deadline(&mask, &subkey, &row).map_err(corrupt)?;
        }
    }
    for (subkey, element) in subkeys.iter().zip(&mut look.elements) {
        let mut hiding = Hiding::by(mask.clone());
        if let Some(field) = &subkey.field {
            let head = Subkey::head(Some(field.clone()));
            let row = slot.row(key, &head.to_bytes())?;
            hiding.go_to(&head, &row).map_err(corrupt)?;
            let has_head = !mask.left_of(&row).entries().is_empty();
            if has_head || !matches!(subkey.part, Part::Row(Kind::Value, _)) {
                let kind = match first_visible(&head.to_bytes(), hiding.mask())? {
                    Some((Subkey { part: Part::Row(kind, _), .. }, _)) => Some(kind),
                    _ => None,
                };
                look.fields.insert(field.clone(), Field { kind, has_head });
            }
        }
        let row = slot.row(key, &subkey.to_bytes())?;
        let shown = expiry.shown(hiding.mask(), subkey, &row).map_err(corrupt)?;
        *element = Element::of(subkey, &shown).map_err(corrupt)?;
    }
    look.has_more |= look.elements.iter().any(Option::is_some)
        || rows_below(b"", &mask).nth(usize::from(look.kind.is_some())).is_some();
    Ok(look)
}

pub(crate) fn look_for(
    slot: &mut SlotTransaction<'_>,
    name: &[u8],
    (kind, selection): (Kind, &Selection),
) -> Result<Option<(Vec<Subkey>, Look)>, StoreError> {
    let key = slot.locate(name)?;
    let is_indexed = slot.open_index(&key, kind, selection)?;
    let selected = is_indexed.then(|| slot.select(&key, (kind, selection), None));
    let Some(selected) = selected.flatten() else { return Ok(None) };
    let subkeys = Vec::from_iter(selected.members.into_iter().filter_map(|member| match member {
        Element::Member(name) | Element::Scored(name, _) => {
            Some(Subkey { field: None, part: Part::Row(kind, name) })
        }
        _ => None,
    }));
    look(slot, name, &subkeys).map(|look| Some((subkeys, look)))
}
