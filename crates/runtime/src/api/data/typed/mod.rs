//! Keys of typed tables: sets, maps, sorted sets, counters.
//!
//! A change is done by one replica of the coordinator's datacenter (`change` finds it, `lead` is what
//! it does), and every row that it writes goes on as any other write does. A read joins what a level's
//! replicas say of the key's rows (`read`) or how many they count (`count`), and a scan shows each key
//! once (`scan`). Requests that know keys with one value alone are served with these (`plain`).

mod change;
mod count;
mod field;
mod lead;
mod plain;
mod pop;
mod read;
mod scan;
mod shown;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::typed::Subkey;
use meridian_store::Store;
use meridian_types::TableId;
use parking_lot::{Mutex, MutexGuard};

use super::read::Reads;
use super::resolve::Resolver;
use super::rows::RowReader;
use crate::cluster::ClusterView;
use crate::coordinate::WriteCoordinator;
use crate::env::Env;
use crate::load::Load;
use crate::net::Rpc;
use crate::replica::Replica;

/// Keys share them by their hash. Enough that threads rarely meet at one.
const STRIPES: usize = 256;

/// Lets one change at a time look at a key and write to it, on the replica that leads it.
///
/// Lock order: before every other lock; nobody waits for another node while it is held.
#[derive(Debug)]
pub(crate) struct KeyLocks {
    stripes: [Mutex<Option<Witness>>; STRIPES],
}

/// A row that showed something when the last change of its stripe was over: likely to say at once what
/// the key is, where thousands of rows before it were just deleted.
#[derive(Debug)]
struct Witness {
    table: TableId,
    key: Bytes,
    row: Subkey,
}

impl Default for KeyLocks {
    fn default() -> Self {
        let stripes = std::array::from_fn(|_| Mutex::default());
        Self { stripes }
    }
}

impl KeyLocks {
    fn take(&self, table: TableId, key: &[u8]) -> MutexGuard<'_, Option<Witness>> {
        let mut hasher = DefaultHasher::new();
        (table, key).hash(&mut hasher);
        let stripe = usize::try_from(hasher.finish() % STRIPES as u64).unwrap_or_default();
        self.stripes[stripe].lock()
    }
}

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
    /// Serialises the changes that this node leads.
    locks: KeyLocks,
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
    ) -> Self {
        Self {
            locks: KeyLocks::default(),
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
        }
    }
}
