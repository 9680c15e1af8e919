//! Scripts and pipelines on keys of several slots, against other clients.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Result;
use meridian_tests::Cluster;
use meridian_tests::sockets::http;

use crate::blocking::words;
use crate::client::Client;
use crate::client::Value::Integer;

/// Copies a counter that other clients increment to undeclared keys, and counts its own calls.
const COPY: &str = "local n = redis.call('INCR', KEYS[1]) \
    redis.call('SET', 'copy:a', n) redis.call('SET', 'copy:b', n) redis.call('RPUSH', 'copies', n) \
    redis.call('SET', 'calls', (redis.call('GET', 'calls') or 0) + 1) \
    return redis.call('SETNX', 'job:' .. n, 1)";
const CALLS: i64 = 10;

/// Uses the replies of many writes to one key, which a first run guesses, and a random choice.
const LONG: &str = "local sum = 0 for n = 1, 200 do sum = sum + redis.call('RPUSH', 'long', n) end \
    redis.call('SADD', 'pool', 1, 2, 3, 4, 5, 6, 7, 8, 9) \
    redis.call('SET', '{pool}:taken', redis.call('SPOP', 'pool')) \
    redis.call('SET', 'sum', sum) return sum";

#[tokio::test(flavor = "multi_thread")]
async fn contending_scripts_finish_and_are_seen_whole() -> Result<()> {
    let cluster = Cluster::start("three-node").await?;
    let [client, rival, reader] = &mut Client::of_each(&cluster)[..] else { panic!("three nodes") };
    client.tell("SET next 0");
    let is_done = &AtomicBool::new(false);
    let increments = std::thread::scope(|scope| {
        let running = || std::iter::repeat(()).take_while(|()| !is_done.load(Ordering::Relaxed));
        let rival = scope.spawn(move || {
            running()
                .map(|()| i64::from(matches!(rival.tell("INCR next"), Integer(_))))
                .sum::<i64>()
        });
        scope.spawn(move || {
            let reads =
                ["GET copy:a", "LINDEX copies -1", "GET copy:b"].iter().cycle().zip(running());
            assert!(
                reads.map(|(read, ())| reader.tell(read).number()).is_sorted(),
                "half of a script was seen"
            );
        });
        let callers = Vec::from_iter(Client::of_each(&cluster).into_iter().map(|mut caller| {
            scope.spawn(move || {
                (0..CALLS)
                    .for_each(|_| assert_eq!(caller.send(&["EVAL", COPY, "1", "next"]), Integer(1)))
            })
        }));
        let failures = callers.into_iter().filter_map(|it| it.join().err()).count();
        is_done.store(true, Ordering::Relaxed);
        assert_eq!(failures, 0);
        rival.join().unwrap()
    });
    assert_eq!(client.tell("GET calls").number(), 3 * CALLS);
    assert_eq!(client.tell("GET next").number(), 3 * CALLS + increments);
    assert_eq!(
        client.tell("KEYS job:*").items().len(),
        client.tell("LRANGE copies 0 -1").items().len()
    );

    assert_eq!(client.send(&["EVAL", LONG, "0"]), Integer(20_100));
    let taken = client.tell("GET {pool}:taken").number();
    let after = client.pipeline(&format!("GET sum;LLEN long;SCARD pool;SISMEMBER pool {taken}"));
    assert_eq!(Vec::from_iter(after.iter().map(words)), ["20100", "200", "8", "0"]);

    let failure =
        words(&client.send(&["EVAL", "redis.call('INCR', 'z') redis.call('INCR', 'long')", "0"]));
    assert!(failure.contains("of value script: ") && failure.ends_with(" unknown)"), "{failure}");
    let greedy = "redis.call('MSET', 'x', 1, 'y', 1) return string.rep('x', 2^27)";
    assert!(words(&client.send(&["EVAL", greedy, "0"])).contains("nothing was written"));
    assert!(client.tell("WATCH sum;INCR sum;MULTI;RENAME long x;SET y 1;EXEC").is_null());
    assert_eq!(client.tell("EXISTS x y"), Integer(0));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pipeline_is_one_batch_and_keeps_its_order() -> Result<()> {
    let cluster = Cluster::start("three-node").await?;
    let [writer, reader, _] = &mut Client::of_each(&cluster)[..] else { panic!("three nodes") };
    writer.tell("SET text t");
    let counters = Vec::from_iter((0..12).map(|n| format!("INCR k{n}"))).join(";");
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| {
            for round in 1..=CALLS {
                let replies = writer.pipeline(&format!("SET first{round} 1;INCR text;{counters}"));
                assert!(words(&replies[1]).starts_with("ERR value is not an integer"));
                assert_eq!(replies[2..], vec![Integer(round); 12]);
            }
        });
        for earlier in (0..11).cycle().take_while(|_| !writing.is_finished()) {
            let last = reader.tell("GET k11").number();
            let seen = match earlier {
                0 => reader.tell("KEYS first*").items().len().try_into().unwrap(),
                _ => reader.tell(&format!("GET k{earlier}")).number(),
            };
            assert!(seen >= last, "a later write was seen first");
        }
    });
    assert_ne!(batches(&cluster)?, 0.0);
    Ok(())
}

/// A sum that grows with each batch that the first node coordinates.
fn batches(cluster: &Cluster) -> Result<f64> {
    let metrics = http(&cluster.nodes()?[0].rest, "GET /metrics", "")?.2;
    let lines = metrics.lines().filter(|it| it.contains("operation=\"batch\""));
    Ok(lines.filter_map(|it| it.rsplit(' ').next()?.parse::<f64>().ok()).sum())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pipeline_on_an_untyped_table_is_one_batch_and_keeps_its_order() -> Result<()> {
    let cluster =
        Cluster::start_with("three-node", &["replication.request_timeout_ms=30000"]).await?;
    let [writer, reader, _] = &mut Client::of_each(&cluster)[..] else { panic!("three nodes") };
    // Every other key is in one slot.
    let key = |n: usize| format!("{}k{n}", ["", "{t}"][n % 2]);
    let each =
        |command: &str| Vec::from_iter((0..40).map(|n| command.replace('#', &key(n)))).join(";");
    for policy in ["siblings", "lww"] {
        cluster.meridian(&["table", "create", &format!("redis.{policy}"), "--policy", policy])?;
        assert!(writer.tell(&format!("SELECT redis.{policy}")).is_ok());
        let before = batches(&cluster)?;
        assert!(writer.pipeline(&each("SET # a EX 900")).iter().all(|it| it.is_ok()));
        assert!(batches(&cluster)? > before);
        assert!(writer.pipeline(&each("TTL #")).iter().all(|it| matches!(it, Integer(1..))));
        writer.pipeline(&each("SET # b"));
        let expected = if policy == "lww" { "b" } else { "SIBLINGS" };
        assert!(writer.pipeline(&each("GET #")).iter().all(|it| words(it).starts_with(expected)));
        assert_eq!(
            writer.pipeline(&each("DEL #;DEL no#")),
            vec![[Integer(1), Integer(0)]; 40].concat()
        );
        assert_eq!(writer.pipeline(&each("EXISTS #")), vec![Integer(0); 40]);
        let replies = writer.pipeline(&format!("SET {} v;{}", "k".repeat(5_000), each("SET # 0")));
        assert!(!replies[0].is_ok() && replies[1..].iter().all(|it| it.is_ok()));
    }
    assert!(reader.tell("SELECT redis.lww").is_ok());
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| {
            (1..=CALLS).for_each(|round| _ = writer.pipeline(&each(&format!("SET # {round}"))));
        });
        for earlier in (0..20).cycle().take_while(|_| !writing.is_finished()) {
            let [last, seen] =
                [39 - earlier, earlier].map(|n| reader.tell(&format!("GET {}", key(n))).number());
            assert!(seen >= last, "a later write was seen first");
        }
    });
    Ok(())
}
