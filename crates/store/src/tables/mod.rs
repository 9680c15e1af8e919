//! The catalog, its tables in the storage engine, and the state that all tables share.
//!
//! - `view`: the catalog snapshot, open tables and row locations.
//! - `catalog`: loading, saving and installing the catalog.
//! - `catalog_copy`: the copy of the catalog in the data directory.
//! - `dropped`: late writes to dropped tables.
//! - `corruption`: corruption that is detected while the store runs.
//! - `hlc`: the node's hybrid logical clock and its durable upper bound.
//! - `stats`: counters and statistics.
//! - `tuning`: the row cache and the compaction limit.

pub(crate) mod catalog;
mod catalog_copy;
mod corruption;
pub(crate) mod dropped;
pub(crate) mod hlc;
pub(crate) mod stats;
mod tuning;
pub(crate) mod view;
