//! Refuses the query parameters, headers and bodies that a route does not declare.

use axum::body::{Body, HttpBody, to_bytes};
use axum::extract::Request;
use meridian_service::RequestError;

use super::parameters::{Place, TIMEOUT, pairs};
use super::problem::invalid;
use super::route::Route;
use crate::option_headers::{self, unsupported};

/// The size limit of a body that the route has no use for.
const UNUSED_BODY_BYTES: usize = 64 << 10;

/// What one route declares.
pub(super) struct Accepted {
    /// The end of the path that selects the route, such as `:batch`, or nothing.
    pub(super) action: &'static str,
    query: Vec<&'static str>,
    headers: Vec<&'static str>,
    has_body: bool,
    /// For a page or probe, the parameters of the API. It refuses only these, because browsers and
    /// monitors add parameters of their own.
    reserved: Option<Vec<&'static str>>,
}

fn names(route: &Route, of_headers: bool) -> impl Iterator<Item = &'static str> {
    let parameters = route.parameters.iter();
    parameters.filter(move |it| (it.place == Place::Header) == of_headers).map(|it| it.name)
}

/// Whether a body looks like options in JSON or in a form. Some clients send a placeholder with
/// every method, which asks for nothing.
fn has_fields(body: &[u8]) -> bool {
    body.contains(if body.trim_ascii().starts_with(b"{") { &b':' } else { &b'=' })
}

impl Accepted {
    pub(super) fn new(route: &Route, all: &[Route]) -> Self {
        let reserved = all.iter().flat_map(|it| names(it, false));
        Self {
            action: &route.path[route.pattern().len()..],
            query: names(route, false).collect(),
            headers: names(route, true).collect(),
            has_body: route.body.is_some() || route.is_rpc,
            reserved: (!route.path.starts_with("/v1/")).then(|| reserved.collect()),
        }
    }

    pub(super) async fn check(&self, mut request: Request) -> Result<Request, RequestError> {
        option_headers::check(request.headers(), &self.headers)?;
        for (name, _) in pairs(request.uri()) {
            // A route without a timeout waits for no other node.
            let is_declared = self.query.contains(&name) || name == TIMEOUT.name;
            if !is_declared && self.reserved.as_ref().is_none_or(|it| it.contains(&name)) {
                return Err(invalid("query", unsupported(name, &self.query)));
            }
        }
        if !self.has_body && self.reserved.is_none() && !request.body().is_end_stream() {
            let body: Body = std::mem::take(request.body_mut());
            let body = to_bytes(body, UNUSED_BODY_BYTES).await;
            if body.ok().is_none_or(|it| has_fields(&it)) {
                return Err(invalid("body", "this request takes no body".to_owned()));
            }
        }
        Ok(request)
    }
}
