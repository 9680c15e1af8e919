//! The real machines in every world that is small enough to search, and in many that are larger.
//!
//! [`explore`] goes through every state of a few acceptors and clients; [`walk`] draws long
//! histories from seeds. Both run a [`Protocol`](explore::Protocol): [`key`] checks that clients
//! see one register, strictly linearizable ([`history`]); [`chain`] that no version has two
//! decrees, and that what was said never to be decided is not. Both try from many states whether
//! somebody who is alone gets done. [`recovery`] checks forced reconfiguration of a chain,
//! and [`overlap`] first ballots, early commits and guests.
//!
//! Each rule of the machines is left out once ([`Rule`]), and then the same checks must fail. The
//! two rules that only a change of acceptors with clocks apart needs are left out in
//! `key/tests.rs`.

mod chain;
mod explore;
mod founding;
mod history;
mod key;
mod overlap;
mod recovery;
mod visited;
mod walk;

use chain::ChainModel;
use explore::{Protocol, Search};
use founding::FoundingModel;
use history::Do;
use key::{KeyModel, Patience};
use overlap::OverlapModel;
use recovery::RecoveryModel;
use walk::walk;

use crate::mutation::{Rule, without};

const ONE: Do = Do::Append(1);
const TWO: Do = Do::Append(2);
const READ: Do = Do::Read;

/// Most states of a search. Each takes some microseconds, and a hundred bytes.
const MOST_STATES: usize = 400_000;

fn holds<P: Protocol>(protocol: &P, at_least: usize) {
    let found = Search::run(protocol, MOST_STATES);
    if let Some(violation) = found.violation {
        panic!("{violation}");
    }
    // A model that lost most of its steps would hold as well, and so would one that was cut off.
    assert!((at_least..=MOST_STATES).contains(&found.states), "{} states", found.states);
}

fn fails<P: Protocol>(protocol: &P, rule: &'static [Rule]) {
    let found = without(rule, || Search::run(protocol, MOST_STATES));
    assert!(found.violation.is_some(), "{} states without {rule:?}", found.states);
}

/// Clients that do these things, and three acceptors that stay.
fn staying(clients: &[&[Do]]) -> KeyModel {
    KeyModel::of(clients, 1)
}

/// The same, but an epoch later another node is the only acceptor.
fn moving(clients: &[&[Do]]) -> KeyModel {
    KeyModel { new: vec![3], ..staying(clients) }
}

/// The same, and it pulls from the old ones one by one.
fn pulling(clients: &[&[Do]]) -> KeyModel {
    KeyModel { at_once: false, ..moving(clients) }
}

/// The same, and the first client knows of it before the others.
fn ahead(clients: &[&[Do]]) -> KeyModel {
    KeyModel { ahead: 1, ..moving(clients) }
}

fn wiped(model: KeyModel) -> KeyModel {
    KeyModel { wiped: Some(0), ..model }
}

fn impatient(model: KeyModel) -> KeyModel {
    KeyModel { patience: Patience::Some, ..model }
}

#[test]
fn one_client_after_the_other_sees_one_register() {
    holds(&impatient(staying(&[&[ONE, TWO, READ]])), 30_000);
    holds(&staying(&[&[ONE, Do::Create(2), READ]]), 20_000);
    holds(&KeyModel { late_answers: true, ..staying(&[&[ONE, READ]]) }, 5_000);
}

#[test]
fn clients_at_the_same_time_see_one_register() {
    holds(&staying(&[&[ONE], &[READ]]), 20_000);
    holds(&staying(&[&[ONE], &[Do::Create(2)]]), 20_000);
}

#[test]
fn an_acceptor_that_lost_its_votes_does_no_harm() {
    holds(&wiped(staying(&[&[ONE, READ, READ]])), 30_000);
    holds(&wiped(moving(&[&[ONE, READ]])), 50_000);
}

#[test]
fn a_register_moves_to_other_acceptors() {
    holds(&pulling(&[&[ONE, READ]]), 100_000);
    holds(&ahead(&[&[READ], &[ONE]]), 40_000);
}

#[test]
fn every_rule_of_single_keys_is_needed() {
    fails(&staying(&[&[ONE, READ]]), &[Rule::PersistFirst]);
    fails(&staying(&[&[ONE, READ]]), &[Rule::QuorumsIntersect]);
    fails(&staying(&[&[ONE, TWO, Do::Append(3)]]), &[Rule::HighestVote]);
    fails(&staying(&[&[ONE, READ, READ]]), &[Rule::RepairBeforeAnswer]);
    fails(&staying(&[&[ONE, READ, READ]]), &[Rule::NothingInFlight]);
    fails(&wiped(staying(&[&[ONE, READ]])), &[Rule::LivesAreNamed]);
    fails(&ahead(&[&[READ], &[ONE]]), &[Rule::RefuseOldEpochs]);
    fails(&moving(&[&[ONE, READ]]), &[Rule::FindOwnWrite]);
    fails(&pulling(&[&[ONE, READ]]), &[Rule::PullFromQuorum]);
}

#[test]
fn registers_begin_with_one_group() {
    let two = FoundingModel { replicas: 3, founders: 2, wiped: None };
    holds(&two, 1_000);
    let wiped = FoundingModel { wiped: Some(0), ..two };
    holds(&wiped, 1_000);
    let begins_twice = || (0..20_000).any(|seed| walk(&wiped, seed).is_err());
    assert!(without(&[Rule::AllAgree], begins_twice));
    let small = FoundingModel { replicas: 2, ..wiped };
    fails(&small, &[Rule::AgreeOnce]);
    fails(&small, &[Rule::PersistFirst]);
}

/// Searches a model of overlapping steps, which must break this assertion without a rule.
fn breaks(model: OverlapModel, rule: &'static [Rule], assertion: &str) {
    let found = without(rule, || Search::run(&model, MOST_STATES)).violation;
    assert!(found.as_ref().is_some_and(|why| why.starts_with(assertion)), "{rule:?}: {found:?}");
}

#[test]
fn first_ballots_begin_one_group_and_decide_one_value() {
    let same = OverlapModel { founds: true, rivals: false, wipes: false };
    let rivals = OverlapModel { rivals: true, ..same };
    let wiped = OverlapModel { wipes: true, ..rivals };
    for model in [same, rivals, wiped, OverlapModel { wipes: true, ..same }] {
        holds(&model, 100);
    }
    breaks(same, &[Rule::EarlyPromiseBinds], "forked");
    breaks(rivals, &[Rule::PromiseWhereAgreed], "two groups");
    breaks(wiped, &[Rule::AllAgree], "two groups");
}

#[test]
fn a_guest_and_its_early_commits_report_only_what_is_true() {
    let model = OverlapModel { founds: false, rivals: false, wipes: false };
    holds(&model, 500);
    breaks(model, &[Rule::CommitNeedsMajority], "undecided");
    breaks(model, &[Rule::CommitCountsOneBallot], "undecided");
    breaks(model, &[Rule::GuestStaysOnceProposed], "revived");
}

/// Proposers that each try some times, and whom they want to decide the version after.
fn chain(proposers: &[&[&[u32]]], nodes: u32) -> ChainModel {
    let tries = |tries: &&[&[u32]]| tries.iter().map(|group| group.to_vec()).collect();
    let proposers = proposers.iter().map(tries).collect();
    ChainModel { proposers, nodes, ballots: 1, patience: Patience::Endless, wiped: None }
}

const STAY: &[u32] = &[0, 1, 2];

#[test]
fn a_chain_does_not_fork() {
    holds(&chain(&[&[STAY], &[STAY]], 3), 10_000);
    holds(&chain(&[&[&[2], &[2]], &[&[0]]], 3), 100_000);
}

#[test]
fn a_chain_does_not_fork_where_a_node_lost_everything() {
    holds(&ChainModel { wiped: Some(0), ..chain(&[&[STAY], &[STAY]], 3) }, 50_000);
}

#[test]
fn every_rule_of_chains_is_needed() {
    fails(&chain(&[&[STAY], &[STAY]], 3), &[Rule::PersistFirst]);
    fails(&chain(&[&[STAY], &[STAY]], 3), &[Rule::QuorumsIntersect]);
    fails(&chain(&[&[STAY, STAY]], 3), &[Rule::DecidedIsFinal]);
    let wiped = ChainModel { wiped: Some(0), ..chain(&[&[STAY], &[STAY]], 3) };
    fails(&wiped, &[Rule::LivesAreNamed]);
}

/// Two acceptors lose their disks while a fourth node proposes.
const TWO_WIPED: RecoveryModel = RecoveryModel {
    nodes: 4,
    proposers: &[3],
    recoverers: &[0],
    runs: 1,
    wiped: &[1, 2],
    dying: &[],
    checks_progress: true,
};

/// The same with three nodes; the survivor proposes.
const SMALL: RecoveryModel = RecoveryModel { nodes: 3, proposers: &[0], ..TWO_WIPED };

/// Both the survivor and a wiped node try to recover.
const RIVALS: RecoveryModel = RecoveryModel { proposers: &[], recoverers: &[0, 1], ..SMALL };

#[test]
fn recovery_from_lost_disks_does_not_fork() {
    holds(&TWO_WIPED, 50_000);
    holds(&RIVALS, 400);
    // The proposer, or the recovering node, is among the wiped nodes.
    holds(&RecoveryModel { proposers: &[1], ..SMALL }, 3_000);
    holds(&RecoveryModel { proposers: &[2], wiped: &[0, 1], ..SMALL }, 15_000);
    holds(&RecoveryModel { proposers: &[], runs: 2, wiped: &[0, 1], ..SMALL }, 150);
}

#[test]
fn recovery_from_dead_nodes_does_not_fork() {
    holds(&RecoveryModel { wiped: &[], dying: &[1, 2], ..TWO_WIPED }, 20_000);
    holds(&RecoveryModel { recoverers: &[1], wiped: &[1], dying: &[0], ..TWO_WIPED }, 15_000);
    let all = RecoveryModel { wiped: &[], dying: &[0, 1, 2], ..TWO_WIPED };
    holds(&RecoveryModel { proposers: &[0], recoverers: &[3], ..all }, 10_000);
}

#[test]
fn every_rule_of_recovery_is_needed() {
    let forks = |model, rule: &'static [Rule]| {
        let model = RecoveryModel { checks_progress: false, ..model };
        let found = without(rule, || Search::run(&model, MOST_STATES));
        assert!(found.violation.is_some_and(|why| why.starts_with("forked")), "{rule:?}");
    };
    forks(SMALL, &[Rule::RecoveryAdoptsVote]);
    forks(SMALL, &[Rule::FenceOutbidsClocks]);
    forks(TWO_WIPED, &[Rule::GatherAfterFence]);
    forks(RIVALS, &[Rule::OneNodeRecovers]);
}

/// A world that is too large to search: clients that differ in what they want and know, and
/// acceptors of which all but one are replaced.
fn busy() -> KeyModel {
    let clients: [&[Do]; 4] = [
        &[ONE, READ, TWO, Do::Remove],
        &[Do::Remove, READ, Do::Append(4), READ],
        &[READ, Do::Replace(4, 5), Do::Create(6)],
        &[Do::Create(7), READ, Do::Append(8)],
    ];
    let (old, new) = ((0..5).collect(), vec![4, 5, 6]);
    let model = KeyModel { old, new, at_once: false, ahead: 1, ..KeyModel::of(&clients, u64::MAX) };
    KeyModel { wiped: Some(1), late_answers: true, ..impatient(model) }
}

#[test]
fn busy_registers_are_linearizable() {
    for seed in 0..400 {
        walk(&busy(), seed).unwrap();
    }
    let fails = |rule| without(rule, || (0..4_000).any(|seed| walk(&busy(), seed).is_err()));
    assert!(fails(&[Rule::RefuseOldEpochs]));
    assert!(fails(&[Rule::HighestVote]));
}

#[test]
fn busy_chains_do_not_fork() {
    let tries: &[&[u32]] = &[&[1, 2, 3], &[2, 3, 4], &[0, 3, 4], STAY, &[4]];
    let model = ChainModel {
        ballots: u64::MAX,
        patience: Patience::Some,
        wiped: Some(1),
        ..chain(&[tries, &[STAY, STAY, STAY], &[&[3], &[0, 4, 2], STAY]], 5)
    };
    for seed in 0..400 {
        walk(&model, seed).unwrap();
    }
    let forks = || (0..4_000).any(|seed| walk(&model, seed).is_err());
    assert!(without(&[Rule::DecidedIsFinal], forks));
}
