//! The request headers, and gRPC metadata, that change what a request does.
//!
//! HTTP lets a server ignore unknown headers. A client that sends one of these relies on it, so a
//! route or method that does not obey it refuses the request.

use axum::http::HeaderMap;
use meridian_service::RequestError;
use meridian_wire::client::{REQUEST_ID, SESSION};

/// The options besides `meridian-*`.
const STANDARD: [&str; 6] = [
    "content-range",
    "idempotency-key",
    "if-match",
    "if-none-match",
    "if-unmodified-since",
    "last-event-id",
];

/// The options whose lines form a list.
const REPEATABLE: [&str; 4] = ["if-match", "if-none-match", "meridian-session", SESSION];

/// Whether a header is an option. The name must be in lower case.
pub(crate) fn is_option(name: &str) -> bool {
    name.starts_with("meridian-") || STANDARD.contains(&name)
}

/// Refuses options that are not `supported`, and conflicting values. Any request may have an ID.
pub(crate) fn check(headers: &HeaderMap, supported: &[&str]) -> Result<(), RequestError> {
    for (name, value) in headers.iter().filter(|(name, _)| is_option(name.as_str())) {
        let why = if name != REQUEST_ID && !supported.iter().any(|it| name == it) {
            unsupported(name.as_str(), supported)
        } else if !REPEATABLE.contains(&name.as_str()) && headers.get(name) != Some(value) {
            format!("`{name}` is given more than once")
        } else {
            continue;
        };
        return Err(RequestError::InvalidArgument { what: "headers", why });
    }
    Ok(())
}

/// The reason for refusing an option.
pub(crate) fn unsupported(name: &str, supported: &[&str]) -> String {
    let others = if supported.is_empty() { "none".to_owned() } else { supported.join(", ") };
    format!("this request does not support `{name}`; it takes {others}")
}
