use std::time::Duration;

use super::*;
use crate::application::testing::Run;
use crate::history::FindingKind::{self, DiscardedWrites, DoubleGrants, UndoneDeletes};

const TAKE: &str = "EVAL redis.call('DECR',KEYS[1]) 1";

/// The worst loss after [`Run::of`], and the kinds of findings that may be hidden. Whatever hides
/// a discarded write also hides an undone delete.
async fn play(lines: &str, is_typed: bool) -> (Option<Loss>, Vec<FindingKind>) {
    let run = Run::of(lines).await;
    let (timeline, journal, listed) = (run.timeline(), &run.log.lock().journal, run.at(30.0));
    let table = Unrecorded {
        table: "redis.db0",
        is_typed,
        has_siblings: false,
        has_lattice: false,
        recorded: &BTreeSet::new(),
        default_ttl: None,
        kept_since: Some(run.at(3.0)),
        listed,
    };
    let loss = journal.losses(table, &timeline).map(|it| it.loss).max();
    let mut hidden = Vec::from_iter(journal.unread(&timeline).into_iter().flat_map(|it| it.hides));
    assert!(hidden.contains(&UndoneDeletes) || !hidden.contains(&DiscardedWrites));
    hidden.retain(|it| *it != UndoneDeletes);
    (loss, hidden)
}

async fn assert_losses(is_typed: bool, cases: &[(&str, Option<Loss>)]) {
    let mut wrong = Vec::new();
    for (lines, expected) in cases {
        let loss = play(lines, is_typed).await.0;
        wrong.extend((loss != *expected).then(|| format!("{lines}: {loss:?}")));
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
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
        ("11 us 1 HSET k f a; 12 us 1 DEL k; 13 eu 2 HSET k f b", None),
        ("11 us 1 HSET k f a, INCR n; 12 eu 2 HSET k g b, INCR n", None),
    ];
    assert_losses(true, &cases).await;
}

#[tokio::test(start_paused = true)]
async fn a_write_whose_record_has_expired_is_lost_if_it_was_alive() {
    let cases = [
        ("11 us 1 SET k a EX 2; 12 eu 2 SET k b", LOST),
        ("11 us 1 SET k a, PEXPIRE k 2000; 12 eu 2 DEL k!:1", LOST),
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
        ("11 us 1 SET k a, GET k; 15.5 us 1 PING?; 16 eu 1 SET k b", None),
        ("11 us 1 SET k a; 15.5 us 1 PING?; 16 eu 1 SET k b; 19 us 1 SET k c", None),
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

#[tokio::test(start_paused = true)]
async fn a_field_that_a_condition_created_can_be_lost() {
    assert_losses(true, &[("11 us 1 HSETNX k f a; 12 eu 2 HSET k f b", LOST)]).await;
}

#[tokio::test(start_paused = true)]
async fn a_refused_expiry_does_not_end_a_value() {
    assert_losses(true, &[("11 us 1 SET k a, EXPIRE k 1 GT!:0; 14 eu 2 SET k b", LOST)]).await;
}

#[tokio::test(start_paused = true)]
async fn a_stored_sorted_set_may_replace_scores() {
    let lines = "11 us 1 ZADD k 1 m; 12 eu 2 ZUNIONSTORE k 1 j";
    assert_eq!(play(lines, true).await.1, [DiscardedWrites]);
}

#[tokio::test(start_paused = true)]
async fn a_script_or_transaction_that_fails_midway_has_written() {
    let script = |reply| format!("11 us 1 {TAKE} k!{reply}; 12 eu 2 {TAKE} k");
    assert_eq!(play(&script("-ERR user_script:1"), true).await.1, [DiscardedWrites, DoubleGrants]);
    for reply in ["-NOSCRIPT", "-UNAVAILABLE MER-2001 not_applied: x"] {
        assert!(play(&script(reply), true).await.1.is_empty(), "{reply}");
    }
    let block = "WATCH k, GET k, MULTI, SET k a, LPUSH s a, EXEC!*2\r\n+OK\r\n-WRONGTYPE";
    let lines = format!("11 us 1 {block}; 12 eu 2 WATCH k, GET k, MULTI, SET k b, EXEC");
    assert_eq!(play(&lines, true).await, (Some(Loss::UnknownOrder), vec![DoubleGrants]));
}

#[tokio::test(start_paused = true)]
async fn a_write_on_a_subscribed_connection_is_a_gap() {
    for (command, unreadable) in [("SET k a", 1), ("PING, GET k, UNSUBSCRIBE", 0)] {
        let run = Run::of(&format!("11 us 1 SUBSCRIBE c, {command}")).await;
        assert_eq!(run.log.lock().unreadable, unreadable, "{command}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_from_before_the_records_began_is_compared() {
    let cases =
        [("1 us 1 SET k a; 1.02 eu 2 SET k b", LOST), ("4 us 1 SET k a; 4.2 eu 2 SET k b", None)];
    assert_losses(false, &cases).await;
}

#[test]
fn a_discarded_write_that_was_not_seen_is_certain_only_if_no_client_can_have_failed_over() {
    let run = Run::new();
    let judge = |dc, written: u64, current: u64, skew| {
        let discarded = Discarded {
            table: "a.t",
            key: b"k",
            sort_key: None,
            datacenter: dc,
            value: None,
            written_ms: written * 1_000,
            current_ms: Some(current * 1_000),
            skew: Duration::from_secs(skew),
        };
        discarded.judge(&Journal::default(), &run.timeline()).0
    };
    let certain = [judge("us", 11, 14, 0), judge("us", 19, 20, 0), judge("eu", 11, 14, 0)];
    assert_eq!(certain, [Loss::Certain; 3]);
    let unseen = [judge("us", 11, 16, 0), judge("us", 11, 14, 2), judge("eu", 17, 19, 0)];
    assert_eq!(unseen, [Loss::UnseenClient; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_condition_on_a_field_whose_value_was_not_kept_is_a_gap() {
    let lines = "11 us 1 HSETNX k f 'a'; 12 eu 2 HSETNX k f b";
    assert_eq!(play(lines, true).await.1, [DiscardedWrites, DoubleGrants]);
}

#[tokio::test(start_paused = true)]
async fn a_read_of_a_watched_hash_that_is_not_compared_is_a_gap() {
    let mut hidden = Vec::new();
    for read in ["HGET k g", "HMGET k g h", "HGETALL k", "HGET k f"] {
        let block =
            |value| format!("WATCH k, {read}!+{value}, HGET k f!+{value}, MULTI, HSET k f 0, EXEC");
        hidden.push(play(&format!("11 us 1 {}; 12 eu 2 {}", block(1), block(2)), true).await.1);
    }
    assert_eq!(hidden, [&[DoubleGrants][..], &[DoubleGrants], &[DoubleGrants], &[]]);
}

#[tokio::test(start_paused = true)]
async fn a_setting_that_the_node_refuses_changes_nothing() {
    let serial = "CONSISTENCY SERIAL!-NOAUTH";
    let cases = [
        ("11 us 1 SELECT 99!-ERR, SET k a; 12 eu 2 SET k b", LOST),
        ("11 us 1 SELECT 1, SELECT 0!-ERR, SET k a; 12 eu 2 SET k b", None),
        (&format!("11 us 1 {serial}, SET k a; 12 eu 2 {serial}, SET k b"), LOST),
        ("1 us 1 CONSISTENCY ALL, CONSISTENCY x!-ERR, SET k a; 1.2 eu 2 SET k b", None),
    ];
    assert_losses(true, &cases).await;
}

#[tokio::test(start_paused = true)]
async fn commands_that_were_sent_behind_a_refused_setting_are_a_gap() {
    let cases = [
        ("SELECT 99\r\nSET k a!-ERR\r\n+OK", 1),
        ("CONSISTENCY ALL\r\nSET k a!-NOAUTH\r\n+OK", 1),
        ("SELECT 1\r\nSET k a!+OK\r\n+OK", 0),
        ("SELECT 0\r\nSET k a!-NOAUTH\r\n+OK", 0),
    ];
    for (commands, unreadable) in cases {
        let run = Run::of(&format!("11 us 1 {commands}")).await;
        assert_eq!(run.log.lock().unreadable, unreadable, "{commands}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_truncation_removes_the_writes_before_it() {
    const UNKNOWN: Option<Loss> = Some(Loss::UnknownTruncation);
    let cases = [
        ("11 us 1 SET k a; 12 eu 2 FLUSHDB; 13 eu 2 SET k b", None),
        ("11 us 1 HSET k f a; 12 eu 2 SELECT 1, FLUSHALL; 13 eu 2 HSET k f b", None),
        ("11 us 1 SET k a; 12 eu 2 /v1/tables/redis.db0:truncate; 13 eu 2 SET k b", None),
        ("1 us 1 SET k a; 1.01 us 1 FLUSHDB; 1.02 eu 2 SET k b", None),
        // `eu` may have written to the old table.
        ("11 us 1 SET k a; 12 us 1 FLUSHDB; 13 eu 2 SET k b", UNKNOWN),
        ("11 us 1 SET k a; 12 eu 2 FLUSHDB?; 13 eu 2 SET k b", UNKNOWN),
        ("11 us 1 SET k a; 12 eu 2 FLUSHDB!-NOPERM; 13 eu 2 SET k b", LOST),
        ("11 us 1 SET k a; 12 eu 2 SELECT 1, FLUSHDB; 13 eu 2 SET k b", LOST),
        ("1 eu 2 FLUSHDB; 11 us 1 SET k a; 13 eu 2 SET k b", LOST),
        ("11 us 1 SET k a; 12 eu 2 SET k b; 13 eu 2 FLUSHDB; 14 eu 2 SET k a", LOST),
    ];
    assert_losses(true, &cases).await;
}

#[tokio::test(start_paused = true)]
async fn scores_are_compared_as_numbers() {
    let rest = r#"/v1/sorted-sets/redis/db0/k {"add":{"m":5.0}}"#;
    let cases = [
        ("11 us 1 ZADD k 5 m; 12 eu 2 ZADD k 5.0 m", None),
        ("11 us 1 ZADD k +inf m -0 n 1e1 o; 12 eu 2 ZADD k inf m 0 n 10 o", None),
        (&format!("11 us 1 ZADD k 5 m; 12 eu 2 {rest}"), None),
        (&format!("11 us 1 ZADD k 5.5 m; 12 eu 2 {rest}"), LOST),
        ("11 us 1 HSET k f 5; 12 eu 2 HSET k f 5.0", LOST),
    ];
    assert_losses(true, &cases).await;
}

#[tokio::test(start_paused = true)]
async fn a_delete_with_or_without_a_context_removes_its_key() {
    for delete in ["MERIDIAN.DEL k", "MERIDIAN.DEL k CTX c"] {
        let own = format!("11 us 1 SET k a; 12 us 1 {delete}; 13 eu 2 SET k b");
        assert_losses(true, &[(&own, None)]).await;
        assert_losses(false, &[(&format!("11 us 1 SET k a EX 2; 12 eu 2 {delete}!:1"), LOST)])
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn scores_in_a_hash_field_are_a_gap() {
    let cases: [(_, _, &[FindingKind]); 3] = [
        ("zadd k 1 m", "ZADD k 2 m", &[DiscardedWrites, DoubleGrants]),
        ("ZADD k 1 m", "ZADD j 2 m", &[]),
        ("SADD k m", "SADD k n", &[]),
    ];
    for (us, eu, hidden) in cases {
        let lines = format!("11 us 1 MERIDIAN.FIELD f {us}; 12 eu 2 MERIDIAN.FIELD f {eu}");
        assert_eq!(play(&lines, true).await, (None, hidden.to_vec()), "{lines}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_whose_error_has_an_unknown_effect_may_have_run() {
    for (effect, loss) in [("unknown", Some(Loss::UnknownOrder)), ("not_applied", None)] {
        let lines = format!("11 us 1 SET k a!-ERR MER-1002 {effect}: x; 12 eu 2 SET k b");
        assert_losses(true, &[(&lines, loss)]).await;
    }
}
