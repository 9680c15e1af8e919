//! Nodes are stopped one by one, and started by the program that is tested: after an older one where there is one to begin
//! with (`docs/upgrading.md`).

use std::io::{Write, stdout};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use meridian_client::operations::FlushRequest;
use meridian_client::{Client, ClientOptions, Table, Watch, WatchedKeys};
use meridian_tests::release::items::{Target, create_schema, extend_schema, register_functions};
use meridian_tests::release::{Load, Release, Servers, rest, tokens, values};
use meridian_tests::sockets::{Resp, resp};
use meridian_tests::{Cluster, Node, PATIENCE, binary, eventually, older_binary};
use meridian_types::ConsistencyLevel::Quorum;

use crate::backup::large_keys::reads_a_hash;
use crate::operations::connect;
use crate::release_data::{expect_changes, unpack_from};

/// A node that the program that is tested runs in the place of the older one.
struct Upgraded(Child);

impl Upgraded {
    fn start(cluster: &Cluster, node: &Node) -> Result<Self> {
        let log = std::fs::File::create(cluster.folder().join(format!("{}.newer", node.name)))?;
        let process = Command::new(binary()?)
            .args(["server", "--stop-with-input", "--config"])
            .arg(cluster.folder().join(&node.name).join("node.toml"))
            .stdin(Stdio::piped())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        Ok(Self(process))
    }
}

impl Drop for Upgraded {
    fn drop(&mut self) {
        // It is over either way.
        drop(self.0.stdin.take());
        drop(self.0.wait());
    }
}

/// A table by the doors of some nodes.
async fn by(nodes: &[&Node]) -> Result<Table> {
    let mut options = ClientOptions::new(nodes.iter().map(|node| node.grpc.clone()));
    options.timeout = PATIENCE;
    Ok(Client::builder(options).endpoints_only().connect().await?.table("upgrade.kv")?.at(Quorum))
}

/// Writes what names a stage, and reads what all stages so far have written through somebody else.
async fn works(writer: &[&Node], reader: &[&Node], stage: usize) -> Result<()> {
    let (writer, reader) = (by(writer).await?, by(reader).await?);
    writer.put(stage.to_string(), stage.to_string()).await?;
    let names = (0..=stage).map(|stage| stage.to_string());
    for name in names {
        let got = reader.get(name.clone()).await?;
        let values: Vec<_> = got.values.iter().map(|read| &read.value[..]).collect();
        ensure!(values == [name.as_bytes()], "{name} after {stage}: {values:?}");
    }
    Ok(())
}

/// A killed node of the release may have lost writes, so it must rebuild before the next one goes down.
async fn is_ready(node: &Node) -> bool {
    let Ok(client) = Client::connect(ClientOptions::new([node.grpc.clone()])).await else {
        return false;
    };
    client
        .cluster()
        .await
        .is_ok_and(|view| view.nodes.iter().all(|other| other.alive && other.unsound_vnodes == 0))
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_are_upgraded_one_by_one() -> Result<()> {
    let cluster = Cluster::start_by(older_binary()?, "three-node", &[]).await?;
    cluster.meridian(&["table", "create", "upgrade.kv"])?;
    let (nodes, mut newer) = (cluster.nodes()?, Vec::new());
    let all: Vec<&Node> = nodes.iter().collect();
    works(&all, &all, 0).await?;
    for (at, node) in nodes.iter().enumerate() {
        let others: Vec<&Node> = nodes.iter().filter(|other| other.name != node.name).collect();
        cluster.meridian(&["dev", "kill", &node.name])?;
        works(&others, &others, 2 * at + 1).await?;
        newer.push(Upgraded::start(&cluster, node)?);
        for node in &nodes {
            eventually(&format!("{} is ready", node.name), || is_ready(node)).await?;
        }
        works(&[node], &others[..1], 2 * at + 2).await?;
        // Old and new nodes resume each other's cursors.
        let cursor = cluster.folder().join("cursor").display().to_string();
        for node in [others[1], node, others[1]] {
            let watch = ["watch", "upgrade.kv", "0", "--count", "0", "--cursor-file", &cursor];
            cluster.meridian(&[&watch[..], &["--address", &node.grpc]].concat())?;
        }
    }
    Ok(())
}

/// `tests/release/upgrade` runs this test with the release as the older binary.
#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_upgrade_under_load_keeps_every_acknowledged_write() -> Result<()> {
    let mut servers = Servers::configure("", None)?;
    upgrade_under_load(&mut servers).await.with_context(|| servers.logs())
}

async fn upgrade_under_load(servers: &mut Servers) -> Result<()> {
    let (older, newer, nodes) = (older_binary()?, binary()?, servers.nodes.clone());
    servers.start(&older).await?;
    register_functions(&older, &nodes[0])?;
    let mut load = Load::start(&nodes, "load").await?;
    load.wait_for_every_item().await?;
    for (index, node) in nodes.iter().enumerate() {
        servers.stop(index).await?;
        load.wait_for_writes_without(index).await?;
        servers.start(&newer).await?;
        load.wait_for_every_item().await?;
        // Schema changes must work between versions, from an old node and from a new one.
        let mut rotated = nodes.clone();
        rotated.rotate_left(1);
        create_schema(&rotated, &format!("stage{index}"), 3).await?;
        let verified = load.check_recent().await?;
        writeln!(stdout(), "upgraded {}; verified {verified} new writes", node.name)?;
    }
    let verified = load.stop_and_check_all().await?;
    writeln!(stdout(), "verified all {verified} acknowledged writes")?;
    Ok(())
}

/// A node of 0.1.3 acts as in protocol 5 until it has been linked to all members at once.
#[tokio::test(flavor = "multi_thread")]
async fn an_upgraded_node_works_beside_one_that_has_not_met_all_members() -> Result<()> {
    // These nodes have stored protocol 5.
    let (mut servers, _) = unpack_from(&Release::FOURTH.file("stopped.tar.gz"), "", None)?;
    upgrade_while_a_member_is_down(&mut servers).await.with_context(|| servers.logs())
}

async fn upgrade_while_a_member_is_down(servers: &mut Servers) -> Result<()> {
    const UPGRADED: usize = 0;
    const ABSENT: usize = 1;
    const OLD: usize = 2;
    let (older, newer, nodes) = (older_binary()?, binary()?, servers.nodes.clone());
    let (upgraded, old) = (&nodes[UPGRADED], &nodes[OLD]);
    let target = |node, prefix| Target { node, keyspace: "rf3", prefix };
    let check = async |node, prefix, level| {
        for item in Release::FOURTH.items() {
            item.check(target(node, prefix), level).await?;
        }
        anyhow::Ok(())
    };

    // Every quorum now has a replica of each version.
    servers.start_node(OLD, &older)?;
    servers.start_node(UPGRADED, &newer)?;
    for node in [upgraded, old] {
        let has_quorum =
            async || rest(node, "GET /v1/kv/rf3/lww?consistency=LOCAL_QUORUM", "").is_ok();
        eventually(&format!("{} has a quorum", node.name), has_quorum).await?;
    }
    for (writer, other) in [(upgraded, old), (old, upgraded)] {
        for item in Release::FOURTH.items() {
            item.prepare_at(target(other, &writer.name), "LOCAL_QUORUM")
                .await
                .context(item.name)?;
            item.write(target(writer, &writer.name)).await.context(item.name)?;
        }
        check(other, &writer.name, "LOCAL_QUORUM").await?;
    }
    servers.start(&newer).await?;

    // The old node has met all members by now, and forgets that with its disk.
    servers.stop(ABSENT).await?;
    servers.stop(OLD).await?;
    std::fs::remove_dir_all(servers.folder().join("data").join(&old.name))?;
    servers.start_node(OLD, &older)?;
    for node in [upgraded, old] {
        let put = format!("PUT /v1/kv/rf3/lww/new-disk-{}?consistency=LOCAL_QUORUM", node.name);
        eventually("the new disk takes a write", async || rest(node, &put, "a").is_ok()).await?;
    }
    servers.start(&newer).await?;
    servers.stop(OLD).await?;
    servers.start(&newer).await?;

    // The rebuilt replica is now part of every quorum. It has lost its Paxos votes with its disk, so
    // serial reads still need both other replicas.
    let prefixes = ["flushed", &upgraded.name, &old.name];
    servers.stop(UPGRADED).await?;
    for item in Release::FOURTH.items().iter().filter(|it| !it.name.contains("serial")) {
        for prefix in prefixes {
            item.check(target(old, prefix), "LOCAL_QUORUM").await?;
        }
    }
    servers.start(&newer).await?;
    for prefix in prefixes {
        check(old, prefix, "ALL").await?;
    }
    for node in [upgraded, old] {
        let get = format!("GET /v1/kv/rf3/lww/new-disk-{}?consistency=LOCAL_QUORUM", node.name);
        assert_eq!(values(old, &get)?, "a");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn features_work_between_versions() -> Result<()> {
    let mut servers = Servers::configure("", None)?;
    servers.start(&older_binary()?).await?;
    features_span_versions(&mut servers).await.with_context(|| servers.logs())
}

/// Covers what involves several requests or nodes, and so is no item of the load.
async fn features_span_versions(servers: &mut Servers) -> Result<()> {
    let (older, newer, nodes) = (older_binary()?, binary()?, servers.nodes.clone());
    servers.run(&older, "table create app.watched --policy lww")?;
    let watch = Watch::new("app.watched".parse()?, WatchedKeys::ALL);
    let mut watchers = Vec::new();
    for node in [&nodes[0], &nodes[2]] {
        let mut watcher = connect(node).await?.watch(watch.clone()).await?;
        // A watch begins with its first checkpoint.
        watcher.next().await?;
        watchers.push(watcher);
    }
    register_functions(&older, &nodes[0])?;
    create_schema(&nodes, "rf3", 3).await?;
    // The last node keeps the older version.
    for index in 0..2 {
        servers.stop(index).await?;
        servers.start(&newer).await?;
        if index == 0 {
            // An export reads one state of a large key from replicas of both versions.
            reads_a_hash(&connect(&nodes[0]).await?, &nodes[1]).await?;
        }
        for (from, to) in [(&nodes[0], &nodes[2]), (&nodes[2], &nodes[0])] {
            let key = format!("{}-{index}", from.name);
            rest(from, &format!("PUT /v1/kv/app/watched/{key}"), "new")?;
            for watcher in &mut watchers {
                expect_changes(watcher, &[(&key, Some("new"))]).await?;
            }
            // The queues have different leading replicas.
            for queue in 0..4 {
                transaction_wakes_a_consumer(from, to, &format!("{key}-{queue}")).await?;
            }
            an_entry_wakes_a_reader_and_a_subscriber(from, to, &key).await?;
            let flushed = connect(from).await?.admin_on(&to.name, &FlushRequest {}).await?;
            assert_eq!(flushed.node, to.name);
        }
    }
    // The fixtures cover the tokens of the older version.
    extend_schema(&nodes, "rf3").await?;
    tokens::redeem(&nodes[2], &tokens::issue(&nodes[0]).await?)?;
    servers.split(2).await?;
    // Each version's CLI works with the other's node, and continues its backups.
    servers.run(&older, "backup create backup --keyspace app")?;
    rest(&nodes[0], "PUT /v1/kv/app/watched/between-backups", "new")?;
    let through_older = format!("--address {}", nodes[2].grpc);
    servers.run(&newer, &format!("backup create backup --keyspace app {through_older}"))?;
    servers.run(
        &newer,
        &format!("restore backup --table app.watched --as app.copy {through_older}"),
    )?;
    assert_eq!(values(&nodes[0], "GET /v1/kv/app/copy/local-3-0")?, "new");
    assert_eq!(values(&nodes[0], "GET /v1/kv/app/copy/between-backups")?, "new");

    let user = servers.run(&newer, &format!("user create admin --role admin:* {through_older}"))?;
    let password = user["password"].as_str().unwrap();
    let token =
        servers.run(&older, &format!("token create admin --user admin --password={password}"))?;
    assert_eq!(resp(&nodes[2].resp, &["AUTH", token["token"].as_str().unwrap()])?, "+OK");
    Ok(())
}

async fn an_entry_wakes_a_reader_and_a_subscriber(from: &Node, to: &Node, key: &str) -> Result<()> {
    assert_eq!(resp(&to.resp, &["CONFIG", "SET", "notify-keyspace-events", "KA"])?, "+OK");
    let mut connection = redis::Client::open(format!("redis://{}", to.resp))?.get_connection()?;
    connection.set_read_timeout(Some(PATIENCE))?;
    let mut subscriber = connection.as_pubsub();
    subscriber.subscribe(&[key, &format!("__keyspace@0__:{key}")])?;
    assert_eq!(Resp::connect(&from.resp)?.list(&["PUBSUB", "NUMSUB", key])?, [key, ":1"]);

    let (mut reader, stream) = (Resp::connect(&to.resp)?, key.to_owned());
    let read = tokio::task::spawn_blocking(move || {
        reader.tell(&["XREAD", "BLOCK", "120000", "STREAMS", &stream, "0"])
    });
    wait_for_a_blocked_client(to).await?;
    assert_eq!(resp(&from.resp, &["XADD", key, "1-1", "field", "value"])?, "1-1");
    assert_eq!(read.await??, "*1");
    assert_eq!(subscriber.get_message()?.get_payload::<String>()?, "xadd");
    Ok(())
}

async fn wait_for_a_blocked_client(node: &Node) -> Result<()> {
    let waits = async || {
        resp(&node.resp, &["INFO", "clients"]).is_ok_and(|it| it.contains("blocked_clients:1"))
    };
    eventually("the consumer waits", waits).await
}

async fn transaction_wakes_a_consumer(from: &Node, to: &Node, queue: &str) -> Result<()> {
    let (mut consumer, key) = (Resp::connect(&to.resp)?, queue.to_owned());
    let popped = tokio::task::spawn_blocking(move || consumer.list(&["BLPOP", &key, "120"]));
    wait_for_a_blocked_client(to).await?;
    let mut producer = Resp::connect(&from.resp)?;
    for command in [&["MULTI"][..], &["RPUSH", queue, "second"], &["LPUSH", queue, "first"]] {
        producer.tell(command)?;
    }
    assert_eq!(producer.list(&["EXEC"])?, [":1", ":2"]);
    assert_eq!(popped.await??, [queue, "first"]);
    assert_eq!(producer.list(&["LRANGE", queue, "0", "-1"])?, ["second"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn ttls_of_the_older_version_expire_and_can_be_changed() -> Result<()> {
    let mut servers = Servers::configure("", None)?;
    servers.start(&older_binary()?).await?;
    let address = servers.nodes[0].resp.clone();
    let redis = |command: &str| resp(&address, &command.split(' ').collect::<Vec<_>>());
    let check = |replies: &[(&str, &str)]| {
        replies.iter().try_for_each(|(command, wanted)| {
            let reply = redis(command)?;
            ensure!(reply.trim_end() == *wanted, "{command}: {reply}");
            Ok(())
        })
    };
    check(&[
        ("SET counter 1 EXAT 4102444800", "+OK"),
        ("SET replaced old EXAT 4102444800", "+OK"),
        ("SADD set a", ":1"),
        ("EXPIREAT set 4102444800", ":1"),
        ("SADD short a b", ":2"),
        ("PEXPIRE short 2000", ":1"),
    ])?;
    for index in 0..servers.nodes.len() {
        servers.stop(index).await?;
        servers.start(&binary()?).await?;
    }
    let is_gone = |key| std::future::ready(check(&[(&format!("EXISTS {key}"), ":0")]).is_ok());
    eventually("the short TTL ends", || is_gone("short")).await?;
    check(&[
        ("SADD short c", ":1"),
        ("SCARD short", ":1"),
        ("TTL short", ":-1"),
        ("INCR counter", ":2"),
        ("EXPIRETIME counter", ":4102444800"),
        ("PERSIST counter", ":1"),
        ("TTL counter", ":-1"),
        ("SET replaced new", "+OK"),
        ("TTL replaced", ":-1"),
        ("SADD set b", ":1"),
        ("EXPIRETIME set", ":4102444800"),
        ("PEXPIRE set 200", ":1"),
    ])?;
    eventually("the shortened TTL ends", || is_gone("set")).await
}
