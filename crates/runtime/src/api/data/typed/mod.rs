//! Keys of typed tables: sets, maps, sorted sets, counters.
//!
//! A change is done by one replica of the coordinator's datacenter (`change` finds it, `lead` is what
//! it does), and every row that it writes goes on as any other write does. A read joins what a level's
//! replicas say of the key's rows (`read`) or how many they count (`count`), and a scan shows each key
//! once (`scan`). Requests that know keys with one value alone are served with these (`plain`).

mod change;
mod count;
mod lead;
mod plain;
mod read;
mod scan;
mod shown;

use std::sync::Arc;

use meridian_store::Store;

use super::read::Reads;
use super::resolve::Resolver;
use super::rows::RowReader;
use crate::cluster::ClusterView;
use crate::coordinate::WriteCoordinator;
use crate::env::Env;
use crate::load::Load;
use crate::net::Rpc;
use crate::replica::{Evaluator, Replica};

/// Serves changes of typed keys.
pub(crate) struct TypedWrites {
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    rpc: Arc<Rpc>,
    load: Arc<Load>,
    replica: Arc<Replica>,
    write_coordinator: Arc<WriteCoordinator>,
    resolver: Arc<Resolver>,
    row_reader: Arc<RowReader>,
    reads: Arc<Reads>,
    evaluator: Arc<Evaluator>,
}

impl TypedWrites {
    #[expect(clippy::too_many_arguments, reason = "one argument for each dependency")]
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        rpc: Arc<Rpc>,
        load: Arc<Load>,
        replica: Arc<Replica>,
        write_coordinator: Arc<WriteCoordinator>,
        resolver: Arc<Resolver>,
        row_reader: Arc<RowReader>,
        reads: Arc<Reads>,
        evaluator: Arc<Evaluator>,
    ) -> Self {
        Self {
            env,
            store,
            cluster,
            rpc,
            load,
            replica,
            write_coordinator,
            resolver,
            row_reader,
            reads,
            evaluator,
        }
    }
}
