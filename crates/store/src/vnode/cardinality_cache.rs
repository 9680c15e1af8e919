//! How many elements the keys of a vnode have that somebody asked for: under its lock, in memory.
//!
//! A tally is a sum over rows. Whoever changes a row takes it away as it was and adds it as it is; so
//! it can be begun before the rows are counted, and what is counted at that moment is added later.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_crdt::typed::Tally;
use meridian_types::TableId;

/// Keys of a vnode whose elements are counted, at most; one that goes is counted anew.
pub(crate) const KEPT_TALLIES: usize = 64;

/// The rows of a key that say what it is: their table, and where they begin.
pub(crate) type TalliedKey = (TableId, Bytes);

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Tallies {
    kept: BTreeMap<TalliedKey, Kept>,
    begun: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Kept {
    pub(crate) tally: Tally,
    /// The count that is to be added; `None` once it is.
    waits_for: Option<u64>,
}

impl Kept {
    /// The number of elements.
    pub(crate) const fn counted(tally: Tally) -> Self {
        Self { tally, waits_for: None }
    }

    /// Of a key that has just lost all its elements.
    pub(crate) const fn nothing() -> Self {
        Self::counted(Tally { rows: 0, nested: 0, digest: 0 })
    }

    /// Whether it is the number of elements, and not only what changed of it.
    pub(crate) const fn is_counted(&self) -> bool {
        self.waits_for.is_none()
    }
}

impl Tallies {
    pub(crate) fn is_empty(&self) -> bool {
        self.kept.is_empty()
    }

    /// The number of elements, if it is known.
    pub(crate) fn known(&self, key: &TalliedKey) -> Option<Tally> {
        self.kept.get(key).filter(|kept| kept.is_counted()).map(|kept| kept.tally)
    }

    /// All that are known.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&TalliedKey, Tally)> {
        self.kept.iter().filter(|(_, kept)| kept.is_counted()).map(|(key, kept)| (key, kept.tally))
    }

    /// Begins to sum up what changes, from the moment that somebody counts the rows of.
    pub(crate) fn begin(&mut self, key: TalliedKey) -> u64 {
        if self.kept.len() >= KEPT_TALLIES {
            self.kept.pop_first();
        }
        self.begun += 1;
        let kept = Kept { tally: Tally::default(), waits_for: Some(self.begun) };
        self.kept.insert(key, kept);
        self.begun
    }

    /// The rows of that moment are counted: how many there are now, if somebody else has not begun a
    /// count since. A few are `counted_anew` each time.
    pub(crate) fn counted(
        &mut self,
        key: &TalliedKey,
        count: u64,
        rows: Tally,
        counted_anew: u64,
    ) -> Option<Tally> {
        let kept = self.kept.get_mut(key).filter(|kept| kept.waits_for == Some(count))?;
        *kept = Kept { tally: kept.tally.plus(rows), waits_for: None };
        let tally = kept.tally;
        if tally.rows <= counted_anew {
            self.kept.remove(key);
        }
        Some(tally)
    }

    /// Takes a key out while one of its rows is changed: if that fails, it is counted anew.
    pub(crate) fn take(&mut self, key: &TalliedKey) -> Option<Kept> {
        if self.kept.is_empty() { None } else { self.kept.remove(key) }
    }

    pub(crate) fn put(&mut self, key: TalliedKey, kept: Kept) {
        self.kept.insert(key, kept);
    }

    /// Rows were changed in a way that nobody sums up.
    pub(crate) fn clear(&mut self) {
        self.kept.clear();
    }
}
