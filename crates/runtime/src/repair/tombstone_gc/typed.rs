//! The messages with which collection frees the space of typed keys.

use std::sync::Arc;

use futures::future::BoxFuture;
use meridian_crdt::{Delta, Evidence};
use meridian_node::forgetting::VnodeName;
use meridian_node::limits::FORGETTING_ROUND;
use meridian_repair::message::{RepairReply, RepairRequest, ToldEvidence};
use meridian_store::{Commit, Reclaimed};
use meridian_types::{KeyspaceId, NodeId, RowKey, VnodeId};

use super::TombstoneGc;
use super::stability::ask_evidence;

/// The most rewrites in one message.
const GROUP_ROWS: usize = 250;

/// A larger rewrite is left to anti-entropy, which bounds a message at about 1 MiB.
const ROW_BYTES: usize = 4 << 10;

impl TombstoneGc {
    /// Whether this node writes a vnode's tombstones and folds. Two nodes that both do only waste
    /// a write.
    pub(super) fn rewrites(&self, (keyspace, vnode): VnodeName) -> bool {
        let view = self.cluster.catalog();
        let replicas = view.keyspace(keyspace).map(|it| it.placement.replicas(vnode));
        let first = replicas.and_then(|replicas| replicas.all().first().copied());
        first == Some(self.env.id())
    }

    pub(crate) fn report_sweeps(&self, keyspace: KeyspaceId, vnodes: &[VnodeId]) -> RepairReply {
        let vnodes = &vnodes[..vnodes.len().min(FORGETTING_ROUND)];
        let layout = self.cluster.layout_of(keyspace).unwrap_or_default();
        let incarnation = self.store.actor().incarnation;
        match self.store.sweep_reports(keyspace, vnodes) {
            Ok(vnodes) => RepairReply::Evidence(ToldEvidence { incarnation, layout, vnodes }),
            Err(error) => self.health.refuse_repair(&error),
        }
    }

    /// A peer's sweep reports. Keyspaces without typed tables need none.
    pub(super) async fn ask_sweeps(
        &self,
        peer: NodeId,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
    ) -> Vec<(VnodeId, Evidence)> {
        if vnodes.is_empty() || !self.store.has_typed_tables(keyspace) {
            return Vec::new();
        }
        let request = RepairRequest::Sweeps { keyspace, vnodes: vnodes.to_vec() };
        ask_evidence(&self.rpc, peer, request).await.map(|told| told.vnodes).unwrap_or_default()
    }
}

/// The write pipeline, which is above repair.
pub(crate) trait Replicate: Send + Sync {
    /// Replicates a group that this replica has stored. Returns whether enough replicas have it.
    fn replicate_stored(
        self: Arc<Self>,
        group: &[(RowKey, Delta)],
        commit: Commit,
    ) -> BoxFuture<'_, bool>;
}

/// Sends rewrites to the other replicas, so that commands do not have to pull them.
pub(super) async fn replicate(writes: &Arc<dyn Replicate>, done: &Reclaimed) {
    let is_small = |(row, delta): &&(RowKey, Delta)| {
        row.key.len() + delta.entry.value.as_ref().map_or(0, |value| value.len()) <= ROW_BYTES
    };
    let small = Vec::from_iter(done.written.iter().filter(is_small).cloned());
    let tables = small.chunk_by(|(one, _), (other, _)| one.table == other.table);
    for group in Vec::from_iter(tables.flat_map(|rows| rows.chunks(GROUP_ROWS))) {
        if !Arc::clone(writes).replicate_stored(group, done.commit).await {
            return;
        }
    }
}
