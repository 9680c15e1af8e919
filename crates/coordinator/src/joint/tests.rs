//! Every level over every set of living replicas, against its meaning for each choice of lists.

use std::collections::BTreeSet;

use meridian_topology::{
    Capacity, DcInfo, Layout, Member, NodeInfo, Placement, Topology, Transition, VnodeCount,
};
use meridian_types::{ConsistencyLevel as L, Epoch, Partitioner, VnodeId};

use super::*;
use crate::plan::{ReadPlan, WritePlan};
use crate::testing::{HOME, LEVELS};

/// The nodes of a datacenter that hold the vnode, and those that it moves to.
type Lists<'a> = (&'a [u32], &'a [u32]);

struct Moving {
    topology: Topology,
    placement: Placement,
    lists: Vec<[Vec<NodeId>; 2]>,
}

fn dc(at: usize) -> DcId {
    DcId(u16::try_from(at).unwrap())
}

fn node(dc: usize, number: u32) -> NodeId {
    NodeId(u32::try_from(dc).unwrap() * 10 + number)
}

impl Moving {
    fn new(lists: &[Lists<'_>]) -> Self {
        let vnodes = VnodeCount::new(1).unwrap();
        let dcs = (0..lists.len()).map(|at| DcInfo { id: dc(at), name: format!("dc{at}") });
        let nodes = (0..lists.len()).flat_map(|at| {
            (1..7).map(move |number| NodeInfo {
                id: node(at, number),
                name: format!("dc{at}-{number}"),
                dc: dc(at),
                rack: format!("r{number}"),
                capacity: Capacity::ONE,
            })
        });
        let (dcs, nodes) = (dcs.collect(), nodes.collect());
        let topology = Topology::new(Partitioner::Murmur3, vnodes, dcs, nodes, []).unwrap();
        let transitions = lists.iter().enumerate().map(|(at, (held, target))| {
            let layout = |epoch, nodes: &[u32]| {
                let ids: Vec<NodeId> = nodes.iter().map(|&number| node(at, number)).collect();
                let members: Vec<Member> =
                    ids.iter().map(|&id| Member::from(topology.node(id).unwrap())).collect();
                let replicas = u8::try_from(nodes.len()).unwrap();
                Layout::compute(Epoch(epoch), dc(at), &members, vnodes, replicas, None).unwrap()
            };
            Transition::first(&layout(1, held)).aim(&layout(2, target), &[]).unwrap()
        });
        let transitions: Vec<Transition> = transitions.collect();
        let placement = Placement::from_transitions(&transitions).unwrap();
        let lists = lists.iter().enumerate().map(|(at, (held, target))| {
            [held, target].map(|list| list.iter().map(|&number| node(at, number)).collect())
        });
        Self { lists: lists.collect(), placement, topology }
    }

    fn replicas(&self) -> Replicas<'_> {
        self.placement.replicas(VnodeId(0))
    }

    /// Every way to take one list of each datacenter.
    fn choices(&self) -> impl Iterator<Item = Vec<&[NodeId]>> {
        (0..1_usize << self.lists.len()).map(|choice| {
            let lists = self.lists.iter().enumerate();
            lists.map(|(at, both)| both[choice >> at & 1].as_slice()).collect()
        })
    }

    fn is_enough(&self, level: L, answers: &BTreeSet<NodeId>) -> bool {
        self.choices().all(|lists| means(level, &lists, answers))
    }

    fn all(&self) -> BTreeSet<NodeId> {
        self.lists.iter().flatten().flatten().copied().collect()
    }
}

/// The table of levels in `docs/consistency.md`, for one list of each datacenter.
fn means(level: L, lists: &[&[NodeId]], answers: &BTreeSet<NodeId>) -> bool {
    let of = |list: &[NodeId]| list.iter().filter(|node| answers.contains(node)).count();
    let total: usize = lists.iter().map(|list| of(list)).sum();
    let all: usize = lists.iter().map(|list| list.len()).sum();
    match level {
        L::Any | L::One => total >= 1,
        L::Two => total >= 2,
        L::Three => total >= 3,
        L::Quorum => 2 * total > all,
        L::All => total == all,
        L::LocalOne => of(lists[0]) >= 1,
        L::LocalQuorum => 2 * of(lists[0]) > lists[0].len(),
        L::EachQuorum => lists.iter().all(|list| 2 * of(list) > list.len()),
        L::Serial | L::LocalSerial => false,
    }
}

const OUTSIDER: NodeId = NodeId(99);

fn check(lists: &[Lists<'_>]) {
    let moving = Moving::new(lists);
    let all: Vec<NodeId> = moving.all().into_iter().collect();
    for set in 0..1_u32 << all.len() {
        let living: BTreeSet<NodeId> = all
            .iter()
            .enumerate()
            .filter(|(at, _)| set >> at & 1 == 1)
            .map(|(_, &id)| id)
            .collect();
        let alive = |node| living.contains(&node);
        for level in LEVELS.into_iter().filter(|&level| level != L::Any) {
            let enough = moving.is_enough(level, &living);
            let (replicas, topology) = (moving.replicas(), &moving.topology);
            let write = WritePlan::named(level, HOME, OUTSIDER, replicas, alive, topology);
            assert_eq!(write.is_ok(), enough, "{lists:?}: write at {level} by {living:?}");
            if let Ok(plan) = write {
                let planned: BTreeSet<NodeId> = plan.replicas.iter().map(|it| it.node).collect();
                assert_eq!((planned.len(), planned), (plan.replicas.len(), moving.all()));
            }
            let nobody = |_| false;
            let read = ReadPlan::new(level, HOME, OUTSIDER, replicas, alive, nobody, topology);
            assert_eq!(read.is_ok(), enough, "{lists:?}: read at {level} by {living:?}");
            if let Ok(plan) = read {
                let asked: BTreeSet<NodeId> = plan.contacts().iter().map(|it| it.node).collect();
                assert!(moving.is_enough(level, &asked), "{lists:?}: {level} asks {asked:?}");
            }
        }
    }
}

#[test]
fn a_level_is_met_when_it_is_by_either_list() {
    check(&[(&[1, 2, 3], &[2, 3, 4])]);
    check(&[(&[1, 2, 3], &[4, 5, 6])]);
    check(&[(&[1, 2, 3], &[1, 2, 5, 4])]);
    check(&[(&[1, 2], &[3])]);
    check(&[(&[1, 2, 3], &[2, 3, 4]), (&[1, 2], &[2, 3])]);
    check(&[(&[1, 2, 3], &[1, 4, 5]), (&[1, 2, 3], &[1, 2, 3])]);
    check(&[(&[1, 2, 3], &[1, 2]), (&[1], &[1, 2]), (&[1], &[1])]);
}

/// Who was asked for a quorum, by when.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum When {
    Before,
    Meanwhile,
    After,
}

impl Moving {
    /// All sets of replicas that are enough.
    fn quorums(&self, level: L, when: When) -> Vec<BTreeSet<NodeId>> {
        let all: Vec<NodeId> = self.all().into_iter().collect();
        let list =
            |at: usize| self.lists.iter().map(|both| both[at].as_slice()).collect::<Vec<_>>();
        let is_enough = |answers: &BTreeSet<NodeId>| match when {
            When::Before => means(level, &list(0), answers),
            When::Meanwhile => self.is_enough(level, answers),
            When::After => means(level, &list(1), answers),
        };
        let sets = (0..1_u32 << all.len()).map(|set| {
            let of_it = all.iter().enumerate().filter(|(at, _)| set >> at & 1 == 1);
            of_it.map(|(_, &id)| id).collect()
        });
        sets.filter(is_enough).collect()
    }

    /// Who has a write when the vnodes have moved: those that joined have what those had that left.
    fn heirs(&self, replicas: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let mut heirs = replicas.clone();
        for [held, target] in &self.lists {
            if held.iter().any(|node| !target.contains(node) && replicas.contains(node)) {
                heirs.extend(target.iter().filter(|node| !held.contains(node)));
            }
        }
        heirs
    }

    /// Those that refuse whoever does not know the target.
    fn sealed(&self) -> BTreeSet<NodeId> {
        let resized = |held: &[NodeId], target: &[NodeId]| held.len() != target.len();
        let of = |[held, target]: &[Vec<NodeId>; 2]| {
            let leaves = |node: &&NodeId| resized(held, target) || !target.contains(node);
            held.iter().filter(leaves).copied().collect::<Vec<_>>()
        };
        self.lists.iter().flat_map(of).collect()
    }
}

/// Whatever a quorum has acknowledged is seen by every quorum that is asked later, by whichever of the
/// layouts either of them was planned.
#[test]
fn a_later_quorum_has_a_replica_in_common_with_every_earlier_one() {
    use When::{After, Before, Meanwhile};
    let clusters: &[&[Lists<'_>]] = &[
        &[(&[1, 2, 3], &[2, 3, 4])],
        &[(&[1, 2, 3], &[3, 4, 5])],
        &[(&[1, 2, 3], &[4, 5, 6])],
        &[(&[1, 2], &[1, 2, 3])],
        &[(&[1, 2, 3], &[1, 2])],
        &[(&[1, 2, 3], &[2, 3, 4]), (&[1, 2], &[1, 2])],
        &[(&[1, 2, 3], &[2, 3, 4]), (&[1, 2], &[2, 3])],
        &[(&[1, 2, 3], &[1, 2, 3, 4]), (&[1, 2], &[1, 2])],
        &[(&[1, 2], &[1]), (&[1, 2, 3], &[1, 2, 3])],
    ];
    for lists in clusters {
        let moving = Moving::new(lists);
        let sealed = moving.sealed();
        for level in [L::LocalQuorum, L::EachQuorum, L::Quorum] {
            for (write, read) in [
                (Before, Before),
                (Before, Meanwhile),
                (Before, After),
                (Meanwhile, Before),
                (Meanwhile, Meanwhile),
                (Meanwhile, After),
                (After, Before),
                (After, Meanwhile),
                (After, After),
            ] {
                let mut reads = moving.quorums(level, read);
                if (write, read) == (After, Before) {
                    reads.retain(|read| read.is_disjoint(&sealed));
                }
                for written in moving.quorums(level, write) {
                    let has = if read == After { moving.heirs(&written) } else { written };
                    let misses = reads.iter().find(|read| read.is_disjoint(&has));
                    assert_eq!(
                        misses, None,
                        "{lists:?} at {level}: {write:?} by {has:?}, {read:?}"
                    );
                }
            }
        }
    }
}

#[test]
fn a_read_that_needs_both_lists_asks_those_that_are_in_both() {
    let moving = Moving::new(&[(&[1, 2, 3], &[2, 3, 4])]);
    let (replicas, topology) = (moving.replicas(), &moving.topology);
    let any = |_| true;
    let nobody = |_| false;
    let plan = ReadPlan::new(L::LocalQuorum, HOME, OUTSIDER, replicas, any, nobody, topology);
    let mut asked: Vec<u32> = plan.unwrap().contacts().iter().map(|it| it.node.0).collect();
    asked.sort_unstable();
    assert_eq!(asked, [2, 3]);
    let held =
        ReadPlan::new(L::LocalQuorum, HOME, OUTSIDER, replicas.held(), any, nobody, topology);
    assert!(held.unwrap().replicas.iter().all(|replica| replica.node != NodeId(4)));
}

#[test]
fn errors_name_the_list_that_is_short() {
    let moving = Moving::new(&[(&[1, 2, 3], &[4, 5, 6])]);
    let alive = |node: NodeId| node.0 < 5;
    let (replicas, topology) = (moving.replicas(), &moving.topology);
    for (level, name) in [(L::LocalQuorum, "dc0 (next layout)"), (L::Quorum, "the cluster")] {
        let error = WritePlan::named(level, HOME, OUTSIDER, replicas, alive, topology);
        let error = error.unwrap_err().to_string();
        assert!(error.contains(name), "{error}");
    }
}
