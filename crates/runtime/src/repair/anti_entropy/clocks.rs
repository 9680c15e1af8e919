//! What this node says of its clocks to a peer that holds the same vnodes.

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
    /// Over all of them.
    pub(super) digest: u128,
    /// The digest of each.
    pub(super) each: Vec<(VnodeId, u128)>,
    /// What this node is not sound for.
    pub(super) unsound: Vec<(VnodeId, PeerStanding)>,
}

/// The digest over all clocks that are shared with each peer, where this node is sound for all of them. Between idle
/// nodes it stays the same for hours, and is asked for every few seconds.
#[derive(Default)]
pub(crate) struct DigestCache(Mutex<BTreeMap<(KeyspaceId, NodeId), CachedDigest>>);

/// What held when the store had this mark, of these vnodes.
struct CachedDigest {
    vnodes: Arc<[VnodeId]>,
    mark: Mark,
    digest: u128,
}

impl AntiEntropy {
    /// The digest over all clocks that are shared with a peer, if it is known and this node is sound for all of them.
    pub(super) fn cached_digest(&self, keyspace: KeyspaceId, peer: NodeId) -> Option<u128> {
        let noted = self.digests.0.lock();
        let CachedDigest { vnodes, mark, digest } = noted.get(&(keyspace, peer))?;
        let holds = self.store.mark(keyspace) == Some(*mark)
            && Arc::ptr_eq(vnodes, &self.cluster.shared_vnodes(keyspace, peer));
        holds.then_some(*digest)
    }

    /// Looks at every clock that is shared with a peer; takes a while after a burst of writes. With `losses` it also says
    /// which vnodes had a loss once.
    pub(super) fn own_clocks(&self, keyspace: KeyspaceId, peer: NodeId, losses: bool) -> OwnClocks {
        let vnodes = self.cluster.shared_vnodes(keyspace, peer);
        // First, so that whatever changes meanwhile makes it another one.
        let mark = self.store.mark(keyspace);
        // Before the clocks: of what it says now, all is in them.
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
