//! The ranges of a collection's rows that hold no live element, so that scans can seek past them.
//!
//! A removed element stays in the way first as a tombstone, and then as a delete in the storage
//! engine. A scan records the ranges that it had to pass, and a write cuts its row out again. Both
//! happen under the vnode lock.
//!
//! Some scans need expired rows, so a key has separate ranges for those that do not.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use meridian_crdt::DotSet;
use meridian_crdt::typed::DeadRows;
use meridian_types::{TableId, VnodeId};
use parking_lot::Mutex;

use crate::format::key;
use crate::tables::dead_ranges::{DeadRanges, is_still_expired};

const STRIPES: usize = 16;
/// The memory of one stripe. One key may use half of it.
const STRIPE_BYTES: usize = 2 << 20;
/// The approximate memory of a key without its name and ranges.
const KEY_BYTES: usize = 1_024;

/// The dead ranges of one key.
#[derive(Debug, Default)]
pub(crate) struct KeyRanges {
    pub(crate) ranges: DeadRanges,
    /// Covers the dots of the unmasked rows in the ranges.
    pub(crate) dots: DotSet,
    /// Covers those rows.
    pub(crate) dead: DeadRows,
}

impl KeyRanges {
    /// Returns `None` if a scan that omits `wanted` may need a row in the ranges, as after a renewal.
    fn reused_for(self, wanted: &DeadRows) -> Option<Self> {
        use DeadRows::{ExpiredElements, ExpiredItems, Tombstones};
        let dead = match (&self.dead, wanted) {
            (Tombstones, _) => wanted.clone(),
            (ExpiredElements(then), ExpiredElements(now)) if then.is_subset(now) => wanted.clone(),
            (ExpiredItems(then), ExpiredItems(now)) if is_still_expired(*then, *now) => {
                ExpiredItems(*then.max(now))
            }
            _ => return None,
        };
        Some(Self { dead, ..self })
    }

    fn bytes(&self, name: &Name) -> usize {
        KEY_BYTES + name.1.len() + self.ranges.bytes()
    }
}

/// The stored key of a head row, and whether the ranges include expired rows.
type Name = (TableId, key::StoredKey, bool);

const fn has_expired(dead: &DeadRows) -> bool {
    !matches!(dead, DeadRows::Tombstones)
}

/// The dead ranges of a node's most recently used keys.
#[derive(Debug, Default)]
pub(crate) struct DeadRangeCache([Stripe; STRIPES]);

#[derive(Debug, Default)]
struct Stripe {
    /// All that a write or scan reads until a key has dead ranges, without and with expired rows.
    is_used: [AtomicBool; 2],
    keys: Mutex<Keys>,
}

#[derive(Debug, Default)]
struct Keys {
    /// With the number of the last use.
    ranges: BTreeMap<Name, (KeyRanges, u64)>,
    uses: u64,
    bytes: usize,
}

impl DeadRangeCache {
    fn stripe(&self, vnode: VnodeId) -> &Stripe {
        &self.0[vnode.0 as usize % STRIPES]
    }

    /// Takes out the ranges of the key that a stored row belongs to, for a scan that omits `dead`.
    pub(crate) fn take(&self, vnode: VnodeId, row: (TableId, &[u8]), dead: DeadRows) -> KeyRanges {
        let known = self.remove(vnode, row, has_expired(&dead)).and_then(|it| it.reused_for(&dead));
        known.unwrap_or_else(|| KeyRanges { dead, ..KeyRanges::default() })
    }

    fn remove(
        &self,
        vnode: VnodeId,
        (table, stored): (TableId, &[u8]),
        has_expired: bool,
    ) -> Option<KeyRanges> {
        let stripe = self.stripe(vnode);
        stripe.is_used[usize::from(has_expired)].load(Ordering::Relaxed).then_some(())?;
        let head = key::copy(&stored[..key::head_len(stored)?]);
        stripe.keys.lock().remove(&(table, head, has_expired))
    }

    /// The reverse of [`Self::take`]. A full stripe evicts the less recently used half of its keys.
    pub(crate) fn put(&self, vnode: VnodeId, table: TableId, stored: &[u8], known: KeyRanges) {
        if !known.ranges.is_worth_keeping() {
            return;
        }
        let Some(len) = key::head_len(stored) else { return };
        let (stripe, has_expired) = (self.stripe(vnode), has_expired(&known.dead));
        let name = (table, key::copy(&stored[..len]), has_expired);
        let keys = &mut *stripe.keys.lock();
        keys.remove(&name);
        keys.uses += 1;
        keys.bytes += known.bytes(&name);
        keys.ranges.insert(name, (known, keys.uses));
        while keys.bytes > STRIPE_BYTES {
            let by_use: BTreeMap<_, _> =
                keys.ranges.iter().map(|(name, (_, used))| (*used, name.clone())).collect();
            by_use.values().take(by_use.len().div_ceil(2)).for_each(|name| _ = keys.remove(name));
        }
        stripe.is_used[usize::from(has_expired)].store(true, Ordering::Relaxed);
    }

    /// Cuts a row that was written out of its key's ranges.
    pub(crate) fn row_written(&self, vnode: VnodeId, table: TableId, stored: &[u8]) {
        for has_expired in [false, true] {
            if let Some(mut known) = self.remove(vnode, (table, stored), has_expired) {
                known.ranges.cut(stored);
                self.put(vnode, table, stored, known);
            }
        }
    }

    /// Drops the ranges of the key that a stored row belongs to.
    pub(crate) fn clear_key(&self, vnode: VnodeId, table: TableId, stored: &[u8]) {
        for has_expired in [false, true] {
            self.remove(vnode, (table, stored), has_expired);
        }
    }

    /// Drops the ranges of a vnode, and of the others in its stripe.
    pub(crate) fn clear(&self, vnode: VnodeId) {
        *self.stripe(vnode).keys.lock() = Keys::default();
    }
}

impl Keys {
    fn remove(&mut self, name: &Name) -> Option<KeyRanges> {
        let (ranges, _) = self.ranges.remove(name)?;
        self.bytes -= ranges.bytes(name);
        Some(ranges)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_stripe_keeps_the_keys_in_use() {
        let (cache, vnode, table) = (DeadRangeCache::default(), VnodeId(0), TableId(1));
        for token in 0..5_000 {
            let mut known = KeyRanges::default();
            known.ranges.add(("a".into(), "b".into()), 100);
            cache.put(vnode, table, &key::encode(token, b"k"), known);
            cache.row_written(vnode, table, &key::encode(0, b"k"));
            assert!(cache.stripe(vnode).keys.lock().bytes <= STRIPE_BYTES);
        }
        let is_kept =
            |token| cache.remove(vnode, (table, &key::encode(token, b"k")), false).is_some();
        assert_eq!([0, 1, 4_999].map(is_kept), [true, false, true]);
    }
}
