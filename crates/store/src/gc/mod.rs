//! Garbage collection of data and clock entries that no replica needs any longer.
//!
//! - `tombstones`: removing tombstones and expired values.
//! - `stability`: the stability reports that make removal safe.
//! - `retirement`: retiring ended incarnations from vnode clocks.

mod retirement;
pub(crate) mod stability;
pub(crate) mod tombstones;
