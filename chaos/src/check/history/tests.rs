use meridian_service::Effect;
use meridian_types::{ConflictPolicy, ConsistencyLevel as L, DcId, NodeId, TableId};

use super::*;
use crate::check::TableFacts;
use crate::history::{
    Call, Command, DataType, Failure, FaultEffect, FaultId, FaultWindow, Op, OpId, Reply, SessionId,
};

use InvariantName::{Availability, Convergence, Liveness, Registers, Visibility};
use Reply::{Applied, Done};

const A: i64 = Op::value(0);
const B: i64 = Op::value(1);
const C: i64 = Op::value(2);
const EU: DcId = DcId(1);
const US: DcId = DcId(2);
const TABLE: TableId = TableId(1);

/// Builds the history of one string. Call `n` lasts from second `n` to 10 ms later.
#[derive(Clone)]
struct Script {
    history: History,
    /// Of the following calls.
    place: (DcId, L),
    session: Option<SessionId>,
}

fn script(policy: ConflictPolicy) -> Script {
    let facts = TableFacts::new(policy, [(EU, 3), (US, 3)].into(), Micros::from_secs(5));
    let history = History {
        scenario: "test".to_owned(),
        dcs: [(EU, "eu".to_owned()), (US, "us".to_owned())].into(),
        nodes: [(NodeId(1), ("eu-1".to_owned(), EU)), (NodeId(2), ("us-1".to_owned(), US))].into(),
        tables: [(TABLE, ("t".to_owned(), facts))].into(),
        healed: Micros::from_secs(100),
        converged: Some(Micros::from_secs(103)),
        ..History::default()
    };
    Script { history, place: (EU, L::LocalQuorum), session: None }
}

fn values(all: &[i64]) -> Reply {
    Reply::Elements(all.iter().map(|value| (0, *value)).collect())
}

impl Script {
    fn at(&self, dc: DcId, level: L) -> Self {
        Self { place: (dc, level), ..self.clone() }
    }

    fn in_session(&self, number: u32) -> Self {
        Self { session: Some(SessionId(number)), ..self.clone() }
    }

    fn with(&self, change: impl FnOnce(&mut History)) -> Self {
        let mut next = self.clone();
        change(&mut next.history);
        next
    }

    fn call(&self, op: Op, result: Result<Vec<Reply>, Failure>) -> Self {
        let (number, (dc, level)) = (self.history.calls.len() as u64, self.place);
        let (node, began) = (NodeId(if dc == EU { 1 } else { 2 }), Micros::from_secs(number));
        let object = Object { table: TABLE, number: 0 };
        let commands = vec![Command { key: 0, data: DataType::String, op }];
        let call = Call::new(OpId(number), object, (node, dc), level, began, commands);
        let (session, ended) = (self.session, began + Micros::from_millis(10));
        self.with(|history| history.calls.push(Call { session, ended, result, ..call }))
    }

    fn then(&self, op: Op, reply: Reply) -> Self {
        self.call(op, Ok(vec![reply]))
    }

    fn fails(&self, op: Op, effect: Effect) -> Self {
        self.call(op, Err(Failure { effect, code: "timeout" }))
    }

    fn gets(&self, all: &[i64]) -> Self {
        self.then(Op::Read, values(all))
    }

    fn ends_with(&self, all: &[i64]) -> Self {
        let read = Self { session: None, ..self.at(US, L::One) }.gets(all);
        read.with(|history| history.calls.last_mut().unwrap().is_final = true)
    }

    fn expecting(&self, sentence: &str) -> Self {
        self.with(|history| history.expectations.push(sentence.parse().unwrap()))
    }

    /// Also checks that saving the history does not change the results.
    fn judged(&self) -> Judgement {
        let mut file = Vec::new();
        self.history.write_jsonl(&mut file).unwrap();
        let saved = judge(&History::read_jsonl(&mut file.as_slice()).unwrap(), None);
        let judgement = judge(&self.history, None);
        let results = |it: &Judgement| -> Vec<_> {
            it.checks.iter().map(|it| (it.title(), it.verdict.clone(), it.checked.times)).collect()
        };
        assert_eq!(results(&saved), results(&judgement));
        judgement
    }

    fn violated(&self) -> Vec<InvariantName> {
        self.judged().violations().map(|(_, violation)| violation.invariant).collect()
    }

    #[track_caller]
    fn passes(&self) {
        assert_eq!(self.judged().verdict, Verdict::Pass);
    }

    #[track_caller]
    fn is_inconclusive(&self, why: &str) {
        let verdict = self.judged().verdict;
        assert!(matches!(&verdict, Verdict::Unknown(it) if it.contains(why)), "{verdict:?}");
    }
}

fn written() -> Script {
    script(ConflictPolicy::Siblings).then(Op::Assign(0, A), Done)
}

#[test]
fn a_lost_update_is_proved_by_two_calls() {
    let both = script(ConflictPolicy::Lww).then(Op::Update(1), Done);
    let both = both.at(US, L::LocalQuorum).then(Op::Update(2), Done).gets(&[2]);
    both.ends_with(&[3]).passes();
    let judgement = both.ends_with(&[2]).judged();
    let (check, violation) = judgement.violations().next().unwrap();
    assert!(violation.what.starts_with("an acknowledged update is never lost"), "{violation}");
    let proof: Vec<_> = check.proof.iter().map(|line| line.is_essential).collect();
    assert_eq!(proof, [true, false, false, true]);
}

#[test]
fn a_proof_includes_the_read_that_saw_a_remote_write() {
    let remote = script(ConflictPolicy::Lww).then(Op::Update(1), Done).at(US, L::LocalQuorum);
    let judgement = remote.gets(&[]).gets(&[1]).gets(&[]).judged();
    let (check, _) = judgement.violations().next().unwrap();
    let proof: Vec<_> = check.proof.iter().map(|line| line.is_essential).collect();
    assert_eq!(proof, [true, false, true, true]);
}

#[test]
fn an_update_may_appear_unless_it_was_not_applied() {
    let first = script(ConflictPolicy::Siblings).then(Op::Update(1), Done);
    let unknown = first.fails(Op::Update(2), Effect::Unknown);
    unknown.ends_with(&[1]).passes();
    unknown.ends_with(&[3]).passes();
    let refused = first.fails(Op::Update(2), Effect::NotApplied);
    assert_eq!(refused.ends_with(&[3]).violated(), [Visibility]);
}

#[test]
fn a_session_reads_its_own_writes_anywhere() {
    let wrote = script(ConflictPolicy::Lww).in_session(1).at(EU, L::One);
    let wrote = wrote.then(Op::Assign(0, A), Done).at(US, L::One);
    assert_eq!(wrote.gets(&[A]).violated(), []);
    assert_eq!(wrote.in_session(2).gets(&[]).violated(), []);
    assert_eq!(wrote.gets(&[]).violated(), [Visibility]);
    assert_eq!(wrote.then(Op::Delete, Done).gets(&[A]).violated(), [Visibility]);
}

#[test]
fn the_reads_of_a_session_are_monotonic() {
    let wrote = script(ConflictPolicy::Lww).then(Op::Assign(0, A), Done).at(US, L::One);
    assert_eq!(wrote.gets(&[A]).gets(&[]).violated(), []);
    assert_eq!(wrote.in_session(1).gets(&[]).gets(&[A]).violated(), []);
    assert_eq!(wrote.in_session(1).gets(&[A]).gets(&[]).violated(), [Visibility]);
}

#[test]
fn the_later_write_of_a_session_wins_despite_clock_skew() {
    let first = |script: Script| script.then(Op::Assign(0, A), Done);
    let at_home = first(script(ConflictPolicy::Lww)).then(Op::Assign(0, B), Done);
    assert_eq!(at_home.ends_with(&[A]).violated(), [InvariantName::Order]);
    let twice = |script| first(script).at(US, L::LocalQuorum).then(Op::Assign(0, B), Done);
    twice(script(ConflictPolicy::Lww)).ends_with(&[A]).passes();
    let in_session = twice(script(ConflictPolicy::Lww).in_session(1));
    in_session.ends_with(&[B]).passes();
    assert_eq!(in_session.ends_with(&[A]).violated(), [Visibility]);
}

#[test]
fn a_write_of_a_session_follows_its_reads_despite_clock_skew() {
    let other = script(ConflictPolicy::Lww).then(Op::Assign(0, A), Done);
    let other = other.at(US, L::LocalQuorum).in_session(1);
    other.then(Op::Assign(0, B), Done).ends_with(&[A]).passes();
    let informed = other.gets(&[A]).then(Op::Assign(0, B), Done);
    informed.ends_with(&[B]).passes();
    assert_eq!(informed.ends_with(&[A]).violated(), [Visibility]);
}

#[test]
fn compare_and_set_is_linearizable() {
    let first = script(ConflictPolicy::Lww).at(EU, L::Serial).then(Op::Assign(0, A), Done);
    let swapped = first.then(Op::CompareAndSet(A, B), Applied(true)).at(US, L::Serial);
    swapped.then(Op::CompareAndSet(A, C), Applied(false)).ends_with(&[B]).passes();
    assert!(swapped.then(Op::CompareAndSet(A, C), Applied(true)).violated().contains(&Registers));
    assert_eq!(swapped.then(Op::CompareAndSet(B, C), Applied(false)).violated(), [Registers]);
    let unknown = first.fails(Op::CompareAndSet(A, B), Effect::Unknown);
    unknown.gets(&[A]).gets(&[B]).ends_with(&[B]).passes();
    assert!(unknown.gets(&[B]).gets(&[A]).violated().contains(&Registers));
}

#[test]
fn local_serial_in_two_datacenters_is_not_one_register() {
    let wins = |script: Script, dc, value| {
        script.at(dc, L::LocalSerial).then(Op::AssignIfAbsent(value), Reply::Existed(false))
    };
    let first = wins(script(ConflictPolicy::Lww), EU, A);
    wins(first.clone(), US, B).ends_with(&[B]).passes();
    assert!(wins(first, EU, B).violated().contains(&Registers));
}

#[test]
fn an_unseen_lww_delete_may_beat_a_serial_write_within_the_clock_skew() {
    let lost = |policy, dc| {
        let deleted = script(policy).at(dc, L::LocalSerial).then(Op::Delete, Done);
        deleted.at(US, L::LocalSerial).then(Op::Assign(0, A), Done).ends_with(&[])
    };
    lost(ConflictPolicy::Lww, EU).passes();
    assert!(lost(ConflictPolicy::Lww, US).violated().contains(&Visibility));
    assert_eq!(lost(ConflictPolicy::Siblings, EU).violated(), [Visibility]);
    let exact_clocks = |it: &mut History| it.tables.get_mut(&TABLE).unwrap().1.skew = Micros::ZERO;
    assert_eq!(lost(ConflictPolicy::Lww, EU).with(exact_clocks).violated(), [Visibility]);
}

#[test]
fn final_reads_must_agree_unless_the_key_expires_between_them() {
    let unknown = written().fails(Op::Assign(0, B), Effect::Unknown);
    unknown.ends_with(&[A, B]).ends_with(&[A, B]).passes();
    assert_eq!(unknown.ends_with(&[A, B]).ends_with(&[A]).violated(), [Convergence]);
    let expiring = |at| written().fails(Op::AssignUntil(B, Micros::from_secs(at)), Effect::Unknown);
    expiring(3).ends_with(&[A, B]).ends_with(&[A]).passes();
    assert_eq!(expiring(60).ends_with(&[A, B]).ends_with(&[A]).violated(), [Convergence]);
}

#[test]
fn a_run_fails_if_it_does_not_converge_or_a_node_crashes() {
    let good = written().ends_with(&[A]);
    assert_eq!(good.with(|it| it.converged = None).violated(), [Convergence]);
    let crash = (Micros::ZERO, "eu-1 exited".to_owned());
    assert_eq!(good.with(|it| it.crashes.push(crash)).violated(), [Liveness]);
}

#[test]
fn a_history_that_proves_nothing_is_inconclusive() {
    script(ConflictPolicy::Lww).ends_with(&[]).is_inconclusive("no acknowledged write");
    written().is_inconclusive("no successful final read");
    let refused = (0..OFTEN).fold(written(), |it, _| it.fails(Op::Delete, Effect::NotApplied));
    refused.ends_with(&[A]).is_inconclusive("attempts at DEL");
    let selected =
        written().ends_with(&[]).with(|it| it.invariants = [InvariantName::Hints].into());
    selected.is_inconclusive("none of the selected invariants");
    let long = (0..200).fold(written(), |it, _| it.gets(&[A]));
    long.ends_with(&[A]).is_inconclusive("more than 200 calls");
}

#[test]
fn a_fault_without_an_effect_is_inconclusive_whatever_the_invariants() {
    let with = |effect: FaultEffect| {
        let (kind, text) = ("cut".to_owned(), "us <-> eu cut".to_owned());
        let (id, began, ended) = (FaultId(3), Micros::ZERO, Micros::ZERO);
        let fault =
            FaultWindow { id, kind, text, nodes: Vec::new(), began, ended, effect: Some(effect) };
        written().ends_with(&[A]).with(|history| {
            history.invariants = [Visibility].into();
            history.faults.push(fault);
        })
    };
    with(FaultEffect::Observed("down".to_owned())).passes();
    with(FaultEffect::Missing("up".to_owned())).is_inconclusive("3 `us <-> eu cut` had no effect");
    let unverified = with(FaultEffect::Unverified("hidden".to_owned()));
    unverified.passes();
    let checks = unverified.judged().checks;
    assert!(checks.iter().any(|it| it.detail == "0 of 1 observed; cannot be verified: cut"));
}

#[test]
fn an_interrupted_run_can_fail_but_not_pass() {
    let interrupted =
        written().with(|it| (it.incomplete, it.converged) = (Some("Ctrl-C".to_owned()), None));
    interrupted.gets(&[A]).is_inconclusive("Ctrl-C");
    assert!(matches!(interrupted.gets(&[]).judged().verdict, Verdict::Fail(_)));
}

#[test]
fn expectations_hold_in_each_datacenter_separately() {
    let eu = written().gets(&[A]).gets(&[A]).fails(Op::Read, Effect::NotApplied);
    let run = eu.at(US, L::LocalQuorum).gets(&[A]).ends_with(&[A]);
    for met in [
        "LOCAL_QUORUM stays 75% available in every DC",
        "LOCAL_QUORUM stays 100% available in us",
        "LOCAL_QUORUM p99 stays under 11ms",
        "converges within 3s",
    ] {
        run.expecting(met).passes();
    }
    for (unmet, invariant) in [
        ("LOCAL_QUORUM stays 75.01% available in every DC", Availability),
        ("LOCAL_QUORUM p50 stays under 10ms in us", Availability),
        ("converges within 2999ms", Convergence),
    ] {
        assert_eq!(run.expecting(unmet).violated(), [invariant], "{unmet}");
    }
    run.expecting("ONE stays 1% available").is_inconclusive("no request in eu");
    run.expecting("ONE stays 1% available in mars").is_inconclusive("no datacenter `mars`");
}

#[test]
fn errors_and_stalls_count_only_on_healthy_nodes() {
    // The request that fails is sent to node 1 at second 5.
    let run = (0..4).fold(written(), |it, _| it.gets(&[A])).fails(Op::Read, Effect::Unknown);
    let killed = |nodes: &[NodeId], second, limit: &str| {
        let (id, kind, text, nodes) = (FaultId(1), "kill".to_owned(), String::new(), nodes.into());
        let (began, ended) = (Micros::from_secs(second), Micros::from_secs(second));
        let fault = FaultWindow { id, kind, text, nodes, began, ended, effect: None };
        let run = run.ends_with(&[A]).with(|history| history.faults.push(fault));
        run.expecting(&format!("LOCAL_QUORUM succeeds within {limit} in eu"))
    };
    let (own, other) = (&[NodeId(1)], &[NodeId(2)]);
    killed(own, 2, "10ms on healthy nodes").passes();
    assert_eq!(killed(own, 2, "9ms on healthy nodes").violated(), [Availability]);
    assert_eq!(killed(own, 1, "10ms on healthy nodes").violated(), [Availability]);
    killed(other, 1, "10ms on healthy nodes during kill").passes();
    killed(other, 2, "10ms on healthy nodes during pause").is_inconclusive("no request");
    killed(&[], 2, "10ms on healthy nodes during kill").is_inconclusive("no request");
    let judged = killed(other, 2, "10ms on healthy nodes during kill").judged();
    let what = &judged.violations().next().unwrap().1.what;
    assert!(what.contains("1 of 4 failed (first: `timeout` for GET on eu-1 at 5s)"), "{what}");
}

#[test]
fn startup_and_refusals_because_of_siblings_are_not_outages() {
    let starting = script(ConflictPolicy::Siblings).fails(Op::Read, Effect::NotApplied);
    let refusal = Failure { effect: Effect::NotApplied, code: "siblings" };
    let run = starting.then(Op::Assign(0, A), Done).call(Op::Expire(Micros::ZERO), Err(refusal));
    let run = run.ends_with(&[A]).expecting("LOCAL_QUORUM stays 100% available in eu");
    assert_eq!(run.violated(), [Availability]);
    run.with(|it| it.ready = Micros::from_secs(1)).passes();
}

#[test]
fn a_history_below_a_quorum_is_inconclusive_unless_it_says_so() {
    let weak = script(ConflictPolicy::Siblings).at(EU, L::One).then(Op::Assign(0, A), Done);
    let lost = weak.gets(&[]).ends_with(&[]);
    lost.is_inconclusive("`visibility` judged 0 of 2 operations");
    lost.with(|it| it.unjudged = [Visibility].into()).passes();
    let invented = weak.ends_with(&[B]).with(|it| it.unjudged = [Visibility].into());
    assert_eq!(invented.violated(), [Visibility]);
}

#[test]
fn every_reply_is_judged_unjudged_or_exempt() {
    let counts = |script: &Script, name: &str| {
        let check = script.judged().checks.into_iter().find(|it| it.name == name).unwrap();
        let coverage = check.checked.coverage;
        [coverage.judged, coverage.unjudged(), coverage.exempt]
    };
    let run = |level| {
        let wrote = script(ConflictPolicy::Typed).at(EU, level).then(Op::Assign(0, A), Done);
        wrote.at(EU, L::One).gets(&[]).gets(&[]).at(US, L::LocalQuorum).gets(&[]).ends_with(&[A])
    };
    let as_list = |level| {
        run(level).with(|history| {
            history.calls.iter_mut().for_each(|it| it.commands[0].data = DataType::List)
        })
    };
    run(L::LocalQuorum).passes();
    assert_eq!(counts(&run(L::LocalQuorum), "visibility"), [1, 2, 1]);
    assert_eq!(counts(&run(L::LocalQuorum), "order"), [2, 2, 1]);
    assert_eq!(counts(&run(L::One), "order"), [0, 5, 0]);
    assert_eq!(counts(&run(L::Serial), "registers"), [2, 0, 3]);
    assert_eq!(counts(&as_list(L::LocalQuorum), "visibility"), [3, 2, 0]);
    assert_eq!(counts(&as_list(L::One), "visibility"), [0, 5, 0]);
    assert_eq!(counts(&as_list(L::One), "atomicity"), [0, 1, 4]);
}

#[test]
fn aborted_transactions_are_no_outage_but_prove_nothing() {
    let abort = |script: Script, _| {
        script.call(Op::AssignFrom(2, -3), Err(Failure::ABORTED)).with(|history| {
            history.calls.last_mut().unwrap().commands[0].data = DataType::Account;
        })
    };
    let run = |aborts| (0..aborts).fold(written(), abort).ends_with(&[A]);
    run(1).expecting("LOCAL_QUORUM stays 100% available in eu").passes();
    run(OFTEN).is_inconclusive("no watched transaction committed");
}
