//! What `meridian chaos run` sees of a user's application.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use meridian_client::{Client, ClientOptions, Update};
use meridian_tests::{Cluster, Node, binary, eventually};
use serde_json::Value;
use tempfile::TempDir;

const ONE_NODE: &str = "topology = 'one-node'\nsim = '1s'\ntable = [{ name = 't' }]\n";

const TWO_SITES: &str = r#"
sim = "10s"
table = [{ name = "t" }]
workload = { clients = 2, writes = { LOCAL_QUORUM = 1 }, reads = { LOCAL_QUORUM = 1 }, deadline = "500ms" }
fault = [
  { kind = "partition", from = "us", to = "eu", at = "3s", for = "3s" },
  { kind = "cut-clients", node = "us", at = "7s", for = "3s" },
]
expect.that = ["no double grants"]
"#;

const SETUP: &str = r#"export MERIDIAN_ADDRESS=$CHAOS_GRPC_US
"$MERIDIAN" table create app.lists --policy siblings &&
"$MERIDIAN" table create app.tags --policy merge:union-json --set validate=false &&
"$MERIDIAN" table create app.stock --policy merge:max &&
"$MERIDIAN" table create app.chat --policy lww --sort-key &&
"$MERIDIAN" table create app.shelf --policy lww &&
"$MERIDIAN" put app.shelf tea 10 && mkfifo done"#;

/// Creates one more table, and leaves the requests to the test.
const APPLICATION: &str = r#""$MERIDIAN" table create app.homes --policy lww --address $CHAOS_GRPC_EU; env > env; cat done"#;

fn chaos(folder: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(binary().unwrap());
    command.arg("chaos").args(arguments).current_dir(folder).stdin(Stdio::null());
    command.env("MERIDIAN", binary().unwrap());
    command
}

fn ended(mut command: Command) -> (i32, String) {
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code().unwrap(), text)
}

/// Sends a request whose last part makes the node close the connection.
fn send(address: &str, request: &str) -> String {
    let (mut stream, mut reply) = (TcpStream::connect(address).unwrap(), String::new());
    stream.write_all(request.replace('\n', "\r\n").as_bytes()).unwrap();
    stream.read_to_string(&mut reply).unwrap();
    reply
}

/// A run on two nodes, whose application leaves the requests to the test.
struct Run {
    folder: TempDir,
    process: Child,
}

impl Run {
    fn start(scenario: &str, setup: &str, application: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let (path, topology) =
            (folder.path(), concat!(env!("CARGO_MANIFEST_DIR"), "/chaos/two-nodes.toml"));
        fs::write(path.join("s.toml"), scenario).unwrap();
        let mut run = chaos(path, &["run", "s.toml", "--topology", topology, "--setup", setup]);
        run.args(["--history", "h", "--report", "r", "--", "sh", "-c", application]);
        let log = fs::File::create(path.join("log")).unwrap();
        let process = run.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        Self { folder, process }
    }

    /// Starts with the `lww` table `app.homes`, the lattice `app.most` and the resolver
    /// `app.texts`, and waits for a partition of 5 s.
    async fn partitioned(more_faults: &str) -> Self {
        Self::partitioned_for("10s", more_faults).await
    }

    /// The same in a run of another length.
    async fn partitioned_for(length: &str, more_faults: &str) -> Self {
        let scenario = TWO_SITES.split_once("fault").unwrap().0.replace("10s", length);
        let cut = "{ kind = 'partition', from = 'us', to = 'eu', at = '2s', for = '5s' }";
        let setup = "export MERIDIAN_ADDRESS=$CHAOS_GRPC_US; mkfifo done
            $MERIDIAN table create app.homes --policy lww
            $MERIDIAN table create app.most --policy merge:max
            $MERIDIAN table create app.texts --policy merge:three-way-text --set validate=false";
        let run = Self::start(
            &format!("{scenario}fault = [{cut}, {more_faults}]"),
            setup,
            "env > env; cat done",
        );
        run.logged("fault: us-1 <-> eu-1 cut").await;
        run
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.folder.path().join(name)).unwrap_or_default()
    }

    async fn logged(&self, line: &str) {
        let found = eventually(line, || async { self.read("log").contains(line) }).await;
        found.unwrap_or_else(|error| panic!("{error}: {}", self.read("log")));
    }

    fn variable(&self, name: &str) -> String {
        let all = self.read("env");
        all.lines().find_map(|it| it.strip_prefix(name)?.strip_prefix('=')).unwrap().to_owned()
    }

    fn redis(&self, dc: &str, commands: &str) {
        let encode = |line: &str| {
            let words = Vec::from_iter(line.split(' ').map(|it| format!("${}\n{it}\n", it.len())));
            format!("*{}\n{}", words.len(), words.concat())
        };
        let request = String::from_iter(commands.lines().chain(["QUIT"]).map(encode));
        let reply = send(&self.variable(&format!("CHAOS_RESP_{dc}")), &request);
        assert!(reply.lines().all(|line| !line.starts_with('-')), "{reply}");
    }

    /// Waits until the partition has ended and both nodes have noticed.
    async fn healed(&self) {
        self.logged("ended: us-1 <-> eu-1 cut").await;
        for address in ["CHAOS_RESP_US", "CHAOS_RESP_EU"].map(|it| self.variable(it)) {
            let reads =
                async || !send(&address, "CONSISTENCY SERIAL\nGET k\nQUIT\n").contains("\n-");
            eventually("a serial read succeeds", reads).await.unwrap();
        }
    }

    /// It knows only the node in `us`, and discovers the other.
    async fn failover_client(&self) -> Client {
        let builder = Client::builder(ClientOptions::new([self.variable("CHAOS_GRPC_US")]));
        builder.datacenter("us").failover(["eu"]).connect().await.unwrap()
    }

    fn finish(&mut self) -> Option<i32> {
        fs::write(self.folder.path().join("done"), "").unwrap();
        self.process.wait().unwrap().code()
    }

    fn assert_verdict(&self, expectation: &str, code: i32, parts: &[&str]) {
        assert_verdict(self.folder.path(), expectation, code, parts);
    }
}

fn assert_verdict(folder: &Path, expectation: &str, code: i32, parts: &[&str]) {
    let (found, text) = ended(chaos(folder, &["check", "h", "--expect", expectation]));
    assert!(found == code && parts.iter().all(|it| text.contains(it)), "{found}: {text}");
}

/// A script that takes one from a counter if it has any. The key follows.
const TAKE: &str = "EVAL return(redis.call('GET',KEYS[1])~='0')and(redis.call('DECR',KEYS[1])) 1";

/// Writes the same keys as the other datacenter does, over all protocols.
async fn write_in(dc: &str, client: &Client, variable: impl Fn(&str) -> String) {
    let table = |name| client.table(name).unwrap();
    for name in ["app.homes", "app.lists", "app.tags"] {
        table(name).put("<ann>", format!("from {dc}")).await.unwrap();
    }
    table("app.chat").partition("lobby").put("m1", format!("from {dc}")).await.unwrap();
    table("app.shelf").update("tea", |_| Update::put("9")).await.unwrap();
    let address = |protocol| variable(&format!("CHAOS_{protocol}_{}", dc.to_uppercase()));
    assert!(send(&address("RESP"), &format!("SET lock {dc} NX EX 60\nQUIT\n")).starts_with("+OK"));
    let head = "Host: localhost\nIf-None-Match: *\nConnection: close\nContent-Length: 1";
    let reply = send(&address("REST"), &format!("PUT /v1/kv/app/stock/jam HTTP/1.1\n{head}\n\n5"));
    assert!(reply.starts_with("HTTP/1.1 2"), "{reply}");
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_over_all_protocols_and_all_kinds_of_findings_are_reported() {
    let mut run = Run::start(TWO_SITES, SETUP, APPLICATION);
    run.logged("fault: us-1 <-> eu-1 cut").await;
    let (us, variable) = (run.failover_client().await, |name: &str| run.variable(name));
    write_in("us", &us, variable).await;
    let eu = Client::builder(ClientOptions::new([variable("CHAOS_GRPC_EU")]));
    write_in("eu", &eu.connect().await.unwrap(), variable).await;
    run.logged("fault: us-1 cut-clients").await;
    us.table("app.homes").unwrap().delete("bob").await.unwrap();
    assert_eq!(us.current_datacenter().as_deref(), Some("eu"));
    assert_eq!(run.finish(), Some(1), "{}", run.read("log"));

    let read = |name| run.read(name);
    let log = read("log");
    for part in [
        "discarded writes in 1 key of table app.homes\n  key <ann>\n    current    eu",
        "from us  (during us-1 <-> eu-1 cut)",
        "discarded writes in 1 key of table app.chat\n  key lobby / m1",
        "unresolved siblings in 1 key of table app.lists",
        "failed merges in 1 key of table app.tags\n  key <ann>: function `union-json`: ",
        "double grants in 1 key of table redis.db0\n  key lock: both writes required the key to be",
        "key jam: both writes required the key to be absent",
        "key tea: both writes required the same version",
        "failed: expected no double grants\n",
    ] {
        assert!(log.contains(part), "{part}: {log}");
    }
    assert!(!log.contains("not seen"), "{log}");
    let history =
        Vec::from_iter(read("h").lines().map(|it| serde_json::from_str::<Value>(it).unwrap()));
    let has = |node: &str, operation: &str, error: Option<&str>| {
        let mut requests = history.iter().map(|record| &record["exchange"]);
        requests.any(|it| {
            it["node"] == node && it["operation"] == operation && it["error"].as_str() == error
        })
    };
    assert!(has("us-1", "RESP SET", None) && has("eu-1", "REST PUT /v1/kv", None));
    assert!(has("us-1", "gRPC Kv/Delete", Some("no reply")) && has("eu-1", "gRPC Kv/Delete", None));
    let is_cut = |it: &Value| it["call"]["node"] == "us-1" && it["call"]["result"]["ok"].is_null();
    assert!(history.iter().any(is_cut), "the built-in clients are cut too");
    assert!(read("r").contains("<td>&lt;ann&gt;</td>") && !read("r").contains("<ann>"));
    run.assert_verdict("no failed merges", 1, &["no double grants; expected no failed merges"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_writes_are_found_where_the_nodes_keep_no_record() {
    let mut run = Run::partitioned("").await;
    for dc in ["US", "EU"] {
        run.redis(dc, &format!("SET plain {dc}\nSELECT app.homes\nSET brief {dc} EX 3"));
    }
    assert_eq!(run.finish(), Some(0), "{}", run.read("log"));
    let found = [
        "discarded writes in 1 key of table redis.db0\n  key plain\n    won        eu",
        "discarded writes in 1 key of table app.homes\n  key brief\n    won        eu",
        "US  (during us-1 <-> eu-1 cut)",
    ];
    run.assert_verdict("no findings", 1, &found);
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn equal_writes_are_a_lost_update_only_after_reads_of_a_value() {
    let mut run = Run::partitioned("").await;
    for dc in ["US", "EU"] {
        for table in ["0", "app.homes", "app.texts", "app.most"] {
            run.redis(dc, &format!("SELECT {table}\nSET n 5\nSET blind 1"));
            run.redis(dc, &format!("SELECT {table}\nGET n\nGET page"));
            run.redis(dc, &format!("SELECT {table}\nSET n 6\nSET page html"));
        }
        let client =
            Client::builder(ClientOptions::new([run.variable(&format!("CHAOS_GRPC_{dc}"))]));
        let homes = client.connect().await.unwrap().table("app.homes").unwrap();
        homes.get("sdk").await.unwrap();
        homes.put("sdk", "html").await.unwrap();
        for (method, body) in [("GET", ""), ("PUT", "html")] {
            let head =
                format!("Host: localhost\nConnection: close\nContent-Length: {}", body.len());
            let request = format!("{method} /v1/kv/app/homes/rest HTTP/1.1\n{head}\n\n{body}");
            send(&run.variable(&format!("CHAOS_REST_{dc}")), &request);
        }
    }
    assert_eq!(run.finish(), Some(0), "{}", run.read("log"));
    let found = ["redis.db0", "app.homes", "app.texts"]
        .map(|it| format!("in 1 key of table {it}\n  key n: both clients read the key"));
    run.assert_verdict("no findings", 1, &[&found[0], &found[1], &found[2]]);
    assert!(!run.read("log").contains("of table app.most"), "{}", run.read("log"));
}

#[tokio::test(flavor = "multi_thread")]
async fn on_a_merge_table_a_lock_is_a_double_grant_but_an_update_is_not() {
    let mut run = Run::partitioned("").await;
    for (dc, value) in [("US", "1"), ("EU", "2")] {
        let client =
            Client::builder(ClientOptions::new([run.variable(&format!("CHAOS_GRPC_{dc}"))]));
        let most = client.connect().await.unwrap().table("app.most").unwrap();
        most.update("score", |_| Update::put(value)).await.unwrap();
        run.redis(dc, &format!("SELECT app.most\nSET lock {value} NX"));
    }
    assert_eq!(run.finish(), Some(0), "{}", run.read("log"));
    run.assert_verdict("no findings", 1, &["double grants in 1 key of table app.most\n  key lock"]);
    let check = |times| {
        let expectations = ["--expect", "no double grants"].repeat(times);
        ended(chaos(run.folder.path(), &[&["check", "h"], &expectations[..]].concat()))
    };
    assert_eq!(check(2), check(1));
    assert!(run.read("r").contains(r#"<circle class="point"#));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_update_that_both_sides_granted_is_reported_and_fails_only_by_its_name() {
    let mut run = Run::partitioned("").await;
    for (dc, value) in [("US", "1"), ("EU", "2")] {
        let options = ClientOptions::new([run.variable(&format!("CHAOS_GRPC_{dc}"))]);
        let most = Client::builder(options).connect().await.unwrap().table("app.most").unwrap();
        most.update("owner", |_| Update::put(value)).await.unwrap();
    }
    assert_eq!(run.finish(), Some(0), "{}", run.read("log"));
    let title = "double-granted updates in 1 key of table app.most";
    let parts = [title, "key owner: both", "granted    us", "2  (during", "`SERIAL`", "1 finding)"];
    run.assert_verdict("no findings", 0, &[&parts[..], &["apart from double-granted"]].concat());
    run.assert_verdict("no double grants", 0, &parts);
    run.assert_verdict("no double-granted updates", 1, &parts);
    assert!(run.read("r").contains(&format!("Found: {title}")));
    let (_, json) = ended(chaos(run.folder.path(), &["check", "h", "--json"]));
    assert!(json.contains(r#""double-granted-updates""#), "{json}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delete_that_an_unseen_write_outlives_is_found() {
    let mut run = Run::partitioned("").await;
    for (dc, command) in [("US", "SET session 7"), ("EU", "DEL session")] {
        for table in ["0", "app.most"] {
            run.redis(dc, &format!("SELECT {table}\n{command}"));
        }
    }
    assert_eq!(run.finish(), Some(0), "{}", run.read("log"));
    let found = ["redis.db0", "app.most"]
        .map(|it| format!("undone deletes in 1 key of table {it}\n  key session: the delete"));
    let parts = [&found[0], &found[1], "survived   us", "undone     eu", "EACH_QUORUM"];
    run.assert_verdict("no findings", 1, &parts);
    run.assert_verdict("no discarded writes", 0, &[]);
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn an_increment_that_is_retried_after_a_failover_is_found() {
    let mut run =
        Run::partitioned("{ kind = 'cut-clients', node = 'us', at = '5s', for = '4s' }").await;
    let mut us = TcpStream::connect(run.variable("CHAOS_RESP_US")).unwrap();
    // The reply shows that the proxy has found the connection's process.
    us.write_all(b"PING\r\n").unwrap();
    us.read_exact(&mut [0; 7]).unwrap();
    run.logged("fault: us-1 cut-clients").await;
    us.write_all(b"INCR visits\r\n").unwrap();
    drop(us);
    run.redis("EU", "INCR visits\nINCR other");
    run.logged("ended: us-1 cut-clients").await;
    let address = run.variable("CHAOS_RESP_EU");
    let is_doubled = async || send(&address, "GET visits\nQUIT\n").starts_with("$1\r\n2");
    eventually("both attempts have counted", is_doubled).await.unwrap();
    assert_eq!(run.finish(), Some(0), "{}", run.read("log"));
    let found = "repeated writes in 1 key of table redis.db0";
    assert!(
        run.read("log").contains(found) && run.read("r").contains(found),
        "{}",
        run.read("log")
    );
    run.assert_verdict("no repeated writes", 1, &["key visits", "first      us", "again      eu"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_discarded_write_is_shown_with_the_write_that_won() {
    let mut run = Run::partitioned("").await;
    for (dc, value) in [("US", "first"), ("EU", "second")] {
        run.redis(dc, &format!("SELECT app.homes\nSET ann {value}"));
    }
    run.healed().await;
    let address = run.variable("CHAOS_RESP_US");
    let has_arrived =
        async || send(&address, "SELECT app.homes\nGET ann\nQUIT\n").contains("second");
    eventually("the write of eu has arrived", has_arrived).await.unwrap();
    run.redis("US", "SELECT app.homes\nSET ann third");
    assert_eq!(run.finish(), Some(0), "{}", run.read("log"));
    run.assert_verdict("no findings", 1, &["current    us", "won        eu", "discarded  us"]);
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn an_earlier_conflict_of_a_key_does_not_hide_its_equal_update() {
    let again = "{ kind = 'partition', from = 'eu', to = 'us', at = '11s', for = '4s' }";
    let mut run = Run::partitioned_for("15s", again).await;
    for (dc, value) in [("US", "4"), ("EU", "5")] {
        run.redis(dc, &format!("SELECT app.homes\nSET n {value}"));
    }
    run.logged("fault: eu-1 <-> us-1 cut").await;
    for dc in ["EU", "US"] {
        run.redis(dc, "SELECT app.homes\nGET n");
        run.redis(dc, "SELECT app.homes\nSET n 6");
    }
    assert_eq!(run.finish(), Some(0), "{}", run.read("log"));
    run.assert_verdict(
        "no findings",
        1,
        &["key n: both clients", "discarded  eu", "discarded  us"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn findings_that_an_undecoded_connection_may_have_prevented_are_inconclusive() {
    let mut run = Run::partitioned("").await;
    run.redis("US", "SET lock us NX");
    // The tap does not follow the writes of a connection that has subscribed.
    send(&run.variable("CHAOS_RESP_US"), "SUBSCRIBE c\nUNSUBSCRIBE\nDEL lock\nQUIT\n");
    run.redis("EU", "SET lock eu NX");
    assert_eq!(run.finish(), Some(0), "{}", run.read("log"));
    run.assert_verdict("no findings", 2, &["1 connections could not be decoded"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_that_two_datacenters_ran_on_one_key_is_inconclusive() {
    let mut run = Run::partitioned("").await;
    for dc in ["US", "EU"] {
        run.redis(dc, &format!("{TAKE} stock\n{TAKE} stock-{dc}"));
    }
    assert_eq!(run.finish(), Some(0), "{}", run.read("log"));
    run.assert_verdict("no findings", 2, &["on 1 key of table redis.db0, such as `stock` in us"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_behind_a_partition_does_not_excuse_a_double_grant() {
    let mut run = Run::partitioned("").await;
    run.redis("EU", "SET lock eu NX\nDEL lock");
    run.redis("US", "SET lock us NX");
    run.healed().await;
    for dc in ["EU", "US", "EU"] {
        run.redis(dc, "CONSISTENCY SERIAL\nSET serial me NX\nDEL serial");
    }
    assert_eq!(run.finish(), Some(0), "{}", run.read("log"));
    run.assert_verdict("no double grants", 1, &["in 1 key of table redis.db0\n  key lock: both"]);
    assert!(!run.read("log").contains("granted twice"), "{}", run.read("log"));
}

#[tokio::test(flavor = "multi_thread")]
async fn truncating_a_table_does_not_hide_its_lost_writes() {
    let mut run = Run::partitioned("").await;
    for dc in ["US", "EU"] {
        run.redis(dc, &format!("SELECT app.homes\nSET ann {dc}"));
    }
    run.healed().await;
    run.redis("US", "SELECT app.homes\nFLUSHDB");
    assert_eq!(run.finish(), Some(0), "{}", run.read("log"));
    run.assert_verdict("no discarded writes", 1, &["of table app.homes\n  key ann"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_was_dropped_is_inconclusive() {
    let mut run = Run::partitioned("").await;
    for dc in ["US", "EU"] {
        run.redis(dc, &format!("SELECT app.homes\nSET ann {dc}"));
    }
    run.healed().await;
    let mut drop = Command::new(binary().unwrap());
    drop.args(["table", "drop", "app.homes", "--yes", "--address", &run.variable("CHAOS_GRPC_US")]);
    let (code, text) = ended(drop);
    assert_eq!((code, run.finish()), (0, Some(0)), "{text}{}", run.read("log"));
    run.assert_verdict("no discarded writes", 2, &["table app.homes was not examined"]);
}

/// Runs with `--cluster`. The key `ann` is written in `us` and then in `eu` during a partition,
/// with a pause of `us-1` in between if the client `fails_over`.
async fn on_a_users_cluster(fails_over: bool) -> TempDir {
    let shape = concat!(env!("CARGO_MANIFEST_DIR"), "/chaos/two-nodes.toml");
    let cluster = Cluster::start_with(shape, &["internode.down_after_ms=2000"]).await.unwrap();
    let (nodes, mut file) =
        (cluster.nodes().unwrap(), "replication = { us = 1, eu = 1 }\n".to_owned());
    for Node { name, datacenter, grpc, resp, .. } in &nodes {
        file += &format!(
            "[[node]]\nname = '{name}'\ndatacenter = '{datacenter}'\n\
             grpc = '{grpc}'\nresp = '{resp}'\n"
        );
    }
    // The faults' commands make the writes, which puts them in order.
    let dev = |verb| format!("$MERIDIAN dev {verb} --data {}", cluster.folder().display());
    let [first, second] =
        [0, 1].map(|n| format!("$MERIDIAN put app.homes ann v{n} --address {}", nodes[n].grpc));
    let after = |name| format!("until test -e {name}; do sleep 0.1; done");
    let [cut, heal, pause, resume] =
        ["partition us eu --wait", "heal --wait", "pause us-1", "resume us-1"].map(dev);
    let mut faults =
        "{ kind = 'partition', from = 'us', to = 'eu', at = '1s', for = '5s' }".to_owned();
    if fails_over {
        faults += ", { kind = 'pause', node = 'us-1', at = '1s', for = '1s' }";
        let [is_cut, has_resumed] = ["cut", "resumed"].map(after);
        file += &format!(
            "[faults.partition]\nbegin = '{cut} && {first} && touch cut'\n\
             end = '{has_resumed}; {heal}'\n\
             [faults.pause]\nbegin = '{is_cut}; {pause} && {second}'\n\
             end = '{resume} && touch resumed'\n"
        );
    } else {
        file +=
            &format!("[faults.partition]\nbegin = '{cut} && {first} && {second}'\nend = '{heal}'");
    }
    let folder = tempfile::tempdir().unwrap();
    let (path, (scenario, _)) = (folder.path(), TWO_SITES.split_once("fault").unwrap());
    fs::write(path.join("s.toml"), format!("{scenario}fault = [{faults}]")).unwrap();
    fs::write(path.join("c.toml"), file).unwrap();
    let mut older = Command::new(binary().unwrap());
    older.args(["table", "create", "app.older", "--policy", "siblings"]);
    older.env("MERIDIAN_ADDRESS", &nodes[0].grpc);
    assert_eq!(ended(older).0, 0);
    let setup = "$MERIDIAN table create app.homes --policy lww --set keep_discarded=1h \
                 --address $CHAOS_GRPC_US";
    let run =
        ["run", "s.toml", "--cluster", "c.toml", "--history", "h", "--setup", setup, "--", "true"];
    let (code, text) = ended(chaos(path, &run));
    assert_eq!(code, 0, "{text}");
    folder
}

#[tokio::test(flavor = "multi_thread")]
async fn on_a_users_cluster_a_write_that_its_client_may_have_replaced_is_inconclusive() {
    let folder = on_a_users_cluster(true).await;
    let doubt = ["such as `ann`: the run did not see", "in place of `no findings`"];
    assert_verdict(folder.path(), "no discarded writes", 2, &doubt);
}

#[tokio::test(flavor = "multi_thread")]
async fn on_a_users_cluster_a_lost_write_is_found_and_older_tables_are_inconclusive() {
    let folder = on_a_users_cluster(false).await;
    assert_verdict(folder.path(), "no discarded writes", 1, &["of table app.homes\n  key ann"]);
    assert_verdict(folder.path(), "no unresolved siblings", 2, &["app.older can have siblings"]);
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn own_overwrites_after_a_failover_and_scripts_on_separate_keys_pass() {
    let mut run =
        Run::partitioned("{ kind = 'cut-clients', node = 'us', at = '4s', for = '4s' }").await;
    let client = run.failover_client().await;
    let homes = client.table("app.homes").unwrap();
    homes.put("ann", "Reno").await.unwrap();
    run.redis("US", &format!("SET own 1\n{TAKE} stock-US"));
    run.logged("fault: us-1 cut-clients").await;
    homes.put("ann", "Bern").await.unwrap();
    run.redis("EU", &format!("SET own 2\n{TAKE} stock-EU"));
    assert_eq!(run.finish(), Some(0), "{}", run.read("log"));
    run.assert_verdict("no findings", 0, &[]);
}

#[test]
fn a_step_that_fails_has_its_own_name_and_its_output_in_the_reports() {
    let folder = tempfile::tempdir().unwrap();
    let (path, files) = (folder.path(), ["--report", "r", "--junit", "j"]);
    let read = |name| fs::read_to_string(path.join(name)).unwrap();
    fs::write(path.join("s.toml"), ONE_NODE).unwrap();
    let run =
        |steps: &[&str]| ended(chaos(path, &[&["run", "s.toml"], &files[..], steps].concat()));
    let failing = "echo \"<b>oversold by $((3 + 4))\" >&2; exit 3";
    let (code, text) = run(&[
        "--set",
        "storage.sync=os",
        "--verify",
        "echo checked $((1 + 1))",
        "--",
        "sh",
        "-c",
        failing,
    ]);
    assert!(code == 1 && text.contains("failed: application\n"), "{text}");
    assert!(text.contains("not seen: the application sent no request"), "{text}");
    for file in [read("r"), read("j")] {
        assert!(file.contains("&lt;b&gt;oversold by 7") && file.contains("checked 2"), "{file}");
    }
    assert!(read("r").contains("--set &apos;storage.sync=os&apos; --verify"));
    assert!(
        read("r").contains("--verify &apos;echo checked $((1 + 1))&apos; -- sh -c &apos;echo ")
    );

    let (code, text) = run(&["--setup", failing, "--", "touch", "ran"]);
    assert!(code == 1 && text.contains("failed: application-setup\n"), "{text}");
    assert!(read("j").matches("oversold by 7").count() == 1 && !path.join("ran").exists());
    for text in [text, read("j")] {
        assert!(text.contains("replay: meridian chaos run s.toml --seed "), "{text}");
    }

    fs::write(path.join("s.toml"), format!("{ONE_NODE}expect.that = ['no findings']")).unwrap();
    for command in ["run", "sim"] {
        let (code, text) = ended(chaos(path, &[command, "s.toml"]));
        assert!(code == 1 && text.contains("-- COMMAND"), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_process_of_a_step_outlives_the_run() {
    for signal in ["0", "INT", "KILL"] {
        let folder = tempfile::tempdir().unwrap();
        let read = |name| fs::read_to_string(folder.path().join(name)).unwrap_or_default();
        fs::write(folder.path().join("s.toml"), ONE_NODE).unwrap();
        let wait = if signal == "0" { "" } else { "wait;" };
        // The run announces its clients once it has started the application.
        let started = "until grep -q clients log; do :; done";
        let application = format!(
            "kill -0 $(cat a) && {{ sleep 600 & echo $! > b; {started}; kill -{signal} $PPID; {wait} }}"
        );
        let steps = ["--setup", "sleep 600 & echo $! > a", "--", "sh", "-c", &application];
        let mut run =
            chaos(folder.path(), &[&["run", "s.toml", "--keep", "data"], &steps[..]].concat());
        run.stdout(Stdio::null()).stderr(fs::File::create(folder.path().join("log")).unwrap());
        let (code, log) = (run.status().unwrap().code(), read("log"));
        match signal {
            "0" => assert_eq!(code, Some(0), "{log}"),
            "INT" => assert!(code == Some(2) && !log.contains("within `heal`"), "{log}"),
            _ => assert_eq!(code, None, "{log}"),
        }
        for id in ["a", "b"].map(|name| read(name).trim().parse::<u32>().unwrap()) {
            // A process that has exited has no command line, even before it is reaped.
            let has_ended =
                async || fs::read(format!("/proc/{id}/cmdline")).unwrap_or_default().is_empty();
            eventually("the step's child has ended", has_ended).await.unwrap();
        }
    }
}
