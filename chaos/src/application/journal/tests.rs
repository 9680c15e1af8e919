use std::sync::Arc;

use meridian_topology::Shape;
use meridian_types::Millis;
use parking_lot::Mutex;

use super::*;
use crate::application::tap::Reader;
use crate::application::{Log, Traffic};
use crate::fault::{Fault, NodeFault, WayFault, Ways};
use crate::history::FindingKind::{self, DiscardedWrites, DoubleGrants};
use crate::live::Start;
use crate::proxy::Tap;

const SHAPE: &str = r#"
name = "test"
replication = { us = 1, eu = 1 }
datacenters = [
  { name = "us", nodes = [{ name = "us-1", rack = "a" }] },
  { name = "eu", nodes = [{ name = "eu-1", rack = "a" }] },
]
links = [{ between = ["us", "eu"], latency_ms = 40 }]
"#;

const TAKE: &str = "EVAL redis.call('DECR',KEYS[1]) 1";

/// Plays lines of a second, a datacenter, a process and Redis commands, which all succeed unless
/// they end with `?`. The datacenters are cut from 10 s to 20 s, and the clients of `us` from 15 s
/// to 18 s. Otherwise a write is known to have arrived within a second or two.
async fn play(lines: &str, is_typed: bool) -> (Option<Loss>, Vec<FindingKind>) {
    let (shape, log) = (Shape::parse(SHAPE).unwrap(), Arc::<Mutex<Log>>::default());
    let (topology, start) = (shape.topology(), Start { instant: Instant::now(), wall: Millis(0) });
    let node = |dc: &str| topology.node_named(&format!("{dc}-1")).unwrap();
    let at = |seconds: f64| start.instant + Duration::from_secs_f64(seconds);
    for line in lines.split("; ") {
        let [second, dc, process, commands] = Vec::from_iter(line.splitn(4, ' '))[..] else {
            panic!("{line}")
        };
        tokio::time::advance(at(second.parse().unwrap()) - Instant::now()).await;
        let mut reader = Reader::new(Traffic::Resp, node(dc).id, process.parse().ok(), log.clone());
        for command in commands.split(", ") {
            reader.sent(format!("{}\r\n", command.trim_end_matches('?')).as_bytes());
            reader.received(if command.ends_with('?') { b"" } else { b"+OK\r\n" });
        }
    }
    let (us, eu, journal) = (node("us"), node("eu"), &mut log.lock().journal);
    for asked in (0..10).chain(20..30).map(f64::from) {
        journal.arrived((us.dc, eu.dc), at(asked), at(asked + 0.5));
        journal.arrived((eu.dc, us.dc), at(asked), at(asked + 0.5));
    }
    let ways = Ways { from: vec![us.id], to: vec![eu.id], both: true };
    let cut = Fault::Ways { ways, what: WayFault::Cut {} };
    let clients = Fault::Node { node: us.id, what: NodeFault::CutClients {} };
    let faults = vec![(&cut, at(10.0), at(20.0)), (&clients, at(15.0), at(18.0))];
    let timeline = Timeline::new(&start, topology, faults);
    let table = Unrecorded { table: "redis.db0", is_typed, default_ttl: None, listed: at(30.0) };
    let loss = journal.losses(table, &timeline).map(|(_, loss, _)| loss).max();
    (loss, journal.unread(&timeline).into_iter().flat_map(|gap| gap.hides).collect())
}

async fn assert_losses(is_typed: bool, cases: &[(&str, Option<Loss>)]) {
    for (lines, expected) in cases {
        assert_eq!(play(lines, is_typed).await.0, *expected, "{lines}");
    }
}

const LOST: Option<Loss> = Some(Loss::Certain);

#[tokio::test(start_paused = true)]
async fn an_assignment_is_lost_if_the_next_one_cannot_have_seen_it() {
    let cases = [
        ("11 us 1 SET k a; 12 eu 2 SET k b", LOST),
        ("11 us 1 MSET j a k a; 12 eu 2 SETEX k 60 b; 25 us 1 SET k c", LOST),
        ("11 us 1 HSET k f a; 12 eu 2 HSET k g a f b", LOST),
        ("11 us 1 APPEND k a; 12 eu 2 APPEND k a", LOST),
        ("11 us 1 MULTI, SET k a, EXEC; 12 eu 2 SET k b", LOST),
        ("1 us 1 SET k a; 1.02 eu 2 SET k b", LOST),
        ("1 us 1 SET k a; 1.2 eu 2 SET k b", Some(Loss::UnknownOrder)),
        ("11 us 1 SET k a?; 12 eu 2 SET k b", Some(Loss::UnknownOrder)),
        ("1 us 1 SET k a; 12 eu 2 SET k b; 25 us 1 SET k c", None),
        ("1 us 1 CONSISTENCY SERIAL, SET k a; 1.02 eu 2 CONSISTENCY SERIAL, SET k b", None),
        ("11 us 1 SET k a; 12 eu 2 SET k b; 13 eu 2 SET k a", None),
        ("11 us 1 SET k a; 12 eu 2 DEL k", None),
        ("11 us 1 HSET k f a; 12 us 1 DEL k; 13 eu 2 HSET k f b", None),
        ("11 us 1 HSET k f a, INCR n; 12 eu 2 HSET k g b, INCR n", None),
    ];
    assert_losses(true, &cases).await;
}

#[tokio::test(start_paused = true)]
async fn a_write_whose_record_has_expired_is_lost_if_it_was_alive() {
    let cases = [
        ("11 us 1 SET k a EX 2; 12 eu 2 SET k b", LOST),
        ("11 us 1 SET k a, PEXPIRE k 2000; 12 eu 2 DEL k", LOST),
        ("11 us 1 SET k a EX 2; 14 eu 2 SET k b", None),
        ("11 us 1 SET k a, EXPIRE k 2; 14 eu 2 SET k b", None),
        // The table still lists this one.
        ("11 us 1 SET k a EX 60; 12 eu 2 SET k b", None),
    ];
    assert_losses(false, &cases).await;
}

#[tokio::test(start_paused = true)]
async fn a_client_that_fails_over_may_replace_its_own_value() {
    let cases = [
        ("11 us 1 SET k a, GET k; 16 eu 1 SET k b", None),
        ("11 us 1 SET k a; 16 eu 1 SET k b; 19 us 1 SET k c", None),
        ("11 us 1 SET k a; 16 eu 1 GET k, SET k b", LOST),
        ("11 us 1 SET k a; 12 eu 1 SET k b", LOST),
        ("11 eu 1 SET k a; 12 us 1 SET k b; 16 eu 1 SET k c", LOST),
        ("1 eu 2 PING; 11 us 1 SET k a; 16 eu 2 SET k b", LOST),
        ("11 us 1 SET k a; 12 eu 2 SET k b; 25 eu 1 SET k c", LOST),
        ("11 us 1 SET k a; 16 eu 2 SET k b", Some(Loss::UnknownClient)),
        ("11 us - SET k a; 16 eu - SET k b", Some(Loss::UnknownClient)),
    ];
    assert_losses(true, &cases).await;
}

#[tokio::test(start_paused = true)]
async fn what_cannot_be_interpreted_is_a_gap_only_beside_another_datacenter() {
    const BOTH: &[FindingKind] = &[DiscardedWrites, DoubleGrants];
    let watch = "WATCH k, SCARD k, MULTI, SADD k a, EXEC";
    let hidden = "EVAL redis.call('SET','k',1) 0";
    let cases: [(String, &[FindingKind]); 10] = [
        (format!("11 us 1 {TAKE} k; 12 eu 2 {TAKE} k"), BOTH),
        (format!("11 us 1 SET k a; 12 eu 2 {TAKE} k"), &[DiscardedWrites]),
        (format!("11 us 1 {hidden}; 12 eu 2 SET j a"), &[DiscardedWrites]),
        (format!("11 us 1 {watch}; 12 eu 2 {watch}"), &[DoubleGrants]),
        ("11 us 1 LPOP k; 12 eu 2 BLPOP j k 0".to_owned(), &[DoubleGrants]),
        ("11 us 1 RPUSH k a; 12 eu 2 LPOP k".to_owned(), &[]),
        (format!("11 us 1 {TAKE} j x; 12 eu 2 {TAKE} k x"), &[]),
        (format!("1 us 1 {TAKE} k; 12 eu 2 {TAKE} k"), &[]),
        (format!("11 us 1 {hidden}; 12 us 2 {hidden}"), &[]),
        ("11 us 1 EVAL redis.call('GET',KEYS[1]) 1 k; 12 eu 2 SET k a".to_owned(), &[]),
    ];
    for (lines, expected) in cases {
        assert_eq!(play(&lines, true).await, (None, expected.to_vec()), "{lines}");
    }
}
