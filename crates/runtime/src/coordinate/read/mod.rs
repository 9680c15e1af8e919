//! Coordinates reads of single rows, pages and typed keys.

mod candidates;
mod digests;
mod divergence;
mod get;
mod hedging;
mod page;
mod snapshot;
mod snapshot_round;
mod snapshot_server;

use std::sync::Arc;

use meridian_store::Store;

use super::functions::Merger;
use crate::cluster::ClusterView;
use crate::env::{Env, Host, Spawner};
use crate::load::Load;
use crate::net::Rpc;
use crate::paxos::LayoutChain;
use crate::replica::Replica;

pub(crate) use divergence::DivergedKeys;
pub(crate) use snapshot::{KeyState, SnapshotAnswer, SnapshotReads};

/// Reads rows and pages from the replicas that a level requires.
pub(crate) struct ReadCoordinator {
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    rpc: Arc<Rpc>,
    load: Arc<Load>,
    replica: Arc<Replica>,
    layout_chain: Arc<LayoutChain>,
    merger: Arc<Merger>,
}

impl ReadCoordinator {
    #[expect(clippy::too_many_arguments, reason = "one argument for each dependency")]
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        rpc: Arc<Rpc>,
        load: Arc<Load>,
        replica: Arc<Replica>,
        layout_chain: Arc<LayoutChain>,
        merger: Arc<Merger>,
    ) -> Self {
        Self { env, store, cluster, rpc, load, replica, layout_chain, merger }
    }
}

impl Spawner for ReadCoordinator {
    fn host(&self) -> &dyn Host {
        self.env.host().as_ref()
    }
}
