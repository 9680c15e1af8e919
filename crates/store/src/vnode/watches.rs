//! The versions of the keys that clients watch.
//!
//! A key gets a fresh version when it is first watched, and loses it with its next write. A version
//! computed from the rows would need a scan of a collection, and could recur after tombstone
//! garbage collection. A lost version only makes a transaction abort.
//!
//! A version belongs to the name of its table, so that a missing key keeps it through a truncation.
//! A truncation also erases writes that this replica has not received. It then learns only their
//! dots, so a version does not survive both a truncation and dots without rows.

use std::collections::BTreeMap;

use meridian_types::{Hlc, TableId, TableName, Token};
use xxhash_rust::xxh3::xxh3_64;

/// The maximum number of watched keys per vnode. The least recently watched half is then evicted.
const MAX_WATCHES: usize = 2_048;

#[derive(Clone, Copy, Debug)]
struct Watch {
    version: Hlc,
    renewed: Hlc,
    /// The table and [`Watches::gaps`] when the version was issued.
    table: TableId,
    gaps: u64,
}

/// The watched keys of one vnode.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    keys: BTreeMap<(Token, u64), Watch>,
    /// How often the clock has gained dots without their rows.
    gaps: u64,
}

fn id_of(table: &TableName, key: Token) -> (Token, u64) {
    (key, xxh3_64(table.table().as_bytes()))
}

impl Watches {
    /// Returns the key's version, which is `fresh` if the key had none.
    pub(crate) fn watch(
        &mut self,
        (name, table): (&TableName, TableId),
        key: Token,
        fresh: Hlc,
    ) -> Hlc {
        let id = id_of(name, key);
        if self.keys.len() >= MAX_WATCHES && !self.keys.contains_key(&id) {
            let mut times: Vec<Hlc> = self.keys.values().map(|watch| watch.renewed).collect();
            let (_, median, _) = times.select_nth_unstable(MAX_WATCHES / 2);
            self.keys.retain(|_, watch| watch.renewed > *median);
        }
        let new = Watch { version: fresh, renewed: fresh, table, gaps: self.gaps };
        let watch = self.keys.entry(id).or_insert(new);
        if watch.table != table && watch.gaps != self.gaps {
            *watch = new;
        }
        watch.renewed = fresh;
        watch.version
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// When the key's version was last asked for, if it has one.
    pub(crate) fn renewed(&self, table: &TableName, key: Token) -> Option<Hlc> {
        self.keys.get(&id_of(table, key)).map(|watch| watch.renewed)
    }

    /// The key has changed.
    pub(crate) fn invalidate(&mut self, table: &TableName, key: Token) {
        self.keys.remove(&id_of(table, key));
    }

    /// The clock has gained dots without their rows.
    pub(crate) const fn note_gap(&mut self) {
        self.gaps += 1;
    }

    /// Any row of the vnode may have changed.
    pub(crate) fn clear(&mut self) {
        self.keys.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eviction_keeps_the_recently_watched_keys() {
        let (mut watches, table) = (Watches::default(), (&"a.b".parse().unwrap(), TableId(1)));
        for n in 1..=3 * MAX_WATCHES as u64 {
            assert_eq!(watches.watch(table, Token(0), Hlc(2 * n)), Hlc(2));
            watches.watch(table, Token(n.into()), Hlc(2 * n + 1));
            assert!(watches.keys.len() <= MAX_WATCHES);
        }
        assert_eq!(watches.watch(table, Token(1), Hlc(u64::MAX)), Hlc(u64::MAX));
    }
}
