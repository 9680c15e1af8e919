//! Rate limits count work on every route, and slow down paged reads and the CLI's bulk commands.

use anyhow::{Context, Result};
use meridian_client::{Client, ClientOptions, Security};
use meridian_tests::sockets::{Resp, http};
use meridian_tests::{Cluster, Node};
use serde_json::{Value, json};

const ROOT: &str = "the-bootstrap-password";

/// At the limits of these tests, so many keys take a minute to pay off.
const KEYS: usize = 300;

/// The end of a script that exceeds its memory.
const TOO_LARGE: &str = "return string.rep('x', 1e8)";

/// A node with the user `ann`, and `KEYS` keys, items or elements of each kind.
struct Limited {
    cluster: Cluster,
    node: Node,
    token: String,
    redis: Resp,
}

fn each(form: impl Fn(usize) -> String) -> String {
    Vec::from_iter((0..KEYS).map(form)).join(" ")
}

fn list(form: impl Fn(String) -> Value) -> Vec<Value> {
    (0..KEYS).map(|n| form(format!("k{n}"))).collect()
}

fn post_as_root(node: &Node, path: &str, body: &Value) -> Result<()> {
    let request = format!("POST {path}\r\nAuthorization: Bearer {ROOT}");
    let (status, _, reply) = http(&node.rest, &request, &body.to_string())?;
    assert_eq!(status, 200, "{reply}");
    Ok(())
}

impl Limited {
    async fn start() -> Result<Self> {
        let cluster =
            Cluster::start_with("one-node", &["listen.password=the-bootstrap-password"]).await?;
        let node = cluster.nodes()?.remove(0);
        let cli = |line: &str| {
            cluster.meridian(&Vec::from_iter(line.split(' ').chain(["--password", ROOT])))
        };
        cli("table create app.t --policy lww")?;
        cli("table create app.items --policy lww --sort-key")?;
        cli("user create ann --role write:app,write:redis --no-password")?;
        let token = cli("token create ann")?["token"].as_str().context("no token")?.to_owned();
        let mut redis = Resp::connect(&node.resp)?;
        assert_eq!(redis.tell(&["AUTH", ROOT])?, "+OK");
        assert_eq!(redis.tell(&["SET", "k", "v"])?, "+OK");
        let items = list(|key| json!({ "key": key, "value": r#"{"n":1}"# }));
        post_as_root(&node, "/v1/kv/app/t:batch", &json!({ "items": items }))?;
        cli("index create app.t by_n --field n")?;
        let mut this = Self { cluster, node, token, redis };
        assert_eq!(this.tell(&format!("AUTH ann {}", this.token))?, "+OK");
        let writes = list(|key| json!({ "sort_key": key, "put": "v" }));
        assert_eq!(this.rest("POST /v1/items/app/items/p", &json!({ "writes": writes }))?.0, 200);
        this.tell(&format!("MSET {}", each(|n| format!("{{k}}{n} v"))))?;
        this.tell(&format!("SADD set {}", each(|n| format!("m{n}"))))?;
        this.tell(&format!("ZADD scores {}", each(|n| format!("{n} m{n}"))))?;
        this.repeat("'XADD', KEYS[1], '*', 'f', 'v'", "stream")?;
        Ok(this)
    }

    /// Sets a limit, and forgets what the user has spent of it.
    fn limit(&mut self, unit: &str, rate: u64) -> Result<()> {
        for rate in [0, rate] {
            let body = json!({ "name": "ann", format!("{unit}_per_second"): rate });
            post_as_root(&self.node, "/v1/users/limits", &body)?;
            if rate == 0 {
                assert!(!self.is_refused()?);
            }
        }
        Ok(())
    }

    fn is_refused(&mut self) -> Result<bool> {
        Ok(self.tell("GET k")?.contains("per second for this user"))
    }

    /// Sends a command, and returns its reply or the first value of that.
    fn tell(&mut self, line: &str) -> Result<String> {
        Ok(self.redis.list(&Vec::from_iter(line.split(' ')))?.remove(0))
    }

    /// Runs a script that makes one call for each `n` up to `KEYS`.
    fn repeat(&mut self, call: &str, key: &str) -> Result<()> {
        let script = format!("for n = 1, {KEYS} do redis.call({call}) end return 1");
        assert_eq!(self.redis.tell(&["EVAL", &script, "1", key])?, ":1");
        Ok(())
    }

    /// Reads in a session, and returns the status, the body and the next token.
    fn in_session(&self, request: &str, tokens: &str) -> Result<(u16, Value, String)> {
        let request = format!(
            "{request}\r\nAuthorization: Bearer {}\r\nAccept: application/json\r\n\
             Meridian-Session: {tokens}",
            self.token
        );
        let (status, head, reply) = http(&self.node.rest, &request, "")?;
        let mut headers = head.lines().filter_map(|line| line.split_once(": "));
        let token = headers.find(|it| it.0.eq_ignore_ascii_case("meridian-session"));
        Ok((status, serde_json::from_str(&reply)?, token.context(reply)?.1.to_owned()))
    }

    fn rest(&self, request: &str, body: &Value) -> Result<(u16, Value)> {
        let request = format!("{request}\r\nAuthorization: Bearer {}", self.token);
        let request = request + "\r\nAccept: application/json";
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let (status, _, reply) = http(&self.node.rest, &request, &body)?;
        Ok((status, serde_json::from_str(&reply).unwrap_or_default()))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_counts_its_keys_and_passes_more_than_the_burst() -> Result<()> {
    let (mut ann, mut uncounted) = (Limited::start().await?, Vec::new());
    let steps = list(|key| json!({ "table": "app.t", "key": key, "put": r#"{"n":1}"# }));
    let writes = list(|key| json!({ "sort_key": key, "put": "v" }));
    for (request, body) in [
        ("POST /v1/batches", json!({ "steps": steps })),
        ("POST /v1/items/app/items/p", json!({ "writes": writes })),
        ("POST /v1/kv/app/t:mget", json!({ "keys": list(Value::from) })),
        ("POST /v1/sets/redis/db0/other", json!({ "add": list(Value::from) })),
        ("POST /v1/lists/redis/db0/list", json!({ "push": { "values": list(Value::from) } })),
        ("GET /v1/lists/redis/db0/list?start=0&stop=-1", Value::Null),
        ("GET /v1/kv/app/t?limit=1000", Value::Null),
        ("GET /v1/items/app/items/p?limit=1000", Value::Null),
        ("GET /v1/items/app/items/p?count=true", Value::Null),
        ("GET /v1/indexes/app/t/by_n?eq=1&limit=1000", Value::Null),
        ("GET /v1/streams/redis/db0/stream?limit=1000", Value::Null),
        // It skips all rows but one.
        ("GET /v1/kv/app/t?limit=1000&prefix=k299", Value::Null),
        ("POST /v1/items/app/items/p", json!({ "writes": [{ "delete_range": {} }] })),
        // The scan uses up the limit before the collections are read.
        ("GET /v1/kv/redis/db0?values=true&limit=1000", Value::Null),
    ] {
        ann.limit("requests", 5)?;
        let (status, reply) = ann.rest(request, &body)?;
        let is_counted = status == 200 && ann.is_refused()?;
        uncounted.extend((!is_counted).then(|| format!("{request}: {status} {}", reply["detail"])));
    }
    let fields = format!("HSET hash {}", each(|n| format!("f{n} v")));
    let block = format!("MULTI;{}EXEC", "INCR n;".repeat(KEYS));
    for commands in [
        fields.as_str(),
        block.as_str(),
        "KEYS *99",
        "SMEMBERS set",
        "ZPOPMIN scores 300",
        "XTRIM stream MAXLEN 0",
    ] {
        ann.limit("requests", 5)?;
        for command in commands.split(';') {
            assert!(!ann.tell(command)?.starts_with('-'), "{command}");
        }
        uncounted.extend((!ann.is_refused()?).then(|| format!("{commands:.30}")));
    }
    for (unit, rate, call) in [
        ("requests", 5, "'INCR', KEYS[1]"),
        ("requests", 5, "'GET', '{n}' .. n"),
        ("requests", 5, "'SET', 'slot' .. n % 2, n"),
        ("requests", 5, "'PUBLISH', 'news', n"),
        ("bytes", 1_000, "'SET', '{n}large', string.rep('x', 1000)"),
    ] {
        ann.limit("requests", 0)?;
        ann.limit(unit, rate)?;
        ann.repeat(call, "n")?;
        uncounted.extend((!ann.is_refused()?).then(|| call.to_owned()));
    }
    ann.limit("bytes", 0)?;
    ann.limit("requests", 5)?;
    let aborted = format!("for n = 1, {KEYS} do redis.call('INCR', KEYS[1]) end {TOO_LARGE}");
    assert!(ann.redis.tell(&["EVAL", &aborted, "1", "n"])?.contains("nothing was written"));
    uncounted.extend((!ann.is_refused()?).then_some(aborted));
    assert_eq!(uncounted, [""; 0]);

    // The refusals are no failures of the node.
    let scrape = format!("GET /metrics\r\nAuthorization: Bearer {ROOT}");
    let metrics = http(&ann.node.rest, &scrape, "")?.2;
    assert!(metrics.contains("error=\"overloaded\""));
    assert!(metrics.lines().any(|line| line == "meridian_request_failures_total 0"));

    // A command on one key counts once, however many steps it takes.
    ann.limit("requests", 5)?;
    for command in ["SET k v EX 1000", "APPEND k v", "XADD stream * f v", "INCR n", "GET k"] {
        assert!(!ann.tell(command)?.starts_with('-'), "{command}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_later_page_is_empty_until_the_limit_admits_it() -> Result<()> {
    let mut ann = Limited::start().await?;
    let token = |key| ann.in_session(&format!("GET /v1/kv/app/t/{key}"), "new").map(|it| it.2);
    let tokens = [token("k1")?, token("k2")?].join(",");
    for (path, field) in [
        ("kv/app/t?", "rows"),
        ("items/app/items/p?", "items"),
        ("indexes/app/t/by_n?eq=1&", "matches"),
        ("sets/redis/db0/set?", "members"),
        ("kv/redis/db0/set?", "members"),
        ("sorted-sets/redis/db0/scores?", "scores"),
        ("streams/redis/db0/stream?", "entries"),
    ] {
        ann.limit("requests", 1)?;
        let first = format!("GET /v1/{path}limit=200");
        let cursor = ann.rest(&first, &Value::Null)?.1["next"].clone();
        let later = format!("{first}&cursor={}", cursor.as_str().context(path)?);
        assert_eq!(ann.rest(&first, &Value::Null)?.0, 429, "{path}");
        let (status, page) = ann.rest(&format!("{later}&timeout=20ms"), &Value::Null)?;
        assert_eq!((status, &page[field], &page["next"]), (200, &json!([]), &cursor), "{path}");
        let (status, page, joined) = ann.in_session(&format!("{later}&timeout=20ms"), &tokens)?;
        assert_eq!((status, &page[field], &page["next"]), (200, &json!([]), &cursor), "{path}");
        ann.limit("requests", 0)?;
        let page = ann.in_session(&later, &joined)?.1;
        assert_eq!(page[field].as_array().map(Vec::len), Some(KEYS - 200), "{path}");
    }
    ann.limit("requests", 1)?;
    ann.tell("SMEMBERS set")?;
    for command in ["SCAN 17", "SSCAN set 17"] {
        assert_eq!(ann.redis.list(&Vec::from_iter(command.split(' ')))?, ["17", "*0"]);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn scans_imports_and_blocked_pops_finish_under_a_limit() -> Result<()> {
    let mut ann = Limited::start().await?;
    // Each first page or batch takes longer to pay off than a request waits or is retried.
    ann.limit("requests", 80)?;
    let client = Client::builder(ClientOptions::new([ann.node.grpc.clone()]))
        .security(&Security::default().with_token(ann.token.clone()))
        .connect()
        .await?;
    let (mut pages, mut rows) = (client.session().table("app.t")?.scan().limit(250).pages(), 0);
    while let Some(page) = pages.next_page().await? {
        rows += page.rows.len();
    }
    assert_eq!(rows, KEYS);

    let file = ann.cluster.folder().join("rows.jsonl");
    std::fs::write(&file, each(|n| format!("{{\"id\":\"new{n}\"}}\n")))?;
    let cli = |ann: &Limited, line: &str| {
        let line = format!("{line} --token {}", ann.token);
        ann.cluster.meridian(&Vec::from_iter(line.split(' ')))
    };
    ann.limit("requests", 40)?;
    let import = format!("import {} --table app.t --key id --batch 140", file.display());
    assert_eq!(cli(&ann, &import)?["rows"], KEYS);

    ann.limit("requests", 100)?;
    ann.tell("SMEMBERS set")?;
    let scanned = cli(&ann, "scan app.t --all --prefix new")?;
    assert_eq!(scanned.as_str().map(|it| it.lines().count()), Some(KEYS));

    ann.limit("requests", 150)?;
    ann.tell("SMEMBERS set")?;
    assert_eq!(ann.tell("BZPOPMIN scores 30")?, "scores");
    Ok(())
}
