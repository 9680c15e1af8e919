//! Serves replica requests from peers.
//!
//! Small requests run in their shard's round. Those that need the disk wait for it in a task.

mod candidates;
mod read;
mod write;

use std::sync::Arc;

use meridian_coordinator::message::ReplicaReply;
use meridian_store::{Commit, Store};
use meridian_types::{Mutation, broken};

use super::{Replica, Witness};
use crate::cluster::ClusterView;
use crate::env::{Env, spawner};
use crate::load::Load;
use crate::net::{Caller, Rpc};

/// Serves the reads and writes of coordinators on other nodes.
pub(crate) struct ReplicaServer {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) load: Arc<Load>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) witness: Arc<Witness>,
}

impl ReplicaServer {
    /// Answers once a commit is as durable as the sync policy says.
    pub(crate) fn answer_when_committed(
        self: &Arc<Self>,
        caller: Caller,
        reply: ReplicaReply,
        commit: &Commit,
    ) {
        if self.store.is_settled(commit) || broken(Mutation::AckBeforeSettled) {
            return self.rpc.answer(caller, reply);
        }
        self.replica.when_committed((caller.call, commit), self, move |this, settled| {
            let refused = ReplicaReply::Refused;
            this.rpc.answer(caller, settled.map_or_else(refused, |()| reply));
        });
    }
}

spawner!(ReplicaServer);
