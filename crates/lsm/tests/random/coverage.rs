//! Counts the rare paths that a test has taken: the engine's events, and the test's own.

use std::collections::BTreeMap;

use meridian_lsm::Db;
use parking_lot::Mutex;

pub struct Coverage(Mutex<BTreeMap<&'static str, u64>>);

impl Coverage {
    /// Requires these paths, and every event of the engine.
    pub fn new(paths: &[&'static str]) -> Self {
        Self(Mutex::new(paths.iter().map(|path| (*path, 0)).collect()))
    }

    pub fn count(&self, path: &str, times: impl Into<u64>) {
        *self.0.lock().get_mut(path).unwrap_or_else(|| panic!("{path} is not listed")) +=
            times.into();
    }

    /// Call this once for each opening, at its end.
    pub fn collect(&self, db: &Db) {
        let hits =
            [("BlockCacheHit", db.stats().cache.hits), ("RowCacheHit", db.row_cache_stats().hits)];
        let mut counts = self.0.lock();
        db.events().chain(hits).for_each(|(path, times)| *counts.entry(path).or_default() += times);
    }

    /// The paths that were never taken.
    pub fn missing(&self) -> Vec<&'static str> {
        self.0.lock().iter().filter(|(_, times)| **times == 0).map(|(path, _)| *path).collect()
    }
}

impl std::fmt::Display for Coverage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.lock().iter().try_for_each(|(path, times)| write!(f, " {path}={times}"))
    }
}
