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

pub(crate) use pop::MAX_ARRANGED;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::typed::Subkey;
use meridian_service::RequestError;
use meridian_types::{ConflictPolicy, ConsistencyLevel, TableId, TableName};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Mutex as AsyncMutex;

use super::serial::scope_of;
use crate::catalog::TableRef;
use crate::node::Inner;

/// Keys share them by their hash. Enough that threads rarely meet at one.
const STRIPES: usize = 256;

/// Lets one change at a time look at a key and write to it, on the replica that leads it.
///
/// Lock order: before every other lock; nobody waits for another node while it is held.
#[derive(Debug)]
pub(crate) struct KeyTurns {
    stripes: [Mutex<Option<Witness>>; STRIPES],
    /// For who looks for the order of a key's members, before all other locks. One at a time, as it takes
    /// as much memory as the largest order.
    arranging: Arc<AsyncMutex<()>>,
}

/// A row that showed something when the last change of its stripe was over: likely to say at once what
/// the key is, where thousands of rows before it were just deleted.
#[derive(Debug)]
struct Witness {
    table: TableId,
    key: Bytes,
    row: Subkey,
}

impl Default for KeyTurns {
    fn default() -> Self {
        let stripes = std::array::from_fn(|_| Mutex::default());
        Self { stripes, arranging: Arc::default() }
    }
}

impl KeyTurns {
    fn take(&self, table: TableId, key: &[u8]) -> MutexGuard<'_, Option<Witness>> {
        let mut hasher = DefaultHasher::new();
        (table, key).hash(&mut hasher);
        let stripe = usize::try_from(hasher.finish() % STRIPES as u64).unwrap_or_default();
        self.stripes[stripe].lock()
    }
}

impl TableRef {
    pub(crate) fn is_typed(&self) -> bool {
        self.def.options.policy == ConflictPolicy::Typed
    }
}

impl Inner {
    /// The table of a request that only typed tables have an answer to.
    fn typed_table(
        &self,
        name: &TableName,
        level: ConsistencyLevel,
    ) -> Result<Arc<TableRef>, RequestError> {
        let table = self.table(name)?;
        if !table.is_typed() {
            let policy = table.def.options.policy_name();
            let why = format!(
                "{name} has the policy {policy}; collections need a table with the policy `typed`"
            );
            return Err(RequestError::InvalidArgument { what: "table", why });
        }
        if scope_of(level).is_some() {
            let why = "is not supported on typed tables";
            return Err(RequestError::Level { level, why });
        }
        Ok(table)
    }
}
