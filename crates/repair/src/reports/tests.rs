use std::cell::Cell;

use meridian_base::random::SplitMix64;
use meridian_crdt::{Actor, Dot};
use meridian_types::Incarnation;

use super::*;

const VNODE: VnodeId = VnodeId(0);
const SOURCES: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];
const ASKER: usize = 3;

/// Three replicas of one datacenter, and one of another.
struct World {
    nodes: Vec<(Reports, VnodeClock, u8)>,
    now: Millis,
}

fn dot(node: usize, counter: u64) -> Dot {
    Dot::new(Actor { node: SOURCES[node], incarnation: Incarnation(1) }, counter)
}

impl World {
    fn new() -> Self {
        let node = |id| (Reports::new(NodeId(id), 7), VnodeClock::default(), 2);
        Self { nodes: (0..4).map(node).collect(), now: Millis(0) }
    }

    fn reports(&mut self, node: usize) -> &mut Reports {
        let (reports, clock, quorum) = &mut self.nodes[node];
        let is_first = reports.journal.dots(VNODE).is_none();
        reports.update(
            is_first,
            vec![OwnVnode { vnode: VNODE, clock: clock.clone().into(), quorum: *quorum }],
        );
        reports
    }

    fn ask(&mut self, source: usize) -> (Asked, ClockChanges) {
        self.now = self.now.plus(1_000);
        let since = self.nodes[ASKER].0.cursor(SOURCES[source]);
        (
            Asked { since, at: self.now, moves_marks: true },
            self.reports(source).changes(since, &[VNODE]),
        )
    }

    fn compare(&mut self, source: usize) -> Missing {
        let (asked, changes) = self.ask(source);
        assert!(self.reports(ASKER).apply(SOURCES[source], asked, changes));
        self.nodes[ASKER].0.missing(SOURCES[source])
    }

    fn pull(&mut self, node: usize, from: usize) {
        let theirs = self.nodes[from].1.clone();
        self.nodes[node].1.join(&theirs);
    }

    fn covered(&mut self) -> Option<Millis> {
        let now = self.now;
        self.reports(ASKER).coverage(DcId(0), &|_| &SOURCES, false, now).of(VNODE)
    }
}

/// Reports are late, reordered or lost, and so are writes. The asker and one source lose their clocks.
fn is_cautious(seed: u64) -> bool {
    let (mut world, mut random) = (World::new(), SplitMix64::new(seed));
    let (mut acknowledged, mut replies) = (Vec::new(), Vec::new());
    for counter in 1..300 {
        let source = random.index(3);
        match random.below(20) {
            0..=2 => {
                world.nodes[source].1.insert(dot(source, counter));
                world.nodes[(source + 1) % 3].1.insert(dot(source, counter));
                acknowledged.push((world.now, dot(source, counter)));
            }
            3..=7 => replies.push((SOURCES[source], world.ask(source))),
            8..=13 if !replies.is_empty() => {
                let (peer, (asked, changes)) = replies.swap_remove(random.index(replies.len()));
                world.reports(ASKER).apply(peer, asked, changes);
            }
            14 if source == 0 => world.nodes[ASKER].1 = VnodeClock::default(),
            15 if source == 0 => (world.nodes[0].1, world.nodes[0].2) = (VnodeClock::default(), 0),
            16 => {
                (1..3).for_each(|from| world.pull(0, from));
                world.nodes[0].2 = 2;
            }
            17 | 18 => world.pull(ASKER, source),
            _ => {}
        }
        let until = world.covered();
        if acknowledged
            .iter()
            .any(|(at, dot)| Some(*at) < until && !world.nodes[ASKER].1.contains(*dot))
        {
            return false;
        }
    }
    let end = world.now;
    for source in 1..3 {
        world.compare(source);
        world.pull(ASKER, source);
    }
    assert!(world.covered() > Some(end), "seed {seed}: a majority must be enough");
    true
}

#[test]
fn coverage_never_passes_a_missing_write() {
    assert_eq!((0..300).find(|seed| !is_cautious(*seed)), None);
}

#[test]
fn a_report_has_only_the_actors_that_have_written() {
    let mut world = World::new();
    world.nodes[0].1.insert(dot(0, 1));
    world.compare(0);
    assert_eq!(world.ask(0).1.vnodes, []);
    world.nodes[0].1.insert(dot(1, 1));
    assert_eq!(world.ask(0).1.vnodes, [(VNODE, 2, DotSet::from_iter([dot(1, 1)]))]);
    world.compare(0);
    world.pull(ASKER, 0);
    world.nodes[0].1.close(SOURCES[1], Incarnation(1));
    assert_eq!(world.compare(0).vnodes, [VNODE], "a retirement is pulled too");
}

#[test]
fn writes_in_flight_are_recent_and_a_lost_one_is_not() {
    let mut world = World::new();
    for counter in 1..5 {
        world.pull(ASKER, 0);
        world.nodes[0].1.insert(dot(0, counter));
        assert_eq!(world.compare(0).recent, [VNODE]);
    }
    let expected =
        Missing { vnodes: vec![VNODE], recent: vec![], dots: 1, since: Some(Millis(3_000)) };
    assert_eq!(world.compare(0), expected);
}

#[test]
fn a_source_with_a_larger_quorum_needs_more_reports() {
    let mut world = World::new();
    world.nodes[0].2 = 3;
    let covered = [0, 1, 2].map(|source| {
        world.compare(source);
        world.covered()
    });
    assert_eq!(covered, [None, None, Some(Millis(1_000))]);
}

#[test]
fn a_datacenter_is_as_complete_as_the_majority_of_its_worst_vnode() {
    let node = |until, excluded| Coverage { until: Millis(until), excluded };
    let nodes = [node(10, vec![]), node(20, vec![]), node(30, vec![VnodeId(1)])];
    let mut nodes = BTreeMap::from_iter(SOURCES.into_iter().zip(nodes));
    assert_eq!(majority_time(1, &[VNODE], &|_| &SOURCES, &nodes), Some(Millis(20)));
    assert_eq!(majority_time(2, &[VNODE], &|_| &SOURCES, &nodes), Some(Millis(10)));
    nodes.pop_first();
    assert_eq!(majority_time(2, &[VNODE], &|_| &SOURCES, &nodes), None);
}

fn own(vnode: u32, clock: &VnodeClock, quorum: u8) -> OwnVnode {
    OwnVnode { vnode: VnodeId(vnode), clock: clock.clone().into(), quorum }
}

/// The three sources and the asker, with so many empty vnodes each.
fn nodes_with(vnodes: u32) -> Vec<Reports> {
    let node = |id| {
        let mut reports = Reports::new(NodeId(id), 7);
        reports.update(true, (0..vnodes).map(|it| own(it, &VnodeClock::default(), 2)).collect());
        reports
    };
    (0..4).map(node).collect()
}

/// Lets the asker get a source's report, and returns the number of vnodes in it.
fn report(nodes: &mut [Reports], source: usize, at: Millis) -> usize {
    let shared = Vec::from_iter(nodes[source].journal.vnodes().map(|it| it.vnode));
    let since = nodes[ASKER].cursor(SOURCES[source]);
    let changes = nodes[source].changes(since, &shared);
    let count = changes.vnodes.len();
    assert!(nodes[ASKER].apply(SOURCES[source], Asked { since, at, moves_marks: true }, changes));
    count
}

#[test]
fn after_one_write_reports_and_surveys_visit_as_many_vnodes_in_a_ring_ten_times_as_large() {
    for vnodes in [100, 1_000] {
        let (mut nodes, visited) = (nodes_with(vnodes), Cell::new(0));
        let covered = |nodes: &mut [Reports]| {
            visited.set(0);
            let replicas = |_| {
                visited.set(visited.get() + 1);
                &SOURCES[..]
            };
            nodes[ASKER].coverage(DcId(0), &replicas, false, Millis(9)).until
        };
        (0..3).for_each(|source| _ = report(&mut nodes, source, Millis(1)));
        assert_eq!(covered(&mut nodes), Millis(1));
        let clock = VnodeClock::from(DotSet::from_iter([dot(0, 1)]));
        for source in 0..3 {
            nodes[source].update(false, vec![own(7, &clock, 2)]);
            assert_eq!(report(&mut nodes, source, Millis(2)), 1);
        }
        assert_eq!((covered(&mut nodes), visited.get()), (Millis(1), 2));
        nodes[ASKER].update(false, vec![own(7, &clock, 2)]);
        assert_eq!((covered(&mut nodes), visited.get()), (Millis(2), 1));
    }
}

#[test]
fn coverage_by_classes_equals_that_of_each_vnode() {
    const VNODES: u32 = 12;
    let replicas = |vnode: VnodeId| &SOURCES[vnode.0 as usize % 2..];
    for seed in 0..30 {
        let (mut nodes, mut random) = (nodes_with(VNODES), SplitMix64::new(seed));
        for now in (1..100).map(Millis) {
            let (node, vnode) = (random.index(4), u32::try_from(random.index(12)).unwrap());
            if node != ASKER && random.below(2) == 0 {
                report(&mut nodes, node, now);
            } else {
                let dots = DotSet::from_iter((1..=random.below(3)).map(|it| dot(0, it)));
                let quorum = [2, 2, 2, 0, 3][random.index(5)];
                nodes[node].update(false, vec![own(vnode, &dots.into(), quorum)]);
            }
            let (asker, needs_all) = (&mut nodes[ASKER], random.below(2) == 0);
            let mut expected = Coverage { until: now, excluded: Vec::new() };
            for vnode in (0..VNODES).map(VnodeId) {
                match asker.covered_until(vnode, &replicas, needs_all, now) {
                    Some(time) => expected.until = expected.until.min(time),
                    None => expected.excluded.push(vnode),
                }
            }
            assert_eq!(asker.coverage(DcId(0), &replicas, needs_all, now), expected, "{seed}");
        }
    }
}
