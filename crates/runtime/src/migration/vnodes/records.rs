//! What this replica has of each vnode when the first change of its keyspace is heard of.

use std::collections::BTreeMap;

use meridian_node::layouts::{MovesEvent, Tenure};
use meridian_store::StoreError;
use meridian_topology::{Gate, Placement, Transition};
use meridian_types::{Epoch, KeyspaceId, VnodeKind};

use super::VnodeMigration;

/// What was promised of a vnode that has the owners that it began with.
const NEVER_MOVED: Gate = Gate { fence: Epoch(0), complete: Placement::INITIAL_EPOCH };

impl VnodeMigration {
    /// Tells the machine what the storage has of a keyspace, once in the node's life: later the machine
    /// knows better.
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
            // What cannot be read is taken for lost, and its vnode begins anew.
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
                // It has had the vnode from the beginning. With its disk a replica loses what it had
                // promised, so this is said of none that lost it.
                None if held.contains(self.env.id()) && !kind.is_unproven() => {
                    Tenure::new(Gate { complete: held.since, ..NEVER_MOVED }, false)
                }
                // It was away when the vnode moved, or somebody believed that it had it.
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
