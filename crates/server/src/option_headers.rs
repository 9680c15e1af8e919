//! The request headers, and gRPC metadata, that change what a request does.
//!
//! Middleware adds the same headers to every request, so a route or method ignores those that it
//! has no use for. It refuses one only if ignoring it would give a wrong result.

use axum::http::HeaderMap;
use meridian_service::RequestError;
use meridian_wire::operations::NODE;

/// The options besides `meridian-*`.
const STANDARD: [&str; 6] = [
    "content-range",
    "idempotency-key",
    "if-match",
    "if-none-match",
    "if-unmodified-since",
    "last-event-id",
];

/// A write must check these or fail.
pub(crate) const PRECONDITIONS: [&str; 3] = ["if-match", "if-none-match", "if-unmodified-since"];

/// The options whose first value cannot stand for the others.
const SINGLE: [&str; 3] = ["last-event-id", "meridian-context", NODE];

/// Whether a header is an option. The name must be in lower case.
pub(crate) fn is_option(name: &str) -> bool {
    name.starts_with("meridian-") || STANDARD.contains(&name)
}

/// Fails on a refused option or on conflicting values. Removes the other options that are not
/// `supported`, so that shared code does not act on them.
pub(crate) fn filter(
    headers: &mut HeaderMap,
    supported: &[&str],
    is_refused: impl Fn(&str) -> bool,
) -> Result<(), RequestError> {
    let invalid = |why| Err(RequestError::InvalidArgument { what: "headers", why });
    let mut ignored = Vec::new();
    for (name, value) in headers.iter().filter(|(name, _)| is_option(name.as_str())) {
        if supported.iter().any(|it| name == it) {
            if SINGLE.contains(&name.as_str()) && headers.get(name) != Some(value) {
                return invalid(format!("`{name}` is given more than once"));
            }
        } else if is_refused(name.as_str()) {
            return invalid(unsupported(name.as_str(), supported));
        } else {
            ignored.push(name.clone());
        }
    }
    for name in ignored {
        headers.remove(name);
    }
    Ok(())
}

/// The reason for refusing an option.
pub(crate) fn unsupported(name: &str, supported: &[&str]) -> String {
    let others = if supported.is_empty() { "none".to_owned() } else { supported.join(", ") };
    format!("this request does not support `{name}`; it takes {others}")
}
