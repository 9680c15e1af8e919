//! The tree of a secondary index: its name, its entries and its progress record.

use std::ops::{Bound, Range, RangeBounds};

use bytes::Bytes;
use meridian_types::{RowName, TableId};
use xxhash_rust::xxh3::xxh3_128;

use super::key::StoredKey;
use super::term::{BOOLEAN, IndexTerm, STRING};

/// An entry holds only the type and the first KiB of a term.
const MAX_TERM_BYTES: usize = 1 + (1 << 10);

/// It sorts before all entries.
pub(crate) const PROGRESS_KEY: &[u8] = &[0];

/// The entries of rows that got a renewal before its value. No query's range includes them.
pub(crate) const EARLY_RENEWALS: Range<Bytes> =
    Bytes::from_static(&[0, 0])..Bytes::from_static(&[BOOLEAN]);

pub(crate) fn early_renewal(key: &[u8]) -> StoredKey {
    entry(&IndexTerm(StoredKey::new()), key)
}

/// Marks sort after all entries. Each is this byte, the ID of a merge function, and a row's key.
pub(crate) const MARKS: &[u8] = &[u8::MAX];

/// The ID in the mark of a row that no function has merged since it was written.
pub(crate) const UNMERGED: u64 = 0;

/// The name has the format's version, so a release with another format builds its own tree.
pub(crate) fn tree_name(table: TableId, field: &str, is_merged: bool) -> String {
    let suffix = if is_merged { "-merged" } else { "" };
    format!("index1-{}-{:032x}{suffix}", table.0, xxh3_128(field.as_bytes()))
}

pub(crate) fn mark(function: u64, key: &[u8]) -> Bytes {
    [MARKS, &function.to_be_bytes(), key].concat().into()
}

pub(crate) fn marked_key(mark: &[u8]) -> &[u8] {
    mark.get(MARKS.len() + size_of::<u64>()..).unwrap_or_default()
}

pub(crate) fn is_index_tree(name: &str) -> bool {
    name.starts_with("index")
}

/// The entry of a key. Entries sort by term and then by key.
pub(crate) fn entry(term: &IndexTerm, key: &[u8]) -> StoredKey {
    let mut entry = StoredKey::new();
    let term = &term.0[..term.0.len().min(MAX_TERM_BYTES)];
    RowName::put_key(term, |part| entry.extend_from_slice(part));
    entry.extend_from_slice(key);
    entry
}

/// The terms that a query asks for.
#[derive(Clone, Debug)]
pub struct IndexRange {
    terms: (Bound<IndexTerm>, Bound<IndexTerm>),
    kind: Option<u8>,
}

impl IndexRange {
    /// The terms within the bounds and of their type. Returns `None` if they have different types.
    #[must_use]
    pub fn new(lower: Bound<IndexTerm>, upper: Bound<IndexTerm>) -> Option<Self> {
        let [first, last] = [&lower, &upper].map(|bound| match bound {
            Bound::Included(term) | Bound::Excluded(term) => Some(term.kind()),
            Bound::Unbounded => None,
        });
        let kind = first.or(last);
        (kind == last.or(first)).then_some(Self { terms: (lower, upper), kind })
    }

    /// The entries that can match.
    #[must_use]
    pub fn entries(&self) -> Range<Bytes> {
        let edge = |term: &IndexTerm, is_after: bool| {
            let mut edge = entry(term, b"").to_vec();
            if let Some(terminator) = edge.last_mut() {
                *terminator += u8::from(is_after);
            }
            edge
        };
        // A shortened term also stands for its neighbours.
        let is_exact = |term: &IndexTerm| term.0.len() < MAX_TERM_BYTES;
        let start = match &self.terms.0 {
            Bound::Included(term) => edge(term, false),
            Bound::Excluded(term) => edge(term, is_exact(term)),
            Bound::Unbounded => vec![self.kind.unwrap_or(BOOLEAN)],
        };
        let end = match &self.terms.1 {
            Bound::Included(term) => edge(term, true),
            Bound::Excluded(term) => edge(term, !is_exact(term)),
            Bound::Unbounded => vec![self.kind.unwrap_or(STRING) + 1],
        };
        start.into()..end.into()
    }

    /// The entry of a key's value, if the value's field is in the range.
    #[must_use]
    pub fn matching_entry(&self, field: &str, key: &[u8], value: &[u8]) -> Option<Bytes> {
        let term = IndexTerm::of_field(value, field).ok()??;
        let matches = self.kind.is_none_or(|it| it == term.kind()) && self.terms.contains(&term);
        matches.then(|| Bytes::copy_from_slice(&entry(&term, key)))
    }

    /// The key that an entry refers to; `None` for other bytes.
    #[must_use]
    pub fn key_of(entry: &Bytes) -> Option<Bytes> {
        RowName::split(entry).map(|(_, key)| key)
    }
}

/// How far the background work on an index has got.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) is_built: bool,
    pub(crate) not_json: u64,
    /// The last row that the build has indexed; after the build, the last entry that was checked.
    pub(crate) after: Bytes,
}

impl Progress {
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        [&[u8::from(self.is_built)][..], &self.not_json.to_be_bytes(), &self.after].concat()
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (&is_built, rest) = bytes.split_first().filter(|(flag, _)| **flag <= 1)?;
        let (not_json, after) = rest.split_first_chunk()?;
        let (not_json, after) = (u64::from_be_bytes(*not_json), Bytes::copy_from_slice(after));
        Some(Self { is_built: is_built == 1, not_json, after })
    }
}
