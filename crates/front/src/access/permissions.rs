//! The permission that each request and admin operation needs.

use meridian_auth::{Level, Permission, Resource};
use meridian_service::{
    AdminCall, ChangeLayout, LayoutStep, MergeFunctions, Outcome, Program, Request, RequestError,
    Transaction,
};
use meridian_types::TableName;
use meridian_types::key::check_keyspace_name;
use meridian_wire::operations::{
    AdminOperation, CreateIndexRequest, CreateSortedTableRequest, DropIndexRequest,
    GetReplicaLagsRequest, GetRoutesRequest, GetTableSettingsRequest, InspectKeyRequest,
    InvalidateCacheRequest, ListConflictsRequest, ListIndexesRequest, ResolveConflictRequest,
    WarmCacheRequest,
};

use super::Principal;

/// The RPCs of `proto/meridian/v1/operations.proto`. One that is missing needs `admin:*`, and fails
/// a test. Calls that need an admin role are audited.
const OPERATIONS: &[(&str, Permission<'static>)] = &[
    ("AlterTableSettings", Permission::CLUSTER_ADMIN),
    ("AlterUser", Permission::CLUSTER_ADMIN),
    // Every client asks this before it returns to its datacenter.
    ("AwaitReplication", Permission::Login),
    ("CacheStats", Permission::Monitor),
    ("Compact", Permission::CLUSTER_ADMIN),
    ("CreateIndex", Permission::CLUSTER_ADMIN),
    ("CreateSortedTable", Permission::CLUSTER_ADMIN),
    ("CreateToken", Permission::CLUSTER_ADMIN),
    ("CreateUser", Permission::CLUSTER_ADMIN),
    ("DropIndex", Permission::CLUSTER_ADMIN),
    ("DropKeyspace", Permission::CLUSTER_ADMIN),
    ("DropUser", Permission::CLUSTER_ADMIN),
    ("ExportDiscarded", Permission::CLUSTER_ADMIN),
    ("ExportModule", Permission::CLUSTER_ADMIN),
    ("ExportRows", Permission::CLUSTER_ADMIN),
    ("ExportUsers", Permission::CLUSTER_ADMIN),
    ("Flush", Permission::CLUSTER_ADMIN),
    ("GetHints", Permission::Monitor),
    ("GetOverview", Permission::Monitor),
    ("GetRates", Permission::Monitor),
    ("GetReplicaLags", Permission::Monitor),
    ("GetResidency", Permission::Monitor),
    ("GetRoutes", Permission::Login),
    ("GetStreams", Permission::Monitor),
    ("GetTableActivity", Permission::CLUSTER_ADMIN),
    ("GetTableSettings", Permission::Monitor),
    ("GetVnodes", Permission::Monitor),
    ("ImportDiscarded", Permission::CLUSTER_ADMIN),
    ("ImportRows", Permission::CLUSTER_ADMIN),
    ("ImportUsers", Permission::CLUSTER_ADMIN),
    ("InspectKey", Permission::CLUSTER_ADMIN),
    ("InvalidateCache", Permission::CLUSTER_ADMIN),
    ("LimitUser", Permission::CLUSTER_ADMIN),
    ("ListChanges", Permission::CLUSTER_ADMIN),
    ("ListConflicts", Permission::CLUSTER_ADMIN),
    ("ListIndexes", Permission::CLUSTER_ADMIN),
    ("ListNodes", Permission::Monitor),
    ("ListUserLimits", Permission::CLUSTER_ADMIN),
    ("ListUsers", Permission::CLUSTER_ADMIN),
    ("NodeConflicts", Permission::CLUSTER_ADMIN),
    ("PauseHints", Permission::CLUSTER_ADMIN),
    ("Ping", Permission::Monitor),
    ("PrepareExport", Permission::CLUSTER_ADMIN),
    ("ReclaimBounded", Permission::CLUSTER_ADMIN),
    ("ReportBackup", Permission::CLUSTER_ADMIN),
    ("ResolveConflict", Permission::CLUSTER_ADMIN),
    ("ResumeHints", Permission::CLUSTER_ADMIN),
    ("RevokeToken", Permission::CLUSTER_ADMIN),
    ("RunBackupTask", Permission::CLUSTER_ADMIN),
    ("SetRates", Permission::CLUSTER_ADMIN),
    ("SetResidency", Permission::CLUSTER_ADMIN),
    ("SplitVnodes", Permission::CLUSTER_ADMIN),
    ("WarmCache", Permission::CLUSTER_ADMIN),
];

fn declared(operation: &str) -> Option<Permission<'static>> {
    OPERATIONS.iter().find(|(name, _)| *name == operation).map(|(_, permission)| *permission)
}

pub(crate) fn of_operation(operation: &str) -> Permission<'static> {
    declared(operation).unwrap_or(Permission::CLUSTER_ADMIN)
}

type OnTable = fn(&TableName) -> Permission<'_>;

/// The table of an operation that needs a role on it or its keyspace, instead of the declared
/// permission. Applications invalidate and warm keys, so the right to write them suffices.
pub(crate) fn table_of_operation(call: &AdminCall) -> Option<(OnTable, TableName)> {
    fn decode<O: AdminOperation>(call: &AdminCall) -> Option<O> {
        O::decode_request(call.request.clone()).ok()
    }
    let on_cache = |all| -> OnTable { if all { alter } else { write } };
    let (permission, table): (OnTable, String) = match call.operation.as_str() {
        InvalidateCacheRequest::NAME => {
            decode(call).map(|it: InvalidateCacheRequest| (on_cache(it.all), it.table))?
        }
        WarmCacheRequest::NAME => {
            decode(call).map(|it: WarmCacheRequest| (on_cache(it.all), it.table))?
        }
        GetReplicaLagsRequest::NAME => (describe, decode::<GetReplicaLagsRequest>(call)?.table),
        InspectKeyRequest::NAME => (read, decode::<InspectKeyRequest>(call)?.table),
        ListConflictsRequest::NAME => (read, decode::<ListConflictsRequest>(call)?.table),
        ResolveConflictRequest::NAME => (write, decode::<ResolveConflictRequest>(call)?.table),
        ListIndexesRequest::NAME => (read, decode::<ListIndexesRequest>(call)?.table),
        GetTableSettingsRequest::NAME => (describe, decode::<GetTableSettingsRequest>(call)?.table),
        CreateSortedTableRequest::NAME => (create, decode::<CreateSortedTableRequest>(call)?.table),
        CreateIndexRequest::NAME => (create, decode::<CreateIndexRequest>(call)?.table),
        DropIndexRequest::NAME => (create, decode::<DropIndexRequest>(call)?.table),
        _ => return None,
    };
    Some((permission, table.parse().ok()?))
}

/// Checks what an operation's arguments need beyond its declared permission.
pub(crate) fn check_arguments(caller: &Principal, call: &AdminCall) -> Result<(), RequestError> {
    if call.operation != GetRoutesRequest::NAME {
        return Ok(());
    }
    match GetRoutesRequest::decode_request(call.request.clone())?.keyspace.as_str() {
        "" => Ok(()),
        keyspace => {
            // The name appears in the error message.
            check_keyspace_name(keyspace).map_err(|why| RequestError::InvalidArgument {
                what: "keyspace",
                why: why.to_string(),
            })?;
            caller.check(Permission::Describe(Resource::Keyspace(keyspace)))
        }
    }
}

/// The permission to read a table.
pub fn read(table: &TableName) -> Permission<'_> {
    Permission::Access(Level::Read, table.into())
}

/// The permission to write a table.
pub fn write(table: &TableName) -> Permission<'_> {
    Permission::Access(Level::Write, table.into())
}

fn describe(table: &TableName) -> Permission<'_> {
    Permission::Describe(table.into())
}

fn alter(table: &TableName) -> Permission<'_> {
    Permission::Access(Level::Admin, table.into())
}

fn create(table: &TableName) -> Permission<'_> {
    Permission::Access(Level::Admin, Resource::Keyspace(table.keyspace()))
}

/// Whether a request with this permission belongs in the audit log.
pub fn is_admin(permission: Permission<'_>) -> bool {
    matches!(permission, Permission::Access(Level::Admin, _))
}

/// The permission that decides whether `caller` may make a request. The match has no wildcard, so a
/// new kind of request does not compile without one.
pub(crate) fn of_request<'a>(caller: &Principal, request: &'a Request) -> Permission<'a> {
    let keyspace_admin = |name: &'a str| Permission::Access(Level::Admin, Resource::Keyspace(name));
    match request {
        Request::Get(get) | Request::Replicas(get) => read(&get.table),
        Request::MultiGet(get) => read(&get.table),
        Request::ReadKey(get) => read(&get.table),
        Request::Scan(scan) => read(&scan.table),
        Request::Put(put) | Request::PutIf(put, _) => write(&put.table),
        Request::Delete(delete) => write(&delete.table),
        Request::Touch(touch) => write(&touch.table),
        Request::Batch(batch) => write(&batch.table),
        Request::Change(change) => write(&change.table),
        Request::AtomicBatch(batch) => {
            let mut needed = batch.writes.iter().map(|it| write(&it.table));
            needed.find(|permission| !caller.allows(*permission)).unwrap_or(Permission::Login)
        }
        Request::InSession(inside) => of_request(caller, &inside.request),
        // `hide_tables` filters the list, and `WAIT` and Redis Cluster clients need the members.
        Request::ListTables | Request::Cluster => Permission::Login,
        Request::DescribeTable(table) => describe(table),
        Request::Hot(_) | Request::Diagnose(_) | Request::MergeFunctions(MergeFunctions::List) => {
            Permission::Monitor
        }
        Request::ChangeLayout(change) if only_shows(change) => Permission::Monitor,
        Request::ChangeTable(change) => alter(&change.name),
        Request::CreateTable(table) | Request::EnsureTable(table) => create(&table.name),
        Request::CreateKeyspace(create) => keyspace_admin(&create.name),
        Request::Verify(verify) => keyspace_admin(&verify.keyspace),
        Request::AcceptLoss(_) | Request::ChangeLayout(_) | Request::MergeFunctions(_) => {
            Permission::CLUSTER_ADMIN
        }
    }
}

fn only_shows(change: &ChangeLayout) -> bool {
    change.step == LayoutStep::Plan && change.edits.is_empty() && change.gone.is_empty()
}

/// Checks a transaction. The replica that runs commands confines them to the transaction's table,
/// and refuses their writes if it is read-only.
pub(crate) fn check_transaction(
    caller: &Principal,
    transaction: &Transaction,
) -> Result<(), RequestError> {
    let table = &transaction.table;
    caller.check(if transaction.read_only { read(table) } else { write(table) })?;
    match &transaction.program {
        Program::Requests(requests) => {
            requests.iter().try_for_each(|request| caller.check(of_request(caller, request)))
        }
        Program::Commands(_) | Program::List(_) => Ok(()),
    }
}

/// Removes the keyspaces and tables that `caller` may not describe from a list of them.
pub(crate) fn hide_tables(caller: &Principal, outcome: &mut Outcome) {
    if let Outcome::Tables { keyspaces, tables } = outcome {
        keyspaces.retain(|it| caller.allows(Permission::Describe(Resource::Keyspace(&it.name))));
        tables.retain(|it| caller.allows(Permission::Describe((&it.name).into())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_operation_declares_a_permission() {
        for name in meridian_wire::operations::NAMES {
            assert!(declared(name).is_some(), "add {name} to access/permissions.rs");
        }
        assert_eq!(of_operation("Undeclared"), Permission::CLUSTER_ADMIN);
    }
}
