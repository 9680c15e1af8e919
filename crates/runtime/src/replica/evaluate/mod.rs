//! Runs transactions on this replica's rows.

use std::sync::Arc;

use meridian_crdt::{Delta, VnodeClock};
use meridian_service::TransactionOutcome;
use meridian_store::Commit;
use meridian_types::RowKey;

/// A transaction that has run on this replica.
#[derive(Debug)]
pub(crate) struct Evaluated {
    /// The result for the client, without a session token.
    pub(crate) outcome: TransactionOutcome,
    /// The deltas in dot order, already stored here. Empty if nothing was written.
    pub(crate) group: Vec<(RowKey, Delta)>,
    /// Must settle before the group or the outcome leaves this node. It covers what was read, too.
    pub(crate) commit: Commit,
    /// The vnode's clock when the program ran, with or without the group's dots.
    pub(crate) clock: Arc<VnodeClock>,
}
