//! The results of merge functions, by function version and siblings, and the pieces of rows.
//!
//! A result depends on nothing else, so an entry never becomes stale. That includes a fault,
//! so siblings on which a module loops cost their fuel only once. A module's failure to start may
//! depend on the machine, and is not stored.

use bytes::Bytes;
use meridian_telemetry::CacheMetrics;
use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::unsync::Cache;

use super::Merged;
use super::pieces::Pieces;

/// The size until [`MergeCache::resize`] is called.
const DEFAULT_BYTES: u64 = 1 << 20;
/// Larger results are kept apart, because one of them could evict all others.
const MAX_SMALL_BYTES: u64 = 64 << 10;
/// The space for the larger results: somewhat more than the largest that a function may return.
const LARGE_BYTES: u64 = 68 << 20;
/// The cost of an entry besides its value.
const OVERHEAD: u64 = 200;

/// A cryptographic hash, because clients choose the siblings.
pub(super) type Key = [u8; 32];

#[derive(Clone)]
enum Cached {
    Result(Merged),
    Pieces(Pieces),
}

#[derive(Clone)]
struct Weight;

impl Weighter<Key, Cached> for Weight {
    fn weight(&self, _key: &Key, cached: &Cached) -> u64 {
        let bytes = match cached {
            Cached::Result(Ok(value)) => value.len(),
            Cached::Result(Err(fault)) => fault.to_string().len(),
            Cached::Pieces(pieces) => pieces.bytes(),
        };
        OVERHEAD + bytes as u64
    }
}

struct Results {
    small: Cache<Key, Cached, Weight>,
    large: Cache<Key, Cached, Weight>,
}

impl Results {
    fn new(bytes: u64) -> Self {
        let cache = |bytes| Cache::with_weighter(bytes, Weight);
        let large_bytes = if bytes == 0 { 0 } else { LARGE_BYTES };
        Self { small: cache(bytes), large: cache(large_bytes) }
    }
}

/// A cache of merge results, bounded in bytes.
pub(crate) struct MergeCache {
    results: Mutex<Results>,
    metrics: CacheMetrics,
}

impl MergeCache {
    pub(super) fn new(metrics: CacheMetrics) -> Self {
        Self { results: Mutex::new(Results::new(DEFAULT_BYTES)), metrics }
    }

    /// Empties the cache and sets the space for small results; 0 disables the whole cache.
    pub(crate) fn resize(&self, bytes: u64) {
        *self.results.lock() = Results::new(bytes);
        self.metrics.size_bytes.set(0);
    }

    /// The key of a merge. `module` is empty for a function in this program.
    pub(super) fn key(function: &str, module: &[u8], siblings: &[Bytes]) -> Key {
        let mut hasher = blake3::Hasher::new();
        for part in [function.as_bytes(), module].into_iter().chain(siblings.iter().map(|it| &**it))
        {
            hasher.update(&(part.len() as u64).to_le_bytes()).update(part);
        }
        hasher.finalize().into()
    }

    fn find(&self, key: &Key) -> Option<Cached> {
        let results = self.results.lock();
        results.small.get(key).or_else(|| results.large.get(key)).cloned()
    }

    pub(super) fn get(&self, key: &Key) -> Option<Merged> {
        let Cached::Result(merged) = self.find(key)? else { return None };
        self.note_hit();
        Some(merged)
    }

    pub(super) fn pieces(&self, key: &Key) -> Option<Pieces> {
        let Cached::Pieces(pieces) = self.find(key)? else { return None };
        Some(pieces)
    }

    pub(super) fn note_hit(&self) {
        self.metrics.hits.inc();
    }

    /// Stores the result of a merge that had to run, and counts the miss.
    pub(super) fn insert(&self, key: Key, merged: &Merged) {
        self.metrics.misses.inc();
        // A copy, because the value may be a slice of a larger message.
        self.store(key, Cached::Result(merged.clone().map(|value| Bytes::copy_from_slice(&value))));
    }

    pub(super) fn insert_pieces(&self, key: Key, pieces: Pieces) {
        self.store(key, Cached::Pieces(pieces));
    }

    fn store(&self, key: Key, cached: Cached) {
        let is_small = Weight.weight(&key, &cached) <= MAX_SMALL_BYTES;
        let Results { small, large } = &mut *self.results.lock();
        // The pieces of a row change in size.
        let (fitting, other) =
            if is_small { (&mut *small, &mut *large) } else { (&mut *large, &mut *small) };
        other.remove(&key);
        fitting.insert(key, cached);
        let bytes = small.weight() + large.weight();
        self.metrics.size_bytes.set(i64::try_from(bytes).unwrap_or(i64::MAX));
    }
}

#[cfg(test)]
mod tests {
    use meridian_merge::MergeFault;
    use meridian_merge_wasm::Limits;
    use meridian_telemetry::Metrics;

    use super::*;

    fn new_cache() -> MergeCache {
        MergeCache::new(Metrics::new().caches().level("merge"))
    }

    #[test]
    fn a_result_is_reused_only_for_the_same_version_and_siblings() {
        let cache = new_cache();
        let key = |module: &[u8], siblings: [&'static str; 2]| {
            MergeCache::key("f", module, &siblings.map(Bytes::from))
        };
        cache.insert(key(b"v1", ["a", "bc"]), &Ok("first".into()));
        assert_eq!(cache.get(&key(b"v1", ["a", "bc"])), Some(Ok("first".into())));
        assert_eq!(cache.get(&key(b"v2", ["a", "bc"])), None);
        assert_eq!(cache.get(&key(b"v1", ["ab", "c"])), None);
    }

    #[test]
    fn faults_and_results_of_any_size_are_kept_unless_the_cache_is_disabled() {
        let cache = new_cache();
        let results = [
            ([1; 32], Ok("small".into())),
            ([2; 32], Err(MergeFault::OutOfFuel { fuel: 1 })),
            ([3; 32], Ok(vec![0; Limits::default().input_bytes].into())),
        ];
        for bytes in [DEFAULT_BYTES, 0] {
            cache.resize(bytes);
            for (key, merged) in &results {
                cache.insert(*key, merged);
            }
            for (key, merged) in &results {
                assert_eq!(cache.get(key).as_ref() == Some(merged), bytes > 0);
            }
        }
    }
}
