//! The verdicts that depend on what a client read, retried and gave up.

use super::{Loss, Unrecorded};
use crate::application::Traffic;
use crate::application::testing::Run;
use crate::proxy::Tap;

const PASS: &str = "pass";
const DOUBT: &str = "inconclusive";
const FAIL: &str = "fail";

fn table(run: &Run, is_typed: bool) -> Unrecorded<'static> {
    let listed = run.at(30.0);
    Unrecorded {
        table: "redis.db0",
        is_typed,
        has_siblings: false,
        default_ttl: None,
        kept_since: None,
        listed,
    }
}

fn verdict(run: &Run, table: Unrecorded<'_>) -> &'static str {
    let (timeline, log) = (run.timeline(), run.log.lock());
    let worst = log.journal.losses(table, &timeline).map(|(_, loss, _)| loss).max();
    worst.map_or(PASS, |loss| if loss == Loss::Certain { FAIL } else { DOUBT })
}

/// `typed` lists the tables to try: a typed one, or an `lww` one that has its own records.
async fn assert_verdicts(typed: &[bool], cases: &[(&str, &str)]) {
    let mut wrong = Vec::new();
    for (lines, expected) in cases {
        let run = Run::of(lines).await;
        for &is_typed in typed {
            let found = verdict(&run, table(&run, is_typed));
            wrong.extend((found != *expected).then(|| format!("{lines} ({is_typed}): {found}")));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test(start_paused = true)]
async fn equal_writes_that_each_followed_a_read_are_a_lost_update() {
    let cases = [
        ("11 us 1 GET k, SET k 11; 12 eu 2 GET k, SET k 11", FAIL),
        ("11 us 1 GET k, SET k 11; 12 eu 1 GET k, SET k 11", FAIL),
        ("11 us 1 GET k; 11.5 eu 1 GET k; 12 us 1 SET k 11; 13 eu 1 SET k 11", FAIL),
        ("11 us 1 GET k; 12 us 2 GET k, SET k 11; 16 eu 1 SET k 11", FAIL),
        ("11 us 1 HGET k f, HSET k f 11; 12 eu 2 HGETALL k, HSET k f 11", FAIL),
        ("11 us 1 GET k, SET k 1; 12 eu 2 GET k, SET k 1; 25 eu 2 GET k, SET k 2", FAIL),
        (
            "11 us 1 GET k, SET k 1; 12 eu 1 GET k, SET k 1; 13 us 1 GET k, SET k 2; \
             14 eu 1 GET k, SET k 2",
            FAIL,
        ),
        ("11 us - GET k, SET k 11; 12 eu - GET k, SET k 11", DOUBT),
        ("11 us 1 GET k; 11.5 us 2 SET k 11; 12 eu 3 GET k; 13 eu 4 SET k 11", DOUBT),
        ("11 us 1 MULTI, GET k, EXEC, SET k 11; 12 eu 2 GET k, SET k 11", DOUBT),
        ("1 us 1 GET k, SET k 11; 1.2 eu 2 GET k, SET k 11", DOUBT),
    ];
    assert_verdicts(&[true, false], &cases).await;
}

#[tokio::test(start_paused = true)]
async fn equal_blind_writes_and_retries_lose_nothing() {
    let cases = [
        ("11 us 1 SET k 11; 12 eu 2 SET k 11; 13 us 1 GET k; 14 eu 2 GET k", PASS),
        ("11 us - SET k 11; 12 eu - SET k 11", PASS),
        ("1 eu 2 PING; 11 us 1 GET k, SET k 11; 12 eu 2 SET k 11", PASS),
        ("11 us 1 GET j, SET k 11; 12 eu 2 GET j, SET k 11", PASS),
        ("11 us 1 GET k, SET k 11; 12 eu 1 SET k 11", PASS),
        ("11 us 1 GET k; 15.5 us 1 SET k 11?; 16 eu 1 GET k, SET k 11", PASS),
        ("11 us 1 GET k; 15.5 us 1 SET k 11?&; 16 eu 1 SET k 11; 18.1 us 1 &", PASS),
        ("1 us 1 GET k, SET k 11; 5 eu 2 GET k, SET k 11", PASS),
    ];
    assert_verdicts(&[true, false], &cases).await;
}

#[tokio::test(start_paused = true)]
async fn a_write_that_timed_out_does_not_spoil_a_failover() {
    let cases = [
        ("11 us 1 SET k 1; 15.5 us 1 SET k 2?; 16 eu 1 SET k 2", PASS),
        ("11 us 1 SET k 1; 15.5 us 1 SET k 2?&; 16 eu 1 SET k 2; 20.1 us 1 &", PASS),
    ];
    assert_verdicts(&[true], &cases).await;
}

#[tokio::test(start_paused = true)]
async fn only_a_client_that_met_the_fault_and_was_new_to_a_datacenter_has_failed_over() {
    let cases = [
        ("5 eu 1 GET k; 11 us 1 GET k, SET k 15; 15.5 us 1 PING?; 16 eu 1 SET k 11", FAIL),
        ("5 eu 1 SET j 1; 11 us 1 SET k a; 15.5 us 1 PING?; 16 eu 1 SET k b", FAIL),
        ("11 us 1 GET k, SET k a; 15.5 us 1 PING?; 16 eu 1 SET k b; 19 us 1 SET k c", DOUBT),
        ("11 us 1 SET k a; 16 eu 1 SET k b", DOUBT),
        ("5 eu 1 SELECT 0, PING; 11 us 1 SET k a; 15.5 us 1 PING?; 16 eu 1 SET k b", PASS),
    ];
    assert_verdicts(&[true], &cases).await;
}

#[tokio::test(start_paused = true)]
async fn siblings_hide_only_equal_updates() {
    for (value, expected) in [(11, FAIL), (12, PASS)] {
        let run = Run::of(&format!("11 us 1 GET k, SET k 11; 12 eu 2 GET k, SET k {value}")).await;
        let table = Unrecorded { has_siblings: true, ..table(&run, false) };
        assert_eq!(verdict(&run, table), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_with_its_write_id_in_the_same_datacenter_disarms_a_late_write() {
    for (dc, id, expected) in [("us", "a", PASS), ("us", "b", DOUBT), ("eu", "a", DOUBT)] {
        let run = Run::of("15.5 us 1 PING").await;
        let put = |id, value| {
            let head = format!("Idempotency-Key: {id}\r\nContent-Length: 1");
            format!("PUT /v1/kv/redis/db0/k HTTP/1.1\r\n{head}\r\n\r\n{value}")
        };
        run.connect(Traffic::Http, "us", None).sent(put("a", 2).as_bytes());
        for request in [put(id, 2), put("c", 3)] {
            run.http(dc, &request.replace('\r', ""));
        }
        assert_eq!(verdict(&run, table(&run, false)), expected, "{dc} {id}");
    }
}

const LATE: &str = "15.5 us 1 SET k 2?&; 16 eu 1 SET k 2, SET k 3; 18.1 us 1 &";

#[tokio::test(start_paused = true)]
async fn a_write_that_its_client_gave_up_may_undo_a_later_one() {
    let cases = [
        (LATE, FAIL),
        ("15.5 us 1 SET k 2?; 16 eu 1 SET k 2, SET k 3", DOUBT),
        ("15.5 us 1 SET k 2?; 16 eu 1 DEL k", DOUBT),
        ("15.5 us 1 DEL k?; 16 eu 1 SET k 3", DOUBT),
        ("15.5 us 1 SET k 2?; 18.1 us 1 SET k 3", DOUBT),
        ("15.5 us 1 SET k 2?&; 16 eu 1 SET k 3; 18.1 us 1 &", DOUBT),
        ("15.5 us 1 SET k 2?; 16 eu 1 SET k 2; 25 eu 1 SET k 3", PASS),
        ("1 us 1 SET k 2?; 5 eu 1 SET k 3", PASS),
    ];
    assert_verdicts(&[true, false], &cases).await;
}

#[tokio::test(start_paused = true)]
async fn a_write_that_a_fault_held_back_is_the_winner() {
    for lines in [LATE, "1 eu 2 PING; 15.5 us 1 SET k 2?&; 16 eu 2 SET k 3; 18.1 us 1 &"] {
        let run = Run::of(lines).await;
        let (timeline, log) = (run.timeline(), run.log.lock());
        let found = log.journal.losses(table(&run, true), &timeline).next();
        assert!(format!("{found:?}").contains(r#""won", datacenter: "us""#), "{found:?}");
    }
}
