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
use crate::env::{Env, spawner};
use crate::load::Load;
use crate::net::Rpc;
use crate::paxos::LayoutChain;
use crate::replica::Replica;

pub(crate) use divergence::DivergedKeys;
pub(crate) use snapshot::{KeyState, SnapshotAnswer, SnapshotReads};

/// Reads rows and pages from the replicas that a level requires.
pub(crate) struct ReadCoordinator {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) load: Arc<Load>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) layout_chain: Arc<LayoutChain>,
    pub(crate) merger: Arc<Merger>,
}

spawner!(ReadCoordinator);
