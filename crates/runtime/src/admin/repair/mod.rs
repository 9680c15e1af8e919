//! Operator commands that inspect and repair replicas.

mod inspect;
mod loss;
mod replicas;
mod verify;

use std::sync::Arc;

use meridian_store::Store;

use crate::cluster::ClusterView;
use crate::command::Resolver;
use crate::env::{Env, spawner};
use crate::migration::VnodeMigration;
use crate::net::Rpc;
use crate::repair::{RebuildState, Verifier};
use crate::replica::Replica;

/// Inspects and verifies replicas, and accepts data loss.
pub(crate) struct RepairAdmin {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) rebuild_state: Arc<RebuildState>,
    pub(crate) verifier: Arc<Verifier>,
    pub(crate) migration: Arc<VnodeMigration>,
    pub(crate) resolver: Arc<Resolver>,
}

spawner!(RepairAdmin);
