//! Lists and resolves the conflicts of a table (`docs/conflicts.md`).

mod backup;
mod conflict;
mod list;
mod nodes;
mod resolve;
mod unrestored;

use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::rollback::RolledBack;
use meridian_service::{CallContext, RequestError};
use meridian_store::Store;
use meridian_types::{ConflictPolicy, ConsistencyLevel, Limits, RingPosition, TableName};
use meridian_wire::records::from_base64;

use super::Items;
use crate::cluster::{ClusterView, TableRef};
use crate::coordinate::Merger;
use crate::env::{Env, invalid, spawner};
use crate::load::Budget;
use crate::net::Rpc;
use crate::read::{Scans, key_and_sort_key, position_of};
use crate::write::{RequestPath, scope_of};

/// The engine stores no longer key, whatever `limits.key_bytes` is or was.
const MAX_ROW_NAME_BYTES: usize = 64 << 10;

pub(crate) struct Conflicts {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) merger: Arc<Merger>,
    pub(crate) scans: Arc<Scans>,
    pub(crate) path: Arc<RequestPath>,
    pub(crate) items: Arc<Items>,
}

/// A checked request.
struct Call {
    table: Arc<TableRef>,
    level: ConsistencyLevel,
    budget: Budget,
    /// Whether the table's keys or items have that policy.
    is_lww: bool,
    /// Set for a listing of what a rollback does not restore.
    rolled_back: Option<RolledBack>,
}

impl Call {
    /// Whether a key or item of the table can have this name.
    fn is_row_name(&self, name: &Bytes) -> bool {
        key_and_sort_key(&self.table, name).is_some_and(|(key, _)| {
            Limits::DEFAULT.check_key(&key).is_ok() && Limits::TYPED_ROW.check_key(name).is_ok()
        })
    }
}

spawner!(Conflicts);

impl Conflicts {
    fn admit(&self, context: &CallContext, table: &str, level: &str) -> Result<Call, RequestError> {
        let name: TableName = table.parse().map_err(|why| invalid("table", why))?;
        let table = self.cluster.table(&name)?;
        let level = match level {
            "" => self.env.options().default_consistency,
            name => name.parse().map_err(|why| invalid("consistency", why))?,
        };
        if scope_of(level).is_some() || level == ConsistencyLevel::Any {
            let why = "is not supported for conflicts; use a level such as QUORUM";
            return Err(RequestError::Level { level, why });
        }
        let policy = table.item_policy.unwrap_or(table.def.options.policy);
        if policy == ConflictPolicy::Typed {
            let why = "is a typed table, whose data types resolve concurrent writes themselves";
            return Err(invalid("table", format!("{name} {why}")));
        }
        let (budget, is_lww) =
            (Budget::new(context, self.env.now()), policy == ConflictPolicy::Lww);
        Ok(Call { table, level, budget, is_lww, rolled_back: None })
    }
}

/// The position of a cursor. It names a stored row, so no page has returned a longer one.
fn decode_cursor(base64: &str) -> Result<RingPosition, RequestError> {
    let position = position_of(&decode("cursor", base64)?)?;
    if position.key.len() > MAX_ROW_NAME_BYTES {
        return Err(invalid("cursor", "too long; use the cursor returned with the previous page"));
    }
    Ok(position)
}

fn decode(what: &'static str, base64: &str) -> Result<Bytes, RequestError> {
    from_base64(base64).ok_or_else(|| invalid(what, "invalid base64"))
}
