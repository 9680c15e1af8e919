//! The messages with which collection frees the space of typed keys.

use futures::future::join_all;
use meridian_coordinator::leadership::GroupWrite;
use meridian_coordinator::message::{ReplicaRequest, WriteDelta};
use meridian_crdt::{Delta, Evidence};
use meridian_node::forgetting::VnodeName;
use meridian_node::limits::FORGETTING_ROUND;
use meridian_repair::message::{RepairReply, RepairRequest, ToldEvidence};
use meridian_store::Commit;
use meridian_transport::Class;
use meridian_types::{KeyspaceId, NodeId, RowKey, VnodeId};
use meridian_wire::replica::PeerBody;

use super::stability::ask_evidence;
use super::{TELL_TIMEOUT_MS, TombstoneGc};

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

    /// Sends rewrites to the other replicas once, so that commands do not have to pull them.
    /// Anti-entropy delivers what does not arrive.
    pub(super) async fn replicate(
        &self,
        others: &[NodeId],
        written: &[(RowKey, Delta)],
        commit: &Commit,
    ) {
        if others.is_empty() || written.is_empty() || self.replica.committed(commit).await.is_err()
        {
            return;
        }
        let tables = written.chunk_by(|(one, _), (other, _)| one.table == other.table);
        let groups: Vec<_> = tables.flat_map(|rows| rows.chunks(GROUP_ROWS)).collect();
        for rows in groups {
            let send = |peer: &NodeId| {
                let body = PeerBody::Request(self.group_for(*peer, rows)?);
                Some(self.rpc.ask(*peer, Class::Background, None, body, TELL_TIMEOUT_MS))
            };
            let sends: Vec<_> = others.iter().filter_map(send).collect();
            if join_all(sends).await.iter().any(Result::is_err) {
                return;
            }
        }
    }

    fn group_for(&self, peer: NodeId, rows: &[(RowKey, Delta)]) -> Option<ReplicaRequest> {
        let mut small = rows.iter().filter(|(row, delta)| {
            row.key.len() + delta.entry.value.as_ref().map_or(0, |value| value.len()) <= ROW_BYTES
        });
        let (row, delta) = small.next_back()?.clone();
        let last = WriteDelta {
            epoch: self.cluster.epoch_for(row.keyspace, row.vnode, peer),
            row,
            delta,
            write_id: None,
            forward_to: Vec::new(),
            reply_to: self.env.id(),
            // Like a hint, the write counts towards no quorum.
            hinted: true,
        };
        let earlier = small.map(|(row, delta)| (row.key.clone(), delta.clone())).collect();
        Some(ReplicaRequest::WriteGroup(Box::new(GroupWrite { last, earlier })))
    }
}
