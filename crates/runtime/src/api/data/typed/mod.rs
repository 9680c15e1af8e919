//! Keys of typed tables: sets, maps, sorted sets, counters.
//!
//! A write runs as a transaction (`change`). The other modules read keys.

mod change;
mod count;
mod plain;
mod read;
mod scan;
mod shown;
mod snapshot;

use std::sync::Arc;

use super::resolve::Resolver;
use super::transact::Transactions;
use crate::env::Env;

/// Serves changes of typed keys.
pub(crate) struct TypedWrites {
    env: Arc<Env>,
    resolver: Arc<Resolver>,
    transactions: Arc<Transactions>,
}

impl TypedWrites {
    pub(crate) fn new(
        env: Arc<Env>,
        resolver: Arc<Resolver>,
        transactions: Arc<Transactions>,
    ) -> Self {
        Self { env, resolver, transactions }
    }
}
