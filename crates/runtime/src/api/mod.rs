//! The request API: converts requests to commands, and routes them to the subsystems below.
//!
//! The router and the adapter own no state.
//!
//! Calls `env`, `cluster`, `load`, `coordinate`, `read`, `write`, `backup` and `admin`.

pub(crate) mod adapter;
mod batches;
mod bounded;
mod conflicts;
mod indexes;
mod items;
mod lists;
mod router;
pub(crate) mod wait_line;

pub(crate) use batches::MixedBatches;
pub(crate) use bounded::{BoundedCounters, Sharing};
pub(crate) use conflicts::Conflicts;
pub(crate) use indexes::query_index;
pub(crate) use items::Items;
pub(crate) use lists::ListMoves;
pub(crate) use router::Router;
