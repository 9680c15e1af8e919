//! Turns the rows of one typed key into backup records, across any number of pages.

use bytes::Bytes;
use meridian_crdt::typed::{Element, Kind, Part, Subkey};
use meridian_crdt::{DecodeError, Row};
use meridian_types::Millis;
use meridian_wire::records::Record;

use super::shown::Shown;

/// What the earlier pages of a key have decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OpenKey {
    pub(crate) kind: Kind,
    /// The type of the map field in which the page ended, if that field has shown an element.
    pub(crate) field_kind: Option<Kind>,
    /// All records of a key carry one deadline, so that a restore skips all of them or none.
    pub(crate) expires: Option<Millis>,
}

/// The export of one key.
pub(crate) struct KeyExport {
    key: Bytes,
    now: Millis,
    /// `None` if the whole key has expired.
    shown: Option<Shown>,
    open: Option<OpenKey>,
    /// The field that [`OpenKey::field_kind`] describes.
    field: Option<Bytes>,
}

impl KeyExport {
    /// Starts before the key's first row.
    pub(crate) fn new(key: Bytes, now: Millis) -> Self {
        Self { key, now, shown: Some(Shown::new(now)), open: None, field: None }
    }

    /// Continues in the middle of a key. `field` is the map field in which the last page ended,
    /// with its head row.
    pub(crate) fn resume(
        key: Bytes,
        now: Millis,
        head: &Row,
        field: Option<(Bytes, Row)>,
        open: Option<OpenKey>,
    ) -> Result<Self, DecodeError> {
        let name = field.as_ref().map(|(name, _)| name.clone());
        let mut shown = Shown::under([head], now)?;
        if let Some(shown) = &mut shown {
            match (field, open.and_then(|open| open.field_kind)) {
                (Some((name, head)), Some(kind)) => shown.goes_on_in(name, &head, kind)?,
                (field, _) => {
                    shown.goes_on_as(open.map(|open| open.kind));
                    if let Some((name, head)) = field {
                        shown.take(&Subkey::head(Some(name)), &head)?;
                    }
                }
            }
        }
        Ok(Self { key, now, shown, open, field: name })
    }

    pub(crate) const fn key(&self) -> &Bytes {
        &self.key
    }

    /// Appends the records of the key's next row to `out`.
    pub(crate) fn take(
        &mut self,
        encoded: Bytes,
        row: &Row,
        out: &mut Vec<u8>,
    ) -> Result<(), DecodeError> {
        if encoded.is_empty() {
            self.shown = Shown::under([row], self.now)?;
            return Ok(());
        }
        let Some(shown) = &mut self.shown else { return Ok(()) };
        let (subkey, known) = (Subkey::from_bytes(&encoded)?, shown.outcome.elements.len());
        shown.take(&subkey, row)?;
        let (Some(found), Some(kind), Part::Row(part, _)) =
            (shown.outcome.elements.get(known), subkey.kind(), &subkey.part)
        else {
            return Ok(());
        };
        let expires = self.open.map_or(shown.outcome.expires, |open| open.expires);
        let field_kind = subkey.field.is_some().then_some(*part);
        (self.open, self.field) = (Some(OpenKey { kind, field_kind, expires }), subkey.field);
        let mut record =
            Record { key: self.key.clone(), subkey: encoded, expires, value: Bytes::new() };
        for value in values_of(&found.element) {
            record.value = value;
            record.encode(out);
        }
        Ok(())
    }

    /// The state for a page that continues after the row with this subkey.
    pub(crate) fn open_at(&self, subkey: &Subkey) -> Option<OpenKey> {
        let open = self.open?;
        Some(OpenKey { field_kind: open.field_kind.filter(|_| subkey.field == self.field), ..open })
    }
}

/// The value of each record of an element.
fn values_of(element: &Element) -> Vec<Bytes> {
    match element {
        Element::Value(value) => vec![value.clone()],
        Element::Versions(versions) => {
            // They are stored in the order of their dots, which a restore does not keep.
            let mut versions = versions.clone();
            versions.sort();
            versions
        }
        Element::On | Element::Member(_) => vec![Bytes::new()],
        Element::Scored(_, score) => vec![Bytes::copy_from_slice(&score.to_be_bytes())],
        Element::Registers(_, registers) => vec![registers.to_bytes()],
    }
}
