//! The simulated world: whole histories, the same each time, judged by every invariant.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod determinism;
mod figures;
mod hurt;
mod load;
// Other builds have no mutation switch.
#[cfg(debug_assertions)]
mod mutations;
mod overload;
mod restore;
mod scenarios;
mod switches;
mod transport;

/// Histories allocate all the time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
