//! The request API: the data API, the admin API, and the router above both.
//!
//! The router and the adapter own no state.
//!
//! Calls `env`, `cluster`, `load`, `coordinate`, `api::data` and `api::admin`.

pub(crate) mod adapter;
pub(crate) mod admin;
mod batches;
mod bounded;
mod conflicts;
pub(crate) mod data;
mod indexes;
mod items;
mod lists;
mod router;

pub(crate) use batches::MixedBatches;
pub(crate) use bounded::{BoundedCounters, Sharing};
pub(crate) use conflicts::Conflicts;
pub(crate) use indexes::query_index;
pub(crate) use items::Items;
pub(crate) use lists::ListMoves;
pub(crate) use router::Router;
