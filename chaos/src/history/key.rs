//! Keys that clients use, and the rows that nodes store of them.

use std::fmt;

use bytes::Bytes;
use meridian_crdt::typed::{Element, Kind, Operation, Part, Subkey};
use meridian_types::{RowName, TableId};

/// The first byte of every key that such a client uses.
const KEY_MAGIC: u8 = b'k';

/// Elements of a set. Few, so that clients meet.
const MEMBERS: u8 = 3;

const KIND_COUNT: u32 = 9;

/// What the keys of a typed table hold, by their number.
const KINDS: [Kind; KIND_COUNT as usize] = [
    Kind::Value,
    Kind::Set,
    Kind::Map,
    Kind::SortedSet,
    Kind::Flag,
    Kind::GCounter,
    Kind::MvRegister,
    Kind::GSet,
    Kind::HyperLogLog,
];

/// The element of maps and sorted sets that is a number.
const NUMBER: KeyRow = KeyRow::Element(2);

/// The field of maps that holds a set, which has this member or none.
const NESTED: (KeyRow, &[u8]) = (KeyRow::Element(3), b"m");

/// A row of a key of a table. What a key of a typed table holds follows from its number, so that
/// clients agree about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// The table.
    pub table: TableId,
    /// Which of its keys.
    pub number: u32,
    /// Which row of it.
    pub row: KeyRow,
}

/// A row of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KeyRow {
    /// The only one: the table is not typed.
    Only,
    /// The first one of a typed key, which says what was deleted of the others.
    Head,
    /// A number, or an element of a collection.
    Element(u8),
}

impl Key {
    /// The first keys of a table, each with all its rows.
    pub(crate) fn all(table: TableId, keys: u32, is_typed: bool) -> impl Iterator<Item = Self> {
        let key = move |number| Self { table, number, row: KeyRow::Only };
        (0..keys).map(key).flat_map(move |key| {
            let rows = if is_typed { key.rows().collect() } else { vec![key] };
            rows.into_iter()
        })
    }

    /// Its head and all elements.
    pub(crate) fn rows(self) -> impl Iterator<Item = Self> {
        let elements = match self.kind() {
            Kind::Value | Kind::Flag | Kind::GCounter | Kind::MvRegister => 1,
            Kind::Set | Kind::GSet | Kind::SortedSet | Kind::HyperLogLog => MEMBERS,
            Kind::Map => MEMBERS + 1,
        };
        let rows = std::iter::once(KeyRow::Head).chain((0..elements).map(KeyRow::Element));
        rows.map(move |row| Self { row, ..self })
    }

    /// What a key of a typed table holds.
    #[must_use]
    pub fn kind(self) -> Kind {
        KINDS[(self.number % KIND_COUNT) as usize]
    }

    /// Whether clients give this key of a typed table ends: every other one of a kind.
    #[must_use]
    pub fn may_end(self) -> bool {
        self.row != KeyRow::Only && self.number / KIND_COUNT % 2 == 1
    }

    /// Whether the row is a number, which is added to.
    #[must_use]
    pub fn is_number(self) -> bool {
        match self.kind() {
            Kind::Value | Kind::GCounter => matches!(self.row, KeyRow::Element(_)),
            Kind::Map | Kind::SortedSet => self.row == NUMBER,
            _ => false,
        }
    }

    /// Whether the row holds a value that names its write.
    #[must_use]
    pub fn names_writes(self) -> bool {
        let may = match self.kind() {
            Kind::MvRegister | Kind::SortedSet => true,
            Kind::Map => self.row != NESTED.0,
            _ => false,
        };
        may && matches!(self.row, KeyRow::Element(_)) && !self.is_number()
    }

    /// Whether a reader is shown all that was written to the row at the same time.
    #[must_use]
    pub fn shows_siblings(self) -> bool {
        matches!(self.row, KeyRow::Element(_)) && self.kind() == Kind::MvRegister
    }

    /// The member of the set that the field holds, if it holds one.
    pub(crate) fn nested(self) -> Option<Bytes> {
        (self.kind() == Kind::Map && self.row == NESTED.0).then(|| Bytes::from_static(NESTED.1))
    }

    /// The row before this one that says what of it was deleted; itself, where there is none.
    #[must_use]
    pub fn head(self) -> Self {
        match self.row {
            KeyRow::Only => self,
            KeyRow::Head | KeyRow::Element(_) => Self { row: KeyRow::Head, ..self },
        }
    }

    /// The key as clients write it.
    #[must_use]
    pub fn to_bytes(self) -> Bytes {
        Bytes::from(format!("k{:06}", self.number))
    }

    /// What clients call the element.
    #[must_use]
    pub fn element(self) -> Bytes {
        match self.row {
            KeyRow::Element(number) => Bytes::from(format!("e{number}")),
            KeyRow::Only | KeyRow::Head => Bytes::new(),
        }
    }

    /// The row that shows this element, of the key that this is a row of.
    pub(crate) fn row_of(self, field: Option<&Bytes>, element: &Element) -> Option<Self> {
        let shows = |row: &Self| match (field, element) {
            (Some(field), _) => row.element() == *field,
            (None, Element::Member(name) | Element::Scored(name, _)) => row.element() == *name,
            (None, Element::Registers(number, _)) => {
                row.subkey().part
                    == Part::Row(Kind::HyperLogLog, Bytes::copy_from_slice(&[*number]))
            }
            (None, _) => true,
        };
        self.rows().filter(|row| row.row != KeyRow::Head).find(shows)
    }

    fn subkey(self) -> Subkey {
        let (kind, element) = (self.kind(), self.element());
        let of_key = |member| Subkey { field: None, part: Part::Row(kind, member) };
        match (self.row, kind) {
            (KeyRow::Only | KeyRow::Head, _) => Subkey::head(None),
            (_, Kind::Map) => {
                let set = self.nested().map(|member| Part::Row(Kind::Set, member));
                let part = set.unwrap_or(Part::Row(Kind::Value, Bytes::new()));
                Subkey { field: Some(element), part }
            }
            (_, Kind::HyperLogLog) => Operation::Observe(element).subkey(None),
            (_, Kind::Set | Kind::GSet | Kind::SortedSet) => of_key(element),
            _ => of_key(Bytes::new()),
        }
    }

    /// What the row is stored under.
    #[must_use]
    pub fn name(self) -> Bytes {
        match self.row {
            KeyRow::Only => self.to_bytes(),
            _ => RowName::join(&self.to_bytes(), &self.subkey().to_bytes()),
        }
    }

    /// The row that is stored under this name, or the key that a client calls so.
    #[must_use]
    pub fn parse(table: TableId, name: &Bytes) -> Option<Self> {
        let split = RowName::split(name);
        let (&first, digits) = split.as_ref().map_or(name, |(key, _)| key).split_first()?;
        let number = std::str::from_utf8(digits).ok()?.parse().ok()?;
        let key = Self { table, number, row: KeyRow::Only };
        if first != KEY_MAGIC {
            return None;
        }
        if split.is_some() { key.rows().find(|row| row.name() == *name) } else { Some(key) }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "table {} k{:06}", self.table, self.number)?;
        match self.row {
            KeyRow::Only => Ok(()),
            KeyRow::Head => write!(f, ", whole key"),
            KeyRow::Element(number) => write!(f, ", element e{number} ({:?})", self.kind()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_that_of_one_row() {
        let table = TableId(3);
        let rows: Vec<Key> = Key::all(table, 18, true).chain(Key::all(table, 2, false)).collect();
        assert_eq!(rows.len(), 2 * (4 * 2 + 4 * 4 + 5) + 2);
        for row in &rows {
            assert_eq!(Key::parse(table, &row.name()), Some(*row), "{row}");
        }
        for name in ["x000042", "k", "", "k1\0\x01\x63"] {
            assert_eq!(Key::parse(table, &Bytes::from(name)), None, "{name}");
        }
    }
}
