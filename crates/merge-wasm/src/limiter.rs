//! Traps when a module's memory or tables outgrow their limits.
//!
//! wasmi's `StoreLimits` also traps when growth runs out of fuel, which must only pause the merge.

use wasmi::ResourceLimiter;
use wasmi::errors::{LimiterError, MemoryError, TableError};

/// Functions that are called through pointers; a large Rust module has some hundred.
const MAX_TABLE_ELEMENTS: usize = 100_000;

/// As many as `EnforcedLimits::strict` lets a module declare.
const MAX_TABLES: usize = 100;

pub(crate) struct Limiter {
    pub(crate) memory_bytes: usize,
}

impl ResourceLimiter for Limiter {
    fn memory_growing(
        &mut self,
        _current: usize,
        desired: usize,
        _maximum: Option<usize>,
    ) -> Result<bool, LimiterError> {
        trap_unless(desired <= self.memory_bytes).map(|()| true)
    }

    fn table_growing(
        &mut self,
        _current: usize,
        desired: usize,
        _maximum: Option<usize>,
    ) -> Result<bool, LimiterError> {
        trap_unless(desired <= MAX_TABLE_ELEMENTS).map(|()| true)
    }

    fn memory_grow_failed(&mut self, error: &MemoryError) -> Result<(), LimiterError> {
        trap_unless(matches!(error, MemoryError::OutOfFuel { .. }))
    }

    fn table_grow_failed(&mut self, error: &TableError) -> Result<(), LimiterError> {
        trap_unless(matches!(error, TableError::OutOfFuel { .. }))
    }

    fn instances(&self) -> usize {
        1
    }

    fn tables(&self) -> usize {
        MAX_TABLES
    }

    fn memories(&self) -> usize {
        1
    }
}

fn trap_unless(is_allowed: bool) -> Result<(), LimiterError> {
    is_allowed.then_some(()).ok_or(LimiterError::ResourceLimiterDeniedAllocation)
}
