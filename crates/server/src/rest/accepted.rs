//! Decides what happens to the query parameters, headers and bodies that a route does not declare.

use std::collections::BTreeMap;

use axum::body::{Body, HttpBody, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderMap, Method};
use meridian_service::{InSession, RequestError};
use meridian_wire::client::SESSION as GRPC_SESSION;
use meridian_wire::operations::NODE;
use serde::de::IgnoredAny;

use super::extract;
use super::parameters::{Place, SESSION, WRITE_ID, pairs};
use super::problem::invalid;
use super::route::Route;
use crate::option_headers::{self, PRECONDITIONS, unsupported};

/// The largest unused body that is searched for options.
const UNUSED_BODY_BYTES: usize = 64 << 10;

/// The parameters that a client may add to all its requests. Any other name may be a misspelling.
const COMMON: [&str; 10] = [
    "timeout",
    "consistency",
    "ttl",
    "expires",
    "cursor",
    "limit",
    "prefix",
    "values",
    "if_exists",
    "as",
];

/// What one route accepts.
pub(super) struct Accepted {
    /// The end of the path that selects the route, such as `:batch`, or nothing.
    pub(super) action: &'static str,
    query: Vec<&'static str>,
    headers: Vec<&'static str>,
    /// The undeclared parameters that it ignores; `None` for all.
    ignored: Option<&'static [&'static str]>,
    refused: Vec<&'static str>,
    has_body: bool,
}

fn names(route: &Route, of_headers: bool) -> impl Iterator<Item = &'static str> {
    let parameters = route.parameters.iter();
    parameters.filter(move |it| (it.place == Place::Header) == of_headers).map(|it| it.name)
}

fn ignored(route: &Route) -> Option<&'static [&'static str]> {
    // Browsers and monitors add parameters of their own to pages and probes.
    if route.parameters.is_empty() || route.name == "GetReadiness" {
        return None;
    }
    // Beside a route's own selectors, a `prefix` or `limit` would be expected to select too.
    let selects = route.parameters.iter().any(|it| it.place == Place::OwnQuery);
    Some(if selects && route.name != "Scan" { &[] } else { &COMMON })
}

/// The options that would give a wrong result if the route ignored them. It refuses those that it
/// does not declare. `docs/upgrading.md` lists them.
fn refused(route: &Route) -> Vec<&'static str> {
    let mut refused = match route.name {
        "Put" | "Batch" => vec!["if_exists", "meridian-context", "meridian-expires"],
        "CommitBatch" => {
            vec!["if_exists", "ttl", "expires", "meridian-context", "meridian-expires"]
        }
        "UpdateMap" | "UpdateList" => vec!["if_exists"],
        "DropTable" | "TruncateTable" => vec!["prefix"],
        "CreateTable" | "AlterTable" => vec!["ttl", "expires"],
        "ChangeMergeFunction" => vec!["as"],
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

/// The names of the fields of a JSON object or a form. A null asks for nothing.
fn field_names(body: &[u8]) -> Vec<String> {
    if let Ok(object) = serde_json::from_slice::<BTreeMap<String, Option<IgnoredAny>>>(body) {
        return object.into_iter().filter_map(|(name, value)| value.map(|_| name)).collect();
    }
    let form = String::from_utf8_lossy(body);
    form.split('&').filter_map(|pair| Some(pair.split_once('=')?.0.to_owned())).collect()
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
            ignored: ignored(route),
            refused: refused(route),
            has_body: route.body.is_some() || route.is_rpc,
        }
    }

    pub(super) async fn check(&self, mut request: Request) -> Result<Request, RequestError> {
        let is_refused = |name: &str| self.refused.contains(&name);
        if self.headers.contains(&SESSION.name) {
            gather_session(request.headers_mut())?;
        }
        option_headers::filter(request.headers_mut(), &self.headers, is_refused)?;
        let Some(ignored) = self.ignored else { return Ok(request) };
        for (name, _) in pairs(request.uri()) {
            let name = &*name;
            if !self.query.contains(&name) && (is_refused(name) || !ignored.contains(&name)) {
                return Err(invalid("query", unsupported(name, &self.query)));
            }
        }
        if !self.has_body && !request.body().is_end_stream() {
            let body: Body = std::mem::take(request.body_mut());
            let body = to_bytes(body, UNUSED_BODY_BYTES).await.unwrap_or_default();
            if let Some(name) = field_names(&body).iter().find(|it| self.is_misplaced(it)) {
                let why = format!("this request takes no body, so `{name}` would be ignored");
                return Err(invalid("body", why));
            }
        }
        Ok(request)
    }

    /// Whether a field of an unused body names an option that affects the result.
    fn is_misplaced(&self, field: &str) -> bool {
        let header = match field {
            "timeout" | "request_id" => return false,
            "write_id" => WRITE_ID.name.to_owned(),
            _ => field.replace('_', "-"),
        };
        let mut headers = self.headers.iter().map(|it| it.trim_start_matches("Meridian-"));
        self.query.contains(&field)
            || self.refused.contains(&field)
            || headers.any(|it| it.eq_ignore_ascii_case(&header))
    }
}
