//! Splitting the ring (`docs/internals/splits.md`). Rows are ordered by token and stay where they
//! are; only the records that name a vnode change.
//!
//! - `clocks`: gives each child its parent's records in the clocks tree.
//! - `locator`: finds the current vnode of a logged write.
//!
//! A split is first recorded in the metadata. From then on the running store or the next start
//! completes it.

pub(crate) mod clocks;
pub(crate) mod locator;

use meridian_topology::VnodeCount;

use crate::error::StoreError;
use crate::meta::identity::{self, Record};
use crate::store::Store;

/// The ring after `splits` doublings of `initial`.
pub(crate) fn count_after(initial: VnodeCount, splits: u8) -> Result<VnodeCount, StoreError> {
    initial.split(splits).ok_or_else(|| StoreError::InvalidOption {
        option: "splits",
        given: splits.into(),
        allowed: format!("a split gives at most {} vnodes", VnodeCount::MAX_AFTER_SPLIT),
    })
}

impl Store {
    /// How often this store's ring has been doubled.
    #[must_use]
    pub fn splits(&self) -> u8 {
        self.inner.record.splits
    }

    /// The number of vnodes of this store's ring.
    #[must_use]
    pub fn vnode_count(&self) -> VnodeCount {
        self.inner.count
    }

    /// Records durably that the ring is to have `splits` splits. The store keeps working on its
    /// present ring until [`Self::split`] or the next start.
    ///
    /// # Errors
    /// The ring would be too large, or the metadata store failed. In the second case the split may
    /// have been recorded.
    pub fn record_split(&self, splits: u8) -> Result<(), StoreError> {
        let inner = &*self.inner;
        count_after(inner.count, splits.saturating_sub(self.splits()))?;
        let _one_at_a_time = inner.catalog_change.lock();
        inner.check_open()?;
        let mut record = self.recorded_split()?;
        record.splits = record.splits.max(splits);
        identity::save_record(&*inner.metadata, &record)?;
        Ok(inner.metadata.flush()?)
    }

    /// The identity with the highest recorded number of splits.
    pub(crate) fn recorded_split(&self) -> Result<Record, StoreError> {
        let recorded = identity::load_record(&*self.inner.metadata)?;
        let mut record = self.inner.record.clone();
        record.splits = record.splits.max(recorded.map_or(0, |recorded| recorded.splits));
        Ok(record)
    }
}
