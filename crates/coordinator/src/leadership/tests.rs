use meridian_types::{ConsistencyLevel, Hlc, Millis, NodeId};

use super::*;
use crate::message::Refusal;
use crate::plan::ReadPlan;
use crate::testing::{Cluster, HOME};

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);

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
fn a_round_replaces_a_replica_that_refuses() {
    let cluster = Cluster::new(&[3]);
    let (level, me) = (ConsistencyLevel::LocalQuorum, cluster.leader());
    let replicas = cluster.replicas();
    let plan = ReadPlan::new(level, HOME, me, replicas, |_| true, |_| false, &cluster.topology);
    let mut round = ProbeRound::start(&plan.unwrap(), |_| false);
    let asked: Vec<_> = std::iter::from_fn(|| round.next_request()).map(|it| it.0).collect();
    assert_eq!(asked.len(), 2);
    round.answered(asked[0], ProbeReply::default());
    round.failed(asked[1], Some(Refusal::Rebuilding));
    let (spare, _) = round.next_request().unwrap();
    let mut failing = round.clone();
    round.answered(spare, ProbeReply::default());
    assert_eq!(round.finish().unwrap().len(), 2);
    failing.failed(spare, None);
    assert!(!failing.is_pending() && failing.finish().is_err());
}

#[test]
fn five_replicas_commit_despite_a_lost_link_and_a_silent_voter() {
    use Standing::{Committed, Open};
    use VoteAction::{Ask, Commit, Report};
    use VoterAnswer::{Applied, Lost, Voted};

    let nodes @ [leader, b, c, d, e] = [1, 2, 3, 4, 5].map(NodeId);
    let electorate = Electorate { owners: nodes[..].into(), target: [].into_iter().collect() };
    let out = &mut VoteActions::new();
    let take = |out: &mut VoteActions| std::mem::take(out).into_vec();

    let mut round = VoteRound::start((leader, electorate), &[b, c, d, e], (Millis(0), 100), out);
    assert_eq!(take(out), [Ask(b, Open), Ask(c, Open), Ask(d, Open), Ask(e, Open)]);

    round.answered(b, Voted, Millis(1), out);
    round.answered(b, Voted, Millis(2), out);
    round.answered(d, Lost, Millis(3), out);
    assert_eq!(take(out), [], "a repeated vote counts once");

    round.answered(c, Voted, Millis(4), out);
    assert_eq!(take(out), [Commit], "the leader, b and c are a majority");

    round.applied(Millis(5), out);
    assert_eq!(take(out), [Ask(b, Committed), Ask(c, Committed), Report(d, Lost)]);

    round.answered(c, Applied, Millis(6), out);
    round.answered(b, Applied, Millis(7), out);
    assert_eq!(take(out), [Report(c, Applied), Report(b, Applied)]);

    assert_eq!(round.next_wakeup(), Some(Millis(105)), "the timeout restarts at the commit");
    round.advance(Millis(105), out);
    assert_eq!(take(out), [Report(e, Lost)]);
    assert!(round.is_done());
}
