//! The meaning of REST requests and responses.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::percent_decode_str;
use serde_json::Value;

use super::message::Message;
use super::rest_notes::Update;
use super::{Answer, Intent, Outcome, Scope, name};
use crate::application::grants::{Row, State, Ttl, Write, until};
use crate::application::journal::{Effect, Emptied, Note, Removal};

/// The errors that only say that a key has no value, or that a condition did not hold.
const ANSWERS: [&str; 2] = ["MER-0006", "MER-0007"];

/// Stands for a body that was too long to keep.
const LARGE: &[u8] = b"(a large value)";

/// `None` for probes and pages.
pub(super) fn intent(request: &Message) -> Option<Intent> {
    let (method, target) = (request.header(":method"), request.header(":path"));
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let segments = Vec::from_iter(path.strip_prefix("/v1/")?.splitn(4, '/'));
    let route = *segments.first().filter(|route| **route != "routes")?;
    let is_read = ["GET", "HEAD"].contains(&method) || path.ends_with(":mget");
    let (mut intent, level) = (Intent::default(), parameter(query, "consistency"));
    if is_read {
        intent.reads = reads(request, &segments).unwrap_or_default();
        intent.scope = if route == "kv" { Scope::Whole } else { Scope::Part };
    } else {
        let writes = writes(request, &segments, query, &mut intent.notes);
        intent.writes = writes.unwrap_or_else(|| vec![Write::unread()]);
    }
    intent.answer = match route {
        _ if is_read => Answer::Json,
        "items" | "batches" => Answer::Applied,
        _ if path.ends_with(":batch") => Answer::Results,
        _ => Answer::Nothing,
    };
    Some(Intent {
        operation: name(&format!("REST {method} /v1/{route}")),
        level: level.and_then(|it| it.parse().ok()),
        changes_schema: !is_read && ["table", "index"].iter().any(|it| route.contains(it)),
        truncates: emptied(method, &segments),
        ..intent
    })
}

fn emptied(method: &str, segments: &[&str]) -> Option<Emptied> {
    let ["tables", table] = segments else { return None };
    let table = percent_decode_str(table).decode_utf8_lossy();
    let name = match method {
        "POST" => table.strip_suffix(":truncate")?,
        "DELETE" => &table,
        _ => return None,
    };
    Some(Emptied::Table(name.to_owned()))
}

pub(super) fn outcome(response: &Message, answer: Answer) -> Outcome {
    let (status, code) = (response.header(":status"), response.header("meridian-error"));
    let has_error = |body: &[u8]| body.windows(4).any(|it| it == b"MER-");
    if answer == Answer::Json && code == ANSWERS[0] {
        return Outcome::Found(vec![false]);
    } else if ANSWERS.contains(&code) || status == "412" || status == "409" && code.is_empty() {
        return Outcome::Unmet;
    } else if !status.starts_with(['2', '3']) {
        return Outcome::error(code.as_bytes(), &format!("HTTP {status}"));
    }
    match answer {
        // The previous release reports a failed condition of items and batches with the status 200.
        Answer::Applied => Outcome::applied(json(response).is_none_or(|it| it["applied"] != false)),
        Answer::Results if response.body().is_none_or(has_error) => Outcome::Partial,
        Answer::Json => found(response).map_or(Outcome::Done, Outcome::Found),
        _ => Outcome::Done,
    }
}

/// Whether each key of a read had a value. `None` for a body that is the value itself.
fn found(response: &Message) -> Option<Vec<bool>> {
    let is_json = response.header("content-type").starts_with("application/json");
    let body = is_json.then(|| json(response))??;
    let has_value = |it: &Value| {
        let lists = ["values", "items", "members", "fields", "scores", "versions"];
        !lists.iter().any(|name| it[name].as_array().is_some_and(Vec::is_empty))
    };
    Some(match body["results"].as_array() {
        Some(results) => results.iter().map(|it| has_value(&it["ok"])).collect(),
        None => vec![has_value(&body)],
    })
}

fn json(message: &Message) -> Option<Value> {
    serde_json::from_slice(message.body()?).ok()
}

fn row(keyspace: &str, table: &str, key: &str) -> Row {
    Row::new(&format!("{keyspace}.{table}"), &Vec::from_iter(percent_decode_str(key)))
}

fn reads(request: &Message, segments: &[&str]) -> Option<Vec<Row>> {
    match *segments {
        ["indexes", keyspace, table, _] => Some(vec![row(keyspace, table, "")]),
        [_, keyspace, table, key] => Some(vec![row(keyspace, table, key)]),
        [_, keyspace, action] => {
            let table = row(keyspace, action.split(':').next()?, "");
            let key = |it: &Value| Some(Row::new(&table.table, &bytes(it)?));
            let keys =
                json(request).and_then(|it| it["keys"].as_array()?.iter().map(key).collect());
            Some(keys.unwrap_or_else(|| vec![table]))
        }
        _ => None,
    }
}

/// `None` if the request cannot be decoded, or is not modelled.
fn writes(
    request: &Message,
    segments: &[&str],
    query: &str,
    notes: &mut Vec<Note>,
) -> Option<Vec<Write>> {
    let id = Some(request.header("idempotency-key").as_bytes());
    match *segments {
        ["kv", keyspace, table, key] => {
            Some(vec![put(request, row(keyspace, table, key), query, id, notes)])
        }
        ["kv", keyspace, action] => {
            let (body, (table, verb)) = (json(request)?, action.split_once(':')?);
            let write = |it: &Value| {
                let table = it["table"].as_str().unwrap_or(table);
                let (keyspace, table) = table.split_once('.').unwrap_or((keyspace, table));
                let row = Row::new(&format!("{keyspace}.{table}"), &bytes(&it["key"])?);
                let ttl = Some(body_ttl(it)).filter(|it| *it != Ttl::OfTable);
                let ttl = ttl.unwrap_or(query_ttl(query));
                Some(match verb {
                    "touch" => Write::touch(row, ttl.given()),
                    _ => Write::put(row, bytes(&it["value"]).as_deref(), ttl),
                })
            };
            let items = body["items"].as_array().map_or(std::slice::from_ref(&body), |it| it);
            items.iter().map(write).collect()
        }
        ["items", keyspace, table, key] => {
            let (body, row) = (json(request)?, row(keyspace, table, key));
            let writes = body["writes"].as_array()?.iter();
            Some(writes.filter_map(|it| item(&row, it, id, notes)).collect())
        }
        ["batches"] => {
            let mut writes = Vec::new();
            for step in json(request)?["steps"].as_array()? {
                let row = Row::new(step["table"].as_str()?, &bytes(&step["key"])?);
                writes.extend(match &step["item"] {
                    Value::Null if !step["add"].is_null() => {
                        Some(Write::bounded(row, &step["add"], id))
                    }
                    Value::Null => {
                        let put = Write::put(row, bytes(&step["put"]).as_deref(), body_ttl(step));
                        Some(put.only_if(None, None, id))
                    }
                    write => item(&row, write, id, notes),
                });
            }
            Some(writes)
        }
        ["dev", "nodes", _, _] | ["import-rows"] | ["conflicts", "resolve"] => None,
        [kind, keyspace, table, key] => {
            let (row, body) = (row(keyspace, table, key), json(request));
            let field = parameter(query, "field").map(|it| Vec::from_iter(percent_decode_str(it)));
            let update = Update { kind, row: &row, field: field.as_deref() };
            let unknown = || vec![(Some(row.clone()), Effect::Unknown)];
            notes.extend(body.and_then(|it| update.notes(&it)).unwrap_or_else(unknown));
            let expiry = query_ttl(query).given();
            notes.extend(expiry.map(|it| (Some(row.clone()), Effect::expire(Some(it)))));
            let touch =
                expiry.map(|it| Write { effect: None, ..Write::touch(row.clone(), Some(it)) });
            Some([Write::change(row).only_if(None, None, id)].into_iter().chain(touch).collect())
        }
        ["tables" | "keyspaces", _, ..] => Some(vec![Write::default()]),
        // The remaining routes name no key, and administer the cluster.
        _ => Some(Vec::new()),
    }
}

/// A put or delete of one key.
fn put(
    request: &Message,
    row: Row,
    query: &str,
    id: Option<&[u8]>,
    notes: &mut Vec<Note>,
) -> Write {
    let (is_put, ttl) = (request.header(":method") == "PUT", query_ttl(query));
    let value = is_put.then(|| request.body().unwrap_or(LARGE));
    let mut put = Write::put(row, value, ttl);
    if is_put && request.body().is_none() {
        put.effect = Some(Effect::rewrite(LARGE, ttl.given()));
    }
    let (expects, [matches, differs]) =
        (precondition(request), ["if-match", "if-none-match"].map(|it| request.header(it)));
    if !matches.is_empty() {
        put.require_value();
    }
    if expects.is_none() && (!differs.is_empty() || !is_put && !matches.is_empty()) {
        notes.push((put.row.clone(), Effect::Decide));
    }
    let mut put = put.only_if(expects, value, id);
    put.list_versions(tags(request));
    put
}

fn precondition(request: &Message) -> Option<State> {
    match (request.header("if-match"), request.header("if-none-match")) {
        ("" | "*", "*") => Some(State::Absent),
        ("" | "*", _) => None,
        _ => Some(State::version(tags(request))),
    }
}

/// The entity tags of all `If-Match` headers.
fn tags(request: &Message) -> impl Iterator<Item = &str> {
    let lines = request.headers.iter().filter(|(name, _)| name == "if-match");
    let tags = lines.flat_map(|(_, line)| line.split(',')).map(|it| it.trim().trim_matches('"'));
    tags.filter(|tag| !["", "*"].contains(tag))
}

fn parameter<'a>(query: &'a str, name: &str) -> Option<&'a str> {
    query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

fn named_ttl(text: &str) -> Option<Ttl> {
    match text {
        "never" => Some(Ttl::NEVER),
        "keep" => Some(Ttl::Keep),
        _ => meridian_types::duration::parse(text).ok().map(Ttl::After),
    }
}

fn query_ttl(query: &str) -> Ttl {
    let expires = parameter(query, "expires").and_then(|it| it.parse().ok()).map(until);
    parameter(query, "ttl").and_then(named_ttl).unwrap_or(Ttl::of_put(expires))
}

fn body_ttl(write: &Value) -> Ttl {
    let ttl = write["ttl_ms"].as_u64().map(Duration::from_millis);
    let ttl = Ttl::of_put(ttl.or(write["expires"].as_u64().map(until)));
    write["ttl"].as_str().and_then(named_ttl).unwrap_or(ttl)
}

/// `None` for a write that only checks a condition.
fn item(
    partition: &Row,
    write: &Value,
    write_id: Option<&[u8]>,
    notes: &mut Vec<Note>,
) -> Option<Write> {
    let Some(sort_key) = bytes(&write["sort_key"]) else {
        notes.push((Some(partition.clone()), Effect::Remove(Removal::Partial)));
        return Some(Write::default());
    };
    let (row, value) = (partition.item(&sort_key), bytes(&write["put"]));
    let version = write["if_version"].as_str().map(|name| State::version([name]));
    let expects = version.or((write["condition"] == "absent").then_some(State::Absent));
    let is_write = value.is_some() || write["delete"] == true;
    let takes = write["delete"] == true && write["condition"] == "present";
    if takes || !is_write && expects.is_some() {
        notes.push((Some(row.clone()), Effect::Decide));
    }
    if !is_write {
        return (write["touch"] == true).then(|| Write::touch(row, body_ttl(write).given()));
    }
    let put = Write::put(row, value.as_deref(), body_ttl(write));
    Some(put.only_if(expects, value.as_deref(), write_id))
}

/// A key or value, which is a string or `{"base64": "..."}`.
pub(super) fn bytes(value: &Value) -> Option<Vec<u8>> {
    match value.as_str() {
        Some(text) => Some(text.into()),
        None => STANDARD.decode(value["base64"].as_str()?).ok(),
    }
}
