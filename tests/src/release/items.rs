//! One write for every table policy, data type and write path, with the read that verifies it.
//!
//! The release fixtures contain these items, so never change one. Append those of a new release.

use anyhow::{Context, Result, bail, ensure};
use meridian_client::{self as sdk, Client, ClientOptions, Element, Operation};
use serde_json::{Value, json};

use self::Request::{
    AtomicBatch, Change, Delete, Elements, Get, GetBatch, GetMixedBatch, MixedBatch, Partition,
    Put, PutLarge, PutOwned, PutOwnedItem, QueryOwned, Redis, Stream, WriteItems,
};
use super::rest::sorted_values;
use super::{Release, rest, values};
use crate::sockets::Resp;
use crate::{Node, PATIENCE, eventually};

/// Large enough for sled to store the value in a blob file.
const LARGE_BYTES: usize = 200_000;

/// The tables that an atomic batch writes to.
const BATCH_TABLES: [&str; 2] = ["lww", "siblings"];

#[derive(Clone, Copy)]
enum Request {
    Put(&'static str),
    PutLarge,
    Delete,
    Get,
    AtomicBatch,
    GetBatch,
    /// Redis commands, separated by `; `. `K` stands for the key, and `K2` for a second one.
    Redis(&'static str),
    /// An operation on a data type that only gRPC offers.
    Change(fn() -> Operation),
    Elements,
    /// A JSON array of writes to a partition.
    WriteItems(&'static str),
    Partition,
    /// Writes a value whose indexed field is the key.
    PutOwned,
    /// Counts the index's matches for that field.
    QueryOwned,
    Stream,
    /// As `PutOwned`, for an item.
    PutOwnedItem,
    /// An atomic batch of an item and a bounded counter.
    MixedBatch,
    GetMixedBatch,
}

const TWO_ITEMS: Request = WriteItems(r#"[{"sort_key":"2","put":"b"},{"sort_key":"1","put":"a"}]"#);
const STREAM_WITH_GROUP: Request = Redis("XADD K 1-1 f a; XADD K 2-1 f b; XGROUP CREATE K g 0");

/// A single write request and the result that it must have.
pub struct Item {
    /// Its name, which is also part of its key.
    pub name: &'static str,
    table: &'static str,
    /// Creates the state that the write modifies.
    before: Option<Request>,
    write: Request,
    read: Request,
    expected: &'static str,
}

const fn item(
    name: &'static str,
    table: &'static str,
    before: Option<Request>,
    write: Request,
    read: Request,
    expected: &'static str,
) -> Item {
    Item { name, table, before, write, read, expected }
}

/// The items that every release supports.
pub static ITEMS: &[Item] = Release::FIRST.items();

/// All items, in the order of their releases. The tables `any`, `serial` and `local_serial` are written at those levels.
#[rustfmt::skip]
pub(super) const ALL_ITEMS: &[Item] = &[
    item("put", "lww", None, Put("a"), Get, "a"),
    item("overwrite", "lww", Some(Put("a")), Put("b"), Get, "b"),
    item("delete", "lww", Some(Put("a")), Delete, Get, ""),
    item("large", "lww", None, PutLarge, Get, "<large>"),
    item("ttl", "lww", None, Redis("SET K a EXAT 4102444800"), Redis("EXPIRETIME K"), ":4102444800"),
    item("siblings", "siblings", Some(Put("a")), Put("b"), Get, "a b"),
    item("sibling-delete", "siblings", Some(Put("a")), Delete, Get, ""),
    item("builtin-merge", "union", Some(Put("[1]")), Put("[2]"), Get, "[1,2]"),
    item("wasm-merge", "ledger", Some(Put("a +5\n")), Put("b -2\n"), Get, "a +5\nb -2\n"),
    item("any", "any", None, Put("a"), Get, "a"),
    item("atomic-batch", "lww", None, AtomicBatch, GetBatch, "lww siblings"),
    item("serial", "serial", Some(Put("a")), Put("b"), Get, "b"),
    item("serial-delete", "serial", Some(Put("a")), Delete, Get, ""),
    item("serial-large", "serial", Some(Put("a")), PutLarge, Get, "<large>"),
    item("local-serial", "local_serial", Some(Put("a")), Put("b"), Get, "b"),
    item("string", "typed", None, Redis("SET K a"), Redis("GET K"), "a"),
    item("counter", "typed", Some(Redis("INCRBY K 50")), Redis("DECRBY K 8"), Redis("GET K"), "42"),
    item("set", "typed", None, Redis("SADD K a b"), Redis("SMEMBERS K"), "a b"),
    item("set-remove", "typed", Some(Redis("SADD K a b c")), Redis("SREM K b"), Redis("SMEMBERS K"), "a c"),
    item("set-delete", "typed", Some(Redis("SADD K a b")), Redis("DEL K"), Redis("SCARD K"), ":0"),
    item("set-ttl", "typed", Some(Redis("SADD K a")), Redis("EXPIREAT K 4102444800"), Redis("EXPIRETIME K"), ":4102444800"),
    item("hash", "typed", Some(Redis("HSET K a x n 1")), Redis("HINCRBY K n 2"), Redis("HGETALL K"), "a x n 3"),
    item("nested-set", "typed", None, Redis("MERIDIAN.FIELD f SADD K a b"), Redis("MERIDIAN.FIELD f SMEMBERS K"), "a b"),
    item("sorted-set", "typed", Some(Redis("ZADD K 1 a 2 b")), Redis("ZINCRBY K 1.5 a"), Redis("ZRANGE K 0 -1 WITHSCORES"), "b 2 a 2.5"),
    item("hyperloglog", "typed", None, Redis("PFADD K a b c"), Redis("PFCOUNT K"), ":3"),
    item("mv-register", "typed", None, Change(|| Operation::Assign("a".into())), Elements, "versions a"),
    item("flag", "typed", None, Change(|| Operation::Switch(true)), Elements, "on"),
    item("g-counter", "typed", None, Change(|| Operation::Grow(7)), Elements, "value 7"),
    item("g-set", "typed", None, Change(|| Operation::InsertForGood("a".into())), Elements, "member a"),
    // Since 0bb8e917.
    item("blob", "siblings", None, PutLarge, Get, "<large>"),
    item("list", "typed", Some(Redis("RPUSH K b c")), Redis("LPUSH K a"), Redis("LRANGE K 0 -1"), "a b c"),
    item("list-pop", "typed", Some(Redis("RPUSH K a b c")), Redis("BLPOP K 30"), Redis("LRANGE K 0 -1"), "b c"),
    item("list-insert", "typed", Some(Redis("RPUSH K a c")), Redis("LINSERT K AFTER a b"), Redis("LRANGE K 0 -1"), "a b c"),
    item("list-move", "typed", Some(Redis("RPUSH K a b c")), Redis("LMOVE K K LEFT RIGHT"), Redis("LRANGE K 0 -1"), "b c a"),
    item("bitmap", "typed", Some(Redis("SET K a")), Redis("SETBIT K 6 1"), Redis("GET K"), "c"),
    item("persist", "typed", Some(Redis("SET K a EXAT 4102444800")), Redis("PERSIST K"), Redis("TTL K"), ":-1"),
    item("script", "typed", Some(Redis("INCR K")), Redis("EVAL return(redis.call('INCRBYFLOAT',KEYS[1],'0.5')) 1 K"), Redis("GET K"), "1.5"),
    // Since 8f4189db.
    item("items", "sorted", None, TWO_ITEMS, Partition, "1=a 2=b"),
    item("item-delete", "sorted", Some(TWO_ITEMS), WriteItems(r#"[{"sort_key":"2","delete":true},{"sort_key":"1","put":"c","condition":"present","expires":4102444800000}]"#), Partition, "1=c@4102444800000"),
    item("range-delete", "sorted", Some(TWO_ITEMS), WriteItems(r#"[{"delete_range":{"end":"2"}}]"#), Partition, "2=b"),
    item("item-siblings", "sorted_siblings", Some(TWO_ITEMS), WriteItems(r#"[{"sort_key":"1","put":"c"}]"#), Partition, "1=a,c 2=b"),
    item("index", "indexed", Some(Put("not JSON")), PutOwned, QueryOwned, "1"),
    item("index-delete", "indexed", Some(PutOwned), Delete, QueryOwned, "0"),
    item("merged-index", "indexed_merged", Some(Put(r#"{"other":1}"#)), PutOwned, QueryOwned, "1"),
    item("stream", "typed", Some(STREAM_WITH_GROUP), Redis("XADD K MAXLEN 2 3-1 g c"), Stream, "2-1 f b 3-1 g c"),
    item("stream-group", "typed", Some(STREAM_WITH_GROUP), Redis("XREADGROUP GROUP g c COUNT 1 STREAMS K >"), Redis("XPENDING K g"), ":1 1-1 1-1 *1"),
    item("bounded", "typed", Some(Redis("MERIDIAN.BINCRBY K 30 BOUND -20")), Redis("MERIDIAN.BDECRBY K 3"), Redis("MERIDIAN.BINFO K"), "value :7 bound :-20 available :27 shares *2"),
    item("rename", "typed", Some(Redis("SADD K2 a b")), Redis("RENAME K2 K"), Redis("SMEMBERS K; EXISTS K2"), "a b :0"),
    item("serial-rename", "local_serial", Some(Redis("SET K2 a")), Redis("RENAME K2 K"), Redis("GET K; EXISTS K2"), "a :0"),
    item("cross-slot-msetnx", "typed", None, Redis("MSETNX K a K2 b"), Redis("MGET K K2"), "a b"),
    item("cross-slot-script", "typed", Some(Redis("SET K2 a")), Redis("EVAL return(redis.call('SET',KEYS[1],redis.call('GETDEL',KEYS[2]))) 2 K K2"), Redis("GET K; EXISTS K2"), "a :0"),
    item("counter-ttl", "typed", Some(Redis("SET K 1 EXAT 4102444800")), Redis("INCR K"), Redis("GET K; EXPIRETIME K"), "2 :4102444800"),
    // Since d98e8a6d.
    item("item-touch", "sorted", Some(TWO_ITEMS), WriteItems(r#"[{"sort_key":"1","touch":true,"expires":4102444800000}]"#), Partition, "1=a@4102444800000 2=b"),
    item("serial-items", "sorted", None, TWO_ITEMS, Partition, "1=a 2=b"),
    item("item-index", "sorted", None, PutOwnedItem, QueryOwned, "1"),
    item("mixed-batch", "sorted", None, MixedBatch, GetMixedBatch, "1=a 5"),
    item("stream-copy", "typed", Some(Redis("XADD K2 1-1 f a")), Redis("COPY K2 K"), Stream, "1-1 f a"),
    // Since 6d00cae0.
    item("script-merge", "scripted", Some(Put(r#"["b"]"#)), Put(r#"["a"]"#), Get, r#"["a","b"]"#),
];

/// Where an item is written or read.
#[derive(Clone, Copy)]
pub struct Target<'a> {
    /// The node that receives the request.
    pub node: &'a Node,
    /// A keyspace from [`create_schema`].
    pub keyspace: &'a str,
    /// The key prefix, which distinguishes copies of an item.
    pub prefix: &'a str,
}

impl Item {
    /// Stores the state that [`Self::write`] modifies, on all replicas.
    ///
    /// # Errors
    /// The request is not acknowledged.
    pub async fn prepare(&self, target: Target<'_>) -> Result<()> {
        self.prepare_at(target, "ALL").await
    }

    /// As [`Self::prepare`], at a consistency level.
    ///
    /// # Errors
    /// The request is not acknowledged.
    pub async fn prepare_at(&self, target: Target<'_>, level: &str) -> Result<()> {
        let Some(before) = self.before else { return Ok(()) };
        self.send(before, target, level).await.map(drop)
    }

    /// Sends the write.
    ///
    /// # Errors
    /// The request is not acknowledged.
    pub async fn write(&self, target: Target<'_>) -> Result<()> {
        let level = if self.table == "any" { "ANY" } else { "LOCAL_QUORUM" };
        self.send(self.write, target, level).await.map(drop)
    }

    /// Reads the item at a consistency level.
    ///
    /// # Errors
    /// The read fails or does not show the write.
    pub async fn check(&self, target: Target<'_>, level: &str) -> Result<()> {
        let (Self { name, expected, .. }, Target { node, keyspace, prefix }) = (self, target);
        let what = format!("{prefix}-{name} in {keyspace}, read through {}", node.name);
        let found = self.send(self.read, target, level).await.context(what.clone())?;
        ensure!(found == *expected, "{what}: expected {expected:?}, found {found:?}");
        Ok(())
    }

    async fn send(&self, request: Request, target: Target<'_>, level: &str) -> Result<String> {
        let Target { node, keyspace, prefix } = target;
        let level = match self.table {
            "serial" => "SERIAL",
            "local_serial" => "LOCAL_SERIAL",
            _ if self.name == "serial-items" => "SERIAL",
            _ => level,
        };
        let (table, key) =
            (format!("{keyspace}.{}", self.table), format!("{prefix}-{}", self.name));
        let path = |table| format!("/v1/kv/{keyspace}/{table}/{key}?consistency={level}");
        let get = |table| values(node, &format!("GET {}", path(table)));
        let write = |method: &str, body: &str| {
            rest(node, &format!("{method} {}", path(self.table)), body).map(|it| it.to_string())
        };
        let route = |kind: &str, name: &str| {
            format!("/v1/{kind}/{keyspace}/{}/{name}?consistency={level}", self.table)
        };
        match request {
            Put(value) => write("PUT", value),
            PutLarge => write("PUT", &"x".repeat(LARGE_BYTES)),
            Delete => write("DELETE", ""),
            Get => {
                let found = get(self.table)?;
                Ok(if found == "x".repeat(LARGE_BYTES) { "<large>".to_owned() } else { found })
            }
            AtomicBatch => {
                let items = BATCH_TABLES.map(|it| json!({"table": it, "key": key, "value": it}));
                let post = format!("POST /v1/kv/{keyspace}/lww:batch?consistency={level}");
                let body = json!({"atomic": true, "items": items}).to_string();
                Ok(rest(node, &post, &body)?.to_string())
            }
            GetBatch => Ok([get(BATCH_TABLES[0])?, get(BATCH_TABLES[1])?].join(" ")),
            Redis(command) => redis(node, &table, &key, level, command),
            Change(operation) => change(node, &table, &key, level, operation()).await,
            Elements => elements(node, &table, &key, level).await,
            WriteItems(writes) => {
                let post = format!("POST {}", route("items", &key));
                Ok(rest(node, &post, &format!(r#"{{"writes":{writes}}}"#))?.to_string())
            }
            Partition => partition(node, &route("items", &key)),
            PutOwned => write("PUT", &json!({"owner": key}).to_string()),
            QueryOwned => {
                let query = format!("{}&eq=%22{key}%22", route("indexes", "by_owner"));
                Ok(all_pages(node, &query, "matches")?.len().to_string())
            }
            Stream => stream(node, &route("streams", &key)),
            PutOwnedItem => {
                let value = json!({"owners": [key], "rank": 1}).to_string();
                let body = json!({"writes": [{"sort_key": "1", "put": value}]}).to_string();
                Ok(rest(node, &format!("POST {}", route("items", &key)), &body)?.to_string())
            }
            MixedBatch => mixed_batch(target, &key, level),
            GetMixedBatch => {
                let get = format!("GET /v1/bounded-counters/{keyspace}/typed/{key}");
                let counter = rest(node, &format!("{get}?consistency={level}"), "")?;
                Ok(format!("{} {}", partition(node, &route("items", &key))?, counter["value"]))
            }
        }
    }
}

fn mixed_batch(
    Target { node, keyspace, .. }: Target<'_>,
    key: &str,
    level: &str,
) -> Result<String> {
    let body = json!({"steps": [
        {"table": format!("{keyspace}.sorted"), "key": key, "item": {"sort_key": "1", "put": "a"}},
        {"table": format!("{keyspace}.typed"), "key": key, "add": 5},
    ]});
    Ok(rest(node, &format!("POST /v1/batches?consistency={level}"), &body.to_string())?.to_string())
}

fn all_pages(node: &Node, path: &str, array: &str) -> Result<Vec<Value>> {
    let (mut found, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = rest(node, &format!("GET {path}{cursor}"), "")?;
        found.extend_from_slice(page[array].as_array().with_context(|| page.to_string())?);
        let Some(next) = page["next"].as_str() else { return Ok(found) };
        cursor = format!("&cursor={next}");
    }
}

/// Reads items as `SORT_KEY=VALUE[,VALUE...][@EXPIRY]`.
pub(super) fn partition(node: &Node, path: &str) -> Result<String> {
    let mut words = Vec::new();
    for item in all_pages(node, path, "items")? {
        let sort_key = item["sort_key"].as_str().context("no sort key")?;
        let expiry = item["values"][0]["expires"].as_u64().map(|at| format!("@{at}"));
        let values = sorted_values(&item)?.join(",");
        words.push(format!("{sort_key}={values}{}", expiry.unwrap_or_default()));
    }
    Ok(words.join(" "))
}

fn stream(node: &Node, path: &str) -> Result<String> {
    let entries = all_pages(node, path, "entries")?;
    let words = entries
        .iter()
        .flat_map(|it| [&it["id"], &it["fields"][0]["name"], &it["fields"][0]["value"]]);
    Ok(Vec::from_iter(words.filter_map(Value::as_str)).join(" "))
}

/// Runs commands that are separated by `; `, with `key` in place of `K`, and joins their replies.
///
/// # Errors
/// A command fails.
pub fn redis(node: &Node, table: &str, key: &str, level: &str, commands: &str) -> Result<String> {
    let mut connection = Resp::connect(&node.resp)?;
    for setup in [["SELECT", table], ["CONSISTENCY", level]] {
        let reply = connection.tell(&setup)?;
        ensure!(reply == "+OK", "{setup:?}: {reply}");
    }
    let (second_key, mut replies) = (format!("{key}-2"), Vec::new());
    for command in commands.split("; ") {
        let words = Vec::from_iter(command.split(' ').map(|word| match word {
            "K" => key,
            "K2" => &second_key,
            _ => word,
        }));
        let reply = connection.list(&words)?.join(" ");
        // A closed connection gives an empty reply.
        ensure!(!reply.is_empty() && !reply.starts_with('-'), "{words:?}: {reply:?}");
        replies.push(reply);
    }
    Ok(replies.join(" "))
}

async fn connect(node: &Node) -> Result<Client> {
    let mut options = ClientOptions::new([node.grpc.clone()]);
    options.timeout = PATIENCE;
    Ok(Client::builder(options).endpoints_only().connect().await?)
}

async fn change(
    node: &Node,
    table: &str,
    key: &str,
    level: &str,
    operation: Operation,
) -> Result<String> {
    let change = sdk::Change {
        table: table.parse()?,
        key: key.to_owned().into(),
        kind: None,
        replaces: false,
        condition: None,
        steps: vec![sdk::Step::new(operation)],
        pop: None,
        shows: sdk::Shows::Nothing,
        consistency: level.parse()?,
        write_id: None,
    };
    connect(node).await?.change(change).await?;
    Ok(String::new())
}

async fn elements(node: &Node, table: &str, key: &str, level: &str) -> Result<String> {
    let key = connect(node).await?.table(table)?.at(level.parse()?).key(key.to_owned());
    let mut words = Vec::new();
    for found in key.elements().await? {
        let (kind, content) = match found.element {
            Element::Value(value) => ("value", vec![value]),
            Element::Member(member) => ("member", vec![member]),
            Element::Versions(versions) => ("versions", versions),
            Element::On => ("on", Vec::new()),
            other => bail!("unexpected element {other:?}"),
        };
        words.push(kind.to_owned());
        words.extend(content.iter().map(|it| String::from_utf8_lossy(it).into_owned()));
    }
    Ok(words.join(" "))
}

/// The JavaScript merge function `names`: the sorted union of arrays of strings.
pub const NAMES_SCRIPT: &str = r#"
export const merge = (siblings) => [...new Set(siblings.flat())].sort();
export const samples = [["a"], ["b", "c"], ["c"]];
"#;

/// Registers the merge functions that [`create_schema`] and [`extend_schema`] use, with their limits.
///
/// # Errors
/// The cluster refuses a function.
pub fn register_functions(binary: &std::path::Path, node: &Node) -> Result<()> {
    let ledger = include_str!("../../../examples/merge/ledger.wat");
    for (name, suffix, source, options) in [
        ("ledger", ".wat", ledger, "--min-fuel-millions 200"),
        ("names", ".js", NAMES_SCRIPT, "--min-fuel-millions 200 --only-samples --cases 10"),
    ] {
        let module = tempfile::Builder::new().suffix(suffix).tempfile()?;
        std::fs::write(&module, source)?;
        let output = std::process::Command::new(binary)
            .args(["merge", "register", "--timeout", "1m", "--address", &node.grpc, name])
            .arg(module.path())
            .args(options.split(' '))
            .output()?;
        ensure!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}

/// Adds to [`create_schema`] what the items of later releases need: blob files, sort keys, indexes and
/// a JavaScript merge function.
///
/// # Errors
/// The cluster refuses a change.
pub async fn extend_schema(nodes: &[Node], keyspace: &str) -> Result<()> {
    let post =
        |route: &str, body: Value| rest(&nodes[0], &format!("POST /v1/{route}"), &body.to_string());
    let name = |table: &str| format!("{keyspace}.{table}");
    post(
        "table-settings/alter",
        json!({"table": name("siblings"), "set": {"blob_threshold": "4KiB"}}),
    )?;
    let mut probes = Vec::new();
    for (table, policy) in [("sorted", "lww"), ("sorted_siblings", "siblings")] {
        post("sorted-tables", json!({"table": name(table), "policy": policy}))?;
        probes.push(format!("items/{keyspace}/{table}/key"));
    }
    for (table, options) in [
        ("indexed", json!({"policy": "siblings"})),
        ("indexed_merged", json!({"merge": {"function": "deep-merge-json", "on_fault": "error"}})),
        ("scripted", json!({"merge": {"function": "names", "on_fault": "error"}})),
    ] {
        post("tables", json!({"name": name(table), "options": options}))?;
        probes.push(format!("kv/{keyspace}/{table}"));
    }
    for (table, index, field) in [
        ("indexed", "by_owner", "owner"),
        ("indexed", "by_rank", "rank"),
        ("indexed_merged", "by_owner", "owner"),
        ("sorted", "by_owner", ".owners[], .rank desc"),
    ] {
        post("indexes", json!({"table": name(table), "name": index, "field": field}))?;
        probes.push(format!("indexes/{keyspace}/{table}/{index}"));
    }
    for path in probes {
        wait_until_served(nodes, &path).await?;
    }
    Ok(())
}

/// Waits until every node can read a path below `/v1` from all replicas.
///
/// # Errors
/// A node keeps failing.
pub async fn wait_until_served(nodes: &[Node], path: &str) -> Result<()> {
    let probe = format!("GET /v1/{path}?consistency=ALL");
    let readable = async || nodes.iter().all(|node| rest(node, &probe, "").is_ok());
    eventually(&format!("all nodes serve {path}"), readable).await
}

/// Creates a keyspace with the tables of [`ITEMS`], which cover every compression and compaction setting,
/// and waits until all nodes have them.
///
/// # Errors
/// The cluster refuses the keyspace or a table.
pub async fn create_schema(nodes: &[Node], keyspace: &str, replicas: u8) -> Result<()> {
    let definition = json!({"name": keyspace, "replication": {"local": replicas}});
    rest(&nodes[0], "POST /v1/keyspaces", &definition.to_string())?;
    let merge = |function| json!({"function": function, "on_fault": "error"});
    let fifty_years_ms = 50 * 365 * 86_400_000_u64;
    for (table, options) in [
        ("lww", json!({"policy": "lww", "compression": "zstd", "compaction": "size_tiered"})),
        ("siblings", json!({"policy": "siblings", "compression": "snappy"})),
        ("union", json!({"merge": merge("union-json"), "compression": "none"})),
        ("ledger", json!({"merge": merge("ledger"), "compaction": "hybrid"})),
        ("any", json!({"default_ttl_ms": fifty_years_ms, "compaction": "time_window"})),
        ("serial", json!({"policy": "siblings"})),
        ("local_serial", json!({"policy": "lww"})),
        ("typed", json!({"policy": "typed"})),
    ] {
        let name = format!("{keyspace}.{table}");
        let definition = json!({"name": name, "options": options});
        rest(&nodes[0], "POST /v1/tables", &definition.to_string())?;
        wait_until_served(nodes, &format!("kv/{keyspace}/{table}")).await?;
    }
    Ok(())
}
