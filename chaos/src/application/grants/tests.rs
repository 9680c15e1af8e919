use meridian_types::Millis;

use super::*;

const US: NodeId = NodeId(1);
const EU: NodeId = NodeId(2);

/// A write, its node, the second in which it ran, and its fate.
type Line = (Write, NodeId, u64, Fate);

fn put(value: Option<&str>, expects: Option<State>) -> Write {
    let value = value.map(str::as_bytes);
    Write::put(Row::new("a.t", b"k"), value, None).only_if(expects, value, None)
}

fn claim(node: NodeId, second: u64) -> Line {
    (put(Some("mine"), Some(State::Absent)), node, second, Fate::Acknowledged)
}

fn doubles(lines: impl IntoIterator<Item = Line>, default_ttl: Option<Duration>) -> Vec<Findings> {
    let (start, mut grants) =
        (Start { instant: Instant::now(), wall: Millis(0) }, Grants::default());
    for (write, node, second, fate) in lines {
        let began = start.instant + Duration::from_secs(second);
        grants.announce(&write, began);
        grants
            .record(write, Attempt { node, began, ended: began + Duration::from_millis(5), fate });
    }
    let datacenter = |node| if node == US { "us" } else { "eu" };
    grants.doubles(&Context {
        start: &start,
        datacenter: &datacenter,
        default_ttl: &|_| default_ttl,
        show_sort_key: shown,
    })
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
    let lease = |seconds| Write { ttl: Some(Duration::from_secs(seconds)), ..claim(US, 0).0 };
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
    let expire = (Write { ttl: Some(Duration::ZERO), ..change() }, US, 0, Fate::Acknowledged);
    assert!(is_found([add(US, 1), add(EU, 3)]) && !is_found([expire, add(US, 1), add(EU, 3)]));
}

#[test]
fn nothing_is_concluded_about_the_time_after_memory_ran_out() {
    let (now, mut grants) = (Instant::now(), Grants::default());
    for (write, node, second, fate) in [claim(US, 1), claim(EU, 3)] {
        let began = now + Duration::from_secs(second);
        grants.announce(&write, began);
        grants.record(write, Attempt { node, began, ended: began, fate });
    }
    grants.bytes = MAX_BYTES;
    let (began, ended) = (now + Duration::from_secs(2), now + Duration::from_secs(4));
    grants.record(put(None, None), Attempt { node: US, began, ended, fate: Fate::Acknowledged });
    let start = Start { instant: now, wall: Millis(0) };
    let datacenter = |node| if node == US { "us" } else { "eu" };
    let context = Context {
        start: &start,
        datacenter: &datacenter,
        default_ttl: &|_| None,
        show_sort_key: shown,
    };
    assert!(grants.is_full() && grants.doubles(&context).is_empty());
}
