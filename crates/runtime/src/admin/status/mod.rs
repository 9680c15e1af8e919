//! Summarises the node's condition.

mod cluster;
mod findings;

use std::sync::Arc;

use meridian_node::Outlook;
use meridian_vfs::DiskRoom;

use crate::cluster::ClusterView;
use crate::env::{Env, Health};
use crate::hints::Hints;
use crate::load::Load;
use crate::net::{MAX_IN_FLIGHT, Rpc};
use crate::repair::{RebuildState, Reporter, Verified, Verifier};

/// The node's condition, for its health page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    /// Whether it is stopping.
    pub stopping: bool,
    /// The first storage failure, such as a failed disk or a corrupt file. A full disk is shown
    /// while it refuses writes and shortly after.
    pub failure: Option<String>,
    /// Other nodes that cannot be reached, by name.
    pub unreachable: Vec<String>,
    /// How many other nodes there are.
    pub others: usize,
    /// The vnodes that this node is rebuilding.
    pub lost: Lost,
    /// The results of verification.
    pub verified: Verified,
    /// Hints that wait for other nodes.
    pub hints: u64,
    /// Hints dropped because the queue was full. Anti-entropy delivers their writes.
    pub hints_dropped: u64,
    /// The number of requests that wait for other nodes, and its limit.
    pub in_flight: (usize, usize),
    /// The recent share of time that writers were stalled, in permille.
    pub stall_permille: u64,
    /// The disk's free and total space, if known.
    pub disk: Option<DiskRoom>,
}

/// The vnodes that may have lost data, and what their rebuild waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lost {
    /// The vnodes whose reads are restricted.
    pub vnodes: usize,
    /// Those among them that have no intact replica. Only `repair accept-loss` ends their rebuild.
    pub stuck: usize,
    /// Nodes that it must pull from and that cannot be reached, by name.
    pub waits_for: Vec<String>,
}

/// Reports this node's condition and its view of the cluster.
pub(crate) struct Status {
    pub(crate) env: Arc<Env>,
    pub(crate) health: Arc<Health>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) load: Arc<Load>,
    pub(crate) hints: Arc<Hints>,
    pub(crate) rebuild_state: Arc<RebuildState>,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) verifier: Arc<Verifier>,
}

impl Status {
    pub(crate) fn condition(&self) -> Condition {
        let unreachable = self.cluster.others().filter(|peer| !self.cluster.is_alive(peer.id));
        let (stall_permille, disk) = {
            let strain = self.load.storage_load();
            (strain.stall_permille, strain.disk)
        };
        Condition {
            stopping: self.env.is_stopping(),
            failure: self.health.first_failure(),
            unreachable: unreachable.map(|peer| self.cluster.name_of(peer.id).to_owned()).collect(),
            others: self.cluster.others().count(),
            lost: self.lost(),
            verified: self.verifier.results.get(),
            hints: self.hints.counts().values().sum(),
            hints_dropped: self.hints.dropped(),
            in_flight: (self.rpc.in_flight().counted(), MAX_IN_FLIGHT),
            stall_permille,
            disk,
        }
    }

    fn lost(&self) -> Lost {
        let outlook = self.rebuild_state.status();
        let names = outlook.missing.iter().map(|node| self.cluster.name_of(*node).to_owned());
        let Outlook { vnodes, stuck, .. } = **outlook;
        Lost { vnodes, stuck, waits_for: names.collect() }
    }
}
