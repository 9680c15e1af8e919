//! The entries of the arrays that one page or step has parsed. Without them, checking each entry of an
//! array would parse all its elements again.

use std::collections::{BTreeMap, BTreeSet};

use meridian_crdt::{Dot, Entry};
use xxhash_rust::xxh3::xxh3_128;

use crate::tables::indexes::Index;

const MAX_VALUES: usize = 256;

/// Computing an entry takes about as long as reading so many bytes.
const BYTES_PER_ENTRY: usize = 256;

#[derive(Default)]
pub(crate) struct ParsedArrays {
    /// The hashes of entries, by the hash of their key and the dot of their value.
    entries: BTreeMap<(u128, Dot), BTreeSet<u128>>,
    cost_bytes: usize,
}

impl ParsedArrays {
    pub(super) fn has_entry(
        &mut self,
        index: &Index,
        (key, value): (&[u8], &Entry),
        entry: &[u8],
    ) -> bool {
        let name = (xxh3_128(key), value.dot);
        if let Some(known) = self.entries.get(&name) {
            return known.contains(&xxh3_128(entry));
        }
        let all = index.entries(key, value).unwrap_or_default();
        if all.len() > 1 {
            if self.entries.len() == MAX_VALUES {
                self.entries.pop_first();
            }
            self.entries.insert(name, all.iter().map(|it| xxh3_128(it)).collect());
            self.cost_bytes += all.len() * BYTES_PER_ENTRY;
        }
        all.iter().any(|it| it[..] == *entry)
    }

    /// The work since the last call.
    pub(super) fn take_cost_bytes(&mut self) -> usize {
        std::mem::take(&mut self.cost_bytes)
    }
}
