//! Contains the panics that a stored row causes in background work (`docs/adr/0110-panics.md`).
//!
//! Every replica has the same row and runs the same code, so a fatal panic would stop them all.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use meridian_lsm::{MergeError, MergeOperator};
use meridian_types::TableName;
use parking_lot::Mutex;

use crate::error::StoreError;
use crate::format::key;

/// The most rows of a table that are remembered. Others are tried again at each visit.
const MAX_ROWS: usize = 1_000;

/// The rows of one table whose work has panicked, until they are written or the node restarts.
pub(crate) struct SetAside {
    table: TableName,
    /// Spares healthy tables the lock.
    has_any: AtomicBool,
    /// Their stored keys.
    rows: Mutex<BTreeSet<Bytes>>,
}

impl SetAside {
    pub(crate) fn new(table: TableName) -> Self {
        Self { table, has_any: AtomicBool::new(false), rows: Mutex::default() }
    }

    /// Runs work that cannot do without this row. A panic sets the row aside and becomes an error.
    /// The work must leave shared state consistent when it unwinds.
    pub(crate) fn contain<T>(
        &self,
        stored: &[u8],
        work: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_logged| {
            self.add(stored);
            Err(self.error())
        })
    }

    /// As [`Self::contain`], for work that can go on with other rows. `None` if the row is set aside.
    pub(crate) fn or_skip<T>(
        &self,
        stored: &[u8],
        work: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<Option<T>, StoreError> {
        if self.has_any.load(Ordering::Relaxed) && self.rows.lock().contains(stored) {
            return Ok(None);
        }
        match self.contain(stored, work) {
            Err(StoreError::SetAside { .. }) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Lets background work try a row again that has been written.
    #[inline]
    pub(crate) fn release(&self, stored: &[u8]) {
        if self.has_any.load(Ordering::Relaxed) {
            self.rows.lock().remove(stored);
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.rows.lock().len()
    }

    pub(crate) fn error(&self) -> StoreError {
        StoreError::SetAside { table: self.table.clone() }
    }

    #[cold]
    fn add(&self, stored: &[u8]) {
        let (stored, mut rows) = (Bytes::copy_from_slice(stored), self.rows.lock());
        if rows.contains(&stored) {
            return;
        }
        let key = key::key_of(&stored).unwrap_or_else(|_| stored.clone());
        let (table, key) = (&self.table, key.escape_ascii());
        tracing::error!(%table, %key, "work on a row has panicked; the row is set aside");
        if rows.len() < MAX_ROWS {
            rows.insert(stored);
            self.has_any.store(true, Ordering::Relaxed);
        }
    }
}

/// A merge operator whose panic refuses the operands of one row. Compaction keeps those as they are.
pub(crate) struct ContainedMerge<M> {
    pub(crate) operator: M,
    pub(crate) set_aside: Arc<SetAside>,
}

type Merged = Result<Option<Vec<u8>>, MergeError>;

impl<M> ContainedMerge<M> {
    fn merge(&self, key: &[u8], work: impl FnOnce() -> Merged) -> Merged {
        let merged = self.set_aside.contain(key, || Ok(work()));
        merged.unwrap_or_else(|_set_aside| Err(MergeError { reason: PANICKED.to_owned() }))
    }
}

/// The reason of a merge that has panicked.
pub(crate) const PANICKED: &str = "merging its versions has panicked";

impl<M: MergeOperator> MergeOperator for ContainedMerge<M> {
    fn name(&self) -> &str {
        self.operator.name()
    }

    fn full_merge(
        &self,
        key: &[u8],
        base: Option<&[u8]>,
        operands: &mut dyn Iterator<Item = &[u8]>,
    ) -> Merged {
        self.merge(key, || self.operator.full_merge(key, base, operands))
    }

    fn full_merge_shared(
        &self,
        key: &[u8],
        base: Option<&Bytes>,
        operands: &mut dyn Iterator<Item = &Bytes>,
    ) -> Merged {
        self.merge(key, || self.operator.full_merge_shared(key, base, operands))
    }

    fn partial_merge(&self, key: &[u8], left: &[u8], right: &[u8]) -> Option<Vec<u8>> {
        self.merge(key, || Ok(self.operator.partial_merge(key, left, right))).ok().flatten()
    }
}
