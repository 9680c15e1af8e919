//! Summarises this node's vnode clocks for a peer that shares the vnodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_repair::combined_digest;
use meridian_store::Mark;
use meridian_types::{KeyspaceId, NodeId, PeerStanding, VnodeId};
use parking_lot::Mutex;

use super::AntiEntropy;

/// The clocks of the vnodes that are shared with a peer.
#[derive(Default)]
pub(super) struct OwnClocks {
    /// The digest of all the clocks.
    pub(super) digest: u128,
    /// The digest of each.
    pub(super) each: Vec<(VnodeId, u128)>,
    /// The vnodes that are not intact on this node.
    pub(super) unsound: Vec<(VnodeId, PeerStanding)>,
}

/// The digest of all clocks shared with each peer, if all those vnodes are intact. Between idle
/// nodes it stays the same for hours, and is requested every few seconds.
#[derive(Default)]
pub(crate) struct DigestCache(Mutex<BTreeMap<(KeyspaceId, NodeId), CachedDigest>>);

/// A digest, with the store mark and the vnodes for which it is valid.
struct CachedDigest {
    vnodes: Arc<[VnodeId]>,
    mark: Mark,
    digest: u128,
}

impl AntiEntropy {
    /// The cached digest of the clocks shared with a peer, if it is current and all those vnodes
    /// are intact.
    pub(super) fn cached_digest(&self, keyspace: KeyspaceId, peer: NodeId) -> Option<u128> {
        let noted = self.digests.0.lock();
        let CachedDigest { vnodes, mark, digest } = noted.get(&(keyspace, peer))?;
        let holds = self.store.mark(keyspace) == Some(*mark)
            && Arc::ptr_eq(vnodes, &self.cluster.shared_vnodes(keyspace, peer));
        holds.then_some(*digest)
    }

    /// Reads every clock shared with a peer, which is slow after a burst of writes. With `losses`
    /// it also lists the vnodes that have ever lost data.
    pub(super) fn own_clocks(&self, keyspace: KeyspaceId, peer: NodeId, losses: bool) -> OwnClocks {
        let vnodes = self.cluster.shared_vnodes(keyspace, peer);
        // The mark is taken first, so that any concurrent change invalidates the digest.
        let mark = self.store.mark(keyspace);
        // The states are read before the clocks, so that the clocks contain everything that the
        // states claim.
        let unsound = self.rebuild_state.unsound(keyspace, &vnodes, losses);
        let each = self.store.clock_digests(keyspace, &vnodes);
        let digest = combined_digest(each.iter().copied());
        if let Some(mark) = mark.filter(|_| !losses && unsound.is_empty()) {
            let noted = CachedDigest { vnodes, mark, digest };
            self.digests.0.lock().insert((keyspace, peer), noted);
        }
        OwnClocks { digest, each, unsound }
    }
}
