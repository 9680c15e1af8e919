//! Requests at `SERIAL` and `LOCAL_SERIAL` (`docs/internals/paxos.md`).
//!
//! A key's value lives in its rows, and its register only orders the writes (`round`). The first
//! release kept the value in the register instead, so such values are converted (`convert`).

mod claims;
mod convert;
mod displaced;
mod guests;
mod merging;
mod plan;
mod programs;
mod queue;
mod recall;
mod retries;
mod round;
mod rows;
mod serve;
mod state;
mod sweep;
mod target;
mod typed;
mod upkeep;

use std::sync::{Arc, OnceLock, Weak};

use meridian_store::Store;

use super::Receipts;
use super::vote::{LeaderRouter, Leadership};
use crate::cluster::ClusterView;
use crate::command::Resolver;
use crate::coordinate::{Merger, ReadCoordinator};
use crate::env::{Env, spawner};
use crate::net::Rpc;
use crate::paxos::{Proposer, TableModes};
use crate::read::RowReader;
use crate::replica::{Evaluator, Replica, SyncGroup};
use crate::write::replicate::WriteCoordinator;

pub(crate) use claims::Claims;
pub(crate) use displaced::{DisplacedValues, TableCreator, companion_of};
pub(crate) use target::{Target, quorum_of, scope_of};
pub(crate) use upkeep::SerialUpkeep;

/// Serves requests at `SERIAL` and `LOCAL_SERIAL`.
pub(crate) struct SerialOps {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) evaluator: Arc<Evaluator>,
    pub(crate) modes: Arc<TableModes>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) read_coordinator: Arc<ReadCoordinator>,
    pub(crate) write_coordinator: Arc<WriteCoordinator>,
    pub(crate) leaders: Arc<LeaderRouter>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) resolver: Arc<Resolver>,
    pub(crate) merger: Arc<Merger>,
    pub(crate) row_reader: Arc<RowReader>,
    pub(crate) claims: Arc<Claims>,
    pub(crate) receipts: Arc<Receipts>,
    /// Weak and set later, because it calls this component.
    pub(crate) displaced: OnceLock<Weak<DisplacedValues>>,
    pub(crate) queues: queue::Queues,
    pub(crate) contention: guests::Contention,
    pub(crate) syncs: SyncGroup<rows::Unsynced>,
}

spawner!(SerialOps);
