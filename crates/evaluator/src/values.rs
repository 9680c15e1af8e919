//! The values that a reader gets of a key's or an item's siblings.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_crdt::Entry;
pub use meridian_crdt::later_deadline;
use meridian_service::ReadValue;
use meridian_types::Millis;

/// Equal siblings appear once, with the timestamp of the first and the latest of their deadlines.
pub fn distinct_values<'r>(live: impl Iterator<Item = &'r Entry>) -> Vec<ReadValue> {
    let read = |it: &Entry, value: &Bytes| ReadValue {
        value: value.clone(),
        stamp: it.stamp,
        expires: it.expires,
    };
    distinct(live, read, |it| &mut it.expires)
}

/// As [`distinct_values`], with their dots.
pub fn distinct_entries<'r>(live: impl Iterator<Item = &'r Entry>) -> Vec<Entry> {
    distinct(live, |entry, _| entry.clone(), |it| &mut it.expires)
}

fn distinct<'r, T>(
    live: impl Iterator<Item = &'r Entry>,
    convert: impl Fn(&Entry, &Bytes) -> T,
    deadline: impl Fn(&mut T) -> &mut Option<Millis>,
) -> Vec<T> {
    let (mut values, mut first, mut positions) = (Vec::new(), None, BTreeMap::new());
    for (entry, value) in live.filter_map(|it| Some((it, it.value.as_ref()?))) {
        // The usual row has one value, and allocates no map.
        let position = match first {
            Some(first) if first != value => *positions.entry(value).or_insert(values.len()),
            _ => 0,
        };
        first.get_or_insert(value);
        match values.get_mut(position).map(&deadline) {
            Some(expires) => *expires = later_deadline(*expires, entry.expires),
            None => values.push(convert(entry, value)),
        }
    }
    values
}
