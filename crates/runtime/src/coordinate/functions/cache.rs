//! The results of merge functions, by function version and siblings.
//!
//! A result depends on nothing else, so an entry never becomes stale. Faults are not cached.

use bytes::Bytes;
use meridian_merge::MergeFault;
use meridian_telemetry::CacheMetrics;
use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::unsync::Cache;

/// The size until [`MergeCache::resize`] is called.
const DEFAULT_BYTES: u64 = 1 << 20;
/// Larger sets of siblings are not cached, because hashing them would hold a request thread.
const MAX_HASHED_BYTES: usize = 256 << 10;
/// The cost of an entry besides its value.
const OVERHEAD: u64 = 200;

/// A cryptographic hash, because clients choose the siblings.
pub(super) type Key = [u8; 32];

#[derive(Clone)]
struct Weight;

impl Weighter<Key, Bytes> for Weight {
    fn weight(&self, _key: &Key, value: &Bytes) -> u64 {
        OVERHEAD + value.len() as u64
    }
}

fn new_results(bytes: u64) -> Cache<Key, Bytes, Weight> {
    Cache::with_weighter(usize::try_from(bytes / (2 * OVERHEAD)).unwrap_or(0).max(1), bytes, Weight)
}

/// A cache of merged values, bounded in bytes.
pub(crate) struct MergeCache {
    results: Mutex<Cache<Key, Bytes, Weight>>,
    metrics: CacheMetrics,
}

impl MergeCache {
    pub(super) fn new(metrics: CacheMetrics) -> Self {
        Self { results: Mutex::new(new_results(DEFAULT_BYTES)), metrics }
    }

    /// Empties the cache and sets its size; 0 disables it.
    pub(crate) fn resize(&self, bytes: u64) {
        *self.results.lock() = new_results(bytes);
        self.metrics.size_bytes.set(0);
    }

    /// The key of a merge, if it is cacheable. `module` is empty for a function in this program.
    pub(super) fn key(function: &str, module: &[u8], siblings: &[Bytes]) -> Option<Key> {
        if siblings.iter().map(Bytes::len).sum::<usize>() > MAX_HASHED_BYTES {
            return None;
        }
        let mut hasher = blake3::Hasher::new();
        for part in [function.as_bytes(), module].into_iter().chain(siblings.iter().map(|it| &**it))
        {
            hasher.update(&(part.len() as u64).to_le_bytes()).update(part);
        }
        Some(hasher.finalize().into())
    }

    /// Returns the cached result, or else runs `merge` and caches its value.
    pub(super) async fn get_or_merge(
        &self,
        key: Option<Key>,
        merge: impl Future<Output = Result<Bytes, MergeFault>>,
    ) -> Result<Bytes, MergeFault> {
        if let Some(value) = key.and_then(|key| self.results.lock().get(&key).cloned()) {
            self.metrics.hits.inc();
            return Ok(value);
        }
        self.metrics.misses.inc();
        let value = merge.await?;
        if let Some(key) = key {
            // A copy, because the value may be a slice of a larger message.
            let copy = Bytes::copy_from_slice(&value);
            let mut results = self.results.lock();
            results.insert(key, copy);
            self.metrics.size_bytes.set(i64::try_from(results.weight()).unwrap_or(i64::MAX));
        }
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use futures::FutureExt;
    use meridian_telemetry::Metrics;

    use super::*;

    #[test]
    fn a_result_is_reused_only_for_the_same_version_and_siblings() {
        let cache = MergeCache::new(Metrics::new().caches().level("merge"));
        let merge = |module: &[u8], siblings: [&'static str; 2], result: Option<&'static str>| {
            let key = MergeCache::key("f", module, &siblings.map(Bytes::from));
            let result = ready(result.map(Bytes::from).ok_or(MergeFault::Suspended));
            cache.get_or_merge(key, result).now_or_never().unwrap().ok()
        };
        assert_eq!(merge(b"v1", ["a", "bc"], None), None);
        assert_eq!(merge(b"v1", ["a", "bc"], Some("first")).unwrap(), "first");
        assert_eq!(merge(b"v1", ["a", "bc"], Some("not run")).unwrap(), "first");
        assert_eq!(merge(b"v2", ["a", "bc"], Some("second")).unwrap(), "second");
        assert_eq!(merge(b"v1", ["ab", "c"], Some("third")).unwrap(), "third");
        cache.resize(0);
        for result in ["fourth", "fifth"] {
            assert_eq!(merge(b"v1", ["a", "bc"], Some(result)).unwrap(), result);
        }
    }
}
