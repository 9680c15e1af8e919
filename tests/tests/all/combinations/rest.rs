//! Operations as HTTP requests, on one persistent connection.
#![allow(clippy::disallowed_methods, reason = "idle connections expire in real time")]

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::operation::Collection::*;
use super::operation::*;

const NO_VALUE: &str = "MER-0006";
const CONDITION_FAILED: &str = "MER-0007";

/// A node closes an idle connection after ten seconds.
const REUSE_WITHIN: Duration = Duration::from_secs(2);

pub(super) struct Rest {
    address: String,
    /// The last request's connection and start.
    idle: Option<(BufReader<TcpStream>, Instant)>,
    session: Option<String>,
    context: String,
    etags: String,
}

impl Rest {
    pub(super) fn new(address: &str, session: bool) -> Self {
        let (address, session) = (address.to_owned(), session.then(|| "new".to_owned()));
        Self { address, idle: None, session, context: String::new(), etags: String::new() }
    }

    fn connection(&mut self) -> BufReader<TcpStream> {
        if let Some((connection, _)) = self.idle.take().filter(|it| it.1.elapsed() < REUSE_WITHIN) {
            return connection;
        }
        let stream = TcpStream::connect(&self.address).unwrap();
        stream.set_read_timeout(Some(meridian_tests::PATIENCE)).unwrap();
        BufReader::new(stream)
    }

    /// Reads the whole first key, whatever its type.
    pub(super) fn contents(&mut self, call: Call<'_>) -> Reply {
        let found = self.get(&key_url("kv", call))?;
        let kind = match found["type"].as_str() {
            None => return values(&found).map(Answer::Values),
            Some("set") => Set,
            Some("map") => Map,
            Some("sorted_set") => SortedSet,
            Some("list") => List,
            Some("stream") => Stream,
            Some("bounded") => Bounded,
            Some(_) => return Err(Failure::malformed(found)),
        };
        Ok(Answer::Collection(kind, elements(&found)?, found["expires"].as_u64().map(hours_until)))
    }

    /// Returns the response's head and body.
    fn send(&mut self, line: &str, headers: &[String], body: &str) -> Reply<(String, String)> {
        let mut request = format!("{line} HTTP/1.1\r\nHost: localhost\r\n");
        let session = self.session.as_ref().map(|token| format!("Meridian-Session: {token}"));
        request.extend(headers.iter().chain(&session).flat_map(|header| [header, "\r\n"]));
        request += &format!("Content-Length: {}\r\n\r\n{body}", body.len());
        let (mut connection, started) = (self.connection(), Instant::now());
        connection.get_mut().write_all(request.as_bytes()).unwrap();
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert!(connection.read_line(&mut head).unwrap() > 0, "no response to {line}");
        }
        let mut body = vec![0; header(&head, "content-length").map_or(0, |it| it.parse().unwrap())];
        connection.read_exact(&mut body).unwrap();
        self.idle = Some((connection, started));
        let body = String::from_utf8(body).unwrap();
        if header(&head, "meridian-error").is_some() {
            return Err(failure(&parse(&body)?));
        }
        if let Some(session) = &mut self.session {
            let token = header(&head, "meridian-session");
            *session = token.ok_or_else(|| Failure::malformed("no session token"))?.to_owned();
        }
        Ok((head, body))
    }

    fn get(&mut self, url: &str) -> Reply<Value> {
        parse(&self.send(&format!("GET {url}"), &["Accept: application/json".to_owned()], "")?.1)
    }

    fn post(&mut self, url: &str, headers: &[String], body: &Value) -> Reply<Value> {
        parse(&self.send(&format!("POST {url}"), headers, &body.to_string())?.1)
    }

    fn write(&mut self, method: &str, body: &str, op: Op, call: Call<'_>) -> Reply {
        let mut headers = write_id(call);
        headers.extend(match op.condition() {
            If::Always => None,
            If::Absent => Some("If-None-Match: *".to_owned()),
            If::Present => Some("If-Match: *".to_owned()),
            If::Version => Some(format!("If-Match: {}", self.etags)),
            If::Context => Some(format!("Meridian-Context: {}", self.context)),
        });
        let line = format!("{method} {}{}", key_url("kv", call), ttl_query(op.ttl()));
        match self.send(&line, &headers, body) {
            Err(failure) if failure.code == CONDITION_FAILED => Ok(Answer::Applied(false)),
            other => other.map(|_| DONE),
        }
    }

    fn batch(&mut self, values: [Option<u64>; 2], op: Op, call: Call<'_>) -> Reply {
        let items = [0, 1].map(|at| {
            json!({
                "key": call.keys[at],
                "value": values[at].map(|value| call.value(value)),
                "expires": values[at].and(op.ttl().deadline()),
                "write_id": call.write_ids.map(|ids| ids[at].to_string()),
            })
        });
        let body = json!({"items": items, "atomic": matches!(op, Op::AtomicBatch(..))});
        let done = self.post(&url("kv", ":batch", call), &[], &body)?;
        let applied = each(&done["results"], |it| Ok(ok(it)?["applied"] == true))?;
        Ok(Answer::Applied(applied == [true; 2]))
    }

    /// Joins the arrays with this name of all pages.
    fn pages(&mut self, url: &str, name: &str) -> Reply<Value> {
        let (mut cursor, mut all) = (String::new(), Vec::new());
        loop {
            let page = self.get(&format!("{url}{cursor}"))?;
            all.extend(each(&page[name], |it| Ok(it.clone()))?);
            let Some(next) = page["next"].as_str() else { return Ok(all.into()) };
            cursor = format!("&cursor={next}");
        }
    }

    fn scan(&mut self, call: Call<'_>) -> Reply {
        let rows = self.pages(&url("kv", "", call), "rows")?;
        each(&rows, |row| scalar(&row["key"])).map(sorted).map(Answer::Numbers)
    }

    fn query(&mut self, index: &str, bounds: [u64; 2], call: Call<'_>) -> Reply {
        let [low, high] = bounds.map(|it| escaped(&call.term(it)));
        let url = url("indexes", &format!("/{index}"), call);
        let matches = self.pages(&format!("{url}&gte={low}&lte={high}&limit=1"), "matches")?;
        let is_item = |it: &Value| Ok(it["sort_key"].is_string() && it["key"] == call.keys[0]);
        match each(&matches, is_item)?.contains(&false) {
            true => found(&matches, "key", call.keys),
            false => found(&matches, "sort_key", SORT_KEYS),
        }
    }

    /// Null if the item is absent.
    fn item(&mut self, index: usize, call: Call<'_>) -> Reply<Value> {
        let url = format!("{}&equals={}", key_url("items", call), SORT_KEYS[index]);
        Ok(self.pages(&url, "items")?[0].clone())
    }

    pub(super) fn item_values(&mut self, index: usize, call: Call<'_>) -> Reply {
        let item = self.item(index, call)?;
        Ok(Answer::Values(if item.is_null() { Vec::new() } else { values(&item)? }))
    }

    fn read_items(&mut self, op: Op, call: Call<'_>) -> Reply {
        match op {
            Op::Get => return self.item_values(0, call),
            Op::GetContext => self.context = text(&self.item(0, call)?["context"])?.to_owned(),
            Op::GetVersion => self.etags = text(&self.item(0, call)?["version"])?.to_owned(),
            Op::CountItems => {
                let page = self.get(&(key_url("items", call) + "&count=true"))?;
                return Ok(Answer::Numbers(vec![scalar(&page["count"])?]));
            }
            _ => {
                let only = if op == Op::GetItems { "&sort_key=missing&sort_key=1" } else { "" };
                let items = self.pages(&(key_url("items", call) + "&limit=1" + only), "items")?;
                return found(&items, "sort_key", SORT_KEYS);
            }
        }
        Ok(DONE)
    }

    fn item_write(&self, index: usize, value: Option<u64>, op: Op, call: Call<'_>) -> Value {
        let mut write = action(value, op.ttl(), call);
        write["sort_key"] = json!(SORT_KEYS[index]);
        match op.condition() {
            If::Always => {}
            If::Absent => write["condition"] = json!("absent"),
            If::Present => write["condition"] = json!("present"),
            If::Version => write["if_version"] = json!(self.etags),
            If::Context => write["context"] = json!(self.context),
        }
        write
    }

    fn items(&mut self, op: Op, call: Call<'_>) -> Reply {
        let writes = match op {
            Op::Put(value, ..) => vec![self.item_write(0, Some(value), op, call)],
            Op::Delete(_) => vec![self.item_write(0, None, op, call)],
            Op::AtomicBatch(values, _) => {
                [0, 1].map(|at| self.item_write(at, values[at], op, call)).into()
            }
            Op::Touch(ttl) => {
                vec![json!({"sort_key": SORT_KEYS[0], "touch": true, "expires": ttl.deadline()})]
            }
            Op::DeleteRange(start) => vec![json!({"delete_range": {"start": SORT_KEYS[start]}})],
            _ => return self.read_items(op, call),
        };
        let done =
            self.post(&key_url("items", call), &write_id(call), &json!({"writes": writes}))?;
        Ok(Answer::Applied(done["applied"] == true))
    }

    fn commit(&mut self, op: Op, call: Call<'_>) -> Reply {
        let step = |key: usize, mut step: Value| {
            (step["table"], step["key"]) = (call.table.into(), call.keys[key].into());
            step
        };
        let plain = |key, value| step(key, action(value, op.ttl(), call));
        let steps = match op {
            Op::Commit(values, ..) => [0, 1].map(|at| plain(at, values[at])),
            Op::Order(amount, value) => [step(0, json!({"add": amount})), plain(1, Some(value))],
            Op::Item(&Op::Commit(values, ttl, _)) => [(0, op), (1, Op::AtomicBatch(values, ttl))]
                .map(|(at, op)| {
                    step(0, json!({"item": self.item_write(at, values[at], op, call)}))
                }),
            _ => unreachable!("{op:?} is no batch"),
        };
        let url = format!("/v1/batches?consistency={}", call.level.name());
        let done = self.post(&url, &write_id(call), &json!({"steps": steps}))?;
        Ok(Answer::Applied(done["applied"] == true))
    }

    fn add_bounded(&mut self, amount: i64, call: Call<'_>) -> Reply {
        let url = key_url(route(Bounded), call);
        let done = self.post(&url, &write_id(call), &json!({"amount": amount}))?;
        match (done["applied"] == true, done["refusal"].as_str()) {
            (true, None) => Ok(Answer::Numbers(vec![scalar(&done["value"])?])),
            (false, Some("sold_out")) => Ok(Answer::Applied(false)),
            _ => Err(Failure::malformed(&done)),
        }
    }

    fn typed(&mut self, op: Op, call: Call<'_>) -> Reply<Vec<u64>> {
        let route = match op {
            Op::Add(kind, ..) | Op::Remove(kind, _) | Op::Pop(kind) => route(kind),
            Op::Elements(kind) | Op::Count(kind) => route(kind),
            Op::Move => route(List),
            _ => "counters",
        };
        let url = key_url(route, call) + &ttl_query(op.ttl());
        let (body, result) = match op {
            Op::Elements(Stream) => return entries(&self.pages(&(url + "&limit=1"), "entries")?),
            Op::Elements(Bounded) => {
                let counter = self.get(&url)?;
                let value = scalar(&counter["value"])?;
                return Ok(Vec::from_iter((counter["exists"] == true).then_some(value)));
            }
            Op::Elements(_) => return elements(&self.get(&url)?),
            Op::Count(List) => return Ok(vec![scalar(&self.get(&url)?["length"])?]),
            Op::Count(_) => return Ok(vec![scalar(&self.get(&(url + "&count=true"))?["count"])?]),
            Op::Increment(_) => (json!({"increment": 1}), "value"),
            Op::Add(Set, n, _) => (json!({"add": [n.to_string()]}), "added"),
            Op::Add(Map, n, _) => (json!({"set": {n.to_string(): n.to_string()}}), "added"),
            Op::Add(SortedSet, n, _) => (json!({"add": {n.to_string(): n}}), "added"),
            Op::Add(List, n, _) => (json!({"push": {"values": [n.to_string()]}}), "length"),
            Op::Remove(List, n) => (json!({"remove": {"value": n.to_string()}}), "changed"),
            Op::Remove(_, n) => (json!({"remove": [n.to_string()]}), "removed"),
            Op::Pop(Set) => (json!({"pop": 1}), "popped"),
            Op::Pop(SortedSet) => (json!({"pop": {"lowest": 1}}), "popped"),
            Op::Pop(List) => (json!({"pop": {}}), "values"),
            Op::Move => (json!({"move": {"destination": call.keys[1]}}), "values"),
            _ => unreachable!("REST has no {op:?}"),
        };
        match &self.post(&url, &write_id(call), &body)?[result] {
            collection @ Value::Object(_) => elements(collection),
            values @ Value::Array(_) => each(values, scalar),
            value => Ok(vec![scalar(value)?]),
        }
    }
}

impl Client for Rest {
    fn run(&mut self, op: Op, call: Call<'_>) -> Reply {
        match op {
            Op::Get => match self.send(&format!("GET {}", key_url("kv", call)), &[], "") {
                Err(failure) if failure.code == NO_VALUE => Ok(Answer::Values(Vec::new())),
                Err(failure) => Err(failure),
                Ok((head, _)) if head.starts_with("HTTP/1.1 300") => self.contents(call),
                Ok((head, body)) => {
                    let deadline = header(&head, "meridian-expires").map(number).transpose()?;
                    Ok(Answer::Values(vec![(number(body)?, deadline.map(hours_until))]))
                }
            },
            Op::GetContext => {
                let found = self.get(&key_url("kv", call))?;
                self.context = found["context"].as_str().unwrap_or_default().to_owned();
                Ok(DONE)
            }
            Op::GetVersion => {
                // The ETags of siblings are in the parts of the body.
                let (head, body) = self.send(&format!("GET {}", key_url("kv", call)), &[], "")?;
                let etags = head.lines().chain(body.lines()).filter_map(|it| header(it, "etag"));
                self.etags = Vec::from_iter(etags).join(", ");
                Ok(DONE)
            }
            Op::MultiGet => {
                let found =
                    self.post(&url("kv", ":mget", call), &[], &json!({"keys": call.keys}))?;
                each(&found["results"], |it| Ok(values(ok(it)?)?.iter().map(|it| it.0).collect()))
                    .map(Answer::Rows)
            }
            Op::Scan => self.scan(call),
            Op::Put(value, ..) => self.write("PUT", &call.value(value), op, call),
            Op::Delete(_) => self.write("DELETE", "", op, call),
            Op::Touch(ttl) => {
                let body = json!({"key": call.keys[0], "expires": ttl.deadline()});
                let done = self.post(&url("kv", ":touch", call), &[], &body)?;
                Ok(Answer::Applied(done["changed"] == true))
            }
            Op::Batch(values, _) | Op::AtomicBatch(values, _) => self.batch(values, op, call),
            Op::Query(index, low, high) | Op::Item(&Op::Query(index, low, high)) => {
                self.query(index, [low, high], call)
            }
            Op::Commit(..) | Op::Item(Op::Commit(..)) | Op::Order(..) => self.commit(op, call),
            _ if op.is_on_items() => self.items(op.inner(), call),
            Op::AddBounded(amount) => self.add_bounded(amount, call),
            _ => self.typed(op, call).map(Answer::Numbers),
        }
    }
}

/// The put or delete of an item, or of a key in a batch.
fn action(value: Option<u64>, ttl: Ttl, call: Call<'_>) -> Value {
    match (value.map(|it| call.value(it)), ttl) {
        (None, _) => json!({"delete": true}),
        (value, Ttl::Keep) => json!({"put": value, "ttl": "keep"}),
        (value, Ttl::Hours(hours)) => json!({"put": value, "ttl_ms": hours * HOUR_MS}),
        (value, ttl) => json!({"put": value, "expires": ttl.deadline()}),
    }
}

fn route(kind: Collection) -> &'static str {
    match kind {
        Set => "sets",
        Map => "maps",
        SortedSet => "sorted-sets",
        List => "lists",
        Stream => "streams",
        Bounded => "bounded-counters",
    }
}

fn url(route: &str, suffix: &str, Call { table, level, .. }: Call<'_>) -> String {
    format!("/v1/{route}/{}{suffix}?consistency={}", table.replace('.', "/"), level.name())
}

fn key_url(route: &str, call: Call<'_>) -> String {
    url(route, &format!("/{}", escaped(call.keys[0])), call)
}

fn escaped(text: &str) -> String {
    text.replace('{', "%7B").replace('}', "%7D").replace('"', "%22")
}

fn ttl_query(ttl: Ttl) -> String {
    match ttl {
        Ttl::Unset => String::new(),
        Ttl::Hours(hours) => format!("&ttl={hours}h"),
        Ttl::Keep => "&ttl=keep".to_owned(),
        Ttl::Past => format!("&expires={}", ttl.deadline().unwrap()),
    }
}

fn write_id(call: Call<'_>) -> Vec<String> {
    Vec::from_iter(call.write_ids.map(|[id, _]| format!("Idempotency-Key: {id}")))
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

fn parse(body: &str) -> Reply<Value> {
    serde_json::from_str(body).map_err(|_invalid| Failure::malformed(body))
}

fn failure(problem: &Value) -> Failure {
    let text = |name: &str| problem[name].as_str().unwrap_or_default();
    Failure::new(text("code"), text("effect"), text("detail"))
}

fn ok(result: &Value) -> Reply<&Value> {
    result.get("ok").ok_or_else(|| failure(&result["error"]))
}

fn each<T>(array: &Value, read: impl Fn(&Value) -> Reply<T>) -> Reply<Vec<T>> {
    array.as_array().ok_or_else(|| Failure::malformed(array))?.iter().map(read).collect()
}

fn text(value: &Value) -> Reply<&str> {
    value.as_str().ok_or_else(|| Failure::malformed(value))
}

fn scalar(value: &Value) -> Reply<u64> {
    match value.as_f64() {
        Some(float) => number(float.to_string()),
        None => number(text(value)?),
    }
}

fn values(found: &Value) -> Reply<Siblings> {
    let value = |it: &Value| Ok((scalar(&it["value"])?, it["expires"].as_u64().map(hours_until)));
    each(&found["values"], value).map(sorted)
}

fn found(rows: &Value, field: &str, names: [&str; 2]) -> Reply {
    each(rows, |it| Ok((position(names, text(&it[field])?)?, values(it)?))).map(Answer::Found)
}

fn entries(array: &Value) -> Reply<Vec<u64>> {
    let field = |it: &Value| pair(scalar(&it["name"])?, scalar(&it["value"])?);
    each(array, |it| entry(text(&it["id"])?, &each(&it["fields"], field)?))
}

fn elements(page: &Value) -> Reply<Vec<u64>> {
    let pairs = |list: &str, name: &str, value: &str| {
        each(&page[list], |it| pair(scalar(&it[name])?, scalar(&it[value])?))
    };
    match page["type"].as_str() {
        Some("set") => each(&page["members"], scalar),
        Some("map") => pairs("fields", "field", "value"),
        Some("sorted_set") => pairs("scores", "member", "score"),
        Some("stream") => entries(&page["entries"]),
        Some("bounded") => Ok(vec![scalar(&page["value"])?]),
        _ => each(page.get("elements").unwrap_or(&page["values"]), scalar),
    }
}
