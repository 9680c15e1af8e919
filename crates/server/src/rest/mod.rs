//! REST: HTTP as people and scripts use it.
//!
//! `/v1/kv/{keyspace}/{table}/{key}` holds values as they are; `Accept: application/json` shows
//! them in an envelope. The causal context travels in `Meridian-Context` both ways. Errors are
//! `application/problem+json` from the catalogue that all doors share.

mod catalog;
mod diagnosis;
mod etag;
mod extract;
mod functions;
mod heat;
mod kv;
mod layout;
mod many;
mod multipart;
mod operations;
mod page;
mod problem;
mod status;
mod text;
mod verify;

use std::sync::Arc;

use axum::Router;
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post, put};
use meridian_auth::Permission;
use meridian_telemetry::Metrics;
use meridian_wire::v1;
use tokio::net::TcpListener;

use crate::access::http::{Gate, Refusal};
use crate::front::Front;
use crate::listener::Hall;
use crate::{HealthSource, codes, http};
use operations::operation;
use problem::Problem;

/// What the handlers see.
#[derive(Clone)]
struct Desk {
    front: Front,
    metrics: Arc<Metrics>,
    health: Arc<dyn HealthSource>,
}

/// Who may use a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    /// Anybody, without a login.
    Public,
    /// Users with the role `monitor`.
    Monitor,
    /// Any user. The handler makes a request, whose permission `Front` checks.
    PerRequest,
}

#[rustfmt::skip]
fn routes() -> Vec<(&'static str, Access, MethodRouter<Desk>)> {
    use Access::{Monitor, PerRequest, Public};
    let table = get(catalog::describe).post(catalog::truncate).patch(catalog::alter).delete(catalog::drop_table);
    vec![
        ("/v1/kv/{keyspace}/{table}/{*key}", PerRequest, get(kv::get).put(kv::put).delete(kv::delete)),
        ("/v1/kv/{keyspace}/{table}", PerRequest, get(page::scan).post(many::post)),
        ("/v1/replicas/{keyspace}/{table}/{*key}", PerRequest, get(kv::replicas)),
        ("/v1/keyspaces", PerRequest, get(catalog::keyspaces).post(catalog::create_keyspace)),
        ("/v1/tables", PerRequest, get(catalog::tables).post(catalog::create_table)),
        ("/v1/tables/{table}", PerRequest, table),
        ("/v1/table-settings", PerRequest, post(operation::<v1::GetTableSettingsRequest>)),
        ("/v1/table-settings/alter", PerRequest, post(operation::<v1::AlterTableSettingsRequest>)),
        ("/v1/cluster", PerRequest, get(catalog::cluster)),
        ("/v1/nodes", PerRequest, get(operation::<v1::ListNodesRequest>)),
        ("/v1/hot", PerRequest, get(heat::hot)),
        ("/v1/doctor", PerRequest, get(diagnosis::diagnose)),
        ("/v1/layout", PerRequest, get(layout::stands).post(layout::change)),
        ("/v1/merge-functions", PerRequest, get(functions::list).post(functions::change)),
        ("/v1/merge-functions/{name}", PerRequest, put(functions::put)),
        ("/v1/repair/accept-loss", PerRequest, post(catalog::accept_loss)),
        ("/v1/repair/verify", PerRequest, post(verify::verify)),
        ("/v1/users", PerRequest, get(operation::<v1::ListUsersRequest>).post(operation::<v1::CreateUserRequest>)),
        ("/v1/users/alter", PerRequest, post(operation::<v1::AlterUserRequest>)),
        ("/v1/users/drop", PerRequest, post(operation::<v1::DropUserRequest>)),
        ("/v1/users/export", PerRequest, post(operation::<v1::ExportUsersRequest>)),
        ("/v1/users/import", PerRequest, post(operation::<v1::ImportUsersRequest>)),
        ("/v1/tokens", PerRequest, post(operation::<v1::CreateTokenRequest>)),
        ("/v1/tokens/revoke", PerRequest, post(operation::<v1::RevokeTokenRequest>)),
        ("/v1/ping", PerRequest, post(operation::<v1::PingRequest>)),
        ("/v1/flush", PerRequest, post(operation::<v1::FlushRequest>)),
        ("/v1/compact", PerRequest, post(operation::<v1::CompactRequest>)),
        ("/v1/cache", PerRequest, get(operation::<v1::CacheStatsRequest>)),
        ("/v1/cache/invalidate", PerRequest, post(operation::<v1::InvalidateCacheRequest>)),
        ("/v1/cache/warm", PerRequest, post(operation::<v1::WarmCacheRequest>)),
        ("/v1/prepare-export", PerRequest, post(operation::<v1::PrepareExportRequest>)),
        ("/v1/export-rows", PerRequest, post(operation::<v1::ExportRowsRequest>)),
        ("/v1/export-module", PerRequest, post(operation::<v1::ExportModuleRequest>)),
        ("/v1/import-rows", PerRequest, post(operation::<v1::ImportRowsRequest>)),
        ("/v1/convert-serial", PerRequest, post(operation::<v1::ConvertSerialRequest>)),
        ("/metrics", Monitor, get(status::metrics)),
        ("/health", Monitor, get(status::health)),
        ("/health/live", Public, get(status::live)),
        ("/health/ready", Public, get(status::ready)),
    ]
}

fn router(desk: Desk) -> Router {
    let gate = Gate::new(desk.front.clone(), desk.front.options.rest);
    let checked = |access| from_fn_with_state((Arc::new(gate.clone()), access), check);
    let mut router = Router::new().fallback(unknown).layer(checked(Access::PerRequest));
    for (path, access, methods) in routes() {
        router = router.route(path, methods.fallback(wrong_method).layer(checked(access)));
    }
    router.layer(DefaultBodyLimit::max(desk.front.limits().request_bytes)).with_state(desk)
}

async fn unknown(uri: Uri) -> Response {
    let why = format!("unknown path: {}", uri.path());
    Problem::door(codes::UNKNOWN_ROUTE, why).into_response()
}

async fn wrong_method(uri: Uri) -> Response {
    let why = format!("method not allowed for {}", uri.path());
    let mut response = Problem::door(codes::UNKNOWN_ROUTE, why).into_response();
    *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    response
}

async fn check(
    State((gate, access)): State<(Arc<Gate>, Access)>,
    request: Request,
    next: Next,
) -> Response {
    let serve = async {
        let request = match access {
            Access::Public => request,
            Access::Monitor => gate.admit(request, Permission::Monitor).await?,
            Access::PerRequest => gate.admit(request, Permission::Login).await?,
        };
        Ok(next.run(request).await)
    };
    let mut response = match gate.in_time(serve).await {
        Some(Ok(response)) => response,
        Some(Err(Refusal::Request(error))) => Problem::from(&error).into_response(),
        Some(Err(Refusal::Door(code, why))) => Problem::door(code, why).into_response(),
        None => {
            let why = "timed out receiving or serving the request".to_owned();
            Problem::door(codes::TOO_SLOW, why).with_unknown_effect().into_response()
        }
    };
    if response.status() == StatusCode::UNAUTHORIZED {
        for scheme in ["Bearer", "Basic realm=\"meridian\", charset=\"UTF-8\""] {
            response
                .headers_mut()
                .append(header::WWW_AUTHENTICATE, HeaderValue::from_static(scheme));
        }
    }
    // A browser must not run a stored value as a page or a script.
    let nosniff = HeaderValue::from_static("nosniff");
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, nosniff);
    response
}

pub(crate) fn open(
    hall: &Hall,
    listener: TcpListener,
    front: Front,
    metrics: Arc<Metrics>,
    health: Arc<dyn HealthSource>,
) {
    let limits = *front.limits();
    let router = router(Desk { front, metrics, health });
    let inside = hall.clone();
    let welcome = move |stream, _| http::serve(stream, router.clone(), inside.clone(), limits);
    hall.open(listener, welcome, http::DOOR_FULL);
}

#[cfg(test)]
mod tests;
