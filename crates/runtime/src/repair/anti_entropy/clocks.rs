//! Summarises this node's vnode clocks for a peer that shares the vnodes.

use meridian_repair::combined_digest;
use meridian_repair::message::ReplicaStates;
use meridian_types::{KeyspaceId, NodeId, VnodeId};

use super::AntiEntropy;

/// The clocks of the vnodes that are shared with a peer.
pub(super) struct OwnClocks {
    /// The digest of all the clocks.
    pub(super) digest: u128,
    /// The digest of each.
    pub(super) each: Vec<(VnodeId, u128)>,
    /// The vnodes that are not intact on this node.
    pub(super) unsound: ReplicaStates,
}

impl AntiEntropy {
    /// Reads every clock shared with a peer, which is slow after a burst of writes. With `losses`
    /// it also lists the vnodes that have ever lost data.
    pub(super) fn own_clocks(&self, keyspace: KeyspaceId, peer: NodeId, losses: bool) -> OwnClocks {
        let vnodes = self.cluster.shared_vnodes(keyspace, peer);
        // The states are read before the clocks, so that the clocks contain everything that the
        // states claim.
        let unsound = self.rebuild_state.unsound(keyspace, || vnodes.to_vec(), losses);
        let each = self.store.clock_digests(keyspace, &vnodes);
        let digest = combined_digest(each.iter().copied());
        OwnClocks { digest, each, unsound }
    }
}
