//! The progress of a rolling upgrade: which internode protocols the peers know.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use meridian_types::{Limits, Millis, NodeId};

use super::ClusterView;

/// The protocol from which a node counts as upgraded: it has transactions and the current formats.
pub(crate) const TRANSACTIONS_PROTOCOL: u32 = 3;

/// The protocol from which a node stores typed rows up to [`Limits::TYPED_ROW`].
const FULL_SIZE_PROTOCOL: u32 = 4;

/// How long after its start an existing node waits to learn the versions of its peers.
const FIRST_LINKS_MS: u64 = 3_000;

/// The polling interval of that wait.
const POLL_MS: u64 = 10;

/// What this node knows about the protocol versions of the others.
#[derive(Default)]
pub(super) struct Upgrade {
    /// The version negotiated on the latest link to each peer.
    protocols: ArcSwap<BTreeMap<NodeId, u32>>,
    /// Whether every member was once seen with the current version. This is never reset, so that a
    /// node that restarts during a partition keeps writing the current formats.
    finished: AtomicBool,
    /// Whether this version created the node, and the node has never met an older one.
    is_new_member: AtomicBool,
}

impl ClusterView {
    /// Whether a node understands the messages of protocol 3.
    pub(crate) fn is_upgraded(&self, node: NodeId) -> bool {
        match self.upgrade.protocols.load().get(&node) {
            Some(protocol) => *protocol >= TRANSACTIONS_PROTOCOL,
            None => node == self.env.id() || self.upgrade.finished.load(Ordering::Relaxed),
        }
    }

    /// Whether every member is upgraded, so that the current value formats may be written.
    pub(crate) fn all_upgraded(&self) -> bool {
        self.upgrade.finished.load(Ordering::Relaxed)
            || self.others().all(|peer| self.is_upgraded(peer.id))
    }

    /// Whether a member is known to run an older version, rather than not yet known at all.
    pub(crate) fn has_old_peer(&self) -> bool {
        self.has_peer_before(TRANSACTIONS_PROTOCOL)
    }

    /// The size limits of a typed row. Older replicas count a row's encoding towards the limits
    /// of its key and value, and would refuse a larger one until they are upgraded.
    pub(crate) fn typed_row_limits(&self) -> Limits {
        if self.has_peer_before(FULL_SIZE_PROTOCOL) { Limits::DEFAULT } else { Limits::TYPED_ROW }
    }

    fn has_peer_before(&self, protocol: u32) -> bool {
        let protocols = self.upgrade.protocols.load();
        let mut older = protocols.iter().filter(|(_, theirs)| **theirs < protocol);
        older.any(|(node, _)| self.others().any(|peer| peer.id == *node))
    }

    /// Whether this node probably belongs to a new cluster whose nodes have not all met yet. There
    /// is then no reason to fall back to the weaker guarantees of a rolling upgrade.
    pub(crate) fn is_forming(&self) -> bool {
        !self.all_upgraded() && self.upgrade.is_new_member.load(Ordering::Relaxed)
    }

    /// Waits until all members are known to be upgraded or one is known not to be, at most until
    /// `limit`. An existing node waits only just after its start.
    pub(crate) async fn await_versions(&self, limit: Millis) {
        let first_links = limit.min(self.env.started().plus(FIRST_LINKS_MS));
        while !self.all_upgraded()
            && !self.has_old_peer()
            && self.env.now() < if self.is_forming() { limit } else { first_links }
        {
            self.env.pause(POLL_MS).await;
        }
    }

    /// Records whether this node is a new member, and returns the previous value.
    pub(crate) fn set_new_member(&self, is_new: bool) -> bool {
        self.upgrade.is_new_member.swap(is_new, Ordering::Relaxed)
    }

    /// Records the version that a new link negotiated. Only the control plane calls this.
    pub(crate) fn note_protocol(&self, node: NodeId, protocol: u32) {
        let mut protocols = BTreeMap::clone(&self.upgrade.protocols.load());
        protocols.insert(node, protocol);
        self.upgrade.protocols.store(Arc::new(protocols));
    }

    /// Records that the upgrade has finished, and returns whether that is new.
    pub(crate) fn finish_upgrade(&self) -> bool {
        !self.upgrade.finished.swap(true, Ordering::Relaxed)
    }
}
