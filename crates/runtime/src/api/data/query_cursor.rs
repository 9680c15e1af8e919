//! The cursor of an index query: a version, a timestamp, a filter unless that is zero, and an entry.
//!
//! A key is returned at its first matching sibling, so later pages skip a key with a sibling before
//! the cursor. But that sibling may have arrived since. To notice that, the cursor summarises the
//! entries at which keys with further siblings were returned: by their newest timestamp, which
//! exposes a new write, and in a Bloom filter, which exposes an old one that was replicated late.

use bytes::Bytes;
use meridian_store::IndexRange;
use meridian_types::Hlc;
use xxhash_rust::xxh3::xxh3_64;

const VERSION: u8 = 2;

const FILTER_BYTES: usize = 1 << 10;

/// No entry is longer, even with an escaped term and the largest key.
const MAX_ENTRY_BYTES: usize = 8 << 10;

#[derive(Debug, Default)]
pub(crate) struct QueryCursor {
    /// The last entry of the previous page.
    pub(super) after: Option<Bytes>,
    newest: u64,
    filter: Vec<u8>,
}

impl QueryCursor {
    /// Returns `None` unless the bytes are a cursor within the range.
    pub(crate) fn decode(bytes: &Bytes, range: &IndexRange) -> Option<Self> {
        let (newest, rest) = bytes.strip_prefix(&[VERSION])?.split_first_chunk()?;
        let newest = u64::from_be_bytes(*newest);
        let (filter, entry) = rest.split_at_checked(if newest == 0 { 0 } else { FILTER_BYTES })?;
        let entry = bytes.slice_ref(entry);
        let is_valid = entry.len() <= MAX_ENTRY_BYTES && range.entries().contains(&entry);
        is_valid.then(|| Self { after: Some(entry), newest, filter: filter.to_vec() })
    }

    /// Whether a key was returned at this entry before the cursor, whose value has this timestamp.
    pub(super) fn has_returned(&self, entry: &[u8], stamp: Hlc) -> bool {
        stamp.0 <= self.newest
            && bits(entry).all(|(at, bit)| self.filter.get(at).is_some_and(|it| it & bit != 0))
    }

    /// The cursor after a page, from the positions of its keys that also have later entries.
    pub(super) fn next<'a>(
        &self,
        last: &[u8],
        recurring: impl Iterator<Item = (&'a Bytes, Hlc)>,
    ) -> Bytes {
        let (mut newest, mut filter) = (self.newest, self.filter.clone());
        for (entry, stamp) in recurring {
            newest = newest.max(stamp.0).max(1);
            filter.resize(FILTER_BYTES, 0);
            bits(entry).for_each(|(at, bit)| filter[at] |= bit);
        }
        [&[VERSION][..], &newest.to_be_bytes(), &filter, last].concat().into()
    }
}

/// The offsets and masks of an entry's four bits in the filter.
fn bits(entry: &[u8]) -> impl Iterator<Item = (usize, u8)> {
    let hash = xxh3_64(entry).to_be_bytes();
    (0..4).map(move |n| {
        let bit = usize::from(u16::from_be_bytes([hash[2 * n], hash[2 * n + 1]]));
        (bit / 8 % FILTER_BYTES, 1 << (bit % 8))
    })
}
