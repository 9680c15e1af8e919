//! The layout chain of each datacenter (`docs/internals/paxos.md`).
//!
//! Each decree is one version of a datacenter's [`DcLayouts`](meridian_topology::DcLayouts). Every
//! node stores the latest decree of every datacenter. Until its second version, a datacenter has
//! the layouts that its keyspaces started with.

mod acceptors;
mod bootstrap;
mod decide;
mod recovery;
mod spread;
mod upkeep;

use std::sync::Arc;

use meridian_store::Registers;

use super::acceptor::Acceptor;
use super::catalog_sync::CatalogSync;
use super::learner::LayoutLearner;
use super::proposer::Proposer;
use crate::cluster::ClusterView;
use crate::env::{Env, spawner};

pub use bootstrap::BeginError;
pub use decide::DecideError;

/// The maximum size of a datacenter's layouts. A decree travels in one message of at most 16 MiB,
/// and an acceptor stores two.
const MAX_BYTES: usize = 8 << 20;

/// Decides this datacenter's layouts and spreads the decrees of all datacenters.
pub(crate) struct LayoutChain {
    pub(crate) env: Arc<Env>,
    pub(crate) registers: Arc<Registers>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) catalog_sync: Arc<CatalogSync>,
    pub(crate) learner: Arc<LayoutLearner>,
    pub(crate) acceptor: Arc<Acceptor>,
    pub(crate) proposer: Arc<Proposer>,
    /// Held while this node replaces a lost majority of acceptors.
    pub(crate) recovering: tokio::sync::Mutex<()>,
}

spawner!(LayoutChain);
