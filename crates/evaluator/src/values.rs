//! The values that a reader gets of a key's or an item's siblings.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use meridian_crdt::Entry;
pub use meridian_crdt::later_deadline;
use meridian_service::ReadValue;

/// Equal siblings appear once, in the place of the first, with the latest of their timestamps and of
/// their deadlines.
pub fn distinct_values<'r>(live: impl Iterator<Item = &'r Entry>) -> Vec<ReadValue> {
    let read = |it: &Entry| ReadValue {
        value: it.value.clone().unwrap_or_default(),
        stamp: it.stamp,
        expires: it.expires,
    };
    distinct(live, read, |kept, equal| {
        kept.stamp = kept.stamp.max(equal.stamp);
        kept.expires = later_deadline(kept.expires, equal.expires);
    })
}

/// As [`distinct_values`], with their dots.
pub fn distinct_entries<'r>(live: impl Iterator<Item = &'r Entry>) -> Vec<Entry> {
    distinct(live, Entry::clone, |kept, equal| {
        (kept.stamp, kept.dot) = (kept.stamp, kept.dot).max((equal.stamp, equal.dot));
        kept.expires = later_deadline(kept.expires, equal.expires);
    })
}

/// The number of each of a read's siblings, wherever one is shown or passed: 1 is the latest. Reads
/// are in the order of their dots, so equal timestamps are ranked as in an LWW table.
#[must_use]
pub fn sibling_numbers(siblings: &[ReadValue]) -> Vec<u32> {
    let mut latest_first = Vec::from_iter(0..siblings.len());
    latest_first.sort_by_key(|&index| Reverse((siblings[index].stamp, index)));
    let mut numbers = vec![0; siblings.len()];
    for (number, index) in (1..).zip(latest_first) {
        numbers[index] = number;
    }
    numbers
}

fn distinct<'r, T>(
    live: impl Iterator<Item = &'r Entry>,
    convert: impl Fn(&Entry) -> T,
    absorb: impl Fn(&mut T, &Entry),
) -> Vec<T> {
    let (mut values, mut first, mut positions) = (Vec::new(), None, BTreeMap::new());
    for (entry, value) in live.filter_map(|it| Some((it, it.value.as_ref()?))) {
        // The usual row has one value, and allocates no map.
        let position = match first {
            Some(first) if first != value => *positions.entry(value).or_insert(values.len()),
            _ => 0,
        };
        first.get_or_insert(value);
        match values.get_mut(position) {
            Some(kept) => absorb(kept, entry),
            None => values.push(convert(entry)),
        }
    }
    values
}
