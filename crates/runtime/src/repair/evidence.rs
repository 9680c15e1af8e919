//! What this node says to those who want to forget.

use meridian_node::limits::FORGETTING_ROUND;
use meridian_repair::message::{RepairReply, ToldEvidence};
use meridian_types::{KeyspaceId, VnodeId};

use crate::node::Inner;

impl Inner {
    /// Another number after every change of a keyspace's layouts.
    pub(crate) fn layout_of(&self, keyspace: KeyspaceId) -> Option<u64> {
        Some(self.catalog.load().keyspace(keyspace)?.layout())
    }

    /// No more of them than anybody asks of at once.
    pub(super) fn say_evidence(&self, keyspace: KeyspaceId, vnodes: &[VnodeId]) -> RepairReply {
        if !self.clock.is_confirmed() {
            return RepairReply::Refused("the node's clock is not confirmed yet".to_owned());
        }
        let vnodes = &vnodes[..vnodes.len().min(FORGETTING_ROUND)];
        let Some(layout) = self.layout_of(keyspace) else {
            return RepairReply::Refused(format!(
                "keyspace {keyspace} is not yet known to this node"
            ));
        };
        let view = self.catalog.load();
        let known = view.keyspace(keyspace);
        let holds = |vnode: &VnodeId| known.is_some_and(|it| it.is_owner(*vnode, self.id));
        let (held, parted): (Vec<_>, Vec<_>) = vnodes.iter().copied().partition(holds);
        let now = self.host.wall();
        let said = self.store.evidence(keyspace, &held, now).and_then(|mut said| {
            said.extend(self.store.parting_evidence(keyspace, &parted, now)?);
            Ok(said)
        });
        match said {
            Ok(vnodes) => {
                let incarnation = self.store.actor().incarnation;
                RepairReply::Evidence(ToldEvidence { incarnation, layout, vnodes })
            }
            Err(error) => {
                self.note_storage_error(&error);
                RepairReply::Refused(error.to_string())
            }
        }
    }
}
