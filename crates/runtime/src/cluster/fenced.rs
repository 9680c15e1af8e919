//! The peers that may count quorums with an outdated replication factor, and so get no
//! acknowledgements. A node does not store them: it starts by suspecting every peer.

use std::sync::atomic::Ordering;

use meridian_types::NodeId;

use super::ClusterView;

impl ClusterView {
    pub(crate) fn is_fenced(&self, node: NodeId) -> bool {
        self.peers.get(node).is_some_and(|peer| peer.fences.load(Ordering::SeqCst) > 0)
            || self.fences_all()
    }

    /// Whether this node has yet to ask its peers, although one may have been left behind.
    pub(crate) fn fences_all(&self) -> bool {
        !self.has_fenced_each.load(Ordering::SeqCst)
            && self.topology().dcs().len() > 1
            && self.catalog().keyspaces().any(|keyspace| keyspace.def.wanted.is_some())
    }

    /// Ends [`Self::fences_all`], once every peer that needs a fence has its own.
    pub(crate) fn note_fenced_each(&self) {
        self.has_fenced_each.store(true, Ordering::SeqCst);
    }
}
