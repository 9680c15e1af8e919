//! Decides which writes abort a `WATCH`.
//!
//! Adding an existing member is stored, because it must win over a concurrent removal. As in Redis,
//! it is no change, and neither is the bookkeeping of a stream's consumer groups. A label is a
//! change only if it describes nothing: it then stands for a write such as `INCRBY 0`.

use bytes::Bytes;
use meridian_crdt::typed::label::Label;
use meridian_crdt::typed::stream::Section;
use meridian_crdt::typed::{Element, Kind, Part, label};
use meridian_crdt::{DecodeError, Delta, Row};
use meridian_types::Millis;

use crate::error::StoreError;
use crate::tables::table::{Place, proven};
use crate::vnode::locks::Vnode;

/// Whether a delta that is about to be stored changes a watched key. `staged` is the row after the
/// earlier deltas of its group.
#[inline]
pub(super) fn changes_watched_key(
    vnode: &Vnode,
    place: &Place,
    delta: &Delta,
    staged: Option<&Row>,
) -> bool {
    !vnode.watches.is_empty()
        && vnode.watches.renewed(&place.table.def.name, place.token).is_some_and(|renewed| {
            let now = renewed.max(delta.entry.stamp).millis();
            is_change(vnode, place, delta, staged, now).unwrap_or(true)
        })
}

#[cold]
fn is_change(
    vnode: &Vnode,
    place: &Place,
    delta: &Delta,
    staged: Option<&Row>,
    now: Millis,
) -> Result<bool, StoreError> {
    let table = &*place.table;
    let Some(subkey) = table.subkey(&place.key)?.filter(|it| it.field.is_none()) else {
        return Ok(true);
    };
    let is_header = match subkey.list_position().and_then(|it| Section::of(it)) {
        Some(Section::Group | Section::Consumer | Section::Pending) => return Ok(false),
        Some(Section::Header) => true,
        _ if matches!(subkey.part, Part::Row(Kind::Set | Kind::SortedSet, _)) => false,
        _ if subkey.to_bytes().starts_with(label::PREFIX) => {
            return Ok(subkey == Label::new(delta.entry.dot, 0, Bytes::new()).subkey());
        }
        _ => return Ok(true),
    };
    let head = &place.key[..place.key.len() - subkey.to_bytes().len()];
    let mask = table.mask(head, table.row_now(head)?.entries())?;
    let expiry = table.expiry_now(head, now)?;
    // A header changes with the groups too, so only its presence counts.
    let view = |row: &Row| -> Result<_, DecodeError> {
        let element = Element::of(&subkey, &expiry.shown(&mask, &subkey, row)?)?;
        let deadline = expiry.deadline(&mask, &subkey, row)?;
        Ok(element.map(|it| ((!is_header).then_some(it), deadline)))
    };
    let mut row = match staged {
        Some(row) => row.clone(),
        None => proven(table.row_now(&place.key)?, vnode.clock()),
    };
    let before = view(&row).map_err(table.undecodable(&place.key))?;
    row.apply_keeping_lineage(table.policy(), delta.clone());
    Ok(before.is_none() || before != view(&row).map_err(table.undecodable(&place.key))?)
}
