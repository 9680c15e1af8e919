//! Every order of answers, refusals, broken links and timers, against real rows and clocks and an
//! oracle that knows all writes.

mod history;
mod loss;
mod world;

use std::collections::{BTreeMap, BTreeSet};

use meridian_base::random::SplitMix64;
use meridian_crdt::ConflictPolicy;
use meridian_service::RequestError;
use meridian_types::{ConsistencyLevel, Millis};

use super::{GetAction, GetActions, GetEvent, GetMachine, GetOptions};
use crate::message::Refusal;
use crate::plan::ReadPlan;
use crate::testing::{Cluster, HOME, LEVELS};
use history::History;
use world::World;

fn explore(start: World<'_>, most_faults: Option<usize>) -> usize {
    let mut seen = BTreeSet::new();
    let mut open = vec![start];
    while let Some(world) = open.pop() {
        if !seen.insert(world.fingerprint(most_faults.is_some())) {
            continue;
        }
        world.check_end();
        for next in world.possible() {
            if most_faults.is_none_or(|most| world.faults < most) || !next.is_fault() {
                open.push(world.then(next));
            }
        }
    }
    seen.len()
}

const POLICIES: [ConflictPolicy; 2] = [ConflictPolicy::Siblings, ConflictPolicy::Lww];

fn explore_histories(cluster: &Cluster, histories: u64, most_faults: Option<usize>) -> usize {
    let mut states = 0;
    for seed in 0..histories {
        for policy in POLICIES {
            let history = History::random(cluster, policy, &mut SplitMix64::new(seed));
            for level in LEVELS {
                for seen in [None, Some(history.seen_by_somebody(&mut SplitMix64::new(seed)))] {
                    let none = BTreeSet::new();
                    let world = World::start(cluster, level, history.clone(), &none, seen);
                    states += world.map_or(0, |world| explore(world, most_faults));
                }
            }
        }
    }
    states
}

#[test]
fn replicas_that_make_good_a_loss_are_named() {
    let cluster = Cluster::new(&[3]);
    let (mut actions, now) = (GetActions::new(), Millis(0));
    let plan = ReadPlan::new(
        ConsistencyLevel::LocalQuorum,
        HOME,
        cluster.leader(),
        cluster.replicas(),
        |_| true,
        |_| false,
        &cluster.topology,
    );
    let options = GetOptions {
        policy: ConflictPolicy::Lww,
        with_context: false,
        deadline: Millis(100),
        hedge_at: None,
    };
    let mut machine = GetMachine::start(&plan.unwrap(), options, &mut actions);
    let mut refused = Vec::new();
    while let Some(action) = actions.pop() {
        match action {
            GetAction::Read { from, .. } if refused.len() < 2 => {
                refused.push(crate::failure::node_name(&cluster.topology, from));
                let refusal = Refusal::Rebuilding;
                machine.step(GetEvent::ReadRefused { from, refusal }, now, &mut actions);
            }
            GetAction::Reply(Err(failure)) => {
                let error = failure.into_error(&cluster.topology);
                let RequestError::Unavailable { missing, rebuilding, .. } = &error else {
                    panic!("{error}");
                };
                assert_eq!((missing[0].alive, missing[0].required), (1, 2));
                assert_eq!(*rebuilding, refused);
                return;
            }
            _ => {}
        }
    }
    panic!("it was not answered");
}

#[test]
fn every_order_on_one_node() {
    assert!(explore_histories(&Cluster::new(&[1]), 3, None) > 50);
}

#[test]
fn every_order_on_three_nodes() {
    assert!(explore_histories(&Cluster::new(&[3]), 3, None) > 5_000);
}

#[test]
fn every_order_with_one_fault_on_two_datacenters_of_two() {
    assert!(explore_histories(&Cluster::new(&[2, 2]), 4, Some(1)) > 1_000);
}

#[test]
fn random_orders_on_three_datacenters_of_three() {
    let cluster = Cluster::new(&[3, 3, 3]);
    let mut dice = SplitMix64::new(2);
    let mut answered = BTreeMap::<(ConsistencyLevel, bool), u32>::new();
    let (mut differed, mut background) = (0, 0);
    for walk in 0..3_000 {
        let level = LEVELS[walk % LEVELS.len()];
        let policy = POLICIES[dice.index(2)];
        let history = History::random(&cluster, policy, &mut dice);
        let most_faults = [0, 1, 3, 99][dice.index(4)];
        let all = cluster.replicas().all();
        let down = (0..dice.index(3).min(most_faults))
            .map(|_| all[dice.index(all.len())])
            .filter(|&node| node != cluster.leader())
            .collect();
        let seen = (dice.index(2) == 0).then(|| history.seen_by_somebody(&mut dice));
        let Some(mut world) = World::start(&cluster, level, history, &down, seen) else { continue };
        loop {
            let possible = world.possible();
            if possible.is_empty() {
                break;
            }
            let next = possible[dice.index(possible.len())];
            let bounded = world.faults >= most_faults;
            if next.is_fault() && bounded && possible.iter().any(|next| !next.is_fault()) {
                continue;
            }
            world = world.then(next);
        }
        assert!(world.done);
        differed += u32::from(matches!(&world.replies[0], Ok(done) if done.differed));
        background += u32::from(world.of_one() && !world.repaired.is_empty());
        *answered.entry((level, world.replies[0].is_ok())).or_default() += 1;
    }
    for level in LEVELS.into_iter().filter(|&level| level != ConsistencyLevel::Any) {
        assert!(answered.contains_key(&(level, true)), "{level} never met: {answered:?}");
        assert!(answered.contains_key(&(level, false)), "{level} never failed: {answered:?}");
    }
    assert!(differed > 100 && background > 5, "{differed} {background}");
}
