use meridian_crdt::{Actor, Dot};
use meridian_types::{ConsistencyLevel, Incarnation};

use super::*;
use crate::message::Refusal;
use crate::testing::{Cluster, HOME};
use crate::{PageTiming, ReadPlan};

/// A count from a replica that has these dots.
fn count(count: u64, dots: &[u64]) -> (NodeId, KeySnapshot) {
    let actor = Actor { node: NodeId(1), incarnation: Incarnation(1) };
    let mut clock = VnodeClock::default();
    dots.iter().for_each(|dot| _ = clock.insert(Dot::new(actor, *dot)));
    let snapshot = KeySnapshot {
        outcome: Some(Ok(KeyOutcome { count, ..KeyOutcome::default() })),
        digest: count.into(),
        is_summary: true,
        clock: Arc::new(clock),
        ..KeySnapshot::default()
    };
    (NodeId(1), snapshot)
}

fn unchanged((node, snapshot): (NodeId, KeySnapshot)) -> (NodeId, KeySnapshot) {
    (node, KeySnapshot { is_unchanged: true, ..snapshot })
}

#[test]
fn equal_counts_of_different_writes_do_not_agree() {
    assert!(agree(&[count(1, &[1]), count(1, &[1])]));
    assert!(!agree(&[count(1, &[1]), count(1, &[2])]));
    assert!(!agree(&[count(1, &[1]), count(2, &[1])]));
}

#[test]
fn an_answer_needs_confirmation_unless_all_replicas_have_its_writes() {
    assert_eq!(choose(&[count(2, &[1, 2]), count(1, &[1])]), Choice::Answer(1));
    assert_eq!(choose(&[count(2, &[1, 2]), unchanged(count(1, &[1, 3]))]), Choice::Answer(1));
    assert_eq!(choose(&[count(2, &[1, 2]), count(3, &[1, 3])]), Choice::Confirm(0));
}

#[test]
fn writes_to_other_keys_do_not_hide_a_lost_row() {
    assert_eq!(choose(&[count(1, &[1, 2]), count(2, &[1, 2])]), Choice::Contradiction);
    let busy = [count(1, &[1, 2, 3]), count(2, &[1, 2])].map(unchanged);
    assert_eq!(choose(&busy), Choice::Contradiction);
    let three = [1, 2, 2].map(|members| count(members, &[1, 2]));
    assert_eq!([majority(&three, 3), majority(&three, 4)], [Some(1), None]);
    assert_eq!(majority(&three[..2], 3), None);
}

#[test]
fn a_round_hedges_for_the_outcome_and_reports_partial_answers() {
    let cluster = Cluster::new(&[3]);
    let (level, me, replicas) = (ConsistencyLevel::Quorum, cluster.leader(), cluster.replicas());
    let plan = ReadPlan::new(level, HOME, me, replicas, |_| true, |_| false, &cluster.topology);
    let timing = PageTiming { deadline: Millis(1_000), hedge_at: Some(Millis(200)) };
    let mut asks = SnapshotAsks::new();
    let mut round = SnapshotRound::start(&plan.unwrap(), timing, &mut asks);
    let answer = SnapshotEvent::Answered(asks[1].0, count(1, &[1]).1);
    assert_eq!(round.step(answer.clone(), Millis(1), &mut asks), None);
    assert_eq!(round.step(answer, Millis(2), &mut asks), None, "a duplicate does not count");
    assert_eq!(round.step(SnapshotEvent::TimePassed, Millis(200), &mut asks), None);
    let kinds: Vec<_> = asks.iter().map(|(_, kind)| *kind).collect();
    assert_eq!(kinds, [ReadKind::Data, ReadKind::Digest, ReadKind::Data]);
    assert_eq!(round.step(SnapshotEvent::Down(asks[0].0), Millis(201), &mut asks), None);
    let refused = SnapshotEvent::Refused(asks[2].0, Refusal::Behind);
    let result = round.step(refused, Millis(202), &mut asks).unwrap();
    assert!(result.failure.is_some() && result.snapshots.len() == 1);
}
