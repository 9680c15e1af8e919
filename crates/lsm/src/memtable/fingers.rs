//! Remembers where earlier searches of a skip list ended, so that a search nearby skips the upper
//! levels. Each node on those levels is a cache miss.
//!
//! A finger is only a suggestion: the list checks that it precedes the target, and is close to it.

use std::ptr;

use xxhash_rust::xxh3::xxh3_64;

use crate::sync::atomic::{AtomicPtr, AtomicU64, Ordering};

/// The leading bits of a key that select its range. A range of a full memtable has about 60 entries.
const RANGE_BITS: u32 = 12;
/// The number of single keys that can have a finger: enough that few of 1,024 vnode clocks collide.
const KEYS: usize = 8_192;

/// The lowest levels, on each of which a key's finger has its predecessor. That of a range is on the
/// highest of them.
pub(super) const LEVELS: usize = 3;

pub(super) struct Fingers<T> {
    /// For keys that start with a hash, and for keys that arrive in order.
    by_range: Box<[AtomicPtr<T>]>,
    /// For keys that are written repeatedly in a crowded range, such as vnode clocks.
    by_key: Box<[KeyFinger<T>]>,
}

struct KeyFinger<T> {
    hash: AtomicU64,
    nodes: [AtomicPtr<T>; LEVELS],
}

/// The two fingers that may suit one key.
pub(super) struct Candidates<'a, T> {
    hash: u64,
    by_range: &'a AtomicPtr<T>,
    by_key: &'a KeyFinger<T>,
}

impl<T> Fingers<T> {
    pub(super) fn new() -> Self {
        let none = || AtomicPtr::new(ptr::null_mut());
        Self {
            by_range: (0..1 << RANGE_BITS).map(|_| none()).collect(),
            by_key: (0..KEYS)
                .map(|_| KeyFinger {
                    hash: AtomicU64::new(0),
                    nodes: std::array::from_fn(|_| none()),
                })
                .collect(),
        }
    }

    /// `prefix` holds the first eight bytes of `key`, big endian.
    #[expect(clippy::cast_possible_truncation, reason = "both indexes use only the low bits")]
    pub(super) fn of(&self, key: &[u8], prefix: u64) -> Candidates<'_, T> {
        let hash = xxh3_64(key);
        let by_range = &self.by_range[(prefix >> (u64::BITS - RANGE_BITS)) as usize];
        Candidates { hash, by_range, by_key: &self.by_key[hash as usize % KEYS] }
    }
}

impl<T> Candidates<'_, T> {
    /// Null, or a pointer that was passed to [`Self::set`] for this level and any key.
    pub(super) fn of_key(&self, level: usize) -> *mut T {
        let is_own = self.by_key.hash.load(Ordering::Relaxed) == self.hash;
        if is_own { self.by_key.nodes[level].load(Ordering::Acquire) } else { ptr::null_mut() }
    }

    /// Likewise, for the highest level.
    pub(super) fn of_range(&self) -> *mut T {
        self.by_range.load(Ordering::Acquire)
    }

    pub(super) fn set(&self, nodes: [*mut T; LEVELS]) {
        self.by_range.store(nodes[LEVELS - 1], Ordering::Release);
        self.by_key
            .nodes
            .iter()
            .zip(nodes)
            .for_each(|(own, node)| own.store(node, Ordering::Release));
        self.by_key.hash.store(self.hash, Ordering::Relaxed);
    }
}
