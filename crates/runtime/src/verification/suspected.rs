//! Verifies the rows that reads and joins found suspicious, ahead of the daily round.

use std::sync::Arc;

use meridian_types::RowKey;

use super::part::CUT_AHEAD_MS;
use super::rows::Suspects;
use super::{Compared, Part};
use crate::node::Inner;

/// The pause between two batches. It limits the work that a frequently read row can cause.
const PAUSE_MS: u64 = 1_000;

/// Runs for as long as the node does.
pub(super) async fn run(inner: Arc<Inner>) {
    loop {
        inner.host.pause(PAUSE_MS).await;
        let rows = inner.store.take_suspected_rows();
        for rows in rows.chunk_by(|a, b| (a.keyspace, a.vnode) == (b.keyspace, b.vnode)) {
            verify_rows(&inner, rows).await;
        }
    }
}

/// Verifies rows of one vnode.
async fn verify_rows(inner: &Arc<Inner>, rows: &[RowKey]) {
    let Some(&RowKey { keyspace, vnode, .. }) = rows.first() else { return };
    let asked = inner.replicas_from_here(keyspace, vnode);
    let suspects = Suspects {
        place: (keyspace, vnode),
        rows: rows.iter().map(|row| (row.table, row.key.clone())).collect(),
        replicas: asked.len(),
        asked,
        cut: inner.host.wall().plus(CUT_AHEAD_MS),
        mend: true,
    };
    let (mut differing, _) = inner.examine(&suspects).await;
    let part = Part { keyspace, vnode, table: None, after: None, mend: true };
    // A row that cannot be restored is logged once, not after every read.
    differing.retain(|row| row.mended || !inner.verified.is_reported(&part, row));
    inner.note_compared(&part, &Compared { differing, ..Compared::default() });
}
