//! Where the rows of a typed key lie.

use bytes::Bytes;
use meridian_types::varint::{DecodeError, Reader, len_u64, put_bytes};

use super::stream::Section;
use super::{bounded, items, label, list, sketch};

/// The data type of a key or map field.
///
/// Do not renumber: the numbers are stored, and they are the order of the rows. Where a key became
/// two things at the same time, the one with the lower number is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// A last-write-wins value, like a Redis string. A numeric value also works as a counter.
    Value = 1,
    /// A multi-value register, which keeps all concurrently written values, or a [list](Self::LIST).
    MvRegister = 2,
    /// An enable-wins flag.
    Flag = 3,
    /// A grow-only counter.
    GCounter = 4,
    /// An add-wins set.
    Set = 5,
    /// A grow-only set.
    GSet = 6,
    /// A map whose fields each have their own data type.
    Map = 7,
    /// Members with scores.
    SortedSet = 8,
    /// An estimate of the number of distinct items.
    HyperLogLog = 9,
}

impl Kind {
    /// The kind of a list, whose rows are registers at [positions](list). A register has
    /// [`super::Element::Versions`], and a list has one [`super::Element::Value`] per element.
    pub const LIST: Self = Self::MvRegister;

    /// All kinds, in the order of their numbers.
    pub const ALL: [Self; 9] = [
        Self::Value,
        Self::MvRegister,
        Self::Flag,
        Self::GCounter,
        Self::Set,
        Self::GSet,
        Self::Map,
        Self::SortedSet,
        Self::HyperLogLog,
    ];

    fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as u8 == number)
    }

    /// Whether its rows hold a [`crate::typed::Cell`].
    pub(super) const fn has_cells(self) -> bool {
        matches!(self, Self::Value | Self::GCounter | Self::SortedSet)
    }

    /// Whether it can have a row for this member. What has a single row has it for an empty one.
    fn has_row(self, member: &[u8]) -> bool {
        match self {
            Self::Value | Self::Flag | Self::GCounter => member.is_empty(),
            Self::MvRegister => {
                member.is_empty()
                    || list::is_position(member)
                    || items::Position::of(member).is_some()
            }
            Self::Set | Self::GSet | Self::SortedSet => true,
            // A map in a map has no place: a field's name can say as much.
            Self::Map => false,
            Self::HyperLogLog => {
                matches!(member, [row] if usize::from(*row) < sketch::ROWS)
                    || member.starts_with(&label::PREFIX[1..])
            }
        }
    }
}

/// A row of a typed key, by its place behind the key.
///
/// The order of the bytes is that of the rows: the head first, then one kind after the other, and
/// the rows of a map's field in the same way within the map.
///
/// Who writes anything but a value to a field that has no head row writes that first. So a look at one row
/// says whether a field can hold more than a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subkey {
    /// The field of a map that the row belongs to.
    pub field: Option<Bytes>,
    /// Which row of the key, or of the field.
    pub part: Part,
}

/// A row of a key or of a field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// What concerns all rows: what was cleared, and when they end.
    Head,
    /// A member; an empty one where the kind has a single row.
    Row(Kind, Bytes),
}

/// A [`Part`] that borrows its member; `None` for a head row.
type BorrowedPart<'a> = Option<(Kind, &'a [u8])>;

const WHAT: &str = "subkey";

impl Subkey {
    /// The head row of a key, or of a field.
    #[must_use]
    pub const fn head(field: Option<Bytes>) -> Self {
        Self { field, part: Part::Head }
    }

    /// The row of a list's element.
    #[must_use]
    pub const fn of_list(position: Bytes) -> Self {
        Self { field: None, part: Part::Row(Kind::LIST, position) }
    }

    /// The position, if this is the row of a list's element.
    #[must_use]
    pub fn list_position(&self) -> Option<&Bytes> {
        match &self.part {
            Part::Row(Kind::LIST, position) if !position.is_empty() => Some(position),
            _ => None,
        }
    }

    /// The name beside the row's element in a page: a map's field, or a reserved list position.
    #[doc(hidden)]
    #[must_use]
    pub fn label(&self) -> Option<&Bytes> {
        let is_reserved = |it: &&Bytes| Section::of(it).is_some() || bounded::is_position(it);
        self.field.as_ref().or_else(|| self.list_position().filter(is_reserved))
    }

    /// Whether this is the row of a bounded counter.
    #[doc(hidden)]
    #[must_use]
    pub fn is_bounded(&self) -> bool {
        self.list_position().is_some_and(|position| bounded::is_position(position))
    }

    /// Whether the row counts towards the size of its key. Consumer groups and bounded counters do not.
    #[doc(hidden)]
    #[must_use]
    pub fn is_counted(&self) -> bool {
        let section = self.list_position().and_then(|position| Section::of(position));
        matches!(section, None | Some(Section::Header | Section::Entry)) && !self.is_bounded()
    }

    /// What the key must be for this row to be shown.
    #[must_use]
    pub fn kind(&self) -> Option<Kind> {
        match (&self.field, &self.part) {
            (Some(_), _) => Some(Kind::Map),
            (None, Part::Row(kind, _)) => Some(*kind),
            (None, Part::Head) => None,
        }
    }

    /// Whether the row holds a [`crate::typed::Cell`].
    #[must_use]
    pub const fn is_cell(&self) -> bool {
        matches!(self.part, Part::Row(kind, _) if kind.has_cells())
    }

    /// The bytes behind the key. None of them: the key's head row.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let field_bytes = |field: &Bytes| 1 + len_u64(field.len() as u64) + field.len();
        let part_bytes = match &self.part {
            Part::Head => 0,
            Part::Row(_, member) => 1 + member.len(),
        };
        let mut out = Vec::with_capacity(self.field.as_ref().map_or(0, field_bytes) + part_bytes);
        if let Some(field) = &self.field {
            out.push(Kind::Map as u8);
            put_bytes(&mut out, field);
        }
        if let Part::Row(kind, member) = &self.part {
            out.push(*kind as u8);
            out.extend_from_slice(member);
        }
        out
    }

    /// Reads a subkey back. Names are views into `bytes`.
    ///
    /// # Errors
    /// Bytes that no subkey encodes to.
    pub fn from_bytes(bytes: &Bytes) -> Result<Self, DecodeError> {
        let (field, part) = Self::parse(bytes)?;
        let part = part.map_or(Part::Head, |(kind, it)| Part::Row(kind, bytes.slice_ref(it)));
        Ok(Self { field: field.map(|it| bytes.slice_ref(it)), part })
    }

    /// As [`Self::from_bytes`], but borrows the field and the part.
    #[doc(hidden)]
    pub fn parse(bytes: &[u8]) -> Result<(Option<&[u8]>, BorrowedPart<'_>), DecodeError> {
        let mut reader = Reader::new(bytes);
        let mut field = None;
        let mut kind = Self::kind_in(&mut reader)?;
        if kind == Some(Kind::Map) {
            field = Some(reader.bytes(WHAT)?);
            kind = Self::kind_in(&mut reader)?;
        }
        let member = &bytes[reader.position()..];
        match kind {
            None => Ok((field, None)),
            // A map field cannot hold a list.
            Some(Kind::LIST) if field.is_some() && !member.is_empty() => Err(reader.invalid(WHAT)),
            Some(kind) if kind.has_row(member) => Ok((field, Some((kind, member)))),
            Some(_) => Err(reader.invalid(WHAT)),
        }
    }

    fn kind_in(reader: &mut Reader<'_>) -> Result<Option<Kind>, DecodeError> {
        if reader.remaining() == 0 {
            return Ok(None);
        }
        let number = reader.u8(WHAT)?;
        Kind::from_number(number).map(Some).ok_or_else(|| reader.invalid(WHAT))
    }
}
