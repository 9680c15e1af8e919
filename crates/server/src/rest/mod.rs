//! REST: HTTP as people and scripts use it.
//!
//! `/v1/kv/{keyspace}/{table}/{key}` holds values as they are; `Accept: application/json` shows
//! them in an envelope. The causal context travels in `Meridian-Context` both ways. Errors are
//! `application/problem+json` from the catalogue that all doors share.

mod catalog;
mod collections;
mod console;
mod dev;
mod diagnosis;
mod etag;
mod extract;
mod functions;
mod heat;
mod kv;
mod layout;
mod many;
mod multipart;
mod openapi;
mod operations;
mod overflow;
mod page;
mod parameters;
mod problem;
mod route;
mod routes;
mod status;
mod text;
mod verify;
mod watch;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, Request, State};
use axum::http::{HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::MethodRouter;
use axum::{Extension, Router};
use meridian_auth::Permission;
use meridian_telemetry::Metrics;
use tokio::net::TcpListener;

use crate::access::http::{Gate, Refusal};
use crate::front::Front;
use crate::listener::Hall;
use crate::{DevCluster, HealthSource, codes, http};
pub use collections::KeyContents;
use parameters::Declared;
use problem::Problem;
use route::Access;
use routes::routes;

/// What the handlers see.
#[derive(Clone)]
struct Desk {
    front: Front,
    metrics: Arc<Metrics>,
    health: Arc<dyn HealthSource>,
    dev: Option<Arc<dyn DevCluster>>,
}

fn router(desk: Desk) -> Router {
    let gate = Arc::new(Gate::new(desk.front.clone(), desk.front.options.rest));
    let checked = |access| from_fn_with_state((Arc::clone(&gate), access), check);
    let (mut paths, mut served) = (BTreeMap::<_, MethodRouter<Desk>>::new(), Vec::new());
    for route in routes() {
        let (pattern, access) = (route.pattern(), route.access);
        if served.contains(&(pattern, route.method.clone())) {
            continue;
        }
        served.push((pattern, route.method));
        let handler = match Declared::of(&route.parameters) {
            Some(declared) => route.handler.route_layer(Extension(declared)),
            None => route.handler,
        };
        let others = paths
            .remove(pattern)
            .unwrap_or_else(|| MethodRouter::new().fallback(wrong_method).layer(checked(access)));
        paths.insert(pattern, others.merge(handler.route_layer(checked(access))));
    }
    let router = Router::new().fallback(unknown).layer(checked(Access::PerRequest));
    let router = paths.into_iter().fold(router, |router, (path, all)| router.route(path, all));
    router.layer(DefaultBodyLimit::max(desk.front.limits().request_bytes)).with_state(desk)
}

async fn unknown(uri: Uri) -> Response {
    let why = format!("unknown path: {}", uri.path());
    Problem::door(codes::UNKNOWN_ROUTE, why).into_response()
}

async fn wrong_method(uri: Uri) -> Response {
    let why = format!("method not allowed for {}", uri.path());
    Problem::door(codes::UNKNOWN_ROUTE, why)
        .with_status(StatusCode::METHOD_NOT_ALLOWED)
        .into_response()
}

async fn check(
    State((gate, access)): State<(Arc<Gate>, Access)>,
    request: Request,
    next: Next,
) -> Response {
    // A Basic challenge would make the browser cover the console's login form with its own.
    let schemes = if request.headers().contains_key("x-requested-with") { 1 } else { 2 };
    let serve = async {
        let request = match access {
            Access::Public => request,
            Access::Monitor => gate.admit(request, Permission::Monitor).await?,
            Access::PerRequest => gate.admit(request, Permission::Login).await?,
        };
        // Storing the body would replace the whole value with a part (RFC 9110, section 14.5).
        if request.method() == Method::PUT && request.headers().contains_key(header::CONTENT_RANGE)
        {
            let why = "partial writes are not supported; send the whole value".to_owned();
            return Err(problem::invalid("Content-Range", why).into());
        }
        Ok::<_, Refusal>(next.run(request).await)
    };
    let mut response = match gate.in_time(serve).await {
        Some(result) => result.into_response(),
        None => {
            let why = "timed out receiving or serving the request".to_owned();
            Problem::door(codes::TOO_SLOW, why).with_unknown_effect().into_response()
        }
    };
    if response.status() == StatusCode::UNAUTHORIZED {
        let all = ["Bearer", "Basic realm=\"meridian\", charset=\"UTF-8\""];
        for scheme in all.into_iter().take(schemes) {
            response
                .headers_mut()
                .append(header::WWW_AUTHENTICATE, HeaderValue::from_static(scheme));
        }
    }
    // A browser must not run a stored value as a page or a script.
    let nosniff = HeaderValue::from_static("nosniff");
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, nosniff);
    let uncached = HeaderValue::from_static("no-store");
    response.headers_mut().entry(header::CACHE_CONTROL).or_insert(uncached);
    response
}

pub(crate) fn open(
    hall: &Hall,
    listener: TcpListener,
    front: Front,
    metrics: Arc<Metrics>,
    health: Arc<dyn HealthSource>,
    dev: Option<Arc<dyn DevCluster>>,
) {
    let limits = *front.limits();
    let router = router(Desk { front, metrics, health, dev });
    let inside = hall.clone();
    let hall = hall.with_overflow(overflow::handler(router.clone(), hall.clone(), limits));
    let welcome = move |stream, _| http::serve(stream, router.clone(), inside.clone(), limits);
    hall.open(listener, welcome, http::DOOR_FULL);
}

#[cfg(test)]
mod tests;
