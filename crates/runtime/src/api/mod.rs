//! The request API: the data API, the admin API, and the router above both.
//!
//! The router owns no state.
//!
//! Calls `env`, `cluster`, `load`, `coordinate`, `api::data` and `api::admin`.

pub(crate) mod admin;
pub(crate) mod data;
mod lists;
mod router;
mod transact;

pub(crate) use lists::ListApi;
pub(crate) use router::Router;
pub(crate) use transact::TransactApi;
