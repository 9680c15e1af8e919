//! Keyspace notifications.

use std::collections::BTreeMap;

use anyhow::Result;
use meridian_tests::{Cluster, eventually};

use crate::blocking::words;
use crate::client::Client;
use crate::differential::{NO_FAILOVER, NO_TIMEOUT, Reference, difference};
use crate::workload::{KEYS, SKETCHES, Workload};

const ROOT: &str = "the-bootstrap-password";

/// The database and key of the next event, and its name.
fn next(subscriber: &mut Client) -> (String, String) {
    let message = subscriber.read();
    (words(&message.items()[2]).replace("__keyspace@", ""), words(&message.items()[3]))
}

/// Reads the events of a key, which follow it in `events`.
fn expect(subscriber: &mut Client, events: &str) {
    let (key, names) = events.split_once(' ').unwrap();
    for name in names.split(' ') {
        assert_eq!(next(subscriber), (key.to_owned(), name.to_owned()), "{events}");
    }
}

fn subscribe(address: &str) -> Client {
    let mut subscriber = Client::connect(address);
    subscriber.tell("PSUBSCRIBE __keyspace@*");
    subscriber
}

fn recreate(cluster: &Cluster, table: &str, policy: &str) -> Result<()> {
    cluster.meridian(&["table", "drop", table, "--yes"])?;
    cluster.meridian(&["table", "create", table, "--policy", policy]).map(drop)
}

async fn expiry(client: &mut Client, key: &str) -> Result<()> {
    let exists = format!("EXISTS {key}");
    eventually("the key expires", || std::future::ready(words(&client.tell(&exists)) == "0")).await
}

/// Runs seeded commands through all nodes, and compares the events of each key.
fn differences(cluster: &Cluster, reference: &Reference, seed: u64) -> Result<Vec<String>> {
    let (mut nodes, mut redis) = (Client::of_each(cluster), Client::connect(&reference.address));
    let (mut ours, mut theirs) =
        (subscribe(&cluster.nodes()?[1].resp), subscribe(&reference.address));
    let workload = if seed % 3 < 2 { Workload::new } else { Workload::of_streams };
    let start = redis.tell("TIME").items()[0].number();
    let mut workload = workload(seed, start);
    let mut pipelines = Vec::from(SKETCHES.map(|key| format!("PFADD {key} a")));
    pipelines.extend((0..400).map(|_| workload.next()));
    let mut wanted = BTreeMap::<String, Vec<(String, &str)>>::new();
    for (step, pipeline) in pipelines.iter().enumerate() {
        // A command that failed must not pass for a lost event.
        let differs = difference(&mut nodes[step % 3], &mut redis, pipeline, start);
        assert_eq!(differs, None, "seed {seed}, step {step}: {pipeline}");
        redis.tell("PUBLISH __keyspace@end 1");
        for (key, name) in
            std::iter::repeat_with(|| next(&mut theirs)).take_while(|it| it.0 != "end")
        {
            wanted.entry(key).or_default().push((name, pipeline));
        }
    }
    assert!(wanted.values().flatten().count() > 50);
    redis.tell("FLUSHALL");
    // Redis has no such event, so it can mark the end for each key.
    let mut got = BTreeMap::<String, Vec<String>>::new();
    for key in KEYS.iter().chain(&SKETCHES).chain(&["{t}lex"]) {
        for database in 0..2 {
            let exists = nodes[0].tell(&format!("SELECT {database};DEL {key}"));
            nodes[0].tell(&format!("MERIDIAN.FIELD f SADD {key} m;DEL {key}"));
            let key = format!("{database}__:{key}");
            let end =
                ["del", "new", "changed", "del"].into_iter().skip((words(&exists) == "0").into());
            wanted.entry(key.clone()).or_default().extend(end.map(|it| (it.to_owned(), "the end")));
            while !got.get(&key).is_some_and(|it| it.ends_with(&["changed".into(), "del".into()])) {
                let (key, name) = next(&mut ours);
                got.entry(key).or_default().push(name);
            }
        }
    }
    let differences = wanted.iter().filter_map(|(key, wanted)| {
        let at = wanted.iter().zip(&got[key]).position(|(one, other)| one.0 != *other)?;
        let around = at.saturating_sub(1)..=at;
        Some(format!(
            "seed {seed}, {key}: {:?} for {:?}",
            &got[key][around.clone()],
            &wanted[around]
        ))
    });
    Ok(differences.collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_have_the_events_that_they_have_in_redis() -> Result<()> {
    let options = ["--hz", "200", "--notify-keyspace-events", "KAn"];
    let Some(reference) = Reference::start_with(&options).await? else {
        return meridian_tests::skip("the names of events", "redis-server is not installed");
    };
    let settings = &["listen.resp_keyspace_events=KAn", NO_TIMEOUT, NO_FAILOVER];
    let cluster = Cluster::start_with("three-node", settings).await?;
    let seeds = std::env::var_os("MERIDIAN_SEEDS").and_then(|it| it.to_str()?.parse().ok());
    let seeds = seeds.map_or_else(|| meridian_sample::one_in(3, 0..3), |n| Vec::from_iter(0..n));
    let found = seeds.into_iter().map(|seed| differences(&cluster, &reference, seed));
    let found = found.collect::<Result<Vec<_>>>()?.concat();
    assert!(found.is_empty(), "{}", found.join("\n"));
    Ok(())
}

/// Writes after which `@` expires. `@:other` is in another slot.
const SHORT_LIVES: &[&str] = &[
    "SET @ v NX PX 20",
    "INCR @;PEXPIRE @ 20",
    "SET @ v EX 900;PEXPIRE @ 20",
    "HSET @ f v;EXPIRE @ 900;HINCRBY @ g 1;PEXPIRE @ 20",
    "SADD @ m;SREM @ m;SADD @ n;PEXPIRE @ 20",
    "ZINCRBY @ 1 m;PEXPIRE @ 20",
    "LPOP @;RPUSH @ a b;PEXPIRE @ 20",
    "XADD @ * f v;PEXPIRE @ 20",
    "DEL @;PFADD @ a;PEXPIRE @ 20",
    "MULTI;SET @ 1;DEL @;INCR @;PEXPIRE @ 20;EXEC",
    "MULTI;SET @:other 1;SET @ 1;EXEC;PEXPIRE @ 20",
    "EVAL redis.call('incr',KEYS[1])redis.call('pexpire',KEYS[1],20) 1 @",
    "EVAL redis.call('del',KEYS[2])redis.call('sadd',KEYS[1],1) 2 @ @:other;PEXPIRE @ 20",
    "SET @:other v;RENAME @:other @;PEXPIRE @ 20",
    "MSET @ 1 @:other 2;PEXPIRE @ 20",
    // This deadline passes without an event.
    "MULTI;SADD @ m;PEXPIRE @ 1000;SREM @ m;EXEC",
];

type EventsByKey = BTreeMap<String, Vec<String>>;

/// Gives each key three lives in a row, the last of another type, and one more after all their events.
async fn events_of_short_lives(
    writers: &mut [Client],
    address: &str,
    classes: &str,
) -> Result<EventsByKey> {
    assert!(writers[0].tell(&format!("CONFIG SET notify-keyspace-events {classes}")).is_ok());
    let keys = Vec::from_iter((0..SHORT_LIVES.len()).map(|n| format!("{classes}{n}")));
    let (mut subscriber, mut events, mut pending) = (subscribe(address), EventsByKey::new(), 0);
    for rounds in [&[0, 0, 3][..], &[0]] {
        for (n, key) in keys.iter().enumerate() {
            for (round, shift) in rounds.iter().enumerate() {
                let (writer, life) = (&mut writers[(n + round) % 3], (n + shift) % keys.len());
                writer.tell(&SHORT_LIVES[life].replace('@', key));
                pending += usize::from(life + 1 < keys.len());
                expiry(writer, key).await?;
            }
        }
        while pending > 0 {
            let (key, name) = next(&mut subscriber);
            pending -= usize::from(name == "expired");
            events.entry(key).or_default().push(name);
        }
    }
    // A surplus event would come before this one.
    writers[0].tell("SET end v PX 1000");
    let events_to_end = std::iter::repeat_with(|| next(&mut subscriber));
    for (key, name) in events_to_end.take_while(|(key, name)| key != "0__:end" || name != "expired")
    {
        events.entry(key).or_default().push(name);
    }
    Ok(events)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_is_written_again_expires_once_as_in_redis() -> Result<()> {
    let Some(reference) = Reference::start_with(&[]).await? else {
        return meridian_tests::skip("expiry events", "redis-server is not installed");
    };
    let cluster = Cluster::start_with("three-node", &[NO_TIMEOUT]).await?;
    let (mut nodes, address) = (Client::of_each(&cluster), cluster.nodes()?[1].resp.clone());
    let mut redis = [(); 3].map(|()| Client::connect(&reference.address));
    assert!(
        words(&nodes[0].tell("SET first v;CONFIG SET notify-keyspace-events Km"))
            .contains("keymiss")
    );
    for classes in ["Kx", "KAn"] {
        let ours = events_of_short_lives(&mut nodes, &address, classes).await?;
        assert_eq!(ours, events_of_short_lives(&mut redis, &reference.address, classes).await?);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_without_a_label_follows_the_expiry_of_its_key() -> Result<()> {
    let cluster =
        Cluster::start_with("three-node", &["listen.resp_keyspace_events=K$x", NO_TIMEOUT]).await?;
    recreate(&cluster, "redis.db1", "lww")?;
    recreate(&cluster, "redis.db2", "siblings")?;
    let nodes = cluster.nodes()?;
    let writer = &mut Client::connect(&nodes[0].resp);
    writer.tell("CONSISTENCY ALL;SET first v;HSET hash f v");
    let subscriber = &mut subscribe(&nodes[1].resp);
    writer.tell("PEXPIRE hash 20");
    expiry(writer, "hash").await?;
    cluster.meridian(&["put", "redis.db0", "hash", "v"])?;
    expect(subscriber, "0__:hash expired set");
    for (database, level) in [(0, "LOCAL_SERIAL"), (1, "ALL"), (2, "ALL"), (1, "LOCAL_SERIAL")] {
        let key = format!("{database}__:{level}");
        // Among siblings, the first value would stay.
        for command in &["SET @ v EX 900", "SET @ v PX 1000"][usize::from(database == 2)..] {
            let command = command.replace('@', level);
            assert!(
                writer.tell(&format!("SELECT {database};CONSISTENCY {level};{command}")).is_ok()
            );
            expect(subscriber, &format!("{key} set"));
        }
        expiry(writer, level).await?;
        writer.tell(&format!("SET {level} w PX 1000"));
        expect(subscriber, &format!("{key} expired set expired"));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_missed_a_renewal_reports_no_expiry() -> Result<()> {
    // A node that noticed its isolation would close the subscription.
    const PATIENT: &str = "internode.down_after_ms=20000";
    let settings = &["--proxy-all", "listen.resp_keyspace_events=Kx", PATIENT, NO_TIMEOUT];
    let cluster = Cluster::start_with("three-node", settings).await?;
    recreate(&cluster, "redis.db1", "lww")?;
    let [one, other, isolated] = &cluster.nodes()?[..] else { panic!("three nodes") };
    let writer = &mut Client::connect(&one.resp);
    let in_both = |commands| format!("SELECT 1;{commands};SELECT 0;{commands}");
    writer.tell("CONSISTENCY ALL;SET first v");
    let subscriber = &mut subscribe(&isolated.resp);
    writer.tell(&in_both("SET renewed v EX 12;SET replaced v EX 12;SET deleted v EX 12"));
    writer.tell("SET due v EX 14;CONSISTENCY LOCAL_QUORUM");
    for node in [one, other] {
        cluster.meridian(&["dev", "partition", &isolated.name, &node.name])?;
    }
    let deleted = writer.tell(&in_both("EXPIRE renewed 900;SET replaced w;DEL deleted"));
    assert_eq!(words(&deleted), "1");
    expiry(writer, "due").await?;
    writer.tell(&in_both("SET replaced x"));
    cluster.meridian(&["dev", "heal"])?;
    expect(subscriber, "0__:due expired");
    writer.tell("SELECT 1;SET end v PX 1000");
    expect(subscriber, "1__:end expired");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn other_datacenters_keep_their_names_and_other_protocols_get_no_false_ones() -> Result<()> {
    let cluster =
        Cluster::start_with("two-dc-uneven", &["listen.resp_keyspace_events=KA", NO_TIMEOUT])
            .await?;
    let [first, .., last] = &cluster.nodes()?[..] else { panic!("several nodes") };
    let subscriber = &mut subscribe(&last.resp);
    Client::connect(&first.resp).tell("HSET h f 1;HINCRBY h f 1;HDEL h f");
    expect(subscriber, "0__:h hset hincrby hdel del");
    for (line, events) in [
        ("put redis.db0 k 1", "0__:k set"),
        ("counter increment redis.db0 k 5", "0__:k changed"),
        ("put redis.db0 k v --ttl 1d", "0__:k set expire"),
        ("del redis.db0 k", "0__:k del"),
        ("list push redis.db0 l a b", "0__:l changed"),
        ("list pop redis.db0 l", "0__:l changed"),
        ("del redis.db0 l", "0__:l del"),
    ] {
        cluster.meridian(&Vec::from_iter(line.split(' ')))?;
        expect(subscriber, events);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn subscribers_get_the_events_of_the_databases_that_they_may_read() -> Result<()> {
    let cluster =
        Cluster::start_with("three-node", &["listen.password=the-bootstrap-password", NO_TIMEOUT])
            .await?;
    let cli =
        |line: &str| cluster.meridian(&Vec::from_iter(line.split(' ').chain(["--password", ROOT])));
    cli("user create ann --role read:redis.channels --role read:redis.db1 --no-password")?;
    let login = format!("AUTH {}", cli("token create ann")?["token"].as_str().unwrap());
    let [writer, root, ann] = &mut Client::of_each(&cluster)[..] else { panic!("three nodes") };
    eventually("the token works", || std::future::ready(ann.tell(&login).is_ok())).await?;
    assert!(words(&ann.tell("CONFIG SET notify-keyspace-events KEA")).starts_with("NOPERM"));
    let shown = writer.tell(&format!(
        "AUTH {ROOT};SET old 1;CONFIG SET notify-keyspace-events KEA;CONFIG GET notify*"
    ));
    assert_eq!(words(&shown), "notify-keyspace-events AKE");
    root.tell(&format!("AUTH {ROOT}"));
    for client in [&mut *root, &mut *ann] {
        eventually("the setting spreads", || {
            std::future::ready(client.tell("CONFIG GET notify*") == shown)
        })
        .await?;
    }
    root.tell("PSUBSCRIBE __keyspace@*__:*");
    ann.tell("PSUBSCRIBE __keyevent@*");
    for (command, event) in [
        ("SET k v", "0__:k set"),
        ("EXPIRE k 900", "0__:k expire"),
        ("PERSIST k", "0__:k persist"),
        ("DEL old", "0__:old del"),
        ("PEXPIRE k 50", "0__:k expire expired"),
        ("HSET h f v", "0__:h hset"),
        ("EXPIRE h 900", "0__:h expire"),
        ("PEXPIRE h 50", "0__:h expire expired"),
        ("FLUSHDB;INCR n;DEL n", "0__:n incrby del"),
        ("FLUSHDB;XADD s * f v", "0__:s xadd"),
        ("EXPIRE s 900", "0__:s expire"),
        ("DEL s", "0__:s del"),
        ("XGROUP CREATE e g $ MKSTREAM;EXPIRE e 900", "0__:e xgroup-create expire"),
        ("SELECT 1;SADD tags a", "1__:tags sadd"),
    ] {
        writer.tell(command);
        expect(root, event);
    }
    assert_eq!(words(&ann.read()), "pmessage __keyevent@* __keyevent@1__:sadd tags");
    Ok(())
}
