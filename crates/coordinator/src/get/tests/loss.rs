//! Reads of a row that a replica lost, and of deletes that look the same at first.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use meridian_crdt::{ConflictPolicy, Context, Entry, Row, RowVersion, VnodeClock};
use meridian_types::ConsistencyLevel::{All, One, Quorum};
use meridian_types::{ConsistencyLevel, Millis, NodeId};

use super::POLICIES;
use crate::get::{GetAction, GetActions, GetEvent, GetMachine, GetOptions};
use crate::message::ReadKind;
use crate::plan::ReadPlan;
use crate::testing::{Cluster, HOME, delta, dot};

const DEADLINE: Millis = Millis(5_000);

/// Write number `counter`; an empty value is a tombstone.
fn entry(counter: u64, value: &str) -> Entry {
    delta(dot(NodeId(1), counter), value, Context::default()).entry
}

/// A replica that has received the first `seen` writes.
fn version(seen: u64, entries: &[&Entry]) -> RowVersion {
    let mut clock = VnodeClock::default();
    (1..=seen).for_each(|counter| _ = clock.insert(dot(NodeId(1), counter)));
    let row = Row::new(entries.iter().copied().cloned(), Context::default());
    RowVersion { row, clock: Arc::new(clock) }
}

#[derive(Debug, Default)]
struct Outcome {
    /// `None` if the read failed.
    entries: Option<Vec<Entry>>,
    /// The versions that read repair sent.
    repairs: Vec<Row>,
    reads: usize,
}

/// Reads three replicas, nearest first. Each gives its versions in turn and then repeats the last
/// one; a replica without versions is silent.
fn read(policy: ConflictPolicy, level: ConsistencyLevel, replicas: [&[RowVersion]; 3]) -> Outcome {
    let cluster = Cluster::new(&[3]);
    let (me, topology) = (cluster.leader(), &cluster.topology);
    let plan = ReadPlan::new(level, HOME, me, cluster.replicas(), |_| true, |_| false, topology);
    let plan = plan.unwrap();
    let mut scripts: BTreeMap<_, _> =
        plan.replicas.iter().map(|it| it.node).zip(replicas).collect();
    let hedge_at = (level == One).then_some(Millis(0));
    let options = GetOptions { policy, with_context: false, deadline: DEADLINE, hedge_at };
    let (mut actions, mut now) = (GetActions::new(), Millis(0));
    let mut machine = GetMachine::start(&plan, options, &mut actions);
    let (mut events, mut outcome) = (VecDeque::from([GetEvent::TimePassed]), Outcome::default());
    loop {
        for action in actions.drain(..) {
            match action {
                GetAction::Read { from, kind, .. } => {
                    outcome.reads += 1;
                    events.extend(answer(from, kind, scripts.get_mut(&from).unwrap()));
                }
                GetAction::Repair { to, version, .. } => {
                    outcome.repairs.push(version);
                    events.push_back(GetEvent::Repaired { from: to });
                }
                GetAction::Reply(done) => {
                    outcome.entries = done.ok().map(|done| done.row.entries().to_vec());
                }
                GetAction::Done => return outcome,
            }
        }
        let event = events.pop_front().unwrap_or_else(|| {
            let wakeup = machine.next_wakeup().unwrap();
            assert!(wakeup > now, "the machine would spin");
            now = wakeup;
            GetEvent::TimePassed
        });
        machine.step(event, now, &mut actions);
    }
}

fn answer(from: NodeId, kind: ReadKind, script: &mut &[RowVersion]) -> Option<GetEvent> {
    let (version, rest) = script.split_first()?;
    if kind == ReadKind::Digest {
        return Some(GetEvent::DigestArrived { from, digest: version.row.digest() });
    }
    if !rest.is_empty() {
        *script = rest;
    }
    Some(GetEvent::DataArrived { from, version: version.clone() })
}

/// The read returns these entries and changes no replica, under both policies.
#[track_caller]
fn assert_reads(level: ConsistencyLevel, replicas: [&[RowVersion]; 3], expected: &[&Entry]) {
    for policy in POLICIES {
        let outcome = read(policy, level, replicas);
        let expected = expected.iter().copied().cloned().collect();
        assert_eq!((outcome.entries, outcome.repairs), (Some(expected), vec![]), "{policy:?}");
    }
}

#[test]
fn a_value_that_one_replica_lost_is_returned() {
    let value = entry(1, "value");
    let (intact, lost) = (&[version(1, &[&value])], &[version(1, &[])]);
    for level in [Quorum, All] {
        assert_reads(level, [lost, intact, intact], &[&value]);
        assert_reads(level, [intact, lost, intact], &[&value]);
        assert_reads(level, [intact, intact, lost], &[&value]);
    }
    assert_reads(Quorum, [lost, intact, &[]], &[&value]);
}

#[test]
fn a_loss_is_proven_by_rereading_when_other_rows_are_being_written() {
    let value = entry(1, "value");
    let catching_up = [1, 2, 4].map(|seen| version(seen, &[&value]));
    let ahead = [3, 5, 7].map(|seen| version(seen, &[]));
    assert_reads(Quorum, [&ahead, &catching_up, &[]], &[&value]);
}

#[test]
fn a_lost_overwrite_does_not_erase_both_values() {
    let (old, new) = (entry(1, "old"), entry(2, "new"));
    let (intact, reverted) = (&[version(2, &[&new])], &[version(2, &[&old])]);
    for third in [&intact[..], &[]] {
        assert_reads(Quorum, [intact, reverted, third], &[&new]);
        assert_reads(Quorum, [reverted, intact, third], &[&new]);
    }
}

#[test]
fn a_lost_sibling_is_returned_with_a_write_in_flight() {
    let (first, second, third) = (entry(1, "a"), entry(2, "b"), entry(3, "c"));
    let (damaged, intact) = ([version(2, &[&second])], [version(3, &[&first, &second, &third])]);
    let outcome = read(ConflictPolicy::Siblings, Quorum, [&damaged, &intact, &intact]);
    assert_eq!(outcome.entries.unwrap(), intact[0].row.entries());
    assert_eq!(outcome.repairs, [intact[0].row.clone()]);
}

#[test]
fn background_repair_does_not_spread_a_loss() {
    let value = entry(1, "value");
    let (intact, lost) = (&[version(1, &[&value])], &[version(1, &[])]);
    assert_reads(One, [intact, lost, intact], &[&value]);
}

#[test]
fn a_delete_that_is_collected_during_the_read_stays_deleted() {
    let (value, tombstone) = (entry(1, "value"), entry(2, ""));
    let collected = &[version(2, &[])];
    for later in [version(2, &[&tombstone]), version(2, &[])] {
        let early = &[version(1, &[&value]), later];
        for policy in POLICIES {
            let outcome = read(policy, Quorum, [early, collected, &[]]);
            assert_eq!(outcome.entries, Some(vec![]), "{policy:?}");
            assert!(outcome.repairs.iter().all(|row| row.entries().is_empty()));
        }
    }
}

#[test]
fn a_replica_that_lost_a_delete_is_outvoted() {
    let (value, tombstone) = (entry(1, "value"), entry(2, ""));
    let (reverted, collected) = (&[version(2, &[&value])], &[version(2, &[])]);
    assert_reads(Quorum, [reverted, collected, collected], &[]);
    for policy in POLICIES {
        let outcome = read(policy, Quorum, [reverted, &[version(2, &[&tombstone])], &[]]);
        assert_eq!(outcome.entries, Some(vec![tombstone.clone()]), "{policy:?}");
        assert_eq!(outcome.repairs, [], "verification needs the tombstone");
    }
}

#[test]
fn a_replica_restored_from_before_a_delete_is_never_believed() {
    let value = entry(1, "value");
    let (restored, collected) = (&[version(1, &[&value])], &[version(2, &[])]);
    assert_reads(Quorum, [restored, collected, collected], &[]);
    for policy in POLICIES {
        for third in [&restored[..], &[]] {
            let outcome = read(policy, Quorum, [restored, collected, third]);
            assert_eq!((outcome.entries, outcome.repairs), (None, vec![]), "{policy:?}");
            assert!(outcome.reads < 30, "rereads back off");
        }
    }
}

#[test]
fn an_ordinary_mismatch_costs_no_extra_read() {
    let (stale, value) = (&[version(1, &[&entry(1, "old")])], entry(2, "new"));
    let expiring = Entry { expires: Some(Millis(1)), ..entry(1, "expired") };
    for policy in POLICIES {
        for (first, second) in [
            (stale, &[version(2, &[&value])]),
            (stale, &[version(2, &[&entry(2, "")])]),
            (stale, &[version(0, &[])]),
            (&[version(1, &[&expiring])], &[version(1, &[])]),
        ] {
            let outcome = read(policy, Quorum, [first, second, second]);
            assert_eq!((outcome.reads, outcome.repairs.len()), (3, 1), "{policy:?} {second:?}");
        }
    }
}
