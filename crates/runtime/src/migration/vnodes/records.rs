//! This replica's ownership records, loaded when a keyspace first changes.

use std::collections::BTreeMap;

use meridian_node::layouts::{MovesEvent, Tenure};
use meridian_store::StoreError;
use meridian_topology::{Gate, Placement, Transition};
use meridian_types::{Epoch, KeyspaceId, VnodeKind};

use super::VnodeMigration;

/// The fence of a vnode that still has its initial owners.
const NEVER_MOVED: Gate = Gate { fence: Epoch(0), complete: Placement::INITIAL_EPOCH };

impl VnodeMigration {
    /// Gives the machine a keyspace's stored ownership records, once per process. After that the
    /// machine's state is more current.
    pub(super) fn report_ownership_records(
        &self,
        keyspace: KeyspaceId,
        layout: &Transition,
    ) -> Result<(), StoreError> {
        if !self.reported.lock().insert(keyspace) {
            return Ok(());
        }
        let mut promised: BTreeMap<_, _> = BTreeMap::new();
        for (vnode, record) in self.store.promises(keyspace)? {
            // An unreadable record counts as lost, and its vnode starts over.
            match Tenure::from_bytes(&record) {
                Ok(tenure) => drop(promised.insert(vnode, tenure)),
                Err(error) => {
                    tracing::error!(%vnode, %error, "cannot read the vnode's ownership record")
                }
            }
        }
        let vnodes = layout.vnode_count().vnodes().filter_map(|vnode| {
            let kind = self.store.state(keyspace, vnode).kind;
            let ownership = layout.ownership(vnode);
            let held = ownership.held;
            let tenure = match promised.remove(&vnode) {
                Some(tenure) => tenure,
                // The node has owned the vnode from the start. A lost disk also loses the records,
                // so this is not assumed after a loss.
                None if held.contains(self.env.id()) && !kind.is_unproven() => {
                    Tenure::new(Gate { complete: held.since, ..NEVER_MOVED }, false)
                }
                // The node was down when the vnode moved, or another node wrongly took it for an
                // owner.
                None if !ownership.contains(self.env.id())
                    && !self.store.clock(keyspace, vnode).is_empty() =>
                {
                    Tenure::new(NEVER_MOVED, false)
                }
                None => return None,
            };
            Some(((keyspace, vnode), tenure, kind != VnodeKind::Sound))
        });
        let vnodes = vnodes.collect();
        self.env.control().tell_moves([MovesEvent::Found { vnodes }]);
        Ok(())
    }
}
