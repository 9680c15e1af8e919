//! Turns the rows of one typed key into backup records, across any number of pages.

use bytes::Bytes;
use meridian_crdt::typed::bounded::Counter;
use meridian_crdt::typed::items::Position;
use meridian_crdt::typed::stream::Section;
use meridian_crdt::typed::{Forecast, Head, Hiding, Kind, Mask, Part, Subkey, Timeline};
use meridian_crdt::{DecodeError, Row};
use meridian_types::Millis;
use meridian_wire::records::{REMOVAL, Record};

use super::range::encode_values;

/// Precedes the subkey of a record whose value is a [`Timeline`]. No subkey starts with it.
pub(super) const TIMELINE: u8 = 0xff;

/// Stands for a stream in [`OpenKey::field_kind`]. No field holds a map.
const STREAM: Kind = Kind::Map;

/// What the earlier rows of a key have decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OpenKey {
    /// The type of the last element.
    pub(super) kind: Kind,
    /// The type of the map field in which the page ended, if that field has shown an element.
    pub(super) field_kind: Option<Kind>,
    /// The deadline that the key reported.
    pub(super) expires: Option<Millis>,
    /// Whether an element needed a timeline. All later ones get one too, because a simple record is
    /// restored with an `EXPIRE`, which would change the lifetimes of the elements before it.
    pub(super) has_timelines: bool,
}

/// The export of one key.
pub(super) struct KeyExport {
    key: Bytes,
    forecast: Forecast,
    hiding: Hiding,
    /// Whether the rows are the changes of a partition, so that an item without values is removed.
    pub(super) changes_only: bool,
    open: Option<OpenKey>,
    /// The field that [`OpenKey::field_kind`] describes.
    field: Option<Bytes>,
}

impl KeyExport {
    /// Starts before the key's first row.
    pub(super) fn new(key: Bytes, now: Millis) -> Self {
        let forecast = Forecast::without_head(now);
        Self {
            key,
            forecast,
            hiding: Hiding::default(),
            changes_only: false,
            open: None,
            field: None,
        }
    }

    /// Continues in the middle of a key. `field` is the map field in which the last page ended,
    /// with its head row.
    pub(super) fn resume(
        key: Bytes,
        now: Millis,
        head: &Row,
        field: Option<(Bytes, Row)>,
        open: Option<OpenKey>,
    ) -> Result<Self, DecodeError> {
        let mut export = Self { open, ..Self::new(key, now) };
        export.take_head(head)?;
        if let Some((name, head)) = field {
            export.hiding.go_to(&Subkey::head(Some(name.clone())), &head)?;
            export.field = Some(name);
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
        let visible = self.hiding.item(&encoded, row, self.forecast.present().now())?;
        if self.changes_only && visible.is_empty() && position != Position::Deleted {
            encode_removal(&self.key, encoded, out);
        } else {
            let record = Record { key: self.key.clone(), subkey: encoded, ..Record::default() };
            encode_values(record, visible.into_iter(), out);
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
        let (Some(kind), &Part::Row(part, _)) = (subkey.kind(), &subkey.part) else {
            return Ok(());
        };
        let part = subkey.list_position().and_then(|it| Section::of(it)).map_or(part, |_| STREAM);
        let deadline = self.open.filter(|open| open.kind == kind).map(|open| open.expires);
        let timelines = self.forecast.timelines(self.hiding.mask(), (&subkey, row), deadline)?;
        let Some(expires) = timelines.first().map(|it| it.key_deadline) else { return Ok(()) };
        // A concurrent write of another type is hidden, but appears if the shown one expires first.
        let is_hidden = |open: OpenKey| {
            open.kind != kind
                || subkey.field == self.field && open.field_kind.is_some_and(|it| it != part)
                || subkey.list_position().is_some() && open.field_kind == Some(Kind::MvRegister)
        };
        let has_timelines = self.open.is_some_and(|open| open.has_timelines || is_hidden(open))
            || !timelines.iter().all(Timeline::ends_with_key);
        let is_counter = subkey.is_bounded();
        // A register or bounded counter hides a concurrent stream, and all hide a list. They have the
        // same kind.
        let is_register =
            part == Kind::MvRegister && subkey.list_position().is_none() || is_counter;
        let field_kind = (subkey.field.is_some() || is_register || part == STREAM).then_some(part);
        self.open = Some(OpenKey { kind, field_kind, expires, has_timelines });
        self.field = subkey.field;
        for mut timeline in timelines {
            for stage in timeline.stages.iter_mut().filter(|_| is_counter) {
                stage.value = detached(&stage.value)?;
            }
            let (key, expires) = (self.key.clone(), timeline.end());
            let (subkey, value) = match has_timelines {
                true => ([&[TIMELINE], &encoded[..]].concat().into(), timeline.to_bytes()),
                false => (encoded.clone(), timeline.stages.swap_remove(0).value),
            };
            Record { key, subkey, expires, value }.encode(out);
        }
        Ok(())
    }

    /// The state for a page that continues after the row with this subkey.
    pub(super) fn open_at(&self, subkey: &Subkey) -> Option<OpenKey> {
        let open = self.open?;
        Some(OpenKey { field_kind: open.field_kind.filter(|_| subkey.field == self.field), ..open })
    }
}

/// Removes the item with this subkey from the older layers or, if that is empty, the partition.
pub(super) fn encode_removal(partition: &Bytes, item: Bytes, out: &mut Vec<u8>) {
    Record { key: partition.clone(), subkey: REMOVAL, value: item, expires: None }.encode(out);
}

/// A bounded counter without its shares, which name this cluster's datacenters and writes.
fn detached(stored: &[u8]) -> Result<Bytes, DecodeError> {
    let counter = Counter::decode(stored)?;
    Ok(Counter::detached(counter.value(), counter.bound()).unwrap_or(counter).to_bytes())
}
