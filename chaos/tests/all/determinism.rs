//! The same scenario and seed are the same history: shipped scenarios, with the faults that are
//! drawn for them, run twice.

use std::collections::BTreeSet;

use meridian_chaos::run::Case;
use meridian_chaos::scenario::{self, Scenario};
use meridian_chaos::schedule::Schedule;
use meridian_chaos::sim::{Micros, Order, Trace};
use meridian_chaos::world::World;

use crate::scenarios::{case, run};
use meridian_sample::one_in;

/// Runs a scenario up to some time; returns the hash of its trace.
fn hash(
    scenario: &Scenario,
    seed: u64,
    order: Order,
    until: Micros,
) -> Result<u64, Box<dyn std::error::Error>> {
    let mut world = World::with(scenario, seed, order, Trace::default())?;
    let schedule = Schedule::drawn(scenario, seed)?;
    for (at, edge, planned) in schedule.edges() {
        if at <= until {
            world.run_until(at)?;
            world.apply(planned.id, &planned.fault, planned.chance, edge);
        }
    }
    world.run_until(until)?;
    Ok(world.with_trace(|trace| {
        assert!(trace.noted() > 1_000, "{}: {} lines", scenario.name, trace.noted());
        trace.hash()
    }))
}

#[test]
fn a_replay_does_the_same_also_of_a_part() {
    let mixed = scenario::named("mixed").unwrap();
    let mut cases = one_in(3, (1..=6).map(|seed| case(&mixed, seed)));
    cases.push(Case {
        kept: Some("1,3,5:200ms".parse().unwrap()),
        clients: Some(2),
        until: Some(Micros::from_secs(6)),
        ..cases[0].clone()
    });
    let mut hashes = BTreeSet::new();
    for case in cases {
        let (first, again) = (run(&case), run(&case));
        assert_eq!(first.trace_hash, again.trace_hash, "{}", case.replay());
        assert_eq!(first.verdict, again.verdict, "{}", case.replay());
        assert!(hashes.insert(first.trace_hash), "{} repeats another history", case.replay());
    }
}

#[test]
fn every_scenario_runs_and_is_the_same_twice() {
    for name in one_in(8, scenario::names()) {
        let scenario = scenario::named(name).unwrap();
        // Longer ones are the same longer.
        let until = scenario.sim.min(Micros::from_secs(6));
        let run = || hash(&scenario, 1, Order::Seeded, until).expect(name);
        assert_eq!(run(), run(), "{name}");
    }
}

#[test]
fn the_order_of_tasks_is_exercised() {
    let calm = scenario::named("calm").unwrap();
    let run = |order| hash(&calm, 1, order, Micros::from_secs(2));
    assert_ne!(run(Order::Seeded).unwrap(), run(Order::Fifo).unwrap());
}
