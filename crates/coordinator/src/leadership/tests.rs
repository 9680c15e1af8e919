use meridian_crdt::{Actor, Dot, DotSet, VnodeClock};
use meridian_types::{ConsistencyLevel, Hlc, Incarnation, Millis, NodeId};
use proptest::prelude::*;

use super::*;
use crate::message::Refusal;
use crate::plan::ReadPlan;
use crate::testing::{Cluster, HOME};

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);
const C: NodeId = NodeId(3);

fn dot(node: NodeId, counter: u64) -> Dot {
    Dot::new(Actor { node, incarnation: Incarnation(1) }, counter)
}

fn clock(dots: &[Dot]) -> VnodeClock {
    dots.iter().copied().collect::<DotSet>().into()
}

/// A replica that applies every group that it gets.
#[derive(Clone)]
struct Replica {
    clock: VnodeClock,
    history: History,
}

impl Replica {
    fn new(dots: &[Dot]) -> Self {
        Self { clock: clock(dots), history: History::new(clock(dots).dots().clone()) }
    }

    fn accepts(&mut self, group: Dot, basis: &VnodeClock) -> bool {
        self.clock.insert(group);
        self.history.accept(&[group], (basis, basis.dots()), &self.clock)
    }
}

#[test]
fn a_leader_that_missed_an_accepted_group_is_refused_until_it_has_it() {
    let mut replica = Replica::new(&[]);
    assert!(replica.accepts(dot(A, 1), &clock(&[])));
    assert!(!replica.accepts(dot(B, 1), &clock(&[])));
    assert!(replica.accepts(dot(B, 2), &clock(&[dot(A, 1), dot(B, 1)])));
    assert!(!replica.accepts(dot(B, 1), &clock(&[])), "a late copy is still stale");
}

#[test]
fn the_groups_of_one_leader_may_arrive_in_any_order() {
    let mut replica = Replica::new(&[]);
    assert!(replica.accepts(dot(A, 2), &clock(&[dot(A, 1), dot(C, 1)])));
    replica.clock.insert(dot(C, 1));
    assert!(replica.accepts(dot(A, 1), &clock(&[])));
}

#[test]
fn a_restarted_replica_requires_everything_that_it_has() {
    assert!(!Replica::new(&[dot(A, 1)]).accepts(dot(B, 1), &clock(&[])));
}

#[test]
fn dots_that_the_replica_has_dropped_are_not_required() {
    let mut replica = Replica::new(&[dot(A, 1)]);
    replica.clock = clock(&[]);
    assert!(replica.accepts(dot(B, 1), &clock(&[])));
}

#[test]
fn a_retry_is_accepted_only_while_its_leader_has_not_been_replaced() {
    let mut replica = Replica::new(&[]);
    assert!(replica.accepts(dot(A, 1), &clock(&[])));
    assert!(replica.history.accepts_retry(dot(A, 2)));
    assert!(replica.accepts(dot(B, 1), &clock(&[dot(A, 1)])));
    assert!(!replica.history.accepts_retry(dot(A, 2)));
    assert!(replica.accepts(dot(A, 3), &clock(&[dot(A, 1), dot(A, 2), dot(B, 1)])));
    assert!(!replica.history.accepts_retry(dot(A, 2)));
}

proptest! {
    /// Any replica leads at any time without a lease; messages are lost, repeated and reordered.
    #[test]
    fn of_two_acknowledged_groups_one_has_seen_the_other(
        size in prop::sample::select(vec![3, 5]),
        steps in prop::collection::vec((0..8u8, 0..5u32, any::<prop::sample::Index>()), 0..60),
    ) {
        let mut replicas = vec![Replica::new(&[]); size];
        let mut groups: Vec<(Dot, VnodeClock, Vec<usize>)> = Vec::new();
        for (kind, node, pick) in steps {
            let (id, at) = (NodeId(node % u32::try_from(size).unwrap()), node as usize % size);
            let other = replicas[pick.index(size)].clock.clone();
            let replica = &mut replicas[at];
            match kind {
                0 | 1 => {
                    let next = dot(id, replica.clock.highest(dot(id, 1).actor) + 1);
                    groups.push((next, replica.clock.clone(), vec![at]));
                    replica.history.record(&[next], replica.clock.dots());
                    replica.clock.insert(next);
                }
                2 => replica.clock.join(&other),
                3 => replica.history = History::new(replica.clock.dots().clone()),
                _ if groups.is_empty() => {}
                _ => {
                    let (group, basis, acks) = pick.get_mut(&mut groups);
                    if replica.accepts(*group, basis) && !acks.contains(&at) {
                        acks.push(at);
                    }
                }
            }
        }
        groups.retain(|(.., acks)| 2 * acks.len() > size);
        for (at, (one, seen_by_one, _)) in groups.iter().enumerate() {
            for (other, seen_by_other, _) in &groups[..at] {
                prop_assert!(seen_by_one.contains(*other) || seen_by_other.contains(*one));
            }
        }
    }
}

#[test]
fn a_retry_fences_its_earlier_attempts_for_good() {
    let at = |millis| Hlc::new(Millis(millis), 0);
    let first = Submission { coordinator: A, sent: at(1_000), retry: None };
    let retry = Some(Retry { last: first.sent, age_ms: 500, dc: HOME });
    let (second, mut ledger) = (Submission { sent: at(1_500), retry, ..first }, Ledger::default());
    ledger.fence(&second);
    assert!(ledger.is_fenced(&first) && !ledger.is_fenced(&second));
    assert!(!ledger.is_fenced(&Submission { coordinator: B, ..first }), "clocks differ");
    ledger.trim(Millis(86_400_000));
    assert!(ledger.fences.is_empty() && ledger.is_fenced(&first));
}

#[test]
fn a_round_replaces_a_replica_whose_lease_another_node_holds() {
    let cluster = Cluster::new(&[3]);
    let (level, me) = (ConsistencyLevel::LocalQuorum, cluster.leader());
    let replicas = cluster.replicas();
    let plan = ReadPlan::new(level, HOME, me, replicas, |_| true, |_| false, &cluster.topology);
    let mut round = ProbeRound::start(&plan.unwrap(), |_| false);
    let asked: Vec<_> = std::iter::from_fn(|| round.next_request()).map(|it| it.0).collect();
    assert_eq!(asked.len(), 2);
    round.answered(asked[0], ProbeReply::default());
    round.failed(asked[1], Some(Refusal::Leased));
    let (spare, _) = round.next_request().unwrap();
    let mut failing = round.clone();
    round.answered(spare, ProbeReply::default());
    assert_eq!(round.finish().unwrap().len(), 2);
    failing.failed(spare, None);
    assert!(!failing.is_pending() && failing.is_contested() && failing.finish().is_err());
}
