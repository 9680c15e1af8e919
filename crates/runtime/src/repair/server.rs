//! Dispatches repair requests from peers.

use std::sync::Arc;

use meridian_node::{AntiEntropyEvent, NodeEvent};
use meridian_repair::message::{PullRequest, RepairReply, RepairRequest, ReplicaStates};
use meridian_store::Store;
use meridian_types::{KeyspaceId, NodeId};
use meridian_wire::replica::PeerBody;

use super::anti_entropy::AntiEntropy;
use super::retirement::ActorRetirement;
use super::tombstone_gc::TombstoneGc;
use super::verification::Verifier;
use crate::cluster::ClusterView;
use crate::env::{ControlEvent, Env, Spawner, spawner};
use crate::load::{Load, holder_of};
use crate::net::{Caller, Rpc};

/// Routes the repair requests of peers to the component that serves them.
pub(crate) struct RepairServer {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) load: Arc<Load>,
    pub(crate) anti_entropy: Arc<AntiEntropy>,
    pub(crate) gc: Arc<TombstoneGc>,
    pub(crate) retirement: Arc<ActorRetirement>,
    pub(crate) verifier: Arc<Verifier>,
}

impl RepairServer {
    /// Takes what a comparison says about its sender.
    fn note_peer(
        &self,
        (peer, keyspace): (NodeId, KeyspaceId),
        unsound: Option<&ReplicaStates>,
        gaps: bool,
    ) {
        if let Some(unsound) = unsound {
            self.cluster.peers().note_replica_states(peer, keyspace, unsound);
        }
        if gaps {
            let told = AntiEntropyEvent::ToldOfGaps { peer, keyspace };
            self.env.control().tell(ControlEvent::Node(NodeEvent::AntiEntropy(told)));
        }
    }

    pub(crate) fn repair_asked(self: &Arc<Self>, caller: Caller, request: RepairRequest) {
        let Ok(permit) = self.load.peer_limits.repairs.try_claim(holder_of(caller.node), 1) else {
            let refused = RepairReply::Refused("overloaded".to_owned());
            return self.rpc.send_back(caller, PeerBody::RepairReply(refused));
        };
        self.block(move |this| {
            if this.rpc.is_late(caller) {
                return this.rpc.send_back(caller, PeerBody::RepairReply(too_late()));
            }
            let reply = match request {
                RepairRequest::Compare { keyspace, digest, gaps, losses, unsound } => {
                    this.note_peer((caller.node, keyspace), unsound.as_ref(), gaps);
                    this.anti_entropy.compare_clocks(caller.node, keyspace, (digest, losses))
                }
                RepairRequest::Report(request) => {
                    this.note_peer(
                        (caller.node, request.keyspace),
                        Some(&request.unsound),
                        request.gaps,
                    );
                    this.anti_entropy.reporter.report(caller.node, &request)
                }
                RepairRequest::Coverage(request) => {
                    let coverage = this.anti_entropy.reporter.coverage(&request);
                    return this.spawn(move |this| async move {
                        if this.anti_entropy.reporter.settle().await {
                            this.anti_entropy.give(caller, RepairReply::Coverage(coverage));
                        }
                        drop(permit);
                    });
                }
                RepairRequest::Pull(request) => {
                    if request.full {
                        let PullRequest { keyspace, vnode, .. } = request;
                        this.store.void_evidence_of(keyspace, vnode, caller.node);
                    }
                    this.anti_entropy.serve_pull(caller.node, &request)
                }
                RepairRequest::PullMany(request) => {
                    if request.full {
                        for (vnode, _) in &request.vnodes {
                            this.store.void_evidence_of(request.keyspace, *vnode, caller.node);
                        }
                    }
                    this.anti_entropy.serve_pulls(caller.node, &request)
                }
                RepairRequest::Receipts(request) => this.anti_entropy.serve_receipts(&request),
                RepairRequest::Claim { keyspace, vnodes } => {
                    this.anti_entropy.neighbours.defend(caller.node, keyspace, vnodes)
                }
                RepairRequest::Evidence { keyspace, layout: _, vnodes } => {
                    this.gc.report_stability(keyspace, &vnodes)
                }
                RepairRequest::PendingSince => this.gc.report_pending(),
                RepairRequest::Sweeps { keyspace, vnodes } => {
                    this.gc.report_sweeps(keyspace, &vnodes)
                }
                request @ (RepairRequest::Digest(_)
                | RepairRequest::Inspect { .. }
                | RepairRequest::PutBack { .. }) => this.verifier.serve_verification(request),
                request @ (RepairRequest::Lives { .. } | RepairRequest::EndRound { .. }) => {
                    this.retirement.serve_lives(caller.node, &request)
                }
            };
            this.anti_entropy.give(caller, reply);
            drop(permit);
        });
    }
}

spawner!(RepairServer);

fn too_late() -> RepairReply {
    RepairReply::Refused("the deadline has passed".to_owned())
}
