//! The values that a reader gets of a key's or an item's siblings.

use meridian_crdt::Entry;
use meridian_service::ReadValue;
use meridian_types::Millis;

/// Equal siblings appear once, with the timestamp of the first and the latest of their deadlines.
pub fn distinct_values<'r>(live: impl Iterator<Item = &'r Entry>) -> Vec<ReadValue> {
    let mut values: Vec<ReadValue> = Vec::new();
    for &Entry { stamp, expires, ref value, .. } in live {
        match values.iter_mut().find(|seen| Some(&seen.value) == value.as_ref()) {
            Some(equal) => equal.expires = later_deadline(equal.expires, expires),
            None => values.extend(value.clone().map(|value| ReadValue { value, stamp, expires })),
        }
    }
    values
}

/// The later of two deadlines, of which `None` never comes.
#[must_use]
pub fn later_deadline(one: Option<Millis>, other: Option<Millis>) -> Option<Millis> {
    one.zip(other).map(|(one, other)| one.max(other))
}
