//! Vnode migration: performs the actions of the state machines in `meridian_node::layouts`.

mod progress;
mod records;
mod transfer;

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_node::layouts::{MovesEvent, MovesReply, MovesRequest, Own};
use meridian_repair::PullKind;
use meridian_store::{Store, TableStats};
use meridian_transport::Class;
use meridian_types::{KeyspaceId, NodeId};
use meridian_wire::replica::PeerBody;
use parking_lot::Mutex;

use super::change::TopologyChanges;
use super::replication::ReplicationFactors;
use crate::cluster::ClusterView;
use crate::env::{ControlEvent, Env, Health, Spawner, spawner};
use crate::hints::Hints;
use crate::load::Load;
use crate::net::{Caller, Rpc, encode};
use crate::paxos::{LayoutChain, Reconfiguration};
use crate::repair::{AntiEntropy, RebuildState};
use crate::replica::Replica;
use crate::write::{Batchlog, PendingWrites};

/// Performs this node's part in vnode migrations.
pub(crate) struct VnodeMigration {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) batchlog: Arc<Batchlog>,
    pub(crate) pending: Arc<PendingWrites>,
    pub(crate) health: Arc<Health>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) load: Arc<Load>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) hints: Arc<Hints>,
    pub(crate) rebuild_state: Arc<RebuildState>,
    pub(crate) anti_entropy: Arc<AntiEntropy>,
    pub(crate) reconfiguration: Arc<Reconfiguration>,
    pub(crate) layout_chain: Arc<LayoutChain>,
    pub(crate) topology_changes: Arc<TopologyChanges>,
    pub(crate) replication: Arc<ReplicationFactors>,
    /// Keyspaces whose ownership records the control plane has received.
    pub(crate) reported: Mutex<BTreeSet<KeyspaceId>>,
}

impl VnodeMigration {
    /// Serves a migration message from another node of the datacenter.
    pub(crate) fn migration_asked(self: &Arc<Self>, caller: Caller, request: MovesRequest) {
        match request {
            MovesRequest::Seal { keyspace, vnodes } => {
                self.env.control().tell_moves([MovesEvent::SealAsked {
                    by: caller.node,
                    keyspace,
                    vnodes,
                }]);
            }
            MovesRequest::Sealed { keyspace, vnodes } => {
                let sealed = |(vnode, since)| MovesEvent::Sealed {
                    node: caller.node,
                    place: (keyspace, vnode),
                    since,
                };
                self.env.control().tell_moves(vnodes.into_iter().map(sealed));
            }
            MovesRequest::Report { keyspace } => {
                let rpc = Arc::clone(&self.rpc);
                let reply = Box::new(move |report| {
                    rpc.send_back(caller, PeerBody::MovesReply(MovesReply::Reported(report)));
                });
                self.env.control().tell(ControlEvent::ReportAsked { keyspace, reply });
            }
            MovesRequest::Begin { keyspace, replicas } => self.spawn(move |this| async move {
                let begun = this.topology_changes.begin_keyspace(keyspace, replicas).await;
                let begun = begun.inspect_err(|error| {
                    tracing::warn!(%keyspace, %error, "cannot create the layout of a new keyspace");
                });
                this.rpc.send_back(caller, PeerBody::MovesReply(MovesReply::Taken(begun.is_ok())));
            }),
            MovesRequest::Knows { .. }
            | MovesRequest::Fence { .. }
            | MovesRequest::Compare { .. } => {
                self.spawn(move |this| async move {
                    let is_so = this.replication.answer_about_replicas(request).await;
                    this.rpc.send_back(caller, PeerBody::MovesReply(MovesReply::Taken(is_so)));
                });
            }
            MovesRequest::Take { keyspace, vnodes } => {
                self.spawn(move |this| async move {
                    let taken = this
                        .pull_all(caller.node, keyspace, (vnodes, PullKind::Missing), |_| ())
                        .await;
                    let reply = MovesReply::Taken(taken);
                    this.rpc.send_back(caller, PeerBody::MovesReply(reply));
                });
            }
        }
    }

    /// The state that peers need before they remove this node or give it more vnodes.
    pub(crate) fn own_part(&self, keyspace: KeyspaceId) -> Own {
        let catalog = self.store.catalog();
        let is_of = |table: &&TableStats| {
            catalog.table(&table.name).is_some_and(|table| table.keyspace == keyspace)
        };
        let (bytes, free) = {
            let strain = self.load.storage_load();
            let of = strain.tables.iter().filter(is_of);
            let bytes = of.map(|it| it.disk_bytes + it.memtable_bytes).sum();
            (bytes, strain.disk.map(|room| room.free))
        };
        let keeps = self.hints.log().counters().intents + self.batchlog.open();
        Own { keeps, bytes, free, a_minute: None }
    }

    /// Sends a message that has no reply. The machine repeats it if it is lost.
    fn send_request(&self, to: NodeId, request: MovesRequest) {
        let call = self.rpc.next_call();
        let message = encode(call, None, PeerBody::Moves(request));
        self.rpc.tell(to, Class::Control, message, "a vnode migration message");
    }

    /// Starts the migrations that this datacenter's latest layouts require. Waits for the disk.
    pub(crate) fn start_migrations(&self) {
        let known = self.cluster.layouts();
        let Some(known) = known.of(self.env.dc()) else { return };
        let view = self.cluster.catalog();
        // Keyspaces that the catalog lacks are handled when it learns of them.
        let keyspaces = known.layouts.keyspaces().iter();
        let keyspaces = keyspaces.filter(|(id, _)| view.keyspace(**id).is_some());
        for (keyspace, layout) in keyspaces.map(|(id, layout)| (*id, Arc::clone(layout))) {
            if self.health.check(self.report_ownership_records(keyspace, &layout)).is_none() {
                continue;
            }
            self.env.control().tell_moves([MovesEvent::Learned { keyspace, layout }]);
            self.health.check(self.rebuild_state.judge_taken_over(keyspace));
        }
    }
}

spawner!(VnodeMigration);
