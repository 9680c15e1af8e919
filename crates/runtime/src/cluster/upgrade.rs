//! The progress of a rolling upgrade: which internode protocols the peers know.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use meridian_service::RequestError;
use meridian_topology::Replicas;
use meridian_types::{Limits, NodeId};

use super::ClusterView;

/// The protocol from which a node stores typed rows up to [`Limits::TYPED_ROW`].
const FULL_SIZE_PROTOCOL: u32 = 4;

/// The protocol from which replicas vote on commands before they apply them.
const VOTING_PROTOCOL: u32 = 4;

/// The protocol from which a node reads the records of folded values.
const FOLD_PROTOCOL: u32 = 4;

/// The protocol from which a replica lists changed keys for backups, and expired ones for watches.
const LISTING_PROTOCOL: u32 = 4;

/// What this node knows about the protocol versions of the others.
#[derive(Default)]
pub(super) struct Upgrade {
    /// The version negotiated on the latest link to each peer.
    protocols: ArcSwap<BTreeMap<NodeId, u32>>,
}

impl ClusterView {
    /// The size limits of a typed row. Older replicas count a row's encoding towards the limits
    /// of its key and value, and would refuse a larger one until they are upgraded.
    pub(crate) fn typed_row_limits(&self) -> Limits {
        if self.has_peer_before(FULL_SIZE_PROTOCOL) { Limits::DEFAULT } else { Limits::TYPED_ROW }
    }

    /// Whether none of a vnode's replicas is known to be too old to vote.
    pub(crate) fn all_vote(&self, replicas: Replicas<'_>) -> bool {
        let protocols = self.upgrade.protocols.load();
        let mut nodes =
            replicas.all().iter().chain(replicas.targets().iter().flat_map(|it| &it.nodes));
        nodes.all(|node| protocols.get(node).is_none_or(|theirs| *theirs >= VOTING_PROTOCOL))
    }

    /// Whether any node is too old to take part in transactions with replicated holds.
    pub(crate) fn has_non_voter(&self) -> bool {
        self.has_peer_before(VOTING_PROTOCOL)
    }

    /// Whether a node answers questions about its Redis clients.
    pub(crate) fn answers_questions(&self, node: NodeId) -> bool {
        self.upgrade.protocols.load().get(&node).is_none_or(|theirs| *theirs >= VOTING_PROTOCOL)
    }

    /// Whether a node serves the rows of a key from a snapshot.
    pub(crate) fn keeps_snapshots(&self, node: NodeId) -> bool {
        self.upgrade.protocols.load().get(&node).is_none_or(|theirs| *theirs >= LISTING_PROTOCOL)
    }

    /// Refuses a feature, named in the plural, that a node of the previous release lacks.
    pub(crate) fn check_upgraded(&self, feature: &str) -> Result<(), RequestError> {
        if self.has_non_voter() { Err(RequestError::needs_upgrade(feature)) } else { Ok(()) }
    }

    /// Whether every node hides a superseded folded value.
    pub(crate) fn supports_fold_records(&self) -> bool {
        !self.has_peer_before(FOLD_PROTOCOL)
    }

    /// Whether every node lists changed and expired keys.
    pub(crate) fn supports_listings(&self) -> bool {
        !self.has_peer_before(LISTING_PROTOCOL)
    }

    fn has_peer_before(&self, protocol: u32) -> bool {
        let protocols = self.upgrade.protocols.load();
        let mut older = protocols.iter().filter(|(_, theirs)| **theirs < protocol);
        older.any(|(node, _)| self.others().any(|peer| peer.id == *node))
    }

    /// Records the version that a new link negotiated. Only the control plane calls this.
    pub(crate) fn note_protocol(&self, node: NodeId, protocol: u32) {
        let mut protocols = BTreeMap::clone(&self.upgrade.protocols.load());
        protocols.insert(node, protocol);
        self.upgrade.protocols.store(Arc::new(protocols));
    }
}
