//! The snapshots from which this node serves its peers' streams.

use std::collections::BTreeMap;

use meridian_store::PullSource;
use meridian_types::{KeyspaceId, Millis, NodeId, VnodeId};
use parking_lot::Mutex;

/// The most snapshots that wait for their next request. A stream without one is merely slower.
const MAX_SOURCES: usize = 4_096;

/// How long a snapshot waits. It keeps overwritten rows on disk meanwhile.
const KEEP_MS: u64 = 120_000;

/// The puller, its number for the stream, the vnode, and how often that was dropped here.
pub(super) type StreamName = (NodeId, u64, (KeyspaceId, VnodeId), u64);

#[derive(Default)]
pub(crate) struct Sources(Mutex<BTreeMap<StreamName, (PullSource, Millis)>>);

impl Sources {
    pub(super) fn take(&self, name: StreamName) -> Option<PullSource> {
        Some(self.0.lock().remove(&name)?.0)
    }

    pub(super) fn keep(&self, name: StreamName, source: PullSource, now: Millis) {
        let mut sources = self.0.lock();
        if sources.len() < MAX_SOURCES {
            sources.insert(name, (source, now));
        }
    }

    pub(super) fn expire(&self, now: Millis) {
        self.0.lock().retain(|_, (_, used)| now.since(*used) < KEEP_MS);
    }
}
