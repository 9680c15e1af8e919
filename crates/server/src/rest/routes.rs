//! The route table.

use axum::http::Method;
use meridian_wire::v1;

use super::route::Route;
use super::{
    catalog, collections, console, data, dev, diagnosis, functions, heat, kv, layout, many,
    openapi, page, status, verify, watch,
};

/// Every route. A module with handlers lists its own.
pub(super) fn routes() -> Vec<Route> {
    let modules = [
        kv::routes,
        page::routes,
        many::routes,
        collections::routes,
        data::routes,
        watch::routes,
        catalog::routes,
        heat::routes,
        diagnosis::routes,
        layout::routes,
        functions::routes,
        verify::routes,
        operations,
        status::routes,
        console::routes,
        dev::routes,
        openapi::routes,
    ];
    modules.into_iter().flat_map(|routes| routes()).collect()
}

/// The admin operations. `proto/meridian/v1/operations.proto` describes them.
fn operations() -> Vec<Route> {
    vec![
        Route::operation::<v1::ListNodesRequest>(Method::GET, "/v1/nodes"),
        Route::operation::<v1::GetOverviewRequest>(Method::GET, "/v1/overview"),
        Route::operation::<v1::GetRoutesRequest>(Method::POST, "/v1/routes"),
        Route::operation::<v1::InspectKeyRequest>(Method::POST, "/v1/inspect-key"),
        Route::operation::<v1::ListUsersRequest>(Method::GET, "/v1/users"),
        Route::operation::<v1::CreateUserRequest>(Method::POST, "/v1/users"),
        Route::operation::<v1::AlterUserRequest>(Method::POST, "/v1/users/alter"),
        Route::operation::<v1::ListUserLimitsRequest>(Method::GET, "/v1/users/limits"),
        Route::operation::<v1::LimitUserRequest>(Method::POST, "/v1/users/limits"),
        Route::operation::<v1::DropUserRequest>(Method::POST, "/v1/users/drop"),
        Route::operation::<v1::ExportUsersRequest>(Method::POST, "/v1/users/export"),
        Route::operation::<v1::ImportUsersRequest>(Method::POST, "/v1/users/import"),
        Route::operation::<v1::CreateTokenRequest>(Method::POST, "/v1/tokens"),
        Route::operation::<v1::RevokeTokenRequest>(Method::POST, "/v1/tokens/revoke"),
        Route::operation::<v1::PingRequest>(Method::POST, "/v1/ping"),
        Route::operation::<v1::DropKeyspaceRequest>(Method::POST, "/v1/keyspaces/drop"),
        Route::operation::<v1::GetResidencyRequest>(Method::GET, "/v1/residency"),
        Route::operation::<v1::SetResidencyRequest>(Method::POST, "/v1/residency"),
        Route::operation::<v1::AwaitReplicationRequest>(Method::POST, "/v1/lag/wait"),
        Route::operation::<v1::GetReplicaLagsRequest>(Method::POST, "/v1/lag/replicas"),
        Route::operation::<v1::GetHintsRequest>(Method::GET, "/v1/hints"),
        Route::operation::<v1::PauseHintsRequest>(Method::POST, "/v1/hints/pause"),
        Route::operation::<v1::ResumeHintsRequest>(Method::POST, "/v1/hints/resume"),
        Route::operation::<v1::GetStreamsRequest>(Method::GET, "/v1/streams"),
        Route::operation::<v1::GetRatesRequest>(Method::GET, "/v1/rates"),
        Route::operation::<v1::SetRatesRequest>(Method::POST, "/v1/rates"),
        Route::operation::<v1::GetVnodesRequest>(Method::GET, "/v1/vnodes"),
        Route::operation::<v1::SplitVnodesRequest>(Method::POST, "/v1/vnodes/split"),
        Route::operation::<v1::FlushRequest>(Method::POST, "/v1/flush"),
        Route::operation::<v1::CompactRequest>(Method::POST, "/v1/compact"),
        Route::operation::<v1::PrepareExportRequest>(Method::POST, "/v1/prepare-export"),
        Route::operation::<v1::ExportRowsRequest>(Method::POST, "/v1/export-rows"),
        Route::operation::<v1::ListChangesRequest>(Method::POST, "/v1/list-changes"),
        Route::operation::<v1::GetTableActivityRequest>(Method::GET, "/v1/table-activity"),
        Route::operation::<v1::RunBackupTaskRequest>(Method::POST, "/v1/backup-task"),
        Route::operation::<v1::ReportBackupRequest>(Method::POST, "/v1/backup-report"),
        Route::operation::<v1::ExportModuleRequest>(Method::POST, "/v1/export-module"),
        Route::operation::<v1::ImportRowsRequest>(Method::POST, "/v1/import-rows"),
        Route::operation::<v1::GetTableSettingsRequest>(Method::POST, "/v1/table-settings"),
        Route::operation::<v1::AlterTableSettingsRequest>(Method::POST, "/v1/table-settings/alter"),
        Route::operation::<v1::CreateSortedTableRequest>(Method::POST, "/v1/sorted-tables"),
        Route::operation::<v1::CreateIndexRequest>(Method::POST, "/v1/indexes"),
        Route::operation::<v1::DropIndexRequest>(Method::POST, "/v1/indexes/drop"),
        Route::operation::<v1::ListIndexesRequest>(Method::POST, "/v1/indexes/list"),
        Route::operation::<v1::ListConflictsRequest>(Method::POST, "/v1/conflicts/list"),
        Route::operation::<v1::ResolveConflictRequest>(Method::POST, "/v1/conflicts/resolve"),
        Route::operation::<v1::NodeConflictsRequest>(Method::POST, "/v1/conflicts/node"),
        Route::operation::<v1::ExportDiscardedRequest>(Method::POST, "/v1/export-discarded"),
        Route::operation::<v1::ImportDiscardedRequest>(Method::POST, "/v1/import-discarded"),
        Route::operation::<v1::ReclaimBoundedRequest>(Method::POST, "/v1/bounded-counters/reclaim"),
        Route::operation::<v1::CacheStatsRequest>(Method::GET, "/v1/cache"),
        Route::operation::<v1::InvalidateCacheRequest>(Method::POST, "/v1/cache/invalidate"),
        Route::operation::<v1::WarmCacheRequest>(Method::POST, "/v1/cache/warm"),
    ]
}
