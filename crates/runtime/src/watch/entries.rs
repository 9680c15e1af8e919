//! Turns the rows of a Redis stream into the entries of events.

use std::ops::Range;

use bytes::Bytes;
use meridian_crdt::typed::stream::{self, Entry, HEADER, StreamId, subkey_at};
use meridian_crdt::typed::{Element, Expiry, Head, Kind, Mask, Subkey};
use meridian_service::{KeyElement, KeyOutcome};
use meridian_store::{ViewedRow, VnodeView};
use meridian_types::{Hlc, Millis, RingPosition};

use crate::read::RowError;

/// A stream at one time.
pub(super) struct Entries {
    cleared: Mask,
    expiry: Expiry,
    /// An event without entries.
    empty: KeyOutcome,
    /// Whether all entries are delivered, because the changed rows may not show every change.
    pub(super) is_reset: bool,
}

impl Entries {
    pub(super) fn subkeys() -> Range<Bytes> {
        let positions = Entry::range(&(StreamId(0)..=StreamId::MAX));
        subkey_at(&positions.start)..subkey_at(&positions.end)
    }

    /// `None` if the key is not a stream at `now`.
    pub(super) fn open(
        view: &VnodeView,
        key: &RingPosition,
        initial: bool,
        now: Millis,
    ) -> Result<Option<Box<Self>>, RowError> {
        let header = subkey_at(&HEADER);
        if view.row(key, &header)?.entries().is_empty() {
            return Ok(None);
        }
        let head = view.row(key, b"")?;
        let mut entries = Box::new(Self {
            cleared: Mask::from(Head::of(head.entries())?.cleared),
            expiry: Expiry::at(head.entries(), now)?,
            empty: KeyOutcome { kind: Some(Kind::LIST), ..KeyOutcome::default() },
            is_reset: initial,
        });
        // The few rows before the header can hide or reveal any entry: the head, and other types.
        for row in view.rows(key, &(Bytes::new()..stream::after(&header)), true, usize::MAX)?.rows {
            let shown = if row.subkey.is_empty() { None } else { entries.shown(&row)? };
            match shown {
                None => entries.is_reset |= row.is_changed,
                Some(element) if row.subkey == header && !entries.expiry.has_ended() => {
                    let place = Subkey::of_list(HEADER);
                    entries.empty.expires =
                        entries.expiry.deadline(&entries.cleared, &place, &row.row)?;
                    entries.empty.elements.push(element);
                    return Ok(Some(entries));
                }
                Some(_) => break,
            }
        }
        Ok(None)
    }

    /// The header and the entries of a page, in the form that `watch.proto` describes.
    pub(super) fn read(&self, rows: &[ViewedRow]) -> Result<KeyOutcome, RowError> {
        let (mut state, id) = (self.empty.clone(), StreamId(0));
        let (_, no_fields) = Entry { id, origin: 0, previous: id, fields: Vec::new() }.to_row();
        for row in rows {
            let deleted = || KeyElement {
                field: Some(row.subkey.slice(1..)),
                element: Element::Value(no_fields.clone()),
                stamp: Hlc::ZERO,
            };
            state.elements.extend(self.shown(row)?.or_else(|| (!self.is_reset).then(deleted)));
        }
        Ok(state)
    }

    fn shown(
        &self,
        ViewedRow { subkey, row, .. }: &ViewedRow,
    ) -> Result<Option<KeyElement>, RowError> {
        let subkey = Subkey::from_bytes(subkey)?;
        let row = self.expiry.shown(&self.cleared, &subkey, row)?;
        let stamp = row.entries().iter().map(|entry| entry.stamp).max().unwrap_or(Hlc::ZERO);
        let field = subkey.label().cloned();
        Ok(Element::of(&subkey, &row)?.map(|element| KeyElement { field, element, stamp }))
    }
}
