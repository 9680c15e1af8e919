//! Measures the siblings of a key or an item against their caps.

use meridian_crdt::Entry;

/// The number of siblings above which a write is refused.
pub const MAX_SIBLINGS: usize = 100;

/// The cap on a lattice table. It leaves room for a full history, for values whose deadlines are too
/// far apart to fold, and for logged writes, which do not wait for a fold.
pub const MAX_LATTICE_SIBLINGS: usize = 1 << 16;

/// The cap on the total size of a key's siblings.
pub const MAX_SIBLING_BYTES: usize = 32 << 20;

/// The number and total size of a key's concurrent values.
#[derive(Clone, Copy, Debug, Default)]
pub struct Siblings {
    pub count: usize,
    pub bytes: usize,
}

impl Siblings {
    /// Tombstones do not count.
    pub fn of<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> Self {
        let values = entries.into_iter().filter_map(|entry| entry.value.as_ref());
        values.fold(Self::default(), |sum, it| Self {
            count: sum.count + 1,
            bytes: sum.bytes + it.len(),
        })
    }

    #[must_use]
    pub const fn has_room_for(self, value_bytes: usize) -> bool {
        self.count < MAX_SIBLINGS && self.bytes + value_bytes <= MAX_SIBLING_BYTES
    }

    #[must_use]
    pub const fn lattice_has_room_for(self, value_bytes: usize) -> bool {
        self.count < MAX_LATTICE_SIBLINGS && self.bytes + value_bytes <= MAX_SIBLING_BYTES
    }
}
