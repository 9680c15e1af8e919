//! Garbage collection of data and clock entries that no replica needs any longer.
//!
//! - `tombstones`: removing tombstones and expired values.
//! - `stability`: the stability reports that make removal safe.
//! - `typed`: removing deleted numbers and head rows, and folding counters.
//! - `sweeps`: the further reports that this needs.
//! - `retirement`: retiring ended incarnations from vnode clocks.

mod retirement;
pub(crate) mod stability;
mod sweeps;
pub(crate) mod tombstones;
pub(crate) mod typed;
