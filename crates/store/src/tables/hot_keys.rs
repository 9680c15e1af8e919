//! The sample of keys from which the hot ones are found.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use meridian_types::TableId;
use parking_lot::Mutex;

use super::table::Place;
use crate::format::key;
use crate::vnode::heat::TopKeys;

#[derive(Default)]
pub(crate) struct HotKeys(Mutex<TopKeys>);

impl HotKeys {
    /// Counts a sampled operation, unless another thread is counting.
    pub(crate) fn note(&self, place: &Place) {
        if let Some(mut top) = self.0.try_lock() {
            top.note(place.table.def.id, &place.key);
        }
    }

    /// Returns the keys with their estimated operations, hottest first, and starts a new sample.
    pub(crate) fn take(&self) -> Vec<(TableId, Vec<u8>, u64)> {
        let mut by_key = BTreeMap::<_, u64>::new();
        for (table, stored, operations) in self.0.lock().take() {
            if let Ok(key) = key::key_of(&stored.into()) {
                *by_key.entry((table, key.to_vec())).or_default() += operations;
            }
        }
        let keys = by_key.into_iter().map(|((table, key), operations)| (table, key, operations));
        let mut keys = Vec::from_iter(keys);
        keys.sort_by_key(|(.., operations)| Reverse(*operations));
        keys
    }
}
