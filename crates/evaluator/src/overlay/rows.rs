//! The rows of one key that a program has read or written.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::Row;
use meridian_crdt::typed::{Part, Subkey};

use super::unload::Residency;

/// This many rows are searched one by one. Most programs use no more, and so build no index.
const UNINDEXED: usize = 48;

/// The head rows of a key and a field, and an element.
const USUAL_ROWS: usize = 3;

/// A loaded row of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RowId(usize);

impl RowId {
    /// The key's head row.
    pub(super) const HEAD: Self = Self(0);
}

#[derive(Clone, Debug)]
pub(super) struct CachedRow {
    pub(super) subkey: Subkey,
    tag: u32,
    pub(super) encoded: Bytes,
    /// The head row of the row's field, which may be the row itself.
    pub(super) field_head: Option<RowId>,
    pub(super) stored: Row,
    pub(super) pending: Option<Box<PendingRow>>,
    pub(super) residency: Residency,
}

#[derive(Clone, Debug)]
pub(super) struct PendingRow {
    pub(super) row: Row,
    /// The position of its delta in the group.
    pub(super) delta: usize,
}

impl CachedRow {
    pub(super) fn current(&self) -> &Row {
        debug_assert!(self.residency.is_whole(), "the row must be loaded first");
        self.pending.as_ref().map_or(&self.stored, |pending| &pending.row)
    }
}

#[derive(Debug)]
pub(super) struct KeyRows {
    /// In the order of loading.
    rows: Vec<CachedRow>,
    /// A prefix of `rows`, by encoded subkey.
    index: BTreeMap<Bytes, RowId>,
}

/// Tells most subkeys apart without comparing them.
fn tag_of(Subkey { field, part }: &Subkey) -> u32 {
    let end = |name: &Bytes| name.last_chunk().map_or(0, |end| u16::from_le_bytes(*end).into());
    field.as_ref().map_or(0, end) << 16
        | if let Part::Row(_, member) = part { end(member) ^ 1 } else { 0 }
}

impl KeyRows {
    /// The first row to add is the key's head.
    pub(super) fn new() -> Self {
        Self { rows: Vec::with_capacity(USUAL_ROWS), index: BTreeMap::new() }
    }

    pub(super) const fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &CachedRow> {
        self.rows.iter()
    }

    pub(super) fn find(&self, subkey: &Subkey) -> Option<RowId> {
        let (indexed, tag) = (self.index.len(), tag_of(subkey));
        match self.rows[indexed..].iter().rposition(|row| row.tag == tag && row.subkey == *subkey) {
            Some(at) => Some(RowId(indexed + at)),
            None if indexed == 0 => None,
            None => self.index.get(&subkey.to_bytes()[..]).copied(),
        }
    }

    /// Adds a row. That of a field is its head unless it has a `field_head`.
    #[inline]
    pub(super) fn add(
        &mut self,
        (subkey, encoded): (Subkey, Bytes),
        field_head: Option<RowId>,
        stored: Row,
    ) -> RowId {
        if self.rows.len() - self.index.len() == UNINDEXED {
            self.index_all();
        }
        let id = RowId(self.rows.len());
        let field_head = field_head.or(subkey.field.as_ref().map(|_| id));
        self.rows.push(CachedRow {
            tag: tag_of(&subkey),
            subkey,
            encoded,
            field_head,
            stored,
            pending: None,
            residency: Residency::Resident,
        });
        id
    }

    pub(super) fn index_all(&mut self) {
        for at in self.index.len()..self.rows.len() {
            self.index.insert(self.rows[at].encoded.clone(), RowId(at));
        }
    }

    /// The rows from `first` on in storage order, as of [`Self::index_all`].
    pub(super) fn from(&self, first: Bound<&[u8]>) -> impl Iterator<Item = (&Bytes, &CachedRow)> {
        self.index.range::<[u8], _>((first, Bound::Unbounded)).map(|(at, id)| (at, &self[*id]))
    }
}

impl std::ops::Index<RowId> for KeyRows {
    type Output = CachedRow;

    fn index(&self, id: RowId) -> &CachedRow {
        &self.rows[id.0]
    }
}

impl std::ops::IndexMut<RowId> for KeyRows {
    fn index_mut(&mut self, id: RowId) -> &mut CachedRow {
        &mut self.rows[id.0]
    }
}
