//! The meaning of REST requests and responses.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::percent_decode_str;
use serde_json::Value;

use super::message::Message;
use super::{Intent, Outcome, name};
use crate::application::grants::{Row, State, Write, until};

/// The errors that only say that a key has no value, or that a condition did not hold.
const ANSWERS: [&str; 2] = ["MER-0006", "MER-0007"];

/// `None` for probes and pages.
pub(super) fn intent(request: &Message) -> Option<Intent> {
    let (method, target) = (request.header(":method"), request.header(":path"));
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let segments = Vec::from_iter(path.strip_prefix("/v1/")?.splitn(4, '/'));
    let route = *segments.first().filter(|route| **route != "routes")?;
    let is_read = ["GET", "HEAD"].contains(&method) || path.ends_with(":mget");
    let writes = match is_read {
        true => Vec::new(),
        false => writes(request, &segments, query).unwrap_or_else(|| vec![Write::default()]),
    };
    let changes_schema = !is_read && ["table", "index"].iter().any(|it| route.contains(it));
    Some(Intent { operation: name(&format!("REST {method} /v1/{route}")), writes, changes_schema })
}

pub(super) fn outcome(response: &Message, is_conditional: bool) -> Outcome {
    let (status, code) = (response.header(":status"), response.header("meridian-error"));
    if ANSWERS.contains(&code) || status == "412" {
        Outcome::Unmet
    } else if !status.starts_with(['2', '3']) {
        Outcome::error(code.as_bytes(), &format!("HTTP {status}"))
    } else {
        // Items and batches report a condition that did not hold with the status 200.
        Outcome::applied(!is_conditional || json(response).is_none_or(|it| it["applied"] != false))
    }
}

fn json(message: &Message) -> Option<Value> {
    serde_json::from_slice(message.body()?).ok()
}

/// `None` if the request may change any key.
fn writes(request: &Message, segments: &[&str], query: &str) -> Option<Vec<Write>> {
    let id = Some(request.header("idempotency-key").as_bytes());
    let row = |keyspace, table, key| {
        Row::new(&format!("{keyspace}.{table}"), &Vec::from_iter(percent_decode_str(key)))
    };
    match *segments {
        ["kv", keyspace, table, key] => {
            let is_put = request.header(":method") == "PUT";
            let value = is_put.then(|| request.body().unwrap_or(b"(a large value)"));
            let put = Write::put(row(keyspace, table, key), value, query_ttl(query));
            Some(vec![put.only_if(precondition(request), value, id)])
        }
        ["kv", keyspace, action] => {
            let (body, table) = (json(request)?, action.split(':').next()?);
            let change = |it: &Value| {
                // An item that names another table may change any key.
                let key = bytes(&it["key"]).filter(|_| it["table"].is_null())?;
                Some(Write::change(Row::new(&format!("{keyspace}.{table}"), &key)))
            };
            body["items"]
                .as_array()
                .map_or(std::slice::from_ref(&body), |it| it)
                .iter()
                .map(change)
                .collect()
        }
        ["items", keyspace, table, key] => {
            let (body, row) = (json(request)?, row(keyspace, table, key));
            Some(body["writes"].as_array()?.iter().filter_map(|it| item(&row, it, id)).collect())
        }
        ["batches"] => {
            let mut writes = Vec::new();
            for step in json(request)?["steps"].as_array()? {
                let row = Row::new(step["table"].as_str()?, &bytes(&step["key"])?);
                writes.extend(match &step["item"] {
                    Value::Null => Some(Write::change(row)),
                    write => item(&row, write, id),
                });
            }
            Some(writes)
        }
        [_, keyspace, table, key] => Some(vec![Write::change(row(keyspace, table, key))]),
        ["tables" | "keyspaces" | "conflicts", _, ..] => None,
        _ => Some(Vec::new()),
    }
}

fn precondition(request: &Message) -> Option<State> {
    match (request.header("if-match"), request.header("if-none-match")) {
        ("" | "*", "*") => Some(State::Absent),
        ("" | "*", _) => None,
        (tags, _) => Some(State::version(tags.split(',').map(|tag| tag.trim().trim_matches('"')))),
    }
}

fn query_ttl(query: &str) -> Option<Duration> {
    query.split('&').find_map(|pair| match pair.split_once('=')? {
        ("ttl", ttl) => meridian_types::duration::parse(ttl).ok(),
        ("expires", at) => at.parse().ok().map(until),
        _ => None,
    })
}

/// `None` for a write that only checks a condition.
fn item(partition: &Row, write: &Value, write_id: Option<&[u8]>) -> Option<Write> {
    let Some(sort_key) = bytes(&write["sort_key"]) else { return Some(Write::default()) };
    let (row, value) = (partition.item(&sort_key), bytes(&write["put"]));
    if value.is_none() && write["delete"] != true {
        return (write["touch"] == true).then(|| Write::change(row));
    }
    let ttl = write["ttl"].as_str().and_then(|ttl| meridian_types::duration::parse(ttl).ok());
    let ttl = ttl.or(write["ttl_ms"].as_u64().map(Duration::from_millis));
    let put = Write::put(row, value.as_deref(), ttl.or(write["expires"].as_u64().map(until)));
    let version = write["if_version"].as_str().map(|name| State::version([name]));
    let expects = version.or((write["condition"] == "absent").then_some(State::Absent));
    Some(put.only_if(expects, value.as_deref(), write_id))
}

/// A key or value, which is a string or `{"base64": "..."}`.
fn bytes(value: &Value) -> Option<Vec<u8>> {
    match value.as_str() {
        Some(text) => Some(text.into()),
        None => STANDARD.decode(value["base64"].as_str()?).ok(),
    }
}
