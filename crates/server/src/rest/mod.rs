//! REST: HTTP as people and scripts use it.
//!
//! `/v1/kv/{keyspace}/{table}/{key}` holds values as they are; `Accept: application/json` shows
//! them in an envelope. The causal context travels in `Meridian-Context` both ways. Errors are
//! `application/problem+json` from the catalogue that all doors share.

mod accepted;
mod catalog;
mod collections;
mod console;
mod data;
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
use std::sync::{Arc, OnceLock};

use axum::extract::{DefaultBodyLimit, Request, State};
use axum::http::{HeaderValue, StatusCode, Uri, header};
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
use accepted::Accepted;
pub use collections::KeyContents;
use parameters::Declared;
use problem::Problem;
use route::Access;
use routes::routes;
pub use watch::stream_change;

/// What the handlers see.
#[derive(Clone)]
struct Desk {
    front: Front,
    metrics: Arc<Metrics>,
    health: Arc<dyn HealthSource>,
    dev: Option<Arc<dyn DevCluster>>,
    /// The OpenAPI document, built on first use.
    openapi: Arc<OnceLock<String>>,
}

/// The checks in front of one handler.
struct Checks {
    gate: Arc<Gate>,
    access: Access,
    /// One entry for each action of the handler.
    accepted: Vec<Accepted>,
}

fn router(desk: Desk) -> Router {
    let gate = Arc::new(Gate::new(desk.front.clone(), desk.front.options.rest));
    let checked = |access, accepted| {
        from_fn_with_state(Arc::new(Checks { gate: Arc::clone(&gate), access, accepted }), check)
    };
    let (mut paths, mut served) = (BTreeMap::<_, MethodRouter<Desk>>::new(), Vec::new());
    let routes = routes();
    for route in &routes {
        let (pattern, access) = (route.pattern(), route.access);
        if served.contains(&(pattern, route.method.clone())) {
            continue;
        }
        served.push((pattern, route.method.clone()));
        let actions =
            routes.iter().filter(|it| it.pattern() == pattern && it.method == route.method);
        let accepted = actions.filter(|it| !it.is_relay).map(Accepted::new).collect();
        let handler = match Declared::of(&route.parameters) {
            Some(declared) => route.handler.clone().route_layer(Extension(declared)),
            None => route.handler.clone(),
        };
        let others = paths.remove(pattern).unwrap_or_else(|| {
            MethodRouter::new().fallback(wrong_method).layer(checked(access, Vec::new()))
        });
        paths.insert(pattern, others.merge(handler.route_layer(checked(access, accepted))));
    }
    let router = Router::new().fallback(unknown).layer(checked(Access::PerRequest, Vec::new()));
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

async fn check(State(checks): State<Arc<Checks>>, request: Request, next: Next) -> Response {
    let Checks { gate, access, accepted } = &*checks;
    // A Basic challenge would make the browser cover the console's login form with its own.
    let schemes = if request.headers().contains_key("x-requested-with") { 1 } else { 2 };
    let serve = async {
        let mut request = match access {
            Access::Public => request,
            Access::Monitor => gate.admit(request, Permission::Monitor).await?,
            Access::PerRequest => gate.admit(request, Permission::Login).await?,
        };
        // The handler refuses an unknown action.
        let path = request.uri().path();
        if let Some(accepted) = accepted.iter().find(|it| path.ends_with(it.action)) {
            request = accepted.check(request).await?;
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
    let router = router(Desk { front, metrics, health, dev, openapi: Arc::default() });
    let inside = hall.clone();
    let hall = hall.with_overflow(overflow::handler(router.clone(), hall.clone(), limits));
    let welcome = move |stream, admitted| {
        http::serve(stream, Some(admitted), router.clone(), inside.clone(), limits)
    };
    hall.open(listener, welcome, http::DOOR_FULL);
}

#[cfg(test)]
mod tests;
