//! The causal context as a condition. A table without siblings has nothing else for a context to
//! select, so its contexts carry the version of what the client has seen.

use bytes::Bytes;
use meridian_crdt::ContextToken;
use meridian_service::ReadValue;
use meridian_types::murmur3;

/// The bit of a version that marks a key with a value.
pub const PRESENT: u64 = 1 << 63;

/// The version of a key's live values. Every write changes it, but a new deadline does not.
#[must_use]
pub fn version(values: &[ReadValue]) -> u64 {
    if values.is_empty() { 1 } else { digest(values, |_| u64::MAX) }
}

/// The version that the serial levels give to a key with values. A new deadline changes it too.
#[must_use]
pub fn serial_version(values: &[ReadValue]) -> u64 {
    digest(values, |it| it.expires.unwrap_or_default().0)
}

/// The version that a context requires, if it has one.
#[must_use]
pub fn required(context: Option<&Bytes>) -> Option<u64> {
    Some(ContextToken::split_version(context?)?.0)
}

/// Whether a write may replace these live values, if it requires a version. A delete loses nothing
/// where there are none.
#[must_use]
pub fn admits(required: u64, values: &[ReadValue], is_delete: bool) -> bool {
    match values {
        [] => is_delete || required & PRESENT == 0,
        _ => required == version(values) || required == serial_version(values),
    }
}

fn digest(values: &[ReadValue], deadline: impl Fn(&ReadValue) -> u64) -> u64 {
    let mut bytes = Vec::new();
    for it in values {
        bytes.extend_from_slice(&it.stamp.0.to_be_bytes());
        bytes.extend_from_slice(&deadline(it).to_be_bytes());
        bytes.extend_from_slice(&murmur3::x64_128(&it.value).to_be_bytes());
    }
    u64::try_from(murmur3::x64_128(&bytes) >> 64).unwrap_or_default() | PRESENT
}
