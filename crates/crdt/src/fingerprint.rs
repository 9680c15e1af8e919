//! Deltas whose value is replaced by its hash. A retry brings the value again, so a replica needs no
//! more than this to repeat the first attempt's delta.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use crate::{Delta, Entry};

/// The fingerprint of a value. A delete has none.
#[must_use]
pub fn of(value: Option<&Bytes>) -> Option<Bytes> {
    value.map(|value| Bytes::copy_from_slice(&xxh3_128(value).to_be_bytes()))
}

/// The delta with a fingerprint in place of its value.
#[must_use]
pub fn strip(delta: &Delta) -> Delta {
    with_value(delta, of(delta.entry.value.as_ref()))
}

/// The encoding of the [stripped](strip) delta, in one allocation.
#[doc(hidden)]
#[must_use]
pub fn stripped_bytes(delta: &Delta) -> Vec<u8> {
    let Some(value) = &delta.entry.value else { return delta.to_bytes() };
    let mut bytes = with_value(delta, Some(Bytes::from_static(&[0; 16]))).to_bytes();
    // The encoding ends with the value.
    bytes.truncate(bytes.len() - 16);
    bytes.extend_from_slice(&xxh3_128(value).to_be_bytes());
    bytes
}

/// Reverses [`strip`], unless the delta had another value.
#[must_use]
pub fn restore(stripped: &Delta, value: Option<&Bytes>) -> Option<Delta> {
    (stripped.entry.value == of(value)).then(|| with_value(stripped, value.cloned()))
}

/// The delta with which a replica answered a reservation. It is stripped if it came from a receipt.
#[must_use]
pub fn restore_or_keep(delta: Delta, value: Option<&Bytes>) -> Delta {
    restore(&delta, value).unwrap_or(delta)
}

/// The delta with another value.
#[must_use]
pub fn with_value(delta: &Delta, value: Option<Bytes>) -> Delta {
    Delta { entry: Entry { value, ..delta.entry }, context: delta.context.clone() }
}
