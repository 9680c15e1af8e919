use super::*;
use crate::application::journal::Sight;
use crate::application::testing::Run;

const US: NodeId = NodeId(1);
const EU: NodeId = NodeId(2);

/// A write, its node, the second in which it ran, and its fate.
type Line = (Write, NodeId, u64, Fate);

fn put(value: Option<&str>, expects: Option<State>) -> Write {
    let value = value.map(str::as_bytes);
    Write::put(Row::new("a.t", b"k"), value, Ttl::OfTable).only_if(expects, value, None)
}

fn claim(node: NodeId, second: u64) -> Line {
    (put(Some("mine"), Some(State::Absent)), node, second, Fate::Acknowledged)
}

fn record(run: &Run, (write, node, second, fate): Line) {
    let began = run.start.instant + Duration::from_secs(second);
    let (ended, grants) = (began + Duration::from_millis(5), &mut run.log.lock().grants);
    grants.announce(&write, began);
    grants.record(write, Attempt { node, began, ended, fate, sender: Sender::default() });
}

fn doubles(lines: impl IntoIterator<Item = Line>, default_ttl: Option<Duration>) -> Vec<Findings> {
    let run = Run::new();
    lines.into_iter().for_each(|line| record(&run, line));
    run.doubles(default_ttl).0
}

fn is_found<const N: usize>(lines: [Line; N]) -> bool {
    !doubles(lines, None).is_empty()
}

#[test]
fn a_key_that_two_datacenters_created_is_found() {
    let found = doubles([claim(US, 1), claim(EU, 3)], None);
    assert_eq!(found[0].title(), "double grants in 1 key of table a.t");
    let writes = found[0].examples[0].writes.iter().map(|it| (&*it.datacenter, it.at_us));
    assert_eq!(Vec::from_iter(writes), [("us", Some(1_005_000)), ("eu", Some(3_005_000))]);
    let update = (put(Some("other"), None), US, 2, Fate::Acknowledged);
    assert!(is_found([claim(US, 1), update, claim(EU, 3)]));
}

#[test]
fn a_key_that_may_have_been_free_again_is_not_found() {
    for between in [put(None, None), Write::change(Row::new("a.t", b"k")), Write::default()] {
        assert!(!is_found([claim(US, 1), (between.clone(), US, 2, Fate::Failed), claim(EU, 3)]));
        assert!(!is_found([(between.clone(), US, 0, Fate::Open), claim(US, 1), claim(EU, 3)]));
        assert!(is_found([claim(US, 1), claim(EU, 3), (between, US, 4, Fate::Acknowledged)]));
    }
    let lease = |seconds| Write { ttl: Ttl::After(Duration::from_secs(seconds)), ..claim(US, 0).0 };
    assert!(!is_found([(lease(1), US, 1, Fate::Acknowledged), claim(EU, 3)]));
    assert!(is_found([(lease(9), US, 1, Fate::Acknowledged), claim(EU, 3)]));
    assert!(doubles([claim(US, 1), claim(EU, 3)], Some(Duration::from_secs(1))).is_empty());
}

#[test]
fn only_acknowledged_and_different_writes_of_different_datacenters_count() {
    assert!(!is_found([claim(US, 1), claim(US, 3)]));
    assert!(!is_found([(claim(US, 1).0, US, 1, Fate::Open), claim(EU, 3)]));
    let retried = || put(Some("v"), None).only_if(Some(State::Absent), None, Some(b"id"));
    assert!(!is_found([1, 2].map(|n| (retried(), NodeId(n), n.into(), Fate::Acknowledged))));
}

#[test]
fn a_value_can_come_back_but_a_version_cannot() {
    let line = |value, expects, node, second| {
        (put(Some(value), expects), node, second, Fate::Acknowledged)
    };
    for (expects, comes_back) in [(State::of(Some(b"10")), true), (State::version(["v"]), false)] {
        let (us, eu) = (line("9", Some(expects), US, 1), line("9", Some(expects), EU, 3));
        assert!(is_found([us.clone(), line("8", None, US, 2), eu.clone()]));
        assert_eq!(is_found([us, line("10", None, US, 2), eu]), !comes_back);
    }
}

#[test]
fn an_earlier_deadline_may_have_removed_a_field() {
    let change = || Write::change(Row::new("a.t", b"k"));
    let absent = Some(State::of_field(b"f", None));
    let add =
        |node, second| (change().only_if(absent, None, None), node, second, Fate::Acknowledged);
    let expire = (
        Write::touch(Row::new("a.t", b"k"), Some(Duration::from_secs(2))),
        US,
        0,
        Fate::Acknowledged,
    );
    assert!(is_found([add(US, 1), add(EU, 3)]) && !is_found([expire, add(US, 1), add(EU, 3)]));
}

#[test]
fn nothing_is_concluded_about_the_time_after_memory_ran_out() {
    let run = Run::new();
    [claim(US, 1), claim(EU, 3)].into_iter().for_each(|line| record(&run, line));
    run.log.lock().grants.bytes = MAX_BYTES;
    record(&run, (put(None, None), US, 2, Fate::Acknowledged));
    assert!(run.doubles(None).0.is_empty() && run.log.lock().grants.is_full());
}

#[test]
fn a_grant_that_never_expires_outlives_the_default_ttl() {
    let forever = (Write { ttl: Ttl::NEVER, ..claim(US, 0).0 }, US, 11, Fate::Acknowledged);
    assert!(!doubles([forever, claim(EU, 14)], Some(Duration::from_secs(1))).is_empty());
}

const FOUND: &str = "found";
const UNKNOWN: &str = "inconclusive";
const PASSED: &str = "passed";
const UPDATES: &str = "double-granted updates";

fn verdict(run: &Run) -> &'static str {
    verdict_of(run.doubles(None))
}

fn verdict_of(doubles: (Vec<Findings>, Vec<Gap>)) -> &'static str {
    match doubles {
        (found, _) if found.iter().any(|it| it.kind == FindingKind::DoubleGrants) => FOUND,
        (found, gaps) if !found.is_empty() && gaps.is_empty() => found[0].kind.name(),
        (_, gaps) if !gaps.is_empty() => UNKNOWN,
        _ => PASSED,
    }
}

/// In the lines of [`Run::of`], `take` is a grant without a TTL and `lease` one for 2 s.
async fn assert_verdicts(cases: &[(&str, &str)]) {
    let mut wrong = Vec::new();
    for (lines, expected) in cases {
        let commands = lines.replace("take", "SET k v NX").replace("lease", "SET k v NX EX 2");
        let verdict = verdict(&Run::of(&commands).await);
        wrong.extend((verdict != *expected).then(|| format!("{lines}: {verdict}")));
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_release_counts_only_if_it_can_have_reached_the_second_grant() {
    assert_verdicts(&[
        ("11 eu 1 take; 12 eu 1 DEL k; 13 us 2 take", FOUND),
        ("11 eu 1 take; 12 us 2 take; 13 eu 1 DEL k", FOUND),
        ("11 eu 1 take; 12 us 2 DEL k; 13 us 2 take", FOUND),
        ("9.9 eu 1 take; 11 eu 1 DEL k; 13 us 2 take", FOUND),
        ("11 eu 1 take; 12 eu 1 INCR k; 13 us 2 take", FOUND),
        ("11 eu 1 take; 12 eu 1 FLUSHDB; 13 us 2 take", FOUND),
        ("1 us 2 DEL k?; 11 eu 1 take; 13 us 2 take", FOUND),
        ("11 eu 1 HSETNX k f a; 12 eu 1 HSETNX k g a; 13 us 2 HSETNX k f b", FOUND),
        ("1 eu 1 HSETNX k f a; 1.01 eu 1 HSET k g a; 1.02 us 2 HSETNX k f b", FOUND),
        ("9.8 eu 1 take; 9.9 eu 1 DEL k; 13 us 2 take", UNKNOWN),
        ("11 eu 1 take; 12 eu 1 DEL k; 20.1 us 2 take", UNKNOWN),
        ("1 eu 1 take; 1.01 eu 1 DEL k?; 1.02 us 2 take", UNKNOWN),
        ("1 eu 1 take; 1.01 eu 1 MERIDIAN.DEL k CTX c; 1.02 us 2 take", UNKNOWN),
        ("11 us 1 take; 16 eu 1 DEL k; 17 eu 1 take", UNKNOWN),
    ])
    .await;
}

#[tokio::test(start_paused = true)]
async fn conditions_that_may_be_the_same_are_inconclusive() {
    let create = "WATCH k, EXISTS k!:0, MULTI, HSET k f a, EXEC";
    assert_verdicts(&[
        (&format!("11 eu 1 {create}; 12 us 2 HSETNX k f b"), UNKNOWN),
        (&format!("1 eu 1 {create}; 12 us 2 HSETNX k g b"), PASSED),
        ("11 eu 1 HSETNX k f a; 12 us 2 HSETNX k g b", PASSED),
    ])
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_lock_that_is_released_and_taken_again_passes() {
    let serial = "CONSISTENCY SERIAL";
    assert_verdicts(&[
        (
            "1 eu 1 take; 1.01 eu 1 DEL k; 1.02 us 2 take; 1.03 us 2 UNLINK k; 1.04 eu 1 take",
            PASSED,
        ),
        ("1 eu 1 take; 1.01 us 2 GETDEL k; 1.02 us 2 take", PASSED),
        ("1 eu 1 take; 1.01 eu 1 MERIDIAN.DEL k; 1.02 us 2 take", PASSED),
        ("1 eu 1 HSETNX k f a; 1.01 eu 1 HDEL k g f; 1.02 us 2 HSETNX k f b", PASSED),
        ("1 eu 1 take; 2 eu 1 DEL k; 13 us 2 take", PASSED),
        ("1 eu 1 take; 12 us 1 DEL k; 13 us 2 take", PASSED),
        ("1 eu 1 take; 3 eu 1 DEL k?; 3.1 us 2 take", PASSED),
        ("11 eu 1 take; 12 eu 1 DEL k; 13 eu 2 take; 14 eu 2 DEL k; 22 us 3 take", PASSED),
        (
            &format!("9.8 eu 1 {serial}, take; 9.9 eu 1 {serial}, DEL k; 10 us 2 {serial}, take"),
            PASSED,
        ),
    ])
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_lease_lasts_until_the_deadline_that_its_holder_last_set() {
    assert_verdicts(&[
        ("11 eu 1 lease; 12 us 2 lease", FOUND),
        ("11 eu 1 take; 14 us 2 lease", FOUND),
        ("11 eu 1 lease; 12 eu 1 EXPIRE k 5; 14 us 2 lease", FOUND),
        ("11 eu 1 lease; 12 eu 1 SET k v XX EX 5; 14 us 2 lease", FOUND),
        ("11 eu 1 lease; 12 eu 1 PERSIST k; 14 us 2 lease", FOUND),
        ("8 eu 1 SET k v NX EX 4; 11 eu 1 PEXPIRE k 4000; 13 us 2 lease", FOUND),
        ("1 eu 1 lease; 1.01 eu 1 EXPIRE k 5; 1.02 us 2 lease", FOUND),
        ("11 eu 1 take; 12 eu 1 EXPIRE k 1?; 14 us 2 take", UNKNOWN),
        ("11 eu 1 lease; 14 us 2 lease", PASSED),
        ("11 eu 1 lease; 12 eu 1 SET k w XX KEEPTTL; 14 us 2 lease", PASSED),
        ("11 eu 1 lease; 12 eu 1 EXPIRE k 5?; 14 us 2 lease", PASSED),
        ("11 eu 1 take, EXPIRE k 2; 14 us 2 take", PASSED),
        ("11 eu 1 lease; 12 eu 1 EXPIRE k 2; 14.5 us 2 lease", PASSED),
        ("11 eu 1 lease; 13.5 eu 1 SET k w; 14 us 2 lease", PASSED),
    ])
    .await;
}

#[tokio::test(start_paused = true)]
async fn lists_of_versions_that_overlap_are_inconclusive() {
    let cases = [
        (11.0, r#""a", "b""#, r#""b", "c""#, UNKNOWN),
        (11.0, r#""a""#, r#""a", "b""#, UNKNOWN),
        (11.0, "\"a\"\nIf-Match: \"b\"", r#""a""#, UNKNOWN),
        (11.0, r#""a", "b""#, r#""b", "a""#, FOUND),
        (11.0, r#""a", "a""#, r#""a""#, FOUND),
        (11.0, r#""a", "b""#, r#""c", "d""#, PASSED),
        (1.0, r#""a", "b""#, r#""b", "c""#, PASSED),
    ];
    let mut verdicts = Vec::new();
    for (second, first_tags, second_tags, _) in cases {
        let run = Run::new();
        for (dc, at, tags) in [("us", second, first_tags), ("eu", 12.0, second_tags)] {
            tokio::time::advance(run.at(at) - Instant::now()).await;
            run.http(dc, &format!("PUT /v1/kv/a/t/k HTTP/1.1\nIf-Match: {tags}\n\n"));
        }
        verdicts.push(verdict(&run));
    }
    assert_eq!(verdicts, cases.map(|it| it.3));
}

#[tokio::test(start_paused = true)]
async fn a_transaction_is_compared_on_each_field_that_it_read() {
    let both = |us: &str, eu: &str, writes: &str| {
        let block = |reads| format!("WATCH k, {reads}, MULTI, {writes}, EXEC");
        format!("11 us 1 {}; 12 eu 2 {}", block(us), block(eu))
    };
    let (set, add) = ("HSET k f 0 g 0", "HINCRBY k f -1, HINCRBY k g -1");
    assert_verdicts(&[
        (&both("HGET k f!+1, HGET k g!+2", "HGET k g!+2, HGET k f!+1", set), FOUND),
        (&both("HGET k f!+1, HGET k g!+2", "HGET k f!+1, HGET k g!+3", set), FOUND),
        (&both("HGET k f!+1, HGET k g!+2", "HGET k f!+1, HGET k g!+3", add), FOUND),
        (&both("HGET k f!+1, HGET k g!+2", "HGET k f!+1, HGET k g!+3", "HSET k f 0"), FOUND),
        (&both("HGET k f!+1, HGET k g!+2", "HGET k f!+3, HGET k g!+4", set), PASSED),
    ])
    .await;
}

#[test]
fn a_condition_that_guards_an_update_is_a_kind_of_its_own_if_the_table_keeps_both_values() {
    let (version, absent) = (Some(State::version(["v"])), Some(State::Absent));
    let mut creation = put(Some("a"), absent);
    creation.mark_update();
    let cases = [
        (put(Some("a"), version), true, UPDATES),
        (creation.clone(), true, UPDATES),
        (creation, false, FOUND),
        (put(Some("a"), absent), false, FOUND),
        (put(Some("a"), absent), true, UNKNOWN),
        (put(None, version), true, UNKNOWN),
    ];
    for (write, has_read, expected) in cases {
        let run = Run::new();
        for (node, second) in [(US, 11), (EU, 13)] {
            let (at, fate, sender) = (run.at(10.5), Fate::Acknowledged, Sender::default());
            if has_read {
                let read = Attempt { node, began: at, ended: at, fate, sender };
                run.log.lock().journal.read(Row::new("a.t", b"k"), Sight::Absent, read);
            }
            record(&run, (write.clone(), node, second, fate));
        }
        let merging = run.log.lock().doubles(&run.timeline(), &|_| None, &|_| true, shown);
        assert_eq!((verdict_of(merging), verdict(&run)), (expected, FOUND), "{write:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn updates_are_reported_beside_the_double_grants_of_a_table_that_keeps_both_values() {
    let take = "WATCH k, GET k!+1, MULTI, SET k 0, EXEC";
    let cases: [(String, &[&str], &[&str]); 4] = [
        (format!("11 us 1 {take}; 12 eu 2 {take}"), &[UPDATES], &[]),
        (
            format!("11 us 1 SET k 1 NX, {take}; 12 eu 2 SET k 1 NX; 13 eu 2 {take}"),
            &["double grants", UPDATES],
            &[],
        ),
        (format!("1 us 1 {take}; 3 us 1 SET k 1; 12 eu 2 {take}"), &[], &[]),
        // A doubt about updates leaves `no findings` and `no double grants` conclusive.
        (format!("9.8 us 1 {take}; 9.9 us 1 SET k 1; 12 eu 2 {take}"), &[], &[UPDATES]),
    ];
    for (lines, kinds, hidden) in cases {
        let run = Run::of(&lines).await;
        let (found, gaps) = run.log.lock().doubles(&run.timeline(), &|_| None, &|_| true, shown);
        let gaps = Vec::from_iter(gaps.iter().flat_map(|it| &it.hides).map(|it| it.name()));
        let found = Vec::from_iter(found.iter().map(|it| it.kind.name()));
        assert_eq!((&found[..], &gaps[..]), (kinds, hidden), "{lines}");
    }
}
