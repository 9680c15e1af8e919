//! Reads the parts of a key, or of a map's field as if it were a key.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use meridian_crdt::typed::{Kind, Part, Reading, Selection, Subkey};
use meridian_service::{KeyElement, KeyOutcome, KeyPart, Mistyped, RequestError};
use meridian_types::Hlc;

use crate::budget::MAX_REPLY_BYTES;
use crate::overlay::{KeyId, Overlay, Range, Visible, single_row};
use crate::stream::Stream;
use crate::{Snapshot, Stop};

/// A page ends after this many rows, even if all of them are tombstones.
const PAGE_ROWS_EXAMINED: usize = 20_000;

/// The elements of a reply, with their size.
#[derive(Default)]
struct Elements {
    list: Vec<KeyElement>,
    bytes: usize,
}

impl Elements {
    fn push(&mut self, field: Option<Bytes>, Visible { element, stamp, .. }: Visible) {
        let element = KeyElement { field, element, stamp };
        self.bytes += element.bytes();
        // Most reads find one element, and `push` would make room for four.
        if self.list.is_empty() { self.list = vec![element] } else { self.list.push(element) }
    }
}

impl<S: Snapshot> Overlay<'_, S> {
    /// Runs a checked read.
    pub(crate) fn read(
        &mut self,
        key: KeyId,
        field: Option<&Bytes>,
        part: &KeyPart,
    ) -> Result<KeyOutcome, Stop> {
        if self.keys[key].expiry.has_ended() {
            return Ok(KeyOutcome::default());
        }
        let mut outcome = match part {
            KeyPart::Kind => of_kind(self.kind_of(key, field)?),
            KeyPart::Members(kind, names) => self.members(key, field, *kind, names)?,
            KeyPart::Count => self.size(key, field)?,
            KeyPart::Selected(kind, selection) => self.selected(key, *kind, selection)?,
            KeyPart::Page { after, limit } => self.page(key, field, after.as_ref(), *limit)?,
        };
        if let Some(kind) = outcome.kind {
            outcome.expires = self.deadline(key, if field.is_some() { Kind::Map } else { kind })?;
        } else if field.is_some() && self.kind(key, None)?.is_some_and(|kind| kind != Kind::Map) {
            return Err(Mistyped::OtherKind.into());
        }
        self.budget.charge(0, outcome.elements.iter().map(KeyElement::bytes).sum());
        Ok(outcome)
    }

    fn kind_of(&mut self, key: KeyId, field: Option<&Bytes>) -> Result<Option<Kind>, Stop> {
        match field {
            None => self.kind(key, None),
            Some(field) => self.field_kind(key, field, None),
        }
    }

    fn size(&mut self, key: KeyId, field: Option<&Bytes>) -> Result<KeyOutcome, Stop> {
        let (kind, count) = match field {
            Some(field) => self.count_field(key, field)?,
            None => match self.kind(key, None)? {
                None => (None, 0),
                Some(Kind::Value) => (Some(Kind::Value), 1),
                Some(Kind::LIST) if self.live_counter(key)?.exists() => (Some(Kind::LIST), 1),
                Some(Kind::LIST) if (Stream { overlay: self, key }).exists()? => {
                    (Some(Kind::LIST), Stream { overlay: self, key }.length()?)
                }
                Some(kind) => (Some(kind), self.count(key, kind)?),
            },
        };
        Ok(KeyOutcome { count, ..of_kind(kind) })
    }

    fn selected(
        &mut self,
        key: KeyId,
        kind: Kind,
        selection: &Selection,
    ) -> Result<KeyOutcome, Stop> {
        self.open_index(key, kind, selection)?;
        match self.kind(key, None)? {
            None => return Ok(KeyOutcome::default()),
            Some(other) if other != kind => return Err(Mistyped::OtherKind.into()),
            Some(_) => {}
        }
        let selected = self.select(key, kind, selection)?;
        let element = |element| KeyElement { field: None, element, stamp: Hlc::ZERO };
        let elements = selected.members.into_iter().map(element).collect();
        Ok(KeyOutcome { elements, count: selected.count, ..of_kind(Some(kind)) })
    }

    /// Reads elements by name. The key's type is looked up only if none of them exists.
    fn members(
        &mut self,
        key: KeyId,
        field: Option<&Bytes>,
        kind: Kind,
        names: &[Bytes],
    ) -> Result<KeyOutcome, Stop> {
        let (mut found, single) = (Elements::default(), [Bytes::new()]);
        let has_members = matches!(kind, Kind::Map | Kind::Set | Kind::GSet | Kind::SortedSet);
        for name in if has_members { names } else { &single } {
            if kind == Kind::Map {
                self.whole_field(key, name, &mut found)?;
            } else {
                let subkey = Subkey { field: field.cloned(), part: Part::Row(kind, name.clone()) };
                if let Some(visible) = self.visible(key, &subkey)? {
                    found.push(None, visible);
                }
            }
            if found.bytes > MAX_REPLY_BYTES {
                return Err(Stop::Failed(RequestError::AnswerFull { limit: MAX_REPLY_BYTES }));
            }
        }
        if !found.list.is_empty() {
            return Ok(KeyOutcome { elements: found.list, ..of_kind(Some(kind)) });
        }
        match self.kind_of(key, field)? {
            // A key with the kind of a register, but without its row, is a list.
            Some(other) if other != kind || kind == Kind::LIST => Err(Mistyped::OtherKind.into()),
            actual => Ok(of_kind(actual)),
        }
    }

    /// Adds everything that a field holds, up to the size limit of a reply.
    fn whole_field(&mut self, key: KeyId, field: &Bytes, found: &mut Elements) -> Result<(), Stop> {
        if let Some(value) = self.visible(key, &single_row(Some(field.clone()), Kind::Value))? {
            found.push(Some(field.clone()), value);
        } else if self.field_has_head(key, field)? {
            let mut reading = Reading::default();
            self.scan(key, &Range::all(Some(field.clone())), |row| {
                if let Some(visible) = row.visible.filter(|_| reading.shows(&row.subkey)) {
                    found.push(Some(field.clone()), visible);
                }
                match found.bytes > MAX_REPLY_BYTES {
                    true => ControlFlow::Break(()),
                    false => ControlFlow::Continue(()),
                }
            })?;
        }
        Ok(())
    }

    /// Reads a page. A cursor holds the type that the earlier pages showed and the last subkey,
    /// relative to the field if one is read.
    fn page(
        &mut self,
        key: KeyId,
        field: Option<&Bytes>,
        after: Option<&Bytes>,
        limit: usize,
    ) -> Result<KeyOutcome, Stop> {
        let prefix = Subkey::head(field.cloned()).to_bytes();
        let (mut range, mut reading) = (Range::all(field.cloned()), Reading::default());
        let mut last = Bytes::new();
        if let Some(cursor) = after {
            (reading, last) = self.resume(key, field, cursor)?;
            range.start = Bound::Excluded([&prefix[..], &last].concat().into());
        }
        let (mut found, mut examined) = (Elements::default(), 0);
        let has_more = self.scan(key, &range, |mut row| {
            if field.is_some() {
                row.subkey.field = None;
            }
            if reading.kind().is_some_and(|kind| row.subkey.kind() > Some(kind)) {
                return ControlFlow::Break(false);
            }
            let is_full = found.list.len() == limit || found.bytes >= MAX_REPLY_BYTES;
            if is_full || examined == PAGE_ROWS_EXAMINED {
                return ControlFlow::Break(true);
            }
            (last, examined) = (row.encoded.slice(prefix.len()..), examined + 1);
            if let Some(visible) = row.visible.filter(|_| reading.shows(&row.subkey)) {
                found.push(row.subkey.label().cloned(), visible);
            }
            ControlFlow::Continue(())
        })?;
        let next = (has_more == Some(true)).then(|| KeyPart::behind(reading.kind(), &last));
        Ok(KeyOutcome { elements: found.list, next, ..of_kind(reading.kind()) })
    }

    /// Restores the state of a paged read from its cursor.
    fn resume(
        &mut self,
        key: KeyId,
        field: Option<&Bytes>,
        cursor: &Bytes,
    ) -> Result<(Reading, Bytes), Stop> {
        let kind = KeyPart::kind_of(cursor);
        if kind.is_none() && cursor.first() != Some(&0) {
            let why = "not a valid cursor; use the cursor returned with the previous page";
            return Err(Stop::invalid("after", why));
        }
        let (mut reading, last) = (Reading::default(), cursor.slice(1..));
        if let Some(kind) = kind {
            // A pseudo row of the kind fixes the type, and names no field that can follow.
            reading.shows(&single_row(None, kind));
        }
        if let Ok(Subkey { field: Some(name), part: Part::Row(..) }) = Subkey::from_bytes(&last)
            && field.is_none()
            && let Some(holds) = self.field_kind(key, &name, None)?
        {
            reading.shows(&single_row(Some(name), holds));
        }
        Ok((reading, last))
    }
}

fn of_kind(kind: Option<Kind>) -> KeyOutcome {
    KeyOutcome { kind, ..KeyOutcome::default() }
}
