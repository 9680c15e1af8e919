//! Limits the growth of an instance's memory and tables.

use wasmi::TrapCode;

use super::Stop;

/// Functions that are called through pointers; a large Rust module has some hundred.
pub(super) const MAX_TABLE_ELEMENTS: u32 = 100_000;

/// Growth that is over a limit, or that fails, ends the merge.
pub(super) const GROWTH_DENIED: Stop = Stop::Trap(TrapCode::GrowthOperationLimited);

pub(crate) struct Limiter {
    pub(crate) memory_bytes: usize,
}

impl Limiter {
    pub(super) fn allow_memory(&self, bytes: usize) -> Result<bool, Stop> {
        allow(bytes, self.memory_bytes, 1 << 32)
    }

    pub(super) fn allow_table(elements: usize) -> Result<bool, Stop> {
        allow(elements, MAX_TABLE_ELEMENTS as usize, u32::MAX.into())
    }
}

/// `Ok(false)` makes the instruction return -1. wasmi does that by itself for a size that is not
/// addressable, so the compiled code must too.
fn allow(desired: usize, limit: usize, addressable: u64) -> Result<bool, Stop> {
    if desired as u64 > addressable {
        return Ok(false);
    }
    if desired <= limit { Ok(true) } else { Err(GROWTH_DENIED) }
}
