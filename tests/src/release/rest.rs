//! REST requests with JSON replies.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::Node;
use crate::sockets::http;

/// Sends a request (see [`http`]) and parses the reply. An empty reply is `null`.
///
/// # Errors
/// The request fails, other than by a false condition or a refused decrement.
pub fn rest(node: &Node, request: &str, body: &str) -> Result<Value> {
    let (status, _, reply) =
        http(&node.rest, &format!("{request}\r\nAccept: application/json"), body)?;
    let is_refusal = status == 409 && reply.starts_with(r#"{"applied":false"#);
    ensure!(
        (200..300).contains(&status) || is_refusal,
        "{request} at {}: {status} {reply}",
        node.name
    );
    Ok(if reply.is_empty() { Value::Null } else { serde_json::from_str(&reply)? })
}

/// Sends a GET and returns the key's values, sorted and separated by spaces.
///
/// # Errors
/// The request fails.
pub fn values(node: &Node, request: &str) -> Result<String> {
    Ok(sorted_values(&rest(node, request, "")?)?.join(" "))
}

pub(super) fn sorted_values(reply: &Value) -> Result<Vec<&str>> {
    let values = reply["values"].as_array().context("the reply has no values")?.iter();
    let values = values.map(|value| value["value"].as_str().context("a value is not text"));
    let mut values = values.collect::<Result<Vec<_>>>()?;
    values.sort_unstable();
    Ok(values)
}

/// The value of an integer series in `/metrics`, such as `meridian_hints{fate="found"}`.
#[must_use]
pub fn metric(node: &Node, series: &str) -> Option<u64> {
    let (_, _, page) = http(&node.rest, "GET /metrics", "").ok()?;
    page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}
