//! Anti-entropy: compares clocks with peers, pulls the differences, and serves the peers' pulls.

mod clocks;
mod compare;
mod group;
mod neighbours;
mod pull;
mod receipts;
mod resume;
mod serve;
mod session;
mod sources;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use meridian_node::limits::COMPARE_TIMEOUT_MS;
use meridian_node::{AntiEntropyAction, AntiEntropyEvent, NodeEvent};
use meridian_store::Store;
use meridian_types::{KeyspaceId, NodeId};

use super::progress::StreamProgress;
use super::rebuild_state::RebuildState;
use super::{Gaps, Reporter};
use crate::cluster::ClusterView;
use crate::env::{ControlEvent, Env, Health, Permits, Spawner, spawner};
use crate::load::Load;
use crate::net::Rpc;
use crate::replica::Votes;
use resume::ResumePoints;
use sources::Sources;

pub(crate) use compare::Comparison;
pub(crate) use neighbours::Neighbours;
pub(super) use receipts::ReceiptCopy;

/// Compares vnode clocks with peers, pulls missing rows, and serves the peers' pulls.
pub(crate) struct AntiEntropy {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) health: Arc<Health>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) load: Arc<Load>,
    pub(crate) rebuild_state: Arc<RebuildState>,
    pub(crate) gaps: Arc<Gaps>,
    pub(crate) votes: Arc<Votes>,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) neighbours: Arc<Neighbours>,
    pub(crate) resume_points: ResumePoints,
    pub(crate) sources: Sources,
    pub(crate) progress: StreamProgress,
    pub(crate) last_stream: AtomicU64,
    pub(crate) full_pulls: Permits<{ group::MAX_FULL_PULLS }>,
    pub(crate) early_fills: Permits<{ group::TOGETHER }>,
}

impl AntiEntropy {
    /// Releases the snapshots of streams that their pullers have given up.
    pub(crate) fn expire_sources(&self) {
        self.sources.expire(self.env.now());
    }

    /// The keyspaces of which this node has vnodes in common with each peer.
    pub(crate) fn shared_keyspaces(&self) -> Vec<(NodeId, KeyspaceId)> {
        let view = self.cluster.catalog();
        let mut shares = Vec::new();
        for keyspace in view.keyspaces() {
            shares.extend(keyspace.shared.peers().map(|peer| (peer, keyspace.def.id)));
        }
        shares
    }

    /// Tells the peers that a rebuild has ended, by way of a comparison, which carries the sender's
    /// replica states. Otherwise a peer would avoid this node for reads, and show it as rebuilding,
    /// until their next turn in the anti-entropy schedule.
    pub(crate) fn announce_intact(self: &Arc<Self>) {
        for peer in self.cluster.others().map(|peer| peer.id) {
            let catalog = self.cluster.catalog();
            let shared = catalog.keyspaces().filter(|it| it.shared.peers().any(|it| it == peer));
            let keyspaces: Vec<_> = shared.map(|keyspace| keyspace.def.id).collect();
            if keyspaces.is_empty() || !self.cluster.is_alive(peer) {
                continue;
            }
            self.spawn(move |this| async move {
                for keyspace in keyspaces {
                    // Scheduled comparisons act on differences, and make up for a lost request.
                    drop(this.compare(peer, keyspace, false, COMPARE_TIMEOUT_MS).await);
                }
            });
        }
    }

    /// Performs an action of the anti-entropy machine in a new task.
    pub(crate) fn perform(self: &Arc<Self>, action: AntiEntropyAction) {
        match action {
            AntiEntropyAction::Compare { peer, keyspace, gaps } => {
                self.spawn(move |this| async move {
                    let (begun, found) =
                        (this.env.now(), this.reporter.compare(peer, keyspace, gaps).await);
                    if let Some(state) = this.cluster.peers().get(peer) {
                        let is_unanswered =
                            found.is_none() && this.env.now().since(begun) >= COMPARE_TIMEOUT_MS;
                        state
                            .fails_comparisons
                            .store(is_unanswered && this.cluster.is_alive(peer), Ordering::Relaxed);
                    }
                    let event = match found {
                        Some(found) => {
                            this.cluster.peers().compared(peer);
                            AntiEntropyEvent::Compared { peer, keyspace, found }
                        }
                        None => {
                            this.cluster.peers().exchange_failed(peer);
                            AntiEntropyEvent::CompareFailed { peer, keyspace }
                        }
                    };
                    this.env.control().tell(ControlEvent::Node(NodeEvent::AntiEntropy(event)));
                });
            }
            AntiEntropyAction::Pull { peer, keyspace, vnodes } => {
                self.spawn(move |this| async move {
                    this.pull_differences(peer, keyspace, &vnodes).await;
                    let ended = AntiEntropyEvent::PullEnded { keyspace, vnodes };
                    this.env.control().tell(ControlEvent::Node(NodeEvent::AntiEntropy(ended)));
                });
            }
        }
    }
}

spawner!(AntiEntropy);
