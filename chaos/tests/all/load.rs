//! Measures goodput in the `overload` scenario.

use std::collections::BTreeMap;

use meridian_chaos::history::{Answer, Attempt, Observation, What, WriteAnswer};
use meridian_chaos::scenario::{self, Scenario};
use meridian_chaos::sim::Micros;
use meridian_chaos::world::World;

/// What three nodes of the scenario do in a second, about: the rate at which goodput is highest.
pub(crate) const SUSTAINABLE: u32 = 1_100;

/// The rates have settled by then.
pub(crate) const WARM: Micros = Micros::from_secs(3);

/// What came of the requests that were begun while it was warm.
#[derive(Debug, Default)]
pub(crate) struct Load {
    pub(crate) asked: u64,
    /// Succeeded within their deadline.
    pub(crate) good: u64,
    /// Refused as overloaded, after how long at most and on average.
    pub(crate) refused: u64,
    pub(crate) refused_after: u64,
    pub(crate) slowest_refusal: u64,
    pub(crate) slowest: u64,
}

pub(crate) fn overload(rate: u32) -> Scenario {
    let mut scenario = scenario::named("overload").expect("it is shipped");
    scenario.workload.rate = Some(rate);
    scenario
}

fn succeeded(answer: &Answer) -> bool {
    match answer {
        Answer::Written(all) => all.iter().all(|one| matches!(one, WriteAnswer::Done { .. })),
        Answer::Read(all) => all.iter().all(|one| one.result.is_ok()),
        Answer::Register(_) => true,
        Answer::Failed(_) => false,
    }
}

pub(crate) fn load(scenario: &Scenario, seed: u64) -> Load {
    let mut world = World::new(scenario, seed).expect("the scenario is shipped");
    let deadline = scenario.workload.deadline;
    let mut asked: BTreeMap<Attempt, Micros> = BTreeMap::new();
    let mut load = Load::default();
    let mut see = |seen: Vec<Observation>| {
        for Observation { at, what } in seen {
            match what {
                What::Invoked(invocation) if at >= WARM => {
                    asked.insert(invocation.attempt, at);
                    load.asked += 1;
                }
                What::Returned { attempt, answer } => {
                    let Some(since) = asked.remove(&attempt) else { continue };
                    let took = at - since;
                    if succeeded(&answer) && took <= deadline {
                        load.good += 1;
                        load.slowest = load.slowest.max(took.0);
                    }
                    if matches!(&answer, Answer::Failed(why) if why.code == "overloaded") {
                        load.refused += 1;
                        load.refused_after += took.0;
                        load.slowest_refusal = load.slowest_refusal.max(took.0);
                    }
                }
                _ => {}
            }
        }
    };
    for second in 1..=10 {
        world.run_until(Micros::from_secs(second)).expect("tasks come to rest");
        see(world.take_observations());
    }
    load
}
