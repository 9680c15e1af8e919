//! The cursor of an index query: a version, a count, that many hashes of keys, and an entry.
//!
//! A key with siblings can have entries on several pages. A value before the cursor does not prove that
//! the key was returned, because that value may have arrived since. So the cursor lists such keys.

use bytes::Bytes;
use meridian_store::IndexRange;
use xxhash_rust::xxh3::xxh3_64;

const VERSION: u8 = 1;

/// Beyond this the oldest keys are forgotten, and may be returned again.
const MAX_KEYS: u8 = 128;

/// No entry is longer, even with an escaped term and the largest key.
const MAX_ENTRY_BYTES: usize = 8 << 10;

#[derive(Debug, Default)]
pub(crate) struct QueryCursor {
    /// The last entry of the previous page.
    pub(super) after: Option<Bytes>,
    /// Keys of earlier pages that also have entries after it.
    returned: Vec<[u8; 8]>,
}

impl QueryCursor {
    /// Returns `None` unless the bytes are a cursor within the range.
    pub(crate) fn decode(bytes: &Bytes, range: &IndexRange) -> Option<Self> {
        let [VERSION, count, rest @ ..] = &bytes[..] else { return None };
        let (hashes, entry) = rest.split_at_checked(8 * usize::from(*count))?;
        let entry = bytes.slice_ref(entry);
        let is_valid = entry.len() <= MAX_ENTRY_BYTES && range.entries().contains(&entry);
        is_valid.then(|| Self { after: Some(entry), returned: hashes.as_chunks().0.to_vec() })
    }

    pub(super) fn has_returned(&self, key: &[u8]) -> bool {
        self.returned.contains(&hash(key))
    }

    /// The cursor after a page, from the keys that it has passed and whether each has a later entry.
    pub(super) fn next<'a>(
        &self,
        last: &[u8],
        keys: impl Iterator<Item = (&'a [u8], bool)>,
    ) -> Bytes {
        let mut returned = self.returned.clone();
        for (key, recurs) in keys.map(|(key, recurs)| (hash(key), recurs)) {
            returned.retain(|other| *other != key);
            returned.extend(recurs.then_some(key));
            returned.drain(..returned.len().saturating_sub(MAX_KEYS.into()));
        }
        let count = u8::try_from(returned.len()).unwrap_or(u8::MAX);
        [&[VERSION, count][..], returned.as_flattened(), last].concat().into()
    }
}

fn hash(key: &[u8]) -> [u8; 8] {
    xxh3_64(key).to_be_bytes()
}
