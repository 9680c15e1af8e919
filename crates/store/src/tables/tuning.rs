//! Settings of the storage engine that can change while the store is open.

use meridian_lsm::{CacheStats, RateLimit};

use crate::error::StoreError;
use crate::store::Store;

impl Store {
    /// Empties the row cache and sets its size; 0 disables it. It starts as large as the block cache.
    pub fn set_row_cache_bytes(&self, bytes: u64) {
        self.inner.db.set_row_cache_bytes(bytes);
    }

    /// The size and the counters of the row cache.
    #[must_use]
    pub fn row_cache_stats(&self) -> CacheStats {
        self.inner.db.row_cache_stats()
    }

    /// Limits how fast compactions write. A store starts without a limit.
    ///
    /// # Errors
    /// The rate is below 1 MiB/s. The limit is unchanged.
    pub fn limit_compaction(&self, limit: RateLimit) -> Result<(), StoreError> {
        Ok(self.inner.db.set_rate_limit(limit)?)
    }
}
