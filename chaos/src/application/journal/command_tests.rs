//! The verdicts on what two sides of a partition did to one key of a Redis database.

use super::client_tests::{DOUBT, FAIL, PASS, table, verdict};
use crate::application::testing::Run;

/// Each case has the commands of `us`, and the later ones of `eu`.
async fn assert_sides(cases: &[(&str, &str, &str)]) {
    let mut wrong = Vec::new();
    for (us, eu, expected) in cases {
        let run = Run::of(&format!("11 us 1 {us}; 12 eu 2 {eu}")).await;
        let has_gap = !run.log.lock().journal.unread(&run.timeline()).is_empty();
        let found = verdict(&run, table(&run, true));
        let found = if found == PASS && has_gap { DOUBT } else { found };
        wrong.extend((found != *expected).then(|| format!("{us} | {eu}: {found}")));
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_write_that_its_own_side_may_have_removed_is_no_finding() {
    assert_sides(&[
        ("RPUSH k a, LPOP k", "DEL k", DOUBT),
        ("BLPOP k 0?&; 11.2 us 3 RPUSH k a; 11.3 us 1 &", "DEL k", DOUBT),
        ("RPUSH k a, LREM k 0 a", "DEL k", DOUBT),
        ("SADD k a, SPOP k!+a", "DEL k", DOUBT),
        ("ZADD k 1 m, ZPOPMIN k!*2\r\n+m\r\n,1", "DEL k", DOUBT),
        ("ZADD k 1 m", "ZADD k 2 m, ZREMRANGEBYRANK k 0 0", DOUBT),
        ("SADD k a b, SPOP k!+a", "DEL k", FAIL),
        ("ZADD k 1 m", "ZPOPMIN k!*2\r\n+n\r\n,1, ZPOPMIN k!*0", PASS),
        ("ZADD k 1 m, ZREMRANGEBYSCORE k 0 9", "ZADD k 2 m", DOUBT),
        ("SET k a, DEL k?", "DEL k", DOUBT),
        ("SADD k m, SMOVE k j m", "DEL k", PASS),
        ("RPUSH k a, LPOP k!$-1", "DEL k", FAIL),
        ("RPUSH k a", "LPOP k", PASS),
    ])
    .await;
}

#[tokio::test(start_paused = true)]
async fn any_removal_can_be_undone() {
    assert_sides(&[
        ("ZADD k 2 m", "ZREMRANGEBYSCORE k 0 10", DOUBT),
        ("ZADD k 2 m", "ZREMRANGEBYRANK k 0 -1", DOUBT),
        ("RPUSH k a", "LTRIM k 1 0", DOUBT),
        ("RPUSH k a", "LREM k 0 a", DOUBT),
        ("XADD k * f v", "XTRIM k MAXLEN 0", DOUBT),
        ("XADD k 1-1 f v", "XDEL k 1-1", DOUBT),
        ("SADD k m", "SINTERSTORE k a b", DOUBT),
        ("SADD k m", "A.FUTURE.COMMAND j", DOUBT),
        ("SADD k m", "SMOVE k j m", FAIL),
        ("SMOVE j k m", "DEL k", FAIL),
        ("LMOVE j k LEFT LEFT", "DEL k", FAIL),
        ("SET k a", "GETEX k PXAT 1", FAIL),
        ("SET k a", "MOVE k 15", FAIL),
        ("DEL k", "RPUSHX k a", FAIL),
        ("DEL k", "APPEND k a", DOUBT),
        ("DEL k", "GET k, INCR k", PASS),
        ("SET k a", "BITFIELD k GET u8 0, SORT k, XLEN k", PASS),
    ])
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_value_hides_a_concurrent_one_of_another_type() {
    assert_sides(&[
        ("SET k us", "HSET k f eu", FAIL),
        ("SADD k a", "RPUSH k b", FAIL),
        ("SET k x", "INCR k", FAIL),
        ("HINCRBY k f 1", "HSET k f x", FAIL),
        ("HSET k f 1", "MERIDIAN.FIELD f SADD k m", FAIL),
        ("SADD k a, SPOP k", "RPUSH k b", DOUBT),
        ("MERIDIAN.BINCRBY k 3", "INCR k", FAIL),
        ("SET k 5", "INCR k", PASS),
        ("HSET k f x", "HINCRBY k g 1", PASS),
        ("SADD k a, DEL k", "RPUSH k b", PASS),
        ("SET k a EX 2", "SADD k b", PASS),
    ])
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_commands_of_a_transaction_keep_their_order() {
    assert_sides(&[
        ("MULTI, DEL k, HSET k f a, EXEC", "MULTI, DEL k, HSET k f b, EXEC", FAIL),
        ("MULTI, DEL k, SET k a, EXEC", "DEL k", FAIL),
    ])
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_value_whose_deadline_has_passed_is_a_delete() {
    let run = Run::of("11 us 1 SET k a; 12 eu 2 SET k b PXAT 1").await;
    let (timeline, log) = (run.timeline(), run.log.lock());
    let found = log.journal.losses(table(&run, true), &timeline).map(|it| it.kind.name());
    assert_eq!(Vec::from_iter(found), ["undone deletes"]);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_waited_and_then_closed_got_no_reply() {
    for (closed, error) in [(17.6, Some("no reply")), (17.5, None)] {
        let run = Run::of(&format!("17.5 us 1 INCR k?&; {closed} us 1 x; 18 us 1 &")).await;
        assert_eq!(run.log.lock().requests[0].error, error);
    }
}

/// A command that the tap does not know may write any key, so it shows as a gap on another one.
#[tokio::test(start_paused = true)]
async fn every_command_of_the_nodes_is_classified() {
    let rows = include_str!("../../../../crates/resp/src/commands/table.rs").split(" row(\"");
    let (mut wrong, mut count) = (Vec::new(), 0);
    for row in rows.skip(1) {
        let [name, arity, class, ..] = Vec::from_iter(row.split(", "))[..] else { panic!("{row}") };
        let (name, arity) = (name.trim_end_matches('"'), arity.parse::<isize>().unwrap());
        let arguments = " 1".repeat(arity.unsigned_abs() - usize::from(name != "xgroup"));
        let run = Run::of(&format!("11 us 1 {name}{arguments}")).await;
        let journal = &run.log.lock().journal;
        let is_write =
            class.starts_with("WRITE") || ["BLOCKING", "BLOCKING_COUNTED"].contains(&class);
        // With these arguments, they change no value of a key.
        let is_idle = ["bitfield", "flushall", "flushdb", "getex", "sort", "xack"].contains(&name);
        let is_right =
            journal.anywhere.is_empty() && journal.rows.is_empty() != (is_write && !is_idle);
        wrong.extend((!is_right && class != "SCRIPT").then_some(name));
        count += 1;
    }
    assert!(wrong.is_empty() && count > 200, "{count} commands: {wrong:?}");
}
