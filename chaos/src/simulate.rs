//! Runs a case: builds its world, does what the schedule says, lets it heal, and asks the
//! invariants.

use std::collections::BTreeMap;

use crate::check::{Invariants, unmet_expectation};
use crate::history::{History, Recorder};
use crate::run::{Case, Meetings, Outcome, Verdict, Violation};
use crate::scenario::{InvariantName, Scenario};
use crate::schedule::Schedule;
use crate::sim::{Livelock, Micros, Order, Trace};
use crate::world::{World, WorldError};

/// How often what was observed is handed on while a world runs, so that it does not pile up.
const TELL_EVERY: Micros = Micros::from_secs(1);

/// How many of the last lines of its trace a failure shows.
const SHOWN_LINES: usize = 40;

/// Runs a case to its end.
#[must_use]
pub fn simulate(case: &Case, order: Order, trace: Trace) -> Outcome {
    simulate_in(case, |scenario| World::with(scenario, case.seed, order, trace))
}

/// Runs a case to its end, in a world that `world` makes of its scenario.
pub fn simulate_in(
    case: &Case,
    world: impl FnOnce(&Scenario) -> Result<World, WorldError>,
) -> Outcome {
    // Expectations are judged from the client history.
    let mut history = History::default();
    let has_expectations = !case.scenario.expect.that.is_empty();
    simulate_into(case, world, has_expectations.then_some(&mut history))
}

/// Runs a case to its end, and also returns its client history.
#[must_use]
pub fn simulate_recorded(case: &Case, order: Order, trace: Trace) -> (Outcome, History) {
    let mut history = History::new(&case.scenario, case.seed);
    let world = |scenario: &Scenario| World::with(scenario, case.seed, order, trace);
    (simulate_into(case, world, Some(&mut history)), history)
}

/// The consumers of a run's observations.
struct Observers {
    invariants: Invariants,
    recorder: Option<Recorder>,
}

fn simulate_into(
    case: &Case,
    world: impl FnOnce(&Scenario) -> Result<World, WorldError>,
    history: Option<&mut History>,
) -> Outcome {
    let unknown = |why: String| Outcome {
        verdict: Verdict::Unknown(why),
        checked: BTreeMap::new(),
        met: Meetings::default(),
        trace_hash: 0,
        last_lines: Vec::new(),
    };
    let scenario = case.reduced();
    let schedule = match case.schedule() {
        Ok(schedule) => schedule,
        Err(why) => return unknown(why.to_string()),
    };
    let mut world = match world(&scenario) {
        Ok(world) => world,
        Err(why) => return unknown(why.to_string()),
    };
    let mut observers = Observers {
        invariants: Invariants::new(&scenario, &schedule, world.setting()),
        recorder: history.is_some().then(|| Recorder::new(case, &schedule, &world)),
    };
    let ran = run(&mut world, &scenario, &schedule, &mut observers);
    let Observers { mut invariants, recorder } = observers;
    let (mut verdict, checked) = match ran {
        Ok(()) => invariants.judge(&world.final_state()),
        Err(why) => {
            let what = format!("{why} at {}", world.now());
            let at = world.now();
            let livelock = Violation { invariant: InvariantName::Liveness, key: None, at, what };
            (Verdict::Fail(livelock), BTreeMap::new())
        }
    };
    if let Some((history, recorder)) = history.zip(recorder) {
        *history = recorder.finish();
        verdict = match (verdict, unmet_expectation(history)) {
            (Verdict::Pass, unmet) | (Verdict::Unknown(_), unmet @ Verdict::Fail(_)) => unmet,
            (verdict, _) => verdict,
        };
    }
    let failed = !matches!(verdict, Verdict::Pass);
    let (trace_hash, last_lines) = world.with_trace(|trace| {
        let skip = trace.last().count().saturating_sub(SHOWN_LINES);
        let lines = trace.last().skip(skip).filter(|_| failed).map(ToString::to_string);
        (trace.hash(), lines.collect())
    });
    let verdict = match (verdict, world.with_trace(Trace::finish)) {
        (Verdict::Pass, Err(why)) => Verdict::Unknown(format!("cannot write the trace: {why}")),
        (verdict, _) => verdict,
    };
    Outcome { verdict, checked, met: invariants.met(), trace_hash, last_lines }
}

fn run(
    world: &mut World,
    scenario: &Scenario,
    schedule: &Schedule,
    observers: &mut Observers,
) -> Result<(), Livelock> {
    for (at, edge, planned) in schedule.edges() {
        advance(world, at, observers)?;
        world.apply(planned.id, &planned.fault, planned.chance, edge);
    }
    advance(world, scenario.sim, observers)?;
    world.faults_over();
    heal(world, scenario, observers)?;
    let was_at_rest = world.is_at_rest();
    let Some(until) = world.read_everywhere() else { return Ok(()) };
    advance(world, until, observers)?;
    // A background fold can start during the reads, and needs time to cross the WAN.
    if was_at_rest && !world.is_at_rest() {
        advance(world, until + TELL_EVERY, observers)?;
    }
    Ok(())
}

/// Gives everything its time to heal. What has come to rest before stays as it is, so there is
/// nothing more to be seen, unless markers are to be forgotten.
fn heal(world: &mut World, scenario: &Scenario, observers: &mut Observers) -> Result<(), Livelock> {
    let (end, mut rests_since) = (scenario.sim + scenario.heal, None);
    while world.now() < end {
        advance(world, end.min(world.now() + TELL_EVERY), observers)?;
        if scenario.node.forget_every.is_some() || !world.is_at_rest() {
            rests_since = None;
        } else if world.now() - *rests_since.get_or_insert(world.now()) >= world.heals_at_rest() {
            world.has_healed();
            return advance(world, world.now(), observers);
        }
    }
    Ok(())
}

fn advance(world: &mut World, until: Micros, observers: &mut Observers) -> Result<(), Livelock> {
    loop {
        let next = until.min(world.now() + TELL_EVERY);
        world.run_until(next)?;
        for told in world.take_observations() {
            observers.invariants.observe(&told);
            if let Some(recorder) = &mut observers.recorder {
                recorder.observe(told);
            }
        }
        if next == until {
            return Ok(());
        }
    }
}
