//! Requests at `SERIAL` and `LOCAL_SERIAL` (`docs/internals/paxos.md`).
//!
//! A key's value lives in its rows, and its register only orders the writes (`round`). The first
//! release kept the value in the register instead, and its tables still do (`separate`).

mod claims;
mod convert;
mod guests;
mod merging;
mod plan;
mod programs;
mod queue;
mod retries;
mod round;
mod rows;
mod separate;
mod serve;
mod state;
mod target;
mod typed;
mod upkeep;

use std::sync::Arc;

use meridian_store::Store;

use super::vote::{LeaderRouter, Leadership};
use crate::cluster::ClusterView;
use crate::command::Resolver;
use crate::coordinate::{Merger, ReadCoordinator};
use crate::env::{Env, Host, Spawner};
use crate::net::Rpc;
use crate::paxos::{Proposer, TableModes};
use crate::read::RowReader;
use crate::replica::{Evaluator, Replica, SyncGroup};
use crate::write::replicate::WriteCoordinator;

pub(crate) use claims::Claims;
pub(crate) use target::{Target, quorum_of, scope_of};
pub(crate) use upkeep::SerialUpkeep;

/// Serves requests at `SERIAL` and `LOCAL_SERIAL`.
pub(crate) struct SerialOps {
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    rpc: Arc<Rpc>,
    replica: Arc<Replica>,
    evaluator: Arc<Evaluator>,
    modes: Arc<TableModes>,
    proposer: Arc<Proposer>,
    read_coordinator: Arc<ReadCoordinator>,
    write_coordinator: Arc<WriteCoordinator>,
    leaders: Arc<LeaderRouter>,
    leadership: Arc<Leadership>,
    resolver: Arc<Resolver>,
    merger: Arc<Merger>,
    row_reader: Arc<RowReader>,
    claims: Arc<Claims>,
    queues: queue::Queues,
    contention: guests::Contention,
    syncs: SyncGroup<rows::Unsynced>,
}

impl SerialOps {
    #[expect(clippy::too_many_arguments, reason = "one argument for each dependency")]
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        rpc: Arc<Rpc>,
        replica: Arc<Replica>,
        evaluator: Arc<Evaluator>,
        modes: Arc<TableModes>,
        proposer: Arc<Proposer>,
        read_coordinator: Arc<ReadCoordinator>,
        write_coordinator: Arc<WriteCoordinator>,
        leaders: Arc<LeaderRouter>,
        leadership: Arc<Leadership>,
        resolver: Arc<Resolver>,
        merger: Arc<Merger>,
        row_reader: Arc<RowReader>,
        claims: Arc<Claims>,
    ) -> Self {
        Self {
            queues: queue::Queues::new(),
            contention: guests::Contention::new(),
            syncs: SyncGroup::default(),
            env,
            store,
            cluster,
            rpc,
            replica,
            evaluator,
            modes,
            proposer,
            read_coordinator,
            write_coordinator,
            leaders,
            leadership,
            resolver,
            merger,
            row_reader,
            claims,
        }
    }
}

impl Spawner for SerialOps {
    fn host(&self) -> &dyn Host {
        self.env.host().as_ref()
    }
}
