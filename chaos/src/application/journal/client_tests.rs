//! The verdicts that depend on what a client read, retried and gave up.

use std::collections::BTreeSet;

use super::{Damage, Key, Loss, Unrecorded};
use crate::application::Traffic;
use crate::application::testing::Run;
use crate::history::FindingKind;
use crate::proxy::Tap;

pub(super) const PASS: &str = "pass";
pub(super) const DOUBT: &str = "inconclusive";
pub(super) const FAIL: &str = "fail";

static NO_KEYS: BTreeSet<Key> = BTreeSet::new();

pub(super) fn table(run: &Run, is_typed: bool) -> Unrecorded<'static> {
    let listed = run.at(30.0);
    Unrecorded {
        table: "redis.db0",
        is_typed,
        has_siblings: false,
        has_lattice: false,
        recorded: &NO_KEYS,
        default_ttl: None,
        kept_since: None,
        listed,
    }
}

pub(super) fn verdict(run: &Run, table: Unrecorded<'_>) -> &'static str {
    let (timeline, log) = (run.timeline(), run.log.lock());
    worst(log.journal.losses(table, &timeline))
}

fn worst(all: impl Iterator<Item = Damage>) -> &'static str {
    let worst = all.map(|it| it.loss).max();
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

#[tokio::test(start_paused = true)]
async fn equal_fills_of_a_missing_key_lose_nothing() {
    let cases = [
        ("GET k!$-1, SET k a", PASS),
        ("GET k!_, SETEX k 60 a, GET k", PASS),
        ("EXISTS k!:0, SET k a", PASS),
        ("GET k, GET k!$-1, SET k a", PASS),
        ("MGET j k!*2\r\n+5\r\n$-1, MSET k a", PASS),
        ("HGETALL k!*0, HSET k f a", PASS),
        ("HGET k f!$-1, HGET k g, HSET k f a", PASS),
        ("GET k!$-1, MULTI, SET k a, EXEC", PASS),
        ("MERIDIAN.GET k!*2\r\n*0\r\n+context, SET k a", PASS),
        ("MGET j k!*2\r\n$-1\r\n+5, SET k 6", FAIL),
        ("HGET k f, HGET k g!$-1, HSET k f 6", FAIL),
        ("GET k!+0, SET k 1", FAIL),
        ("GET k!$-1, SET k 1", DOUBT),
        ("HGET k f!$-1, HSET k f -2.5", DOUBT),
        ("SET k 1", PASS),
        ("GET k, STRLEN k!:0, SET k 6", DOUBT),
    ];
    for (commands, expected) in cases {
        let lines = format!("11 us 1 {commands}; 12 eu 2 {commands}");
        assert_verdicts(&[true, false], &[(&lines, expected)]).await;
    }
    let refill = "11 us 1 GET k!$-1; 11.2 us 1 GET k; 11.4 us 1 GET k!$-1, SET k a; \
                  12 eu 2 GET k, SET k a";
    assert_verdicts(&[true], &[(refill, PASS)]).await;
}

#[tokio::test(start_paused = true)]
async fn equal_new_documents_may_each_hold_the_first_increment_of_a_count() {
    let long = format!(r#"{{"text":"{}","visits":1}}"#, "a".repeat(400));
    let cases = [
        (r#"{"visits":1}"#, DOUBT),
        ("<visits>1</visits>", DOUBT),
        (&long, DOUBT),
        // Protobuf.
        ("\x08\x01", DOUBT),
        (r#"{"name":"ann","ipv6":true}"#, PASS),
        ("<h1>Tea</h1>", PASS),
    ];
    for (value, expected) in cases {
        for (read, expected) in [("GET k!$-1", expected), ("PING", PASS)] {
            let lines = format!("11 us 1 {read}, SET k {value}; 12 eu 2 {read}, SET k {value}");
            assert_verdicts(&[true, false], &[(&lines, expected)]).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn one_process_may_start_a_count_in_each_datacenter_where_it_read_the_key() {
    let cases = [
        ("11 us 1 GET k!$-1, SET k 1; 12 eu 1 GET k!$-1, SET k 1", DOUBT),
        ("11 us 1 GET k!$-1; 11.5 eu 1 GET k!$-1; 12 us 1 SET k [1]; 13 eu 1 SET k [1]", DOUBT),
        ("11 us 1 GET k!$-1, SET k 1; 12 eu 1 SET k 1", PASS),
        ("11 us 1 GET k!$-1, SET k a; 12 eu 1 GET k!$-1, SET k a", PASS),
    ];
    assert_verdicts(&[true, false], &cases).await;
}

/// Compares the verdicts on undone deletes for a typed, an `lww` and a merging table.
async fn assert_deletes(cases: &[(&str, [&str; 3])]) {
    let mut wrong = Vec::new();
    for (lines, expected) in cases {
        let run = Run::of(lines).await;
        let (timeline, log) = (run.timeline(), run.log.lock());
        let merging = Unrecorded { has_siblings: true, has_lattice: true, ..table(&run, false) };
        let found = [table(&run, true), table(&run, false), merging].map(|table| {
            let all = log.journal.losses(table, &timeline);
            worst(all.filter(|it| it.kind == FindingKind::UndoneDeletes))
        });
        wrong.extend((found != *expected).then(|| format!("{lines}: {found:?}")));
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_delete_that_missed_an_earlier_write_is_undone() {
    assert_deletes(&[
        ("11 us 1 SET k a; 12 eu 2 DEL k!:0", [FAIL; 3]),
        ("11 us 1 SET k a; 12 eu 2 EXPIRE k 0!:0", [FAIL; 3]),
        ("11 us 1 SET k a; 12 eu 2 DEL j k!:1", [FAIL; 3]),
        ("11 us 1 SET k a; 15.5 us 1 PING?; 16 eu 1 DEL k!:0", [FAIL; 3]),
        ("11 us 1 SET k a; 12 eu 2 DEL k!:0; 25 eu 2 DEL k!:1", [FAIL; 3]),
        ("11 us 1 HSET k f a; 12 eu 2 DEL k!:1", [FAIL; 3]),
        ("11 us 1 INCR k; 12 eu 2 DEL k!:0", [FAIL; 3]),
        // On `lww`, a tombstone discards the write instead.
        ("11 us 1 SET k a; 12 eu 2 DEL k!:1", [FAIL, PASS, FAIL]),
        ("11 us 1 SET k a; 12 eu 2 DEL k!:1; 13 eu 2 DEL k!:0", [FAIL, PASS, FAIL]),
        ("11 us 1 SADD k m; 12 eu 2 SREM k m", [FAIL, PASS, FAIL]),
        ("11 us 1 SET k a; 12 eu 2 DEL k!:0; 13 eu 2 SET k b", [PASS, PASS, FAIL]),
        ("1 us 1 SET k a; 1.2 eu 2 DEL k!:0", [DOUBT; 3]),
        ("11 us 1 SET k a?; 12 eu 2 DEL k!:0", [DOUBT; 3]),
    ])
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_delete_is_not_undone_by_a_write_that_it_saw_or_that_has_ended() {
    let cases = [
        "1 us 1 SET k a; 12 eu 2 DEL k!:1",
        "11 us 1 SET k a; 12 eu 2 DEL k!:0; 13 us 1 DEL k!:1",
        "11 us 1 SET k a EX 5; 12 eu 2 DEL k!:0",
        "11 us 1 INCR k, EXPIRE k 5; 12 eu 2 DEL k!:0",
        "11 us 1 SET k a; 12 eu 2 DEL k!:0; 13 us 1 SET k b",
        "11 us 1 SADD k m; 12 eu 2 SREM k n",
        "1 us 1 SET k a; 1.02 eu 2 CONSISTENCY EACH_QUORUM, DEL k!:1",
        "11 eu 2 DEL k!:1; 12 us 1 GET k!$-1, SET k a",
        "10.5 us 1 GET k; 11 eu 2 DEL k!:1; 12 us 1 SET k a",
    ];
    assert_deletes(&cases.map(|lines| (lines, [PASS; 3]))).await;
}

#[tokio::test(start_paused = true)]
async fn a_write_that_built_on_a_deleted_value_undoes_the_delete() {
    assert_deletes(&[
        ("10.5 us 1 GET k; 11 eu 2 DEL k!:1; 12 us 1 GET k, SET k a", [FAIL; 3]),
        ("11 eu 2 DEL k!:1; 12 us 1 SET k a XX; 13 us 1 SET k b XX", [FAIL; 3]),
        ("11 eu 2 DEL k!:1; 12 us 1 SET k a XX; 13 us 1 DEL k!:1", [PASS; 3]),
    ])
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_update_that_is_sent_again_after_an_unknown_outcome_may_count_twice() {
    let retried = |command| format!("15.5 us 1 {command}?; 16 eu 1 {command}");
    let cases = [
        (retried("INCR k"), FAIL),
        (retried("HINCRBY k f 2"), FAIL),
        (retried("RPUSH k job"), FAIL),
        (retried("APPEND k a"), FAIL),
        (retried("LPOP k"), FAIL),
        (retried("XADD k * f v"), FAIL),
        (retried("LTRIM k 1 -1"), FAIL),
        (retried("MULTI, INCR k, EXEC"), FAIL),
        (retried("WATCH j, MULTI, INCR k, EXEC"), DOUBT),
        (retried("EVAL redis.call('INCR',KEYS[1]) 1 k"), DOUBT),
        (retried("BLPOP k 0"), DOUBT),
        (retried("EVAL redis.call('DEL',KEYS[1]) 1 k"), PASS),
        (retried("SADD k m"), PASS),
        (retried("LTRIM k 0 99"), PASS),
        (retried("XADD k 1-1 f v"), PASS),
        ("1 us 1 INCR k!-ERR MER-2002 unknown: x; 2 us 1 INCR k".into(), FAIL),
        ("17.5 us 1 INCR k?&; 17.6 us 1 x; 18 us 1 &; 18.2 us 1 INCR k".into(), FAIL),
        ("15.5 us 1 INCR k?&; 16 eu 1 INCR k; 16.1 us 1 x; 18 us 1 &".into(), FAIL),
        ("15.5 us 1 INCR k?&; 16 eu 1 INCR k; 18 us 1 &".into(), DOUBT),
        ("15.5 us 1 INCR k?; 16 eu 2 INCR k".into(), DOUBT),
        ("1 eu 1 INCR k; 15.5 us 1 INCR k?&; 16 eu 1 INCR k; 18 us 1 &".into(), PASS),
        ("1 eu 2 PING; 15.5 us 1 INCR k?; 16 eu 2 INCR k".into(), PASS),
        ("15.5 us 1 INCRBY k 1?; 16 eu 1 INCRBY k 2, INCRBY j 1".into(), PASS),
        ("15.5 us 1 INCR k?&; 15.6 us 1 INCR k?&; 18 us 1 &; 18 us 1 &".into(), PASS),
        ("1 us 1 INCR k?&; 1 us 1 x; 1.1 us 1 &; 2 us 1 INCR k".into(), PASS),
        ("1 us 1 INCR k!-ERR MER-2001 not_applied: x; 2 us 1 INCR k".into(), PASS),
    ];
    let mut wrong = Vec::new();
    for (lines, expected) in cases {
        let run = Run::of(&lines).await;
        let found = worst(run.log.lock().journal.repeats(&run.timeline()));
        wrong.extend((found != expected).then(|| format!("{lines}: {found}")));
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test(start_paused = true)]
async fn only_its_write_id_in_the_same_datacenter_makes_the_retry_of_an_increment_safe() {
    for (dc, id, expected) in [("us", "a", PASS), ("us", "b", FAIL), ("eu", "a", FAIL)] {
        let run = Run::of("15.5 us 1 PING").await;
        let post = |id| {
            let head = format!("Idempotency-Key: {id}\r\nContent-Length: 15");
            format!("POST /v1/counters/a/t/k HTTP/1.1\r\n{head}\r\n\r\n{{\"increment\":1}}")
        };
        run.connect(Traffic::Http, "us", Some(1)).sent(post("a").as_bytes());
        for id in [id, "c"] {
            let mut reader = run.connect(Traffic::Http, dc, Some(1));
            reader.sent(post(id).as_bytes());
            reader.received(b"HTTP/1.1 204 No Content\r\n\r\n");
        }
        assert_eq!(worst(run.log.lock().journal.repeats(&run.timeline())), expected, "{dc} {id}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_behind_an_unanswered_setting_may_have_run_without_it() {
    for (select, is_gap) in [("SELECT 1\r\n", true), ("SELECT 1, ", false)] {
        let run = Run::of(&format!("11 us 1 {select}SET k a?; 12 eu 2 SET k b")).await;
        let gaps = run.log.lock().journal.unread(&run.timeline());
        assert_eq!(!gaps.is_empty(), is_gap, "{select}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_was_not_decoded_may_have_prevented_the_damage() {
    for (second, expected) in [(5.0, FAIL), (11.5, DOUBT)] {
        let mut lines = ["11 us 1 SET k a NX", "12 eu 2 SET k b NX"].map(str::to_owned).to_vec();
        lines.insert(usize::from(second > 11.0), format!("{second} us 1 SUBSCRIBE c, DEL k"));
        let run = Run::of(&lines.join("; ")).await;
        assert_eq!(verdict(&run, table(&run, true)), expected);
        let (found, gaps) = run.doubles(None);
        assert_eq!((found.len(), gaps.len()), if expected == FAIL { (1, 0) } else { (0, 1) });
    }
}
