//! Operator commands that inspect and repair replicas.

mod inspect;
mod loss;
mod replicas;
mod verify;

use std::sync::Arc;

use meridian_store::Store;

use crate::cluster::ClusterView;
use crate::command::Resolver;
use crate::env::{Env, Host, Spawner};
use crate::migration::VnodeMigration;
use crate::net::Rpc;
use crate::repair::{RebuildState, Verifier};
use crate::replica::Replica;

/// Inspects and verifies replicas, and accepts data loss.
pub(crate) struct RepairAdmin {
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    rpc: Arc<Rpc>,
    replica: Arc<Replica>,
    rebuild_state: Arc<RebuildState>,
    verifier: Arc<Verifier>,
    migration: Arc<VnodeMigration>,
    resolver: Arc<Resolver>,
}

impl RepairAdmin {
    #[expect(clippy::too_many_arguments, reason = "one argument for each dependency")]
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        rpc: Arc<Rpc>,
        replica: Arc<Replica>,
        rebuild_state: Arc<RebuildState>,
        verifier: Arc<Verifier>,
        migration: Arc<VnodeMigration>,
        resolver: Arc<Resolver>,
    ) -> Self {
        Self { env, store, cluster, rpc, replica, rebuild_state, verifier, migration, resolver }
    }
}

impl Spawner for RepairAdmin {
    fn host(&self) -> &dyn Host {
        self.env.host().as_ref()
    }
}
