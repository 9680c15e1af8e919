use meridian_service::Effect;
use meridian_types::{ConsistencyLevel as L, Incarnation};

use super::*;
use crate::fault::{Fault, NodeFault, WayFault, Ways};
use crate::history::testing::{History, PUT, SIBLINGS};
use crate::history::{Failure, FaultId};

const REFUSED: Result<u64, &str> = Err("a healthy quorum is not refused");
const UNANSWERED: Result<u64, &str> = Err("a healthy local quorum answers");

/// Three nodes that have been healthy for a while. Node 1 coordinates.
fn healthy() -> History {
    let mut history = History::of(SIBLINGS);
    for node in (1..=3).map(NodeId) {
        start(&mut history, node);
        history.tell(What::Recovered { node });
    }
    wait(&mut history, 1_100);
    history
}

fn start(history: &mut History, node: NodeId) {
    history.tell(What::Started { node, incarnation: Incarnation(1) });
    for to in (1..=3).map(NodeId).filter(|peer| *peer != node) {
        history.tell(What::LinkChanged { from: node, to, up: true });
    }
}

fn wait(history: &mut History, millis: u64) {
    (0..millis).for_each(|_| history.tell(What::Healed));
}

fn fail(history: &mut History, attempt: Attempt, code: &'static str) {
    let answer = Answer::Failed(Failure { effect: Effect::NotApplied, code });
    history.tell(What::Returned { attempt, answer });
}

/// The number of checked requests, or the violated property.
fn judge(history: &History, faults: &[Planned]) -> Result<u64, &'static str> {
    let mut check = Availability::new(&history.setting, &NodeSettings::default(), faults);
    history.told.iter().for_each(|observation| check.observe(observation));
    let end = Final::default();
    let result = check.finish(&history.oracle(&end), &end);
    result.map(|report| report.checked).map_err(|violation| violation.property)
}

fn with_failed_read(history: &History, level: L, code: &'static str) -> History {
    let mut history = history.clone();
    let attempt = history.invoke(level, Ask::Get(SIBLINGS));
    fail(&mut history, attempt, code);
    history
}

fn read_fails(history: &History, level: L, code: &'static str) -> Result<u64, &'static str> {
    judge(&with_failed_read(history, level, code), &[])
}

#[test]
fn a_refusal_needs_too_few_healthy_replicas() {
    let mut history = healthy();
    history.tell(What::Killed { node: NodeId(3) });
    assert_eq!(read_fails(&history, L::LocalQuorum, "unavailable"), REFUSED);
    assert_eq!(read_fails(&history, L::All, "unavailable"), Ok(0));
    history.tell(What::Killed { node: NodeId(2) });
    assert_eq!(read_fails(&history, L::LocalQuorum, "unavailable"), Ok(0));
    assert_eq!(read_fails(&history, L::One, "unavailable"), REFUSED);
}

#[test]
fn a_restarted_replica_counts_after_a_kill_but_must_recover_from_a_power_cut() {
    let node = NodeId(2);
    for (end, expected) in [(What::Killed { node }, REFUSED), (What::Crashed { node }, Ok(0))] {
        let mut history = healthy();
        history.tell(What::Killed { node: NodeId(3) });
        history.tell(end);
        start(&mut history, node);
        assert_eq!(read_fails(&history, L::LocalQuorum, "unavailable"), Ok(0), "not connected");
        wait(&mut history, 1_100);
        assert_eq!(read_fails(&history, L::LocalQuorum, "unavailable"), expected);
        history.tell(What::Recovered { node });
        wait(&mut history, 1_100);
        assert_eq!(read_fails(&history, L::LocalQuorum, "unavailable"), REFUSED);
    }
}

#[test]
fn a_read_hedges_at_once_and_a_write_after_failure_detection() {
    let write_times_out = |history: &History| {
        let mut history = history.clone();
        let attempt = history.write(1, L::LocalQuorum, PUT, None);
        fail(&mut history, attempt, "timeout");
        judge(&history, &[])
    };
    let mut history = healthy();
    history.tell(What::Killed { node: NodeId(3) });
    assert_eq!(read_fails(&history, L::LocalQuorum, "timeout"), UNANSWERED);
    assert_eq!(read_fails(&history, L::LocalQuorum, "siblings"), Ok(1));
    assert_eq!(write_times_out(&history), Ok(1));
    wait(&mut history, 2_100);
    assert_eq!(write_times_out(&history), UNANSWERED);
}

#[test]
fn replicas_behind_a_partition_do_not_count() {
    let history = with_failed_read(&healthy(), L::LocalQuorum, "unavailable");
    let cut = |to: &[u32]| {
        let to = to.iter().copied().map(NodeId).collect();
        let ways = Ways { from: vec![NodeId(1)], to, both: false };
        let fault = Fault::Ways { ways, what: WayFault::Cut {} };
        [Planned { id: FaultId(1), at: Micros::ZERO, until: history.now(), fault, chance: 0 }]
    };
    assert_eq!(judge(&history, &cut(&[3])), REFUSED);
    assert_eq!(judge(&history, &cut(&[2, 3])), Ok(0));
}

#[test]
fn only_a_session_that_stays_at_local_quorum_is_checked() {
    let mut history = healthy();
    history.session = Some(SessionId(1));
    assert_eq!(read_fails(&history, L::LocalQuorum, "session_behind"), REFUSED);
    history.read(L::One, &[], None);
    assert_eq!(read_fails(&history, L::LocalQuorum, "session_behind"), Ok(0));
}

#[test]
fn a_topology_change_excuses_no_refusal_while_a_quorum_is_healthy() {
    let refused = |history: &History, what| {
        let (fault, at) = (Fault::Node { node: NodeId(2), what }, Micros::ZERO);
        let change = Planned { id: FaultId(1), at, until: Micros::from_secs(9), fault, chance: 0 };
        judge(&with_failed_read(history, L::LocalQuorum, "unavailable"), &[change])
    };
    let mut history = healthy();
    assert_eq!(refused(&history, NodeFault::FewerReplicas {}), REFUSED);
    history.tell(What::Killed { node: NodeId(3) });
    assert_eq!(refused(&history, NodeFault::FewerReplicas {}), Ok(0));
    assert_eq!(refused(&history, NodeFault::HandOver {}), REFUSED);
    assert_eq!(refused(&history, NodeFault::Split {}), REFUSED);
}
