//! Verifies the rows that reads and joins found suspicious, ahead of the daily round.

use std::sync::Arc;

use meridian_types::RowKey;

use super::Verifier;
use super::part::{CUT_AHEAD_MS, Compared, Part};
use super::rows::{Differing, Suspects};

/// The pause between two batches. It limits the work that a frequently read row can cause.
const PAUSE_MS: u64 = 1_000;

impl Verifier {
    /// Runs for as long as the node does.
    pub(super) async fn verify_suspected(self: Arc<Self>) {
        loop {
            self.env.pause(PAUSE_MS).await;
            let rows = self.store.take_suspected_rows();
            for rows in rows.chunk_by(|a, b| (a.keyspace, a.vnode) == (b.keyspace, b.vnode)) {
                self.verify_rows(rows).await;
            }
        }
    }

    /// Verifies rows of one vnode. Returns whether all of them are consistent afterwards.
    pub(super) async fn verify_rows(self: &Arc<Self>, rows: &[RowKey]) -> bool {
        let Some(&RowKey { keyspace, vnode, .. }) = rows.first() else { return true };
        let asked = self.replicas_from_here(keyspace, vnode);
        let suspects = Suspects {
            place: (keyspace, vnode),
            rows: rows.iter().map(|row| (row.table, row.key.clone())).collect(),
            replicas: asked.len(),
            asked,
            cut: self.env.wall().plus(CUT_AHEAD_MS),
            mend: true,
        };
        let (differing, open) = self.examine(&suspects).await;
        if open > 0 {
            // A replica is still behind, and nothing else may notice these rows again.
            rows.iter().for_each(|row| self.store.suspect_loss(row));
        }
        let is_consistent = open == 0 && differing.iter().all(|row| row.mended);
        self.note_differing(
            &Part { keyspace, vnode, table: None, after: None, mend: true },
            differing,
        );
        is_consistent
    }

    /// Reports rows. One that cannot be restored is logged once, not after every check.
    pub(super) fn note_differing(&self, part: &Part, mut differing: Vec<Differing>) {
        differing.retain(|row| row.mended || !self.results.is_reported(part, row));
        self.note_compared(part, &Compared { differing, ..Compared::default() });
    }
}
