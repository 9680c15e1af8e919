//! Garbage collection of tombstones, expired values and the clock entries of ended incarnations.

pub(crate) mod peer_reports;
pub(crate) mod retirement;
pub(crate) mod stability;
pub(crate) mod tombstones;
pub(crate) mod typed;
