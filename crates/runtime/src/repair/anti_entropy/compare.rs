//! Compares this node's vnode clocks with a peer's.

use std::sync::Arc;

use meridian_repair::differing;
use meridian_repair::message::{RepairReply, RepairRequest, ReplicaStates};
use meridian_types::{KeyspaceId, NodeId, PeerStanding, VnodeId};

use super::AntiEntropy;
use super::clocks::OwnClocks;
use crate::env::Spawner;

/// What a comparison has shown.
pub(crate) struct Comparison {
    /// The digest of each local clock, from before the request.
    mine: Vec<(VnodeId, u128)>,
    /// The peer's digests, taken later; `None` if all are equal.
    theirs: Option<Vec<(VnodeId, u128)>>,
    /// The vnodes that are not intact on the peer.
    unsound: Vec<(VnodeId, PeerStanding)>,
}

impl Comparison {
    /// The vnodes whose clocks differ.
    pub(crate) fn differing(&self) -> Vec<VnodeId> {
        self.theirs.as_ref().map_or_else(Vec::new, |theirs| differing(&self.mine, theirs))
    }

    /// The digest of a vnode's clock, if the peer's is the same.
    pub(crate) fn same(&self, vnode: VnodeId) -> Option<u128> {
        let digest = |list: &[(VnodeId, u128)]| {
            let at = list.binary_search_by_key(&vnode, |(vnode, _)| *vnode).ok()?;
            Some(list[at].1)
        };
        let mine = digest(&self.mine)?;
        let theirs = self.theirs.as_ref().map_or(Some(mine), |theirs| digest(theirs));
        (theirs == Some(mine)).then_some(mine)
    }

    /// The peer's replica state of a vnode, from before it read the clock.
    pub(crate) fn standing_of(&self, vnode: VnodeId) -> PeerStanding {
        let at = self.unsound.binary_search_by_key(&vnode, |(vnode, _)| *vnode);
        at.map_or(PeerStanding::SOUND, |at| self.unsound[at].1)
    }
}

impl AntiEntropy {
    /// Compares the clocks of all vnodes that are shared with a peer; `None` where no answer came.
    pub(crate) async fn compare(
        self: &Arc<Self>,
        peer: NodeId,
        keyspace: KeyspaceId,
        losses: bool,
        timeout_ms: u64,
    ) -> Option<Comparison> {
        let look = move |this: &Arc<Self>| this.own_clocks(keyspace, peer, false);
        let OwnClocks { digest, each: mine, unsound } = self.off_thread(look).await.ok()?;
        let unsound = Some(unsound);
        let request = RepairRequest::Compare { keyspace, digest, gaps: false, losses, unsound };
        let (theirs, unsound) = match self.rpc.ask_repair(peer, request, timeout_ms).await? {
            RepairReply::Same { unsound } => (None, unsound),
            RepairReply::Differs { digests, unsound } => (Some(digests), unsound),
            _ => return None,
        };
        self.cluster.peers().note_replica_states(peer, keyspace, &unsound);
        let ReplicaStates { vnodes: unsound, .. } = unsound;
        Some(Comparison { mine, theirs, unsound })
    }
}
