//! An exhaustive search for a way in which a change of owners loses something, lets a read go back in
//! time, or leaves replicas that refuse everything. See `docs/internals/topology-changes.md`.
//!
//! It runs the real rules: [`super::tenure`], the gates and transitions of `dc-topology`, and the
//! coordinator's plans, which say who is a quorum. Everything else is free: coordinators plan by any
//! epoch that there ever was, messages arrive late or never, replicas act when they like.
//!
//! Then each rule is left out, and the search must find what goes wrong.

mod epochs;
mod requests;
mod world;

use std::collections::{BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use epochs::{Epochs, Nodes};
use world::{Laws, Step, Violation, World};

/// What the register is asked for, and how much goes wrong.
#[derive(Clone, Copy)]
pub(super) struct Scenario {
    name: &'static str,
    held: Nodes,
    /// The targets, one after the other. The next one may come while the one before is under way.
    targets: &'static [Nodes],
    /// Replicas in another datacenter. With them everything is written and read at QUORUM, without them
    /// at `LOCAL_QUORUM`.
    remote: Nodes,
    /// How many disks are lost.
    losses: u8,
    /// Who is said to be gone when the first target is set.
    gone: Nodes,
    /// Whether that is so. Otherwise it goes on, and whoever does not know better asks it.
    is_gone: bool,
    /// Whether those that the vnode leaves drop it.
    drops: bool,
}

const ONE_OF_THREE: Scenario = Scenario {
    name: "one of three",
    held: 0b111,
    targets: &[0b1110],
    remote: 0,
    losses: 0,
    gone: 0,
    is_gone: false,
    drops: true,
};
const QUICK: Scenario = Scenario { drops: false, ..ONE_OF_THREE };
const AND_A_DISK: Scenario = Scenario { name: "one of three, and a disk", losses: 1, ..QUICK };
const TWO_OF_THREE: Scenario = Scenario { name: "two of three", targets: &[0b1_1100], ..QUICK };
const TWO_AND_A_DISK: Scenario =
    Scenario { name: "two of three, and a disk", losses: 1, ..TWO_OF_THREE };
const TWO_CHANGES: Scenario =
    Scenario { name: "two changes", targets: &[0b1110, 0b1_1100], ..QUICK };
const ANOTHER_PLACE: Scenario =
    Scenario { name: "another place after all", targets: &[0b1110, 0b1101], ..QUICK };
const TAKEN_BACK: Scenario =
    Scenario { name: "taken back, and again", targets: &[0b1110, 0b111, 0b1110], ..QUICK };
const OF_ONE: Scenario =
    Scenario { name: "one replica", held: 0b1, targets: &[0b10, 0b1, 0b100], ..ONE_OF_THREE };
const MORE: Scenario =
    Scenario { name: "two more replicas", held: 0b1, targets: &[0b11, 0b111], ..QUICK };
const FEWER: Scenario = Scenario { name: "two replicas fewer", targets: &[0b11, 0b1], ..QUICK };
const SAID_TO_BE_GONE: Scenario =
    Scenario { name: "one is said to be gone and is not", gone: 0b1, ..QUICK };
const GONE: Scenario = Scenario { name: "one is gone", is_gone: true, ..SAID_TO_BE_GONE };
const TWO_DCS: Scenario =
    Scenario { name: "one of three, two more elsewhere", remote: 0b11_0000, ..QUICK };
const TWO_DCS_GONE: Scenario = Scenario {
    name: "one of three is gone, two more elsewhere",
    gone: 0b1,
    is_gone: true,
    ..TWO_DCS
};

const TWO_DCS_MORE: Scenario = Scenario {
    name: "two more replicas, two more elsewhere",
    held: 0b1,
    targets: &[0b11, 0b111],
    ..TWO_DCS
};
const TWO_DCS_FEWER: Scenario =
    Scenario { name: "two replicas fewer, two more elsewhere", targets: &[0b11, 0b1], ..TWO_DCS };
const NEW_DC: Scenario = Scenario {
    name: "a datacenter comes beside one of three",
    held: 0,
    targets: &[0b1, 0b11],
    remote: 0b11_1000,
    ..TWO_DCS
};

const DC_GOES: Scenario = Scenario {
    name: "a datacenter of two goes, three replicas stay elsewhere",
    held: 0b11,
    targets: &[0b1, 0],
    remote: 0b11_1000,
    drops: true,
    ..TWO_DCS
};

const SCENARIOS: &[&Scenario] = &[
    &ONE_OF_THREE,
    &AND_A_DISK,
    &TWO_OF_THREE,
    &TWO_AND_A_DISK,
    &TWO_CHANGES,
    &ANOTHER_PLACE,
    &TAKEN_BACK,
    &OF_ONE,
    &MORE,
    &FEWER,
    &SAID_TO_BE_GONE,
    &GONE,
    &TWO_DCS,
    &TWO_DCS_GONE,
    &TWO_DCS_MORE,
];

const COMING_AND_GOING: &[&Scenario] = &[&TWO_DCS_FEWER, &NEW_DC, &DC_GOES];

/// Steps in which a replica that stays can be left behind.
const WITHOUT_ONE: &[&Scenario] = &[
    &Scenario { name: "from two to four", held: 0b11, targets: &[0b111, 0b1111], ..QUICK },
    &Scenario { name: "from four to two", held: 0b1111, targets: &[0b111, 0b11], ..QUICK },
    &Scenario { name: "a third, and a disk", held: 0b11, targets: &[0b111], losses: 1, ..QUICK },
    &Scenario {
        name: "a third, three more elsewhere",
        held: 0b11,
        targets: &[0b111],
        remote: 0b11_1000,
        ..QUICK
    },
];

/// A rule that is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    /// A write needs a quorum of the target.
    WriteToTarget,
    /// A write needs a quorum of those that hold the vnode.
    WriteToHeld,
    /// A read needs a quorum of those that hold the vnode.
    ReadHeld,
    /// A sealed replica answers no read that does not ask the target.
    FenceReads,
    /// It takes no write that does not, and no repair of such a read.
    FenceWrites,
    /// A seal is durable.
    KeepSeals,
    /// Pulls count from sealed replicas only.
    PullFromSealed,
    /// They must come from all that leave.
    PullFromAll,
    /// They do not count from one that has lost something.
    PullFromSound,
    /// The vnode moves when its target is ready.
    MoveWhenReady,
    /// That is when all that join are, and not a majority of the target.
    MoveWhenAllAreReady,
    /// Whoever says that it is ready says for which target.
    NameTheTarget,
    /// A replica that lost its disk learns of the newest epoch before it takes anything.
    LearnBeforeServing,
    /// One that lost its disk while it joined must join anew.
    RememberLoss,
    /// In the place of one that is gone, a majority of the others must be sealed and pulled from.
    SealMajority,
    /// Who takes that place lacks something as if its own disk had been replaced.
    DoubtTheHeir,
    /// Nobody is said to be gone who is not.
    GoneIsGone,
    /// A majority is sealed before the number of replicas changes.
    SealToResize,
    /// With several datacenters it changes again when everybody knows of the last time.
    KnowBeforeResizing,
    /// A replica that leaves takes nothing more before its copy is pulled for the last time.
    CloseBeforeDrop,
    /// Its copy is pulled for the last time before it is dropped.
    PullBeforeDrop,
    /// When a target is given up, requests say that they know.
    SayWhatWasGivenUp,
}

/// In which scenario each rule is missed.
const RULES: &[(Rule, &Scenario)] = &[
    (Rule::WriteToTarget, &QUICK),
    (Rule::WriteToHeld, &QUICK),
    (Rule::ReadHeld, &QUICK),
    (Rule::FenceReads, &QUICK),
    (Rule::FenceWrites, &QUICK),
    (Rule::KeepSeals, &QUICK),
    (Rule::PullFromSealed, &QUICK),
    (Rule::PullFromAll, &TWO_OF_THREE),
    (Rule::PullFromSound, &AND_A_DISK),
    (Rule::MoveWhenReady, &QUICK),
    (Rule::MoveWhenAllAreReady, &TWO_DCS),
    (Rule::NameTheTarget, &ANOTHER_PLACE),
    (Rule::LearnBeforeServing, &AND_A_DISK),
    (Rule::RememberLoss, &TWO_AND_A_DISK),
    (Rule::SealMajority, &SAID_TO_BE_GONE),
    (Rule::DoubtTheHeir, &TWO_DCS_GONE),
    (Rule::GoneIsGone, &TWO_DCS_GONE),
    (Rule::SealToResize, &MORE),
    (Rule::KnowBeforeResizing, &TWO_DCS_MORE),
    (Rule::KnowBeforeResizing, &DC_GOES),
    (Rule::CloseBeforeDrop, &ONE_OF_THREE),
    (Rule::PullBeforeDrop, &ONE_OF_THREE),
    (Rule::SayWhatWasGivenUp, &TAKEN_BACK),
];

/// A search that found something: what happened, and what came of it.
type Found = (Vec<Step>, Violation);

/// Two worlds of a million have the same one in ten million searches.
fn fingerprint(world: &World) -> u64 {
    let mut hasher = DefaultHasher::new();
    world.hash(&mut hasher);
    hasher.finish()
}

/// Looks at every world that can be reached, the nearest first; how many there are.
fn search(scenario: &Scenario, broken: Option<Rule>) -> Result<usize, Found> {
    let mut laws = Laws { scenario, broken, epochs: Epochs::new(scenario) };
    let first = World::new(&mut laws);
    let mut seen = BTreeSet::from([fingerprint(&first)]);
    let mut ways: Vec<(usize, Step)> = vec![(0, Step::Aim)];
    let mut waiting = VecDeque::from([(0, first)]);
    while let Some((at, world)) = waiting.pop_front() {
        for step in world.steps(&laws) {
            match world.after(step, &mut laws) {
                Ok(Some(next)) if seen.insert(fingerprint(&next)) => {
                    ways.push((at, step));
                    waiting.push_back((ways.len() - 1, next));
                }
                Ok(_) => {}
                Err(violation) => return Err((way_to(at, step, &ways), violation)),
            }
        }
    }
    Ok(seen.len())
}

fn way_to(mut at: usize, last: Step, ways: &[(usize, Step)]) -> Vec<Step> {
    let mut way = vec![last];
    while at != 0 {
        way.push(ways[at].1);
        at = ways[at].0;
    }
    way.reverse();
    way
}

fn check(scenarios: &[&Scenario]) {
    for scenario in scenarios {
        match search(scenario, None) {
            Ok(worlds) => println!("{}: {worlds} worlds", scenario.name),
            Err((way, violation)) => {
                panic!("{}: {violation:?}, after {way:?}", scenario.name)
            }
        }
    }
}

#[test]
fn no_change_of_owners_loses_anything_or_goes_back() {
    check(SCENARIOS);
}

#[test]
fn a_datacenter_comes_and_goes_replica_by_replica() {
    check(COMING_AND_GOING);
}

#[test]
fn the_replication_factor_changes_without_a_minority() {
    check(WITHOUT_ONE);
}

#[test]
fn every_rule_left_out_breaks_a_promise() {
    for (rule, scenario) in RULES {
        match search(scenario, Some(*rule)) {
            Err((way, violation)) => {
                println!("{rule:?}: {violation:?} after {} steps: {way:?}", way.len());
            }
            Ok(worlds) => {
                panic!("{rule:?}: {}: none of {worlds} worlds needs it", scenario.name)
            }
        }
    }
}
