//! Turns the rows of one typed key into backup records, across any number of pages.

use bytes::Bytes;
use meridian_crdt::typed::bounded::Counter;
use meridian_crdt::typed::items::Position;
use meridian_crdt::typed::stream::HEADER;
use meridian_crdt::typed::{Forecast, Head, Hiding, Mask, Part, Subkey, label};
use meridian_crdt::{DecodeError, Row};
use meridian_types::Millis;
use meridian_wire::records::{ElementEncoder, OpenKey, REMOVAL, Record};

use super::range::encode_values;

/// The export of one key.
pub(super) struct KeyExport {
    key: Bytes,
    pub(crate) forecast: Forecast,
    hiding: Hiding,
    /// Whether the rows are only the changes, so that an element or item without values is removed.
    pub(super) changes_only: bool,
    elements: ElementEncoder,
}

impl KeyExport {
    /// Starts before the key's first row.
    pub(crate) fn new(key: Bytes, now: Millis) -> Self {
        let forecast = Forecast::without_head(now);
        Self {
            key,
            forecast,
            hiding: Hiding::default(),
            changes_only: false,
            elements: ElementEncoder::default(),
        }
    }

    /// Continues in the middle of a key. `header` is the row that a stream has first. `field` is the
    /// map field in which the last page ended, with its head row.
    pub(super) fn resume(
        key: Bytes,
        now: Millis,
        (head, header): (&Row, &Row),
        field: Option<(Bytes, Row)>,
        open: Option<OpenKey>,
    ) -> Result<Self, DecodeError> {
        let elements = ElementEncoder::resume(open, field.as_ref().map(|(name, _)| name.clone()));
        let mut export = Self { elements, ..Self::new(key, now) };
        export.take_head(head)?;
        export.forecast.take_header(export.hiding.mask(), header)?;
        if let Some((name, head)) = field {
            export.hiding.go_to(&Subkey::head(Some(name)), &head)?;
        }
        Ok(export)
    }

    fn take_head(&mut self, row: &Row) -> Result<(), DecodeError> {
        self.forecast = Forecast::new(row, self.forecast.present().now())?;
        self.hiding = Hiding::by(Mask::from(Head::of(row.entries())?.cleared));
        Ok(())
    }

    /// Appends the records of the key's next row to `out`.
    pub(super) fn take(
        &mut self,
        encoded: Bytes,
        row: &Row,
        out: &mut Vec<u8>,
    ) -> Result<(), DecodeError> {
        if encoded.is_empty() {
            return self.take_head(row);
        }
        let Some(position) = Position::of_encoded(&encoded) else {
            return self.take_element(&encoded, row, out);
        };
        let visible = self.hiding.item_values(&encoded, row, self.forecast.present().now())?;
        if self.changes_only && visible.is_empty() && position != Position::Deleted {
            encode_removal(&self.key, encoded, out);
        } else {
            let record = Record { key: self.key.clone(), subkey: encoded, ..Record::default() };
            encode_values(record, visible.iter(), out);
        }
        Ok(())
    }

    fn take_element(
        &mut self,
        encoded: &Bytes,
        row: &Row,
        out: &mut Vec<u8>,
    ) -> Result<(), DecodeError> {
        let subkey = Subkey::from_bytes(encoded)?;
        self.hiding.go_to(&subkey, row)?;
        if subkey.part == Part::Head || encoded.starts_with(label::PREFIX) {
            return Ok(());
        }
        if subkey.field.is_none() && subkey.list_position() == Some(&HEADER) {
            self.forecast.take_header(self.hiding.mask(), row)?;
        }
        let deadline = self.elements.key_deadline(&subkey);
        let mut timelines =
            self.forecast.timelines(self.hiding.mask(), (&subkey, row), deadline)?;
        if timelines.is_empty() && self.changes_only {
            encode_removal(&self.key, encoded.clone(), out);
        }
        if subkey.is_bounded() {
            for stage in timelines.iter_mut().flat_map(|it| &mut it.stages) {
                stage.value = detached(&stage.value)?;
            }
        }
        self.elements.encode(&self.key, (encoded, subkey), timelines, out);
        Ok(())
    }

    /// The state for a page that continues after the row with this subkey.
    pub(super) fn open_at(&self, subkey: &Subkey) -> Option<OpenKey> {
        self.elements.open_at(subkey)
    }
}

/// Removes the element or item with this subkey from the older layers or, if that is empty, the key.
pub(super) fn encode_removal(key: &Bytes, subkey: Bytes, out: &mut Vec<u8>) {
    Record { key: key.clone(), subkey: REMOVAL, value: subkey, expires: None }.encode(out);
}

/// A bounded counter without its shares, which name this cluster's datacenters and writes.
fn detached(stored: &[u8]) -> Result<Bytes, DecodeError> {
    let counter = Counter::decode(stored)?;
    Ok(Counter::detached(counter.value(), counter.bound()).unwrap_or(counter).to_bytes())
}
