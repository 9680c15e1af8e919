//! Measures the siblings of a row.

use meridian_crdt::Entry;

/// The number and total size of a key's concurrent values.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Siblings {
    pub(crate) count: usize,
    pub(crate) bytes: usize,
}

impl Siblings {
    /// Tombstones do not count.
    pub(crate) fn of<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> Self {
        let values = entries.into_iter().filter_map(|entry| entry.value.as_ref());
        values.fold(Self::default(), |sum, it| Self {
            count: sum.count + 1,
            bytes: sum.bytes + it.len(),
        })
    }
}
