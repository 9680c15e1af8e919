//! Shrinks a folded value without changing its meaning. Only Automerge documents need this.

use std::sync::Arc;

use automerge::Automerge;
use bytes::Bytes;
use meridian_merge::{MergeFault, compact_automerge_within};

use super::Folder;
use crate::cluster::TableRef;
use crate::env::Spawner;

impl Folder {
    /// Returns the value to store for `merged`: itself, if it cannot be compacted.
    pub(super) async fn compact(
        self: &Arc<Self>,
        (table, key): (&TableRef, &[u8]),
        function: &str,
        merged: Bytes,
    ) -> Bytes {
        if function != "automerge"
            || self.store.catalog().function(function).is_some()
            || self.env.options().merge_functions.get(function).is_some()
        {
            return merged;
        }
        // The job holds the memory, because it outlives a writer that gives up.
        let ((memory, max_bytes), value) = (self.merger.queue.compaction().await, merged.clone());
        let job = self.off_thread(move |_| {
            let _memory = memory;
            compact_automerge_within(value, max_bytes, &resave)
        });
        let aborted = |_| Err(MergeFault::Crashed("the node is stopping".to_owned()));
        job.await.unwrap_or_else(aborted).unwrap_or_else(|fault| {
            tracing::warn!(
                function, table = %table.def.name, key = %key.escape_ascii(), %fault,
                "cannot compact a document; its changes stay stored"
            );
            merged
        })
    }
}

fn resave(chunks: &[u8]) -> Result<Vec<u8>, String> {
    // The library panics on some inconsistent changes.
    match std::panic::catch_unwind(|| Automerge::load(chunks).map(|document| document.save())) {
        Ok(saved) => saved.map_err(|error| format!("{:.200}", error.to_string())),
        Err(_) => Err("the changes are inconsistent".to_owned()),
    }
}
