//! Incremental backups of the changed elements of collections.

use anyhow::Result;
use meridian_tests::{Cluster, Node, eventually};

use super::Location;
use super::changes::cli;
use super::partitions::{FAR, TOPOLOGY};

/// Runs commands that are separated by commas.
fn run(node: &Node, commands: &str) -> Result<Vec<redis::Value>> {
    super::streams::run(node, "app.t", commands)
}

/// Repeats a pattern with a long name for each `#`, for more than is read whole.
fn many(pattern: &str) -> String {
    (0..24).map(|n| pattern.replace('#', &format!("{n:0>800}"))).collect()
}

/// Sets the deadline of the keys with a sliding TTL.
fn renew(at: u64) -> String {
    ["hash", "log", "map", "again", "idle"].map(|key| format!("PEXPIREAT {key} {at}")).join(",")
}

#[tokio::test(flavor = "multi_thread")]
async fn only_changed_elements_are_saved_and_the_whole_key_comes_back() -> Result<()> {
    let cluster = Cluster::start_with(TOPOLOGY, &["replication.request_timeout_ms=30000"]).await?;
    let (nodes, folder) = (cluster.nodes()?, tempfile::tempdir()?);
    let [us, eu] = ["us", "eu"].map(|dc| nodes.iter().find(|it| it.datacenter == dc).unwrap());
    let [backups, full] =
        ["backups", "full"].map(|it| Location::directory(&folder.path().join(it)));
    let source = format!("--keyspace app --address {}", us.grpc);
    let write = |commands: &str| run(us, &format!("CONSISTENCY ALL,{commands}"));
    let read = || {
        anyhow::Ok(backups.run(&format!("backup create {source}"))?["read_bytes"].as_u64().unwrap())
    };
    let compare = |copy: &str| {
        backups.run(&format!("restore {source} --as {copy}"))?;
        let restored = full.fingerprints(&source.replace("app", copy))?;
        assert_eq!(restored[&format!("{copy}.t")], full.fingerprints(&source)?["app.t"], "{copy}");
        anyhow::Ok(())
    };
    cli(&cluster, "table create app.t --policy typed")?;
    let (names, pairs) = (many(" #"), many(" # 1"));
    write(&format!(
        "SADD set a{names},PEXPIREAT set {FAR},HSET hash{pairs},ZADD scores{},RPUSH list a b{names},\
         {}XGROUP CREATE log g 0,HSET map{pairs},MERIDIAN.FIELD f SADD map a b,HDEL map f,\
         MERIDIAN.FIELD f SADD map c,SADD cleared{names},SADD renewed{names}",
        many(" 1 #"),
        many("XADD log * f #,"),
    ))?;
    assert!(read()? > 150_000);
    // The first change of a TTL reads its key whole. `again` has a head row that hides old members.
    write(&format!(
        "SADD again old{names},DEL again,SADD again{names},SADD idle{names},{},\
         SADD ended a{names},PEXPIREAT ended {FAR},SADD emptied a{names},PEXPIREAT emptied {FAR}",
        renew(FAR)
    ))?;
    read()?;
    // More rounds than a part has layers.
    for round in 1..11 {
        write(&format!(
            "SADD set {round},SREM set a {0},HINCRBY hash n 2,HSET hash {round} v,HDEL hash {0},\
             ZINCRBY scores 1 z,LPUSH list {round},RPUSH list x,LPOP list,XADD log * f v,\
             XREADGROUP GROUP g c COUNT 1 STREAMS log >,MERIDIAN.FIELD f SADD map {round},\
             MERIDIAN.FIELD {round} SADD map a,{1}",
            round - 1,
            if round == 9 { "PERSIST map".to_owned() } else { renew(FAR - round % 2 * 99 + round) }
        ))?;
        let bytes = read()?;
        assert!((1..2_000).contains(&bytes), "round {round} read {bytes} bytes");
    }
    // These changes need several pages.
    write(&format!("HSET hash x {0} y {0} z {0},XTRIM log MAXLEN 30", "v".repeat(600_000)))?;
    write(&format!("PEXPIREAT hash {},PERSIST again", FAR + 20))?;
    assert!((1_800_000..1_802_000).contains(&read()?));
    compare("first")?;
    let restored = "PEXPIRETIME hash,PEXPIRETIME log,PEXPIRETIME again,SCARD again,SCARD idle";
    let far = i64::try_from(FAR)?;
    assert_eq!(
        super::streams::run(us, "first.t", restored)?[1..],
        [far + 20, far + 10, -1, 24, 24].map(redis::Value::Int)
    );

    // These change what unwritten rows show, or how they must be restored.
    write(&format!(
        "HDEL hash x y z,HDEL map f,DEL cleared,SADD cleared a,PEXPIREAT renewed {FAR}"
    ))?;
    write(&format!("DEL emptied,SADD emptied{names},PEXPIREAT emptied {FAR}"))?;
    cli(&cluster, "dev partition us eu --wait")?;
    run(eu, "SADD hidden a,RPUSH list eu,HINCRBY hash n 1,ZADD scores 1 eu")?;
    // The next backup misses this key, which the renewal in `eu` then revives.
    run(eu, &format!("PEXPIREAT ended {}", FAR + 1))?;
    run(us, "PEXPIRE ended 1")?;
    let has_ended = async || run(us, "EXISTS ended").is_ok_and(|it| it[1] == redis::Value::Int(0));
    eventually("the key has expired", has_ended).await?;
    run(us, &format!("HSET hidden{pairs},HINCRBY hash n 1,PEXPIREAT scores {FAR}"))?;
    backups.run(&format!("backup create --allow-unreachable {source}"))?;
    cli(&cluster, "dev heal --wait")?;
    read()?;
    compare("second")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_format_3_is_restored() -> Result<()> {
    let (cluster, folder) = (Cluster::start("one-node").await?, tempfile::tempdir()?);
    let (copy, node) = (Location::directory(&folder.path().join("copy")), &cluster.nodes()?[0]);
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/../crates/backup/tests/format-3");
    assert!(std::process::Command::new("cp").args(["-r", fixture, &copy.name]).status()?.success());
    copy.run(&format!("restore --at now --address {}", node.grpc))?;
    let reads = "SELECT app.t,HGET h 0,HGET h 1,HGET h 2,HLEN h,SMEMBERS {h}expired,TTL {h}expired";
    let found = super::partitions::run(node, reads)?;
    assert_eq!(found[1..], ["base", "layer", "point", ":198", "later", ":-1"]);
    Ok(())
}
