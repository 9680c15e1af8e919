//! The tree of a secondary index: its name, its entries and its progress record.

use std::ops::Range;

use bytes::Bytes;
use meridian_types::catalog::IndexDefinition;
use meridian_types::{RowName, TableId};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_128;

use super::key::{StoredKey, concat};
use super::term::{BOOLEAN, IndexTerm, MAX_TERM_BYTES, NotJson};

pub(crate) type Entries = SmallVec<StoredKey, 1>;

/// A value with more elements has one entry in [`OVERFLOWS`], and every query reads it.
const MAX_ENTRIES: usize = 1_000;
pub(crate) const OVERFLOWS: Range<Bytes> = Bytes::from_static(&[0xf0])..Bytes::from_static(&[0xf1]);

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

/// The values whose terms an index holds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Indexed {
    /// Those that are stored, on a table without a merge function.
    Stored,
    /// Those that readers get from a merge function.
    Shown,
    /// Both, for merged items. The delete of a range can leave one sibling without a write to its row.
    Both,
}

/// The name has the format's version, so a release with another format builds its own tree.
pub(crate) fn tree_name(table: TableId, field: &str, indexed: Indexed) -> String {
    let suffix = match indexed {
        Indexed::Stored => "",
        Indexed::Shown => "-shown",
        Indexed::Both => "-merged",
    };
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
    RowName::put_key(term, |part| entry.extend_from_slice_copy(part));
    entry.extend_from_slice_copy(key);
    entry
}

/// The entries of a value in ascending order, or the one that stands for too many.
pub(crate) fn entries(
    definition: &IndexDefinition,
    key: &[u8],
    value: &[u8],
) -> Result<Entries, NotJson> {
    let mut entries = Entries::new();
    IndexTerm::each(definition, value, &mut |term| {
        if entries.len() <= MAX_ENTRIES {
            entries.push(entry(&term, key));
        }
    })?;
    if entries.len() > MAX_ENTRIES {
        return Ok(Entries::inline([entry(&IndexTerm(concat([&OVERFLOWS.start])), key)]));
    }
    entries.sort_unstable();
    entries.dedup();
    Ok(entries)
}

pub(crate) fn size_of_entries(entries: &Entries) -> usize {
    entries.iter().map(|entry| entry.len()).sum()
}

/// An upper bound of [`size_of_entries`] that needs no parse.
pub(crate) fn max_size_of_entries(has_arrays: bool, key: &[u8], value: &[u8]) -> usize {
    // An element takes two bytes of JSON, and escaping at most doubles a term.
    let count = if has_arrays { MAX_ENTRIES.min(value.len() / 2) } else { 1 };
    count * (2 * (MAX_TERM_BYTES + 1) + key.len())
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
