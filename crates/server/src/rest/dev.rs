//! Fault injection and request relaying, which only nodes of `meridian dev` serve.

use axum::Json;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::extract::rejection::BytesRejection;
use axum::http::{HeaderMap, HeaderName, Method, Request, StatusCode, Uri, header};
use axum::response::Response;
use meridian_auth::Permission;
use meridian_service::RequestError;

use super::Desk;
use super::extract::{Call, Refusal};
use super::problem::invalid;
use super::route::{Access, Content, Route};
use crate::access::Audit;
use crate::option_headers::is_option;
use crate::{DevAction, DevCluster, DevStatus};

const NODES: &str = "/v1/dev/nodes/";

/// The headers that cross the relay besides options. The other node checks the client's own credentials.
const RELAYED: [HeaderName; 4] =
    [header::AUTHORIZATION, header::ACCEPT, header::CONTENT_TYPE, header::ETAG];

pub(super) fn routes() -> Vec<Route> {
    let relayed = |method, name| {
        let summary = "Relays a request on a key to another node of `meridian dev`.";
        let route = Route::new(method, "/v1/dev/nodes/{node}/{*path}", relay, name, summary);
        Route { is_relay: true, ..route }.local(Access::PerRequest).reply(
            200,
            "The other node's response",
            Some(Content::opaque("*/*")),
        )
    };
    let shows = "Shows the processes and partitions of `meridian dev`.";
    let applies = "Partitions, heals, kills or starts a part of `meridian dev`.";
    vec![
        Route::new(Method::GET, "/v1/dev", status, "GetDevStatus", shows)
            .local(Access::Monitor)
            .returns::<DevStatus>(),
        Route::new(Method::POST, "/v1/dev", apply, "ApplyDevAction", applies)
            .takes::<DevAction>()
            .reply(204, "Applied", None),
        relayed(Method::GET, "RelayGet"),
        relayed(Method::PUT, "RelayPut").takes_bytes().reply(204, "Stored", None),
        relayed(Method::POST, "RelayPost").takes_bytes(),
        relayed(Method::DELETE, "RelayDelete").reply(204, "Deleted", None),
    ]
}

fn cluster(desk: &Desk) -> Result<&dyn DevCluster, RequestError> {
    let why = "this route works only on nodes that `meridian dev` started";
    desk.dev.as_deref().ok_or_else(|| RequestError::forbidden(why.to_owned()))
}

async fn status(State(desk): State<Desk>) -> Result<Json<DevStatus>, Refusal> {
    Ok(Json(cluster(&desk)?.status().await?))
}

async fn apply(
    State(desk): State<Desk>,
    call: Call,
    body: Result<Bytes, BytesRejection>,
) -> Result<StatusCode, Refusal> {
    let (cluster, action) = (cluster(&desk)?, call.json::<DevAction>(&body?)?);
    let detail = format!("{action:?}");
    let mut audit = Audit::new(&call.caller, Some(call.context.id), "ApplyDevAction", detail);
    let result = match desk.front.authorize(&call.caller, Permission::CLUSTER_ADMIN) {
        Ok(()) => cluster.apply(action).await,
        Err(denied) => Err(denied),
    };
    audit.finish(result.as_ref().err());
    Ok(result.map(|()| StatusCode::NO_CONTENT)?)
}

async fn relay(
    State(desk): State<Desk>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Result<Bytes, BytesRejection>,
) -> Result<Response, Refusal> {
    let (cluster, (node, target)) = (cluster(&desk)?, target(&uri)?);
    let mut request = Request::new(body?);
    *request.method_mut() = method;
    *request.uri_mut() = target;
    *request.headers_mut() = relayed_headers(&headers);
    let (head, body) = cluster.relay(node.to_owned(), request).await?.into_parts();
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = head.status;
    *response.headers_mut() = relayed_headers(&head.headers);
    Ok(response)
}

/// The node and its URI. The choice of routes rules out loops and endless responses.
fn target(uri: &Uri) -> Result<(&str, Uri), RequestError> {
    let rest = uri.path_and_query().and_then(|it| it.as_str().strip_prefix(NODES));
    let (node, path) = rest.and_then(|rest| rest.split_once('/')).unwrap_or_default();
    let is_data = ["kv/", "items/", "bounded-counters/"].iter().any(|it| path.starts_with(it));
    if !is_data && path.split('?').next() != Some("inspect-key") {
        let why =
            "only `kv/...`, `items/...`, `bounded-counters/...` and `inspect-key` are relayed";
        return Err(invalid("path", why.to_owned()));
    }
    let uri = format!("/v1/{path}").parse::<Uri>();
    Ok((node, uri.map_err(|why| invalid("path", why.to_string()))?))
}

fn relayed_headers(all: &HeaderMap) -> HeaderMap {
    let relayed = all.iter().filter(|(name, _)| RELAYED.contains(name) || is_option(name.as_str()));
    relayed.map(|(name, value)| (name.clone(), value.clone())).collect()
}
