//! Decides what happens to the query parameters, headers and bodies that a route does not declare.

use axum::body::{Body, HttpBody, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderMap, Method};
use meridian_service::{InSession, RequestError};
use meridian_wire::client::SESSION as GRPC_SESSION;
use meridian_wire::operations::NODE;

use super::extract;
use super::parameters::{CONSISTENCY, Place, SESSION, TIMEOUT, pairs};
use super::problem::invalid;
use super::route::Route;
use crate::option_headers::{self, PRECONDITIONS, unsupported};

/// The largest body that can count as empty.
const EMPTY_BODY_BYTES: usize = 64;

/// The parameters that a client may add to all its requests.
const COMMON: [&str; 2] = [TIMEOUT.name, CONSISTENCY.name];

/// What one route accepts.
pub(super) struct Accepted {
    /// The end of the path that selects the route, such as `:batch`, or nothing.
    pub(super) action: &'static str,
    query: Vec<&'static str>,
    headers: Vec<&'static str>,
    /// Browsers and monitors add parameters of their own to pages and probes.
    is_page: bool,
    refused_headers: Vec<&'static str>,
    has_body: bool,
}

fn names(route: &Route, of_headers: bool) -> impl Iterator<Item = &'static str> {
    let parameters = route.parameters.iter();
    parameters.filter(move |it| (it.place == Place::Header) == of_headers).map(|it| it.name)
}

/// The headers that would give a wrong result if the route ignored them. It refuses those that it
/// does not declare. `docs/reference/api.md` lists them.
fn refused_headers(route: &Route) -> Vec<&'static str> {
    let mut refused = match route.name {
        "Put" | "Batch" | "CommitBatch" => vec!["meridian-context", "meridian-expires"],
        "GetMetrics" | "GetHealth" | "GetLiveness" | "GetReadiness" | "GetLayout"
        | "ChangeLayout" => vec![NODE],
        _ => Vec::new(),
    };
    if route.method == Method::PUT {
        refused.push("content-range");
    }
    if route.method != Method::GET && !route.is_rpc && !matches!(route.name, "MultiGet" | "Verify")
    {
        refused.extend(PRECONDITIONS);
    }
    if names(route, true).any(|it| it == SESSION.name) {
        refused.push(GRPC_SESSION);
    }
    refused
}

/// Replaces `Meridian-Session: parts=N` with the values of the numbered headers. A proxy limits the
/// length of a header, and `fetch` joins those of one name.
fn gather_session(headers: &mut HeaderMap) -> Result<(), RequestError> {
    let announced = headers.get(&extract::SESSION).and_then(|it| it.to_str().ok());
    let Some(count) = announced.and_then(|it| it.strip_prefix("parts=")) else { return Ok(()) };
    let most = InSession::MAX_TOKENS;
    let count = count.parse::<usize>().ok().filter(|it| (1..=most).contains(it));
    let count = count.ok_or_else(|| invalid("session", format!("`parts` must be 1 to {most}")))?;
    if headers.get_all(&extract::SESSION).iter().count() > 1 {
        return Err(invalid("session", "`parts` must be the only value".to_owned()));
    }
    headers.remove(&extract::SESSION);
    for part in 1..=count {
        let name = format!("{}-{part}", extract::SESSION);
        let values = Vec::from_iter(headers.get_all(&name).iter().cloned());
        if values.is_empty() {
            return Err(invalid("session", format!("the header `{name}` is missing")));
        }
        for value in values {
            headers.append(extract::SESSION, value);
        }
    }
    Ok(())
}

impl Accepted {
    pub(super) fn new(route: &Route) -> Self {
        Self {
            action: &route.path[route.pattern().len()..],
            query: names(route, false).collect(),
            headers: names(route, true).collect(),
            is_page: route.parameters.is_empty() || route.name == "GetReadiness",
            refused_headers: refused_headers(route),
            has_body: route.body.is_some() || route.is_rpc,
        }
    }

    pub(super) async fn check(&self, mut request: Request) -> Result<Request, RequestError> {
        let is_refused = |name: &str| self.refused_headers.contains(&name);
        if self.headers.contains(&SESSION.name) {
            gather_session(request.headers_mut())?;
        }
        option_headers::filter(request.headers_mut(), &self.headers, is_refused)?;
        if self.is_page {
            return Ok(request);
        }
        for (name, _) in pairs(request.uri()) {
            if !self.query.contains(&&*name) && !COMMON.contains(&&*name) {
                return Err(invalid("query", unsupported(&name, &self.query)));
            }
        }
        if !self.has_body && !request.body().is_end_stream() {
            let body: Body = std::mem::take(request.body_mut());
            // Generated clients send an empty object where they have nothing to send.
            let body = to_bytes(body, EMPTY_BODY_BYTES).await;
            if !body.is_ok_and(|body| matches!(body.trim_ascii(), b"" | b"{}")) {
                let why = "this request takes no body; send options in the query or as headers";
                return Err(invalid("body", why.to_owned()));
            }
        }
        Ok(request)
    }
}
