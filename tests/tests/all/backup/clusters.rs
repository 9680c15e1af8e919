//! Backups in a directory, restored into another cluster and into the live one.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use meridian_client::{Client, ClientOptions};
use meridian_tests::release::items::{ITEMS, Target, create_schema};
use meridian_tests::release::{Servers, rest, values};
use meridian_tests::sockets::{Resp, http};
use meridian_tests::{Cluster, Node, PATIENCE, binary, eventually};

use super::changes::Follower;
use super::{Location, data, files};
use crate::release_data::unpack;
use crate::serial_conversion::await_conversion;

async fn connect(node: &Node) -> Result<Client> {
    let mut options = ClientOptions::new([node.grpc.clone()]);
    options.timeout = PATIENCE;
    Ok(Client::builder(options).endpoints_only().connect().await?)
}

fn administer(node: &Node, words: &str) -> Result<()> {
    let mut command = Command::new(binary()?);
    command.args(words.split(' ')).args(["--address", &node.grpc, "--timeout", "1m"]);
    let output = command.output()?;
    ensure!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// The data of the first release, and every kind of value in today's formats.
async fn start_source() -> Result<Servers> {
    let (mut servers, _) = unpack("", None)?;
    servers.start(&binary()?).await?;
    let node = &servers.nodes[0];
    // A fold of the release's old siblings would change the data between two backups. A new
    // definition starts their history again.
    for table in ["rf1.union", "rf1.ledger", "rf3.union", "rf3.ledger"] {
        administer(node, &format!("table alter {table} --compression snappy"))?;
    }
    await_conversion(&servers).await?;
    create_schema(&servers.nodes, "new", 3).await?;
    // With two replicas, a coordinator must forward some writes and scan many ring segments.
    administer(node, "keyspace create rf2 --replication local=2")?;
    administer(node, "table create rf2.typed --policy typed")?;
    administer(node, "table create rf2.siblings")?;
    for item in ITEMS {
        let target = Target { node, keyspace: "new", prefix: "new" };
        item.prepare(target).await?;
        item.write(target).await?;
    }
    data::write(&connect(node).await?).await?;
    // The release left writes pending, which would change the data between two backups.
    let is_applied = |key: String| {
        values(node, &format!("GET /v1/kv/rf1/siblings/{key}")).is_ok_and(|it| it == "pending")
    };
    let mut keys = (0..meridian_tests::release::PENDING_KEYS)
        .flat_map(|number| [format!("any-{number}"), format!("batch-{number}")])
        .peekable();
    eventually("the pending writes are applied", || {
        while keys.next_if(|key| is_applied(key.clone())).is_some() {}
        std::future::ready(keys.peek().is_none())
    })
    .await?;
    Ok(servers)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_restored_to_another_size_and_a_table_into_the_live_one() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let location = Location::directory(&folder.path().join("source"));
    let mut servers = start_source().await?;
    let source = format!("--address {}", servers.nodes[0].grpc);
    let saved = location.fingerprints(&source)?;

    let small = Cluster::start("one-node").await?;
    let node = &small.nodes()?[0];
    let restore = format!("restore --address {}", node.grpc);
    refuses_damage(&location, &restore)?;
    assert_eq!(http(&node.rest, "GET /v1/tables/rf2.typed", "")?.0, 404);
    location.run(&restore)?;
    for (keyspace, prefix) in [("rf3", "flushed"), ("rf1", "wal"), ("new", "new")] {
        for item in ITEMS {
            item.check(Target { node, keyspace, prefix }, "ALL").await?;
        }
    }
    data::check(&connect(node).await?).await?;
    location.refuses(&restore, "is not empty")?;
    // Equal siblings would be shown once, but each write advances the vnode's clock.
    let siblings = connect(node).await?.table("rf2.siblings")?;
    let before = siblings.replicas("many").await?;
    location.run(&format!("{restore} --table rf2.siblings --allow-non-empty"))?;
    assert_eq!(siblings.replicas("many").await?, before);
    location.run(&format!("{restore} --keyspace rf2 --allow-non-empty"))?;
    let copy = Location::directory(&folder.path().join("copy"));
    assert_eq!(copy.fingerprints(&format!("--address {}", node.grpc))?, saved);
    drop(small);

    let node = &servers.nodes[0].clone();
    administer(node, "table truncate rf2.typed --yes")?;
    let restore = format!("restore {source} --table rf2.typed --as rf2.saved");
    interrupt(&location, &restore, node).await?;
    assert_eq!(location.run(&restore)?["resumed"], true);
    data::check_typed(&connect(node).await?, "rf2.saved").await?;
    let now = copy.fingerprints(&format!("{source} --keyspace rf2"))?;
    assert_eq!(now["rf2.saved"], saved["rf2.typed"]);
    assert_ne!(now["rf2.typed"], saved["rf2.typed"]);

    servers.stop(2).await?;
    let sees_it = async || rest(node, "GET /v1/cluster", "").unwrap()["nodes"][2]["alive"] == false;
    eventually("the stopped node is seen as down", sees_it).await?;
    let create = format!("backup create {source} --keyspace rf3");
    location.refuses(&format!("{create} --replicas all"), "while local-3 cannot be reached")?;
    location.refuses(&create, "lacks any writes that only local-3 held")?;
    for flag in ["--allow-unreachable", "--replicas local-quorum"] {
        let found = copy.fingerprints(&format!("{source} --keyspace rf3 {flag}"))?;
        found.iter().for_each(|(table, found)| assert_eq!(*found, saved[table], "{table} {flag}"));
    }
    Ok(())
}

fn refuses_damage(location: &Location, restore: &str) -> Result<()> {
    let objects = files(&Path::new(&location.name).join("objects"));
    let file = objects.iter().max_by_key(|file| file.metadata().unwrap().len()).unwrap();
    let (name, intact) = (file.display(), std::fs::read(file)?);
    let mut damaged = intact.clone();
    damaged[intact.len() / 2] ^= 1;
    std::fs::write(file, damaged)?;
    location.refuses("backup verify", &format!("{name} is damaged"))?;
    std::fs::remove_file(file)?;
    location.refuses(restore, &format!("{name} is missing; nothing was changed"))?;
    Ok(std::fs::write(file, intact)?)
}

/// Kills a slow restore after it has written a key.
async fn interrupt(location: &Location, restore: &str, node: &Node) -> Result<()> {
    let mut slow = location.command(&format!("{restore} --rate-mb 0.001"))?;
    let mut slow = slow.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    let has_rows = async || {
        let page = rest(node, "GET /v1/kv/rf2/saved", "").unwrap_or_default();
        page["rows"].as_array().is_some_and(|rows| !rows.is_empty())
    };
    let has_written = eventually("the restore has written a key", has_rows).await;
    slow.kill()?;
    slow.wait()?;
    has_written?;
    location.refuses("backup prune --keep 1", "a restore is running")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_format_1_is_restored() -> Result<()> {
    let (cluster, folder) = (Cluster::start("one-node").await?, tempfile::tempdir()?);
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/backup/tests/format-1");
    let copied = Command::new("cp").arg("-r").arg(fixture).arg(folder.path()).status()?;
    ensure!(copied.success(), "cannot copy the fixture");
    let (location, node) =
        (Location::directory(&folder.path().join("format-1")), &cluster.nodes()?[0]);
    let restored = location.run(&format!("restore --address {}", node.grpc))?;
    assert_eq!(restored["expired"], 1, "{restored}");
    assert_eq!(values(node, "GET /v1/kv/app/lists/ann")?, "milk tea");
    assert_eq!(values(node, "GET /v1/kv/app/ledger/ann")?, "a +5\nb -2\n");
    let mut redis = Resp::connect(&node.resp)?;
    for (command, expected) in [
        ("GET counter", "42"),
        ("EXPIRETIME counter", ":4102444800"),
        ("EXISTS expired", ":0"),
        ("HGETALL hash", "a 1 b 2"),
        ("ZRANGE scores 0 -1 WITHSCORES", "a 1.5"),
        ("PFCOUNT sketch", ":3"),
        // The second backup stores this set as a patch.
        ("SCARD set", ":201"),
    ] {
        let words: Vec<_> = command.split(' ').collect();
        assert_eq!(redis.list(&words)?.join(" "), expected, "{command}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn users_are_restored_unless_they_are_skipped() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let location = Location::directory(folder.path());
    let (source, target) =
        tokio::try_join!(Cluster::start("one-node"), Cluster::start("one-node"))?;
    let [from, to] = [source.nodes()?.remove(0), target.nodes()?.remove(0)];
    let password = folder.path().join("password");
    std::fs::write(&password, "a long enough password")?;
    let password = password.display();
    administer(&from, &format!("user create ops --role admin:* --new-password-file {password}"))?;
    let login = format!("--user ops --password-file {password}");
    location.run(&format!("backup create --address {} {login}", from.grpc))?;

    location.run(&format!("restore --address {} --skip-users", to.grpc))?;
    administer(&to, "table list")?;
    location.run(&format!("restore --address {}", to.grpc))?;
    assert!(administer(&to, "table list").is_err());
    administer(&to, &format!("table list {login}"))
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::disallowed_methods, reason = "recovery points have times of the wall clock")]
async fn an_earlier_state_does_not_bring_back_revoked_access() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let location = Location::directory(folder.path());
    let start = || Cluster::start("one-node");
    let clusters: [Cluster; 3] = tokio::try_join!(start(), start(), start())?.into();
    let [from, to, other] = clusters.each_ref().map(|it| it.nodes().unwrap().remove(0));
    let password = folder.path().join("password");
    std::fs::write(&password, "a long enough password")?;
    let password = format!("password-file {}", password.display());
    let [ops, ann] = ["ops", "ann"].map(|user| format!("--user {user} --{password}"));
    administer(&from, &format!("user create ops --role admin:* --new-{password}"))?;
    administer(&from, &format!("user create ann --role read:* --new-{password} {ops}"))?;
    let mut follow =
        location.command(&format!("backup follow --every 100ms --address {} {ops}", from.grpc))?;
    let follower = Follower(follow.stdout(Stdio::null()).spawn()?);
    let backups = || {
        let listed = location.run("backup list").unwrap_or_default();
        let all = listed["backups"].as_array().into_iter().flatten();
        Vec::from_iter(all.filter(|it| it["finished_ms"].is_u64()).map(|it| it["id"].clone()))
    };
    eventually("the first backup is complete", async || !backups().is_empty()).await?;
    let earlier = backups()[0].as_str().unwrap().to_owned();
    administer(&from, &format!("user drop ann {ops}"))?;
    // The first recovery point that is later than the revocation must have it.
    let revoked = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis().try_into()?;
    administer(&from, &format!("put redis.db0 later 1 {ops}"))?;
    eventually("a later state is saved", async || {
        let listed = location.run("backup list").unwrap_or_default();
        let mut all = listed["backups"].as_array().into_iter().flatten();
        all.any(|it| it["followed_until_ms"].as_u64() > Some(revoked))
    })
    .await?;
    drop(follower);
    // The users of another cluster that shares the location do not count.
    administer(&other, &format!("user create ann --role admin:* --new-{password}"))?;
    location.run(&format!("backup create --address {} {ann}", other.grpc))?;

    location.run(&format!("restore --address {} --backup {earlier}", to.grpc))?;
    administer(&to, &format!("table list {ops}"))?;
    assert!(administer(&to, &format!("table list {ann}")).is_err());

    let restore = format!("restore --address {} --backup {earlier} {ann}", other.grpc);
    location.run(&format!("{restore} --old-users"))?;
    administer(&other, &format!("table list {ops}"))
}
