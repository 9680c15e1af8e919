//! Chooses between the simple and the timeline record for each element of a typed key.
//!
//! The choice depends on the elements before it, so it is made again when layers are merged.

use bytes::Bytes;
use meridian_crdt::typed::stream::Section;
use meridian_crdt::typed::{Kind, Part, Stage, Subkey, Timeline};
use meridian_types::Millis;
use meridian_types::varint::DecodeError;

use super::Record;

/// Precedes the subkey of a record whose value is a [`Timeline`]. No subkey starts with it.
pub const TIMELINE: u8 = 0xff;

/// Stands for a stream in [`OpenKey::field_kind`]. No field holds a map.
const STREAM: Kind = Kind::Map;

/// What the earlier elements of a key have decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenKey {
    /// The type of the last element.
    pub kind: Kind,
    /// The type of the current map field, if that field has shown an element.
    pub field_kind: Option<Kind>,
    /// The deadline that the key reported.
    pub expires: Option<Millis>,
    /// Whether an element needed a timeline. All later ones get one too, because a simple record is
    /// restored with an `EXPIRE`, which would change the lifetimes of the elements before it.
    pub has_timelines: bool,
}

/// Encodes the elements of one key, in the order of their subkeys.
#[derive(Debug, Default)]
pub struct ElementEncoder {
    open: Option<OpenKey>,
    /// The field that [`OpenKey::field_kind`] describes.
    field: Option<Bytes>,
}

impl ElementEncoder {
    /// Continues from [`Self::open_at`] a row of this field.
    #[must_use]
    pub const fn resume(open: Option<OpenKey>, field: Option<Bytes>) -> Self {
        Self { open, field }
    }

    /// The state for a page that continues after the row with this subkey.
    #[must_use]
    pub fn open_at(&self, subkey: &Subkey) -> Option<OpenKey> {
        let open = self.open?;
        Some(OpenKey { field_kind: open.field_kind.filter(|_| subkey.field == self.field), ..open })
    }

    /// The key's deadline, if an earlier element of the same type has reported it.
    #[must_use]
    pub fn key_deadline(&self, subkey: &Subkey) -> Option<Option<Millis>> {
        self.open.filter(|open| Some(open.kind) == subkey.kind()).map(|open| open.expires)
    }

    /// Appends the records of the next element to `out`.
    pub fn encode(
        &mut self,
        key: &Bytes,
        (encoded, subkey): (&Bytes, Subkey),
        timelines: Vec<Timeline>,
        out: &mut Vec<u8>,
    ) {
        let (Some(kind), &Part::Row(part, _)) = (subkey.kind(), &subkey.part) else { return };
        let part = subkey.list_position().and_then(|it| Section::of(it)).map_or(part, |_| STREAM);
        let Some(expires) = timelines.first().map(|it| it.key_deadline) else { return };
        // A concurrent write of another type is hidden, but appears if the shown one expires first.
        let is_hidden = |open: OpenKey| {
            open.kind != kind
                || subkey.field == self.field && open.field_kind.is_some_and(|it| it != part)
                || subkey.list_position().is_some() && open.field_kind == Some(Kind::MvRegister)
        };
        let has_timelines = self.open.is_some_and(|open| open.has_timelines || is_hidden(open))
            || !timelines.iter().all(Timeline::ends_with_key);
        // A register or bounded counter hides a concurrent stream, and all hide a list. They have the
        // same kind.
        let is_register =
            part == Kind::MvRegister && subkey.list_position().is_none() || subkey.is_bounded();
        let field_kind = (subkey.field.is_some() || is_register || part == STREAM).then_some(part);
        self.open = Some(OpenKey { kind, field_kind, expires, has_timelines });
        self.field = subkey.field;
        for mut timeline in timelines {
            let (key, expires) = (key.clone(), timeline.end());
            let (subkey, value) = match has_timelines {
                true => ([&[TIMELINE], &encoded[..]].concat().into(), timeline.to_bytes()),
                false => (encoded.clone(), timeline.stages.swap_remove(0).value),
            };
            Record { key, subkey, expires, value }.encode(out);
        }
    }

    /// Appends a record that was first encoded after other elements than now.
    ///
    /// # Errors
    /// It is not the record of an element.
    pub fn reencode(&mut self, record: &Record, out: &mut Vec<u8>) -> Result<(), DecodeError> {
        let encoded = record.element();
        let subkey = Subkey::from_bytes(&encoded)?;
        let mut timeline = if encoded == record.subkey {
            let stage = Stage { value: record.value.clone(), until: record.expires };
            Timeline { key_deadline: record.expires, stages: vec![stage] }
        } else {
            Timeline::from_bytes(&record.value)?
        };
        timeline.key_deadline = self.key_deadline(&subkey).unwrap_or(timeline.key_deadline);
        self.encode(&record.key, (&encoded, subkey), vec![timeline], out);
        Ok(())
    }
}

impl Record {
    /// The subkey without the prefix of a timeline.
    #[must_use]
    pub fn element(&self) -> Bytes {
        self.subkey.slice(usize::from(self.subkey.first() == Some(&TIMELINE))..)
    }
}
