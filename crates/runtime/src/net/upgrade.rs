//! Detects the end of a rolling upgrade, remembers it across restarts and gossips it.

use std::sync::Arc;

use meridian_gossip::Gossip;
use meridian_store::Store;
use meridian_types::NodeId;
use meridian_wire::replica::PROTOCOL;

use super::rpc::Rpc;
use crate::cluster::{ClusterView, TRANSACTIONS_PROTOCOL};
use crate::env::{ControlEvent, Env, Host, Spawner};

/// The gossip key of nodes that know that every member supports protocol 3. A node that joins
/// while a member is down learns it this way.
const FINISHED_FACT: &str = "all-protocol-3";

/// Keeps [`ClusterView::is_upgraded`] and [`ClusterView::all_upgraded`] current.
pub(crate) struct UpgradeWatch {
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    rpc: Arc<Rpc>,
}

impl UpgradeWatch {
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        rpc: Arc<Rpc>,
        is_first_start: bool,
    ) -> Self {
        let this = Self { env, store, cluster, rpc };
        if is_first_start {
            this.record_new_member(true);
        }
        this.cluster.set_new_member(is_first_start || this.store.is_new_member().unwrap_or(false));
        // If the record cannot be read, the links and gossip supply the same knowledge.
        if this.store.has_cluster_protocol(TRANSACTIONS_PROTOCOL).unwrap_or(false) {
            this.announce();
        }
        this
    }

    /// Records the protocol of a peer. Call it before the peer is published as reachable.
    pub(crate) fn peer_connected(self: &Arc<Self>, node: NodeId) {
        let states = self.rpc.links().map(|links| links.states()).unwrap_or_default();
        // A network that negotiates no version connects nodes of one build.
        let negotiated = states.iter().find(|peer| peer.id == node).and_then(|peer| peer.protocol);
        self.cluster.note_protocol(node, negotiated.unwrap_or(PROTOCOL));
        if self.cluster.all_upgraded() {
            self.finish();
        } else if self.cluster.has_old_peer() && self.cluster.set_new_member(false) {
            self.block(|this| this.record_new_member(false));
        }
    }

    fn record_new_member(&self, is_new: bool) {
        if let Err(error) = self.store.record_new_member(is_new) {
            tracing::warn!(%error, "cannot record whether the cluster has nodes of an older version");
        }
    }

    /// Adopts the knowledge of peers that have seen the upgrade finish.
    pub(crate) fn gossip_changed(self: &Arc<Self>, gossip: &Gossip) {
        let knows = |node| gossip.fact(node, FINISHED_FACT).is_some();
        if self.cluster.all_upgraded() || self.cluster.others().any(|peer| knows(peer.id)) {
            self.finish();
        }
    }

    fn finish(self: &Arc<Self>) {
        if self.announce() {
            self.block(|this| {
                if let Err(error) = this.store.record_cluster_protocol(TRANSACTIONS_PROTOCOL) {
                    tracing::warn!(%error, "cannot record that every node is upgraded");
                }
            });
        }
    }

    /// Publishes the end of the upgrade, and returns whether that is new.
    fn announce(&self) -> bool {
        let is_new = self.cluster.finish_upgrade();
        if is_new {
            self.store.allow_current_formats();
            self.env
                .control()
                .tell(ControlEvent::Tell { fact: FINISHED_FACT, value: String::new() });
        }
        is_new
    }
}

impl Spawner for UpgradeWatch {
    fn host(&self) -> &dyn Host {
        self.env.host().as_ref()
    }
}
