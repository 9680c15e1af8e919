//! Remembers the items in which range reads have met a long history, so that the next ones scan
//! around them and take their outlines. No answer depends on what is remembered.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use meridian_types::TableId;
use parking_lot::RwLock;
use xxhash_rust::xxh3::xxh3_64;

/// The most items, and the longest row name among them.
const MAX_ITEMS: usize = 8_192;
const MAX_NAME_BYTES: usize = 512;

/// The row names of long items.
#[derive(Default)]
pub(crate) struct LongItems {
    names: RwLock<BTreeSet<(TableId, Bytes)>>,
}

impl LongItems {
    pub(crate) fn note(&self, table: TableId, name: &[u8]) {
        if name.len() > MAX_NAME_BYTES {
            return;
        }
        let (item, mut names) = ((table, Bytes::copy_from_slice(name)), self.names.write());
        if names.len() >= MAX_ITEMS {
            // Neighbours are read together, so the victim is chosen from all.
            let at = usize::try_from(xxh3_64(name) % MAX_ITEMS as u64).unwrap_or_default();
            let victim = names.iter().nth(at).cloned();
            victim.iter().for_each(|it| _ = names.remove(it));
        }
        names.insert(item);
    }

    /// The first name in a range, or in `reverse` the last.
    pub(crate) fn first(
        &self,
        table: TableId,
        Range { start, end }: Range<Bytes>,
        reverse: bool,
    ) -> Option<Bytes> {
        let names = self.names.read();
        let mut found = (start < end).then(|| names.range((table, start)..(table, end)))?;
        if reverse { found.next_back() } else { found.next() }.map(|(_, name)| name.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_item_is_kept_within_the_bound() {
        let (items, table) = (LongItems::default(), TableId(1));
        let name = |n: usize| Bytes::copy_from_slice(&n.to_be_bytes());
        (0..MAX_ITEMS + 10).for_each(|n| items.note(table, &name(n)));
        assert_eq!(items.names.read().len(), MAX_ITEMS);
        let all = || name(0)..name(usize::MAX);
        assert_eq!(items.first(table, all(), true), Some(name(MAX_ITEMS + 9)));
        assert_eq!(items.first(TableId(2), all(), false), None);
        assert_eq!(items.first(table, name(5)..name(4), false), None);
    }
}
