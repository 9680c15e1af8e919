//! The numeric cursor of `SSCAN`, `HSCAN` and `ZSCAN`.
//!
//! Elements are ordered by name, and a name does not fit into a number. The cursor therefore refers
//! to a reference: the first name with the same first byte. It holds the length of the prefix
//! shared with the reference, a checksum of that prefix, and the next three bytes. Pages end only
//! where these bytes change, and the node keeps no state.
//!
//! INVARIANT: an element that exists during the whole scan is returned. If the reference has
//! changed too much, the scan goes back to it and repeats some elements.
//!
//! A cursor has 53 bits, because some clients parse it as a float.

use xxhash_rust::xxh3::xxh3_64;

/// The number of bytes after the shared prefix.
const OWN: usize = 3;
/// The longest shared prefix that a cursor can hold.
const MAX_SHARED: usize = 0x7f;

/// The position up to which all names were returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cursor {
    /// The first byte of the last name.
    pub(crate) first: u8,
    /// The length of the prefix that it shares with the reference.
    shared: usize,
    check: u16,
    own: [u8; OWN],
}

/// The first bytes of a name, with zeros where it is shorter.
fn head(name: &[u8], len: usize) -> Vec<u8> {
    let mut head = name[..name.len().min(len)].to_vec();
    head.resize(len, 0);
    head
}

fn check(shared: &[u8]) -> u16 {
    u16::try_from(xxh3_64(shared) & 0x3fff).unwrap_or_default()
}

impl Cursor {
    /// The position between two adjacent names, if a cursor can express it. `reference` is the
    /// first name of more than one byte that begins with the same byte as `last`.
    pub(crate) fn between(reference: &[u8], last: &[u8], next: &[u8]) -> Option<Self> {
        let same = reference.iter().zip(last).take_while(|(a, b)| a == b).count();
        let shared = same.min(MAX_SHARED);
        let len = shared + OWN;
        let last = head(last, len);
        if shared == 0 || last >= head(next, len) {
            return None;
        }
        let (before, own) = last.split_at(shared);
        let own = own.try_into().ok()?;
        Some(Self { first: last[0], shared, check: check(before), own })
    }

    pub(crate) fn number(self) -> u64 {
        let own = self.own.iter().fold(0, |own, byte| own << 8 | u64::from(*byte));
        (self.shared as u64) << 46 | u64::from(self.first) << 38 | u64::from(self.check) << 24 | own
    }

    /// Decodes a cursor; `None` for the start and for an invalid one.
    pub(crate) fn of(number: u64) -> Option<Self> {
        let part = |shift: u32, bits: u64| number >> shift & bits;
        let shared = usize::try_from(part(46, u64::MAX)).ok()?;
        let byte = |shift| u8::try_from(part(shift, 0xff)).unwrap_or_default();
        let check = u16::try_from(part(24, 0x3fff)).unwrap_or_default();
        let own = [byte(16), byte(8), byte(0)];
        (1..=MAX_SHARED).contains(&shared).then(|| Self { first: byte(38), shared, check, own })
    }

    /// The prefix up to which all names were returned; `None` if the reference has changed.
    pub(crate) fn prefix(&self, reference: &[u8]) -> Option<Vec<u8>> {
        let shared = reference.get(..self.shared)?;
        let is_it = shared[0] == self.first && check(shared) == self.check;
        is_it.then(|| [shared, &self.own].concat())
    }
}

pub(crate) fn is_before(name: &[u8], prefix: &[u8]) -> bool {
    *head(name, prefix.len()) <= *prefix
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;

    fn reference(names: &BTreeSet<Vec<u8>>, first: u8) -> Option<&Vec<u8>> {
        names.range(vec![first, 0]..).next()
    }

    /// A model of one page of at least `count` names.
    fn page(names: &BTreeSet<Vec<u8>>, cursor: u64, count: usize) -> (u64, Vec<Vec<u8>>) {
        let cursor = Cursor::of(cursor);
        let from = cursor.map_or(vec![], |cursor| vec![cursor.first, 0]);
        let prefix = cursor.and_then(|cursor| cursor.prefix(reference(names, cursor.first)?));
        let left = names.range(from..);
        let left =
            left.filter(|name| prefix.as_ref().is_none_or(|prefix| !is_before(name, prefix)));
        let mut shown: Vec<Vec<u8>> = vec![];
        for name in left {
            if let Some(last) = shown.last().filter(|_| shown.len() >= count)
                && let Some(reference) = last.first().and_then(|first| reference(names, *first))
                && let Some(cursor) = Cursor::between(reference, last, name)
            {
                return (cursor.number(), shown);
            }
            shown.push(name.clone());
        }
        (0, shown)
    }

    fn name() -> impl Strategy<Value = Vec<u8>> {
        let word = prop_oneof![Just("user:"), Just("u"), Just("item:00"), Just("")];
        (word, vec(prop_oneof![Just(0), Just(b'1')], 0..4))
            .prop_map(|(word, rest)| [word.as_bytes(), &rest].concat())
    }

    proptest! {
        /// Others come and go between the pages.
        #[test]
        fn what_stays_is_shown(
            stays in btree_set(name(), 0..60),
            changes in vec(btree_set(name(), 0..9), 1..9),
            count in 1_usize..9,
        ) {
            let (mut cursor, mut shown) = (0, BTreeSet::new());
            for n in 0..1_000 {
                // In the end nobody changes anything any more.
                let others = changes.get(n).unwrap_or(&changes[0]);
                let names = stays.union(others).cloned().collect();
                let (next, names) = page(&names, cursor, count);
                prop_assert!(next < 1 << 53);
                shown.extend(names);
                cursor = next;
                if cursor == 0 {
                    break;
                }
            }
            prop_assert_eq!(cursor, 0, "it ends");
            prop_assert!(stays.is_subset(&shown));
        }
    }

    #[test]
    fn pages_of_numbered_names_are_small() {
        let names = (0..5_000).map(|n| format!("member:{n:05}").into_bytes()).collect();
        let (mut cursor, mut pages) = (0, 0);
        loop {
            let (next, shown) = page(&names, cursor, 10);
            assert!(shown.len() <= 100, "{}", shown.len());
            (cursor, pages) = (next, pages + 1);
            if cursor == 0 {
                break;
            }
        }
        assert!(pages >= 50, "{pages}");
    }
}
