use std::collections::BTreeSet;

use meridian_topology::Shape;
use meridian_types::NodeId;

use super::*;
use crate::fault::NodeFault;
use crate::scenario;

const SEEDS: std::ops::Range<u64> = 0..200;

fn mixed() -> Scenario {
    scenario::named("mixed").unwrap()
}

fn with_faults(lines: &str) -> Scenario {
    let text = r#"
        name = "lines"
        about = "a timeline"
        topology = "three-dc"
        sim = "10s"
        heal = "10s"
        table = [{ name = "t" }]
        [workload]
        clients = 1
        keys = 1
        pause = "10ms"
        deadline = "1s"
        mix = { get = 1 }
    "#;
    Scenario::parse(&format!("{text}\n{lines}")).unwrap()
}

fn drawn(scenario: &Scenario, seed: u64) -> Schedule {
    Schedule::drawn(scenario, seed).unwrap()
}

#[test]
fn a_seed_draws_the_same_and_another_something_else() {
    let scenario = mixed();
    let all: Vec<_> = SEEDS.map(|seed| drawn(&scenario, seed)).collect();
    for (seed, schedule) in SEEDS.zip(&all) {
        assert_eq!(&drawn(&scenario, seed), schedule);
    }
    let texts: BTreeSet<_> =
        all.iter().map(|schedule| schedule.text(scenario.shape.topology())).collect();
    assert_eq!(texts.len(), all.len());
}

#[test]
fn no_fault_of_chance_begins_before_it_may() {
    let scenario = mixed();
    let after = scenario.nemesis.as_ref().unwrap().after;
    assert!(after > Micros::ZERO);
    for schedule in SEEDS.map(|seed| drawn(&scenario, seed)) {
        assert!(schedule.planned().iter().all(|p| p.at >= after && p.until <= scenario.sim));
    }
}

#[test]
fn every_kind_is_drawn_and_most_of_the_faults_find_room() {
    let scenario = mixed();
    let all: Vec<_> = SEEDS.map(|seed| drawn(&scenario, seed)).collect();
    let kinds: BTreeSet<_> =
        all.iter().flat_map(Schedule::planned).map(|planned| planned.fault.kind()).collect();
    let is_for_chance = |kind: &&str| !ASKED_FOR.contains(kind);
    let expected: BTreeSet<_> = FaultKind::names().filter(is_for_chance).collect();
    assert_eq!(kinds, expected);
    let total: usize = all.iter().map(|schedule| schedule.planned().len()).sum();
    let ordered = scenario.nemesis.unwrap().faults as usize * all.len();
    assert!(total * 10 >= ordered * 8, "{total} of {ordered}");
}

#[test]
fn what_is_ordered_takes_from_what_chance_may_do() {
    let nemesis = "[nemesis]\nfaults = 30\nlongest = \"1s\"\nkinds = [\"crash\"]\n";
    let left = "[[fault]]\nat = \"0s\"\nnode = \"*/#1\"\nkind = \"leave\"\n";
    for seed in SEEDS {
        let schedule = drawn(&with_faults(&format!("{left}{nemesis}")), seed);
        let crashes = schedule.planned().iter().filter(|planned| planned.fault.kind() == "crash");
        let gone: Vec<_> = schedule.planned().iter().filter_map(node_that_leaves).collect();
        assert_eq!(gone.len(), 3);
        for crash in crashes {
            let Fault::Node { node, .. } = &crash.fault else { panic!("{crash:?}") };
            assert!(gone.contains(node), "seed {seed}: a second node of its datacenter");
        }
    }
}

fn node_that_leaves(planned: &Planned) -> Option<NodeId> {
    match &planned.fault {
        Fault::Node { node, what: NodeFault::Leave {} } => Some(*node),
        _ => None,
    }
}

#[test]
fn places_by_rank_are_the_same_nodes_throughout_a_run_and_differ_between_runs() {
    let line = |node| format!("[[fault]]\nat = \"1s\"\nnode = \"{node}\"\nkind = \"kill\"\n");
    let scenario = with_faults(&["#1/#1", "#1/#1", "#1/#2", "#2/#1"].map(line).concat());
    let mut hit = BTreeSet::new();
    for seed in SEEDS {
        let schedule = drawn(&scenario, seed);
        let nodes: Vec<_> = schedule
            .planned()
            .iter()
            .map(|planned| match &planned.fault {
                Fault::Node { node, .. } => *node,
                Fault::Ways { .. } => panic!("{planned:?}"),
            })
            .collect();
        let dc = |at: usize| scenario.shape.topology().dc_of(nodes[at]);
        assert_eq!(nodes[0], nodes[1]);
        assert!(nodes[0] != nodes[2] && dc(0) == dc(2) && dc(0) != dc(3));
        hit.insert(nodes[0]);
    }
    assert_eq!(hit.len(), 9, "every node comes first somewhere");
}

#[test]
fn a_line_repeats_and_a_place_of_several_nodes_is_as_many_faults() {
    let scenario = with_faults(
        r#"
        [[fault]]
        at = "1s"
        for = "100ms"
        times = 4
        every = "3s"
        late = "500ms"
        node = "us"
        kind = "crash"
        "#,
    );
    for seed in SEEDS {
        let schedule = drawn(&scenario, seed);
        // The fourth time is beyond the end of the scenario.
        assert_eq!(schedule.planned().len(), 9);
        for (at, planned) in schedule.planned().iter().enumerate() {
            let planned_for = Micros::from_secs(1 + 3 * (at as u64 / 3));
            assert!(planned.at >= planned_for && planned.at - planned_for <= Micros(500_000));
            assert_eq!(planned.until, planned.at + Micros::from_millis(100));
            assert_eq!(planned.id, FaultId(u32::try_from(at).unwrap() + 1));
        }
    }
}

#[test]
fn leaving_a_fault_out_changes_no_other() {
    let schedule = drawn(&mixed(), 7);
    let kept: Kept = "2,4:1ms".parse().unwrap();
    let fewer = schedule.only(Some(&kept), Micros::from_secs(15));
    let [second, fourth] = fewer.planned() else { panic!("{fewer:?}") };
    assert_eq!(second, &schedule.planned()[1]);
    let whole = &schedule.planned()[3];
    assert_eq!(fourth.until, whole.at + Micros(1_000));
    assert_eq!(&Planned { until: whole.until, ..fourth.clone() }, whole);
    let none = schedule.only(Some(&"none".parse().unwrap()), Micros::from_secs(15));
    assert!(none.planned().is_empty());
    let half = schedule.only(None, Micros::from_secs(5));
    assert!(half.planned().iter().all(|planned| planned.until <= Micros::from_secs(5)));
    assert!(half.planned().len() < schedule.planned().len());
}

#[test]
fn what_ends_comes_before_what_begins_and_no_fault_ends_before_it_begins() {
    let line = |at, lasts| {
        format!("[[fault]]\nat = \"{at}\"\nfor = \"{lasts}\"\nnode = \"us-1\"\nkind = \"kill\"\n")
    };
    let lines = [line("1s", "2s"), line("3s", "1s"), line("3s", "0s")].concat();
    let schedule = drawn(&with_faults(&lines), 1);
    let edges: Vec<_> = schedule
        .edges()
        .into_iter()
        .map(|(at, edge, planned)| (at.to_millis() / 1_000, edge, planned.id.0))
        .collect();
    let expected = [
        (1, Edge::Begin, 1),
        (3, Edge::End, 1),
        (3, Edge::Begin, 2),
        (3, Edge::Begin, 3),
        (3, Edge::End, 3),
        (4, Edge::End, 2),
    ];
    assert_eq!(edges, expected);
}

#[test]
fn what_is_kept_reads_back_as_it_was_written() {
    for text in ["none", "3", "3,17:500ms", "1:2s,2"] {
        assert_eq!(text.parse::<Kept>().unwrap().to_string(), text);
    }
    for text in ["", "x", "3,", "3:", "3:fast", "-1"] {
        assert!(text.parse::<Kept>().is_err(), "{text}");
    }
}

#[test]
fn a_schedule_is_told_line_by_line() {
    let scenario = with_faults(
        r#"
        [[fault]]
        at = "1500ms"
        for = "2s"
        node = "us-2"
        kind = "crash"
        [[fault]]
        at = "2s"
        for = "3s"
        from = "eu"
        to = "*"
        one_way = true
        kind = "cut"
        "#,
    );
    let shape = Shape::named("three-dc").unwrap();
    let expected = "   1    1500ms .. 3500ms    us-2 crash (power cut, loses unsynced data)\n   \
                    2        2s .. 5s        eu -> us,ap cut\n";
    assert_eq!(drawn(&scenario, 1).text(shape.topology()), expected);
}
