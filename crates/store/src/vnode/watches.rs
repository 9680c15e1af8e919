//! The versions of the keys that clients watch.
//!
//! A key gets a fresh version when it is first watched, and loses it with its next write. A version
//! computed from the rows would need a scan of a collection, and could recur after tombstone
//! garbage collection. A lost version only makes a transaction abort.

use std::collections::BTreeMap;

use meridian_types::{Hlc, TableId, Token};

/// The maximum number of watched keys per vnode. The least recently watched half is then evicted.
const MAX_WATCHES: usize = 2_048;

#[derive(Clone, Copy, Debug)]
struct Watch {
    version: Hlc,
    renewed: Hlc,
}

/// The watched keys of one vnode.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    keys: BTreeMap<(TableId, Token), Watch>,
}

impl Watches {
    /// Returns the key's version, which is `fresh` if the key had none.
    pub(crate) fn watch(&mut self, table: TableId, key: Token, fresh: Hlc) -> Hlc {
        if self.keys.len() >= MAX_WATCHES && !self.keys.contains_key(&(table, key)) {
            let mut times: Vec<Hlc> = self.keys.values().map(|watch| watch.renewed).collect();
            let (_, median, _) = times.select_nth_unstable(MAX_WATCHES / 2);
            self.keys.retain(|_, watch| watch.renewed > *median);
        }
        let new = Watch { version: fresh, renewed: fresh };
        let watch = self.keys.entry((table, key)).or_insert(new);
        watch.renewed = fresh;
        watch.version
    }

    /// A row of the key has changed.
    pub(crate) fn invalidate(&mut self, table: TableId, key: Token) {
        self.keys.remove(&(table, key));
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
        let (mut watches, table) = (Watches::default(), TableId(1));
        for n in 1..=3 * MAX_WATCHES as u64 {
            assert_eq!(watches.watch(table, Token(0), Hlc(2 * n)), Hlc(2));
            watches.watch(table, Token(n.into()), Hlc(2 * n + 1));
            assert!(watches.keys.len() <= MAX_WATCHES);
        }
        assert_eq!(watches.watch(table, Token(1), Hlc(u64::MAX)), Hlc(u64::MAX));
    }
}
