//! Backups of what only a partition produces: writes on one side, and uneven lifetimes.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use meridian_tests::release::{rest, values};
use meridian_tests::sockets::Resp;
use meridian_tests::{Cluster, Node, eventually};

use super::Location;

pub(super) const TOPOLOGY: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/backup/two-datacenters.toml");

/// Deadlines in milliseconds that do not pass during the test.
pub(super) const FAR: u64 = 4_102_444_800_123;
const FURTHER: u64 = FAR + 1_111;

/// Runs commands that are separated by commas, and returns their sorted replies.
pub(super) fn run(node: &Node, commands: &str) -> Result<Vec<String>> {
    let mut connection = Resp::connect(&node.resp)?;
    let reply = |command: &str| {
        let mut words = connection.list(&command.split_whitespace().collect::<Vec<_>>())?;
        ensure!(!words.iter().any(|word| word.starts_with('-')), "{words:?} for {command}");
        words.sort();
        Ok(words.join(" "))
    };
    commands.split(',').map(reply).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_element_keeps_its_lifetime() -> Result<()> {
    let source = Cluster::start_with(TOPOLOGY, &["replication.request_timeout_ms=30000"]);
    let (source, target) = tokio::try_join!(source, Cluster::start("one-node"))?;
    let (nodes, restored) = (source.nodes()?, &target.nodes()?[0]);
    let [us, eu] = ["us", "eu"].map(|dc| nodes.iter().find(|it| it.datacenter == dc).unwrap());
    // More members than a page has rows.
    let members: String = (0..2_100).map(|number| format!(" m{number}")).collect();
    run(
        us,
        &format!(
            "CONSISTENCY ALL, SADD set a, HSET hash f 5, ZADD scores 1 a, SET number 5, SADD large \
             {members}, SET string v PXAT {FAR}, SADD even a b, PEXPIREAT even {FAR}, SADD far a, \
             SADD late a, PEXPIREAT late {FURTHER}, RPUSH jobs a, RPUSH queue x b, LPOP queue, \
             LPUSH queue c, LINSERT queue AFTER c a, PEXPIREAT queue {FAR}"
        ),
    )?;
    // What `eu` adds under this deadline outlives the shorter one that `us` sets meanwhile.
    let keys = ["set", "hash", "scores", "number", "large", "jobs"];
    let expire_at = |at: u128| keys.map(|key| format!("PEXPIREAT {key} {at}")).join(",");
    run(us, &format!("CONSISTENCY ALL, {}", expire_at(FAR.into())))?;
    source.meridian(&["dev", "partition", "us", "eu", "--wait"])?;
    run(
        eu,
        "SADD set b, HINCRBY hash f 2, HSET hash g 1, ZINCRBY scores 0.5 a, INCRBY number 2, SADD \
         large a m2 z, SADD far b, SADD late b, SADD retyped a, RPUSH jobs b",
    )?;
    // The test also passes if this deadline comes before the backup or the restore.
    #[expect(clippy::disallowed_methods, reason = "an expiry is a time of the wall clock")]
    let soon = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() + 12_000;
    let expire = expire_at(soon);
    run(
        us,
        &format!("{expire}, SET retyped v PXAT {soon}, PEXPIREAT far {FAR}, PEXPIREAT late {FAR}"),
    )?;
    source.meridian(&["dev", "heal", "--wait"])?;

    let folder = tempfile::tempdir()?;
    let location = Location::directory(folder.path());
    location.run(&format!("backup create --replicas all --address {}", us.grpc))?;
    let restore = format!("restore --address {}", restored.grpc);
    location.run(&restore)?;
    location.run(&format!("{restore} --allow-non-empty"))?;

    let read = "CONSISTENCY ALL, SMEMBERS set, HGETALL hash, ZSCORE scores a, GET number, SMEMBERS \
                large, SMEMBERS retyped, PEXPIRETIME set, PEXPIRETIME string, PEXPIRETIME even, \
                PEXPIRETIME far, PEXPIRETIME late, SMEMBERS far, SMEMBERS late";
    let far = &format!(":{FAR}");
    let expected =
        ["+OK", "b", "1 2 f g", "0.5", "2", "a m2 z", "a", far, far, far, far, far, "a b", "a b"];
    for node in [us, restored] {
        let has_passed = async || run(node, "SISMEMBER set a").is_ok_and(|it| it == [":0"]);
        eventually("the deadline has passed", has_passed).await?;
        assert_eq!(run(node, read)?, expected, "{}", node.name);
        let lists =
            "LRANGE jobs 0 -1, LINDEX queue 0, LINDEX queue 1, LLEN queue, PEXPIRETIME queue";
        assert_eq!(run(node, lists)?, ["b", "c", "a", ":3", far], "{}", node.name);
    }
    // The records also hold the deadlines that no command reports yet.
    let other = Location::directory(&target.folder().join("fingerprints"));
    let fingerprints = |node: &Node| other.fingerprints(&format!("--address {}", node.grpc));
    assert_eq!(fingerprints(restored)?, fingerprints(us)?);

    // Uneven lifetimes do not give their deadline to a live key either.
    run(restored, "DEL far late, SADD far new, SADD late new")?;
    location.run(&format!("{restore} --allow-non-empty"))?;
    let found = run(restored, "PEXPIRETIME far, PEXPIRETIME late, SMEMBERS far, SMEMBERS late")?;
    assert_eq!(found, [":-1", ":-1", "a b new", "a b new"]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_has_every_acknowledged_write_or_names_the_unread_nodes() -> Result<()> {
    // Only the backup itself can carry a write across the healed partition in time.
    let settings = &["replication.hint_window_s=0", "replication.anti_entropy_interval_ms=3600000"];
    let source = Cluster::start_with(TOPOLOGY, settings).await?;
    let nodes = source.nodes()?;
    let [us, eu] = ["us", "eu"].map(|dc| nodes.iter().find(|it| it.datacenter == dc).unwrap());
    for (keyspace, replication) in [("both", "us=1,eu=1"), ("remote", "eu=1")] {
        source.meridian(&["keyspace", "create", keyspace, "--replication", replication])?;
        source.meridian(&["table", "create", &format!("{keyspace}.rows")])?;
    }
    let (folder, create) = (tempfile::tempdir()?, format!("backup create --address {}", us.grpc));
    let location = Location::directory(folder.path());
    location.run(&create)?;
    source.meridian(&["dev", "partition", "us", "eu", "--wait"])?;
    rest(eu, "PUT /v1/kv/both/rows/far?consistency=ONE", "far")?;
    rest(us, "PUT /v1/kv/remote/rows/pending?consistency=ANY", "pending")?;

    let partial = format!("{create} --keyspace both");
    location.refuses(&partial, "lacks any writes that only eu-1 held")?;
    let accepted = location.run(&format!("{partial} --allow-unreachable"))?;
    assert_eq!(accepted["unread_nodes"], serde_json::json!(["eu-1"]));
    location.refuses(&create, "keyspace remote would be incomplete while eu-1")?;

    source.meridian(&["dev", "heal", "--wait"])?;
    location.run(&create)?;
    let target = Cluster::start("one-node").await?;
    let node = target.nodes()?.remove(0);
    location.run(&format!("restore --address {}", node.grpc))?;
    assert_eq!(values(&node, "GET /v1/kv/both/rows/far")?, "far");
    assert_eq!(values(&node, "GET /v1/kv/remote/rows/pending")?, "pending");

    let whole = location.run(&create)?;
    location.run(&format!("{create} --replicas salvage"))?;
    let pruned = location.run("backup prune --keep 1")?;
    assert!(pruned["kept"].as_array().unwrap().contains(&whole["id"]), "{pruned}");
    Ok(())
}
