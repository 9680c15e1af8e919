//! Explores one acknowledged write through a move of its vnode and any number of lost disks. In
//! every state, every subset of the replicas answers a lookup. A set of nodes is a bit mask.
//!
//! [`Race`] explores two offers that are in flight at once, and `leadership/model/retries.rs` votes.

use std::collections::BTreeSet;

use meridian_crdt::{Actor, Dot};
use meridian_types::{Hlc, Incarnation, NodeId};

use super::{Holders, Lookup, Pledge, REPEAT_MS, Report, Verdict};
use crate::leadership::Electorate;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Violation {
    NewAgain,
    /// Enough intact replicas answered, but a first attempt could not run.
    Unavailable,
}

#[derive(Clone, Copy, Debug)]
struct Setup {
    before: u8,
    after: u8,
    copies_receipts: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct World {
    owners: u8,
    /// The next owners, while the vnode moves.
    target: u8,
    /// Those of them that have pulled from the owners.
    pulled: u8,
    rebuilding: u8,
    receipts: u8,
    is_acknowledged: bool,
}

fn nodes(set: u8) -> impl Iterator<Item = NodeId> {
    (0..8).filter(move |node| set >> node & 1 == 1).map(NodeId)
}

fn subsets(set: u8) -> impl Iterator<Item = u8> {
    (0..=set).filter(move |it| it & !set == 0)
}

fn has(set: u8, node: NodeId) -> bool {
    set >> node.0 & 1 == 1
}

impl World {
    fn electorate(self) -> Electorate {
        Electorate { owners: nodes(self.owners).collect(), target: nodes(self.target).collect() }
    }

    fn is_majority(self, set: u8) -> bool {
        self.electorate().is_majority(|node| has(set, node))
    }

    /// The states after `node` has pulled from each sufficient set of intact owners.
    fn pulls(self, setup: Setup, node: u8) -> impl Iterator<Item = Self> {
        let suffice = move |sources: &u8| 2 * sources.count_ones() >= self.owners.count_ones();
        subsets(self.owners & !self.rebuilding).filter(suffice).map(move |sources| {
            let gets_receipt = setup.copies_receipts && self.receipts & sources != 0;
            Self { receipts: self.receipts | if gets_receipt { node } else { 0 }, ..self }
        })
    }

    fn successors(self, setup: Setup) -> Vec<Self> {
        let (replicas, mut next) = (self.owners | self.target, Vec::new());
        for quorum in subsets(replicas).filter(|it| !self.is_acknowledged && self.is_majority(*it))
        {
            next.push(Self { receipts: quorum, is_acknowledged: true, ..self });
        }
        for node in nodes(replicas).map(|node| 1_u8 << node.0) {
            let (receipts, pulled) = (self.receipts & !node, self.pulled & !node);
            next.push(Self { receipts, pulled, rebuilding: self.rebuilding | node, ..self });
            next.extend(self.pulls(setup, node).map(|world| Self {
                rebuilding: world.rebuilding & !node,
                pulled: world.pulled | (node & world.target),
                ..world
            }));
        }
        if self.owners == setup.before && self.target == 0 {
            next.push(Self { target: setup.after, ..self });
        } else if self.target != 0 && self.pulled == self.target {
            next.push(Self { owners: self.target, target: 0, pulled: 0, ..self });
        }
        next
    }

    fn check(self) -> Result<(), Violation> {
        for answering in subsets(self.owners | self.target) {
            let mut lookup = Lookup::new(Holders::Majority(self.electorate()));
            for node in nodes(answering) {
                let memory_ms = if has(self.rebuilding, node) { 0 } else { u64::MAX };
                let absent = Report::absent(memory_ms, REPEAT_MS);
                lookup.record(
                    node,
                    if has(self.receipts, node) { Report::Stored(()) } else { absent },
                );
            }
            let is_new = lookup.into_verdict() == Verdict::New;
            if is_new && self.is_acknowledged {
                return Err(Violation::NewAgain);
            }
            if !is_new && !self.is_acknowledged && self.is_majority(answering & !self.rebuilding) {
                return Err(Violation::Unavailable);
            }
        }
        Ok(())
    }
}

/// Returns whether an acknowledged write has reached the next owners in some history.
fn explore(setup: Setup) -> Result<bool, Violation> {
    let start = World { owners: setup.before, ..World::default() };
    let (mut open, mut seen) = (vec![start], BTreeSet::from([start]));
    while let Some(world) = open.pop() {
        world.check()?;
        open.extend(world.successors(setup).into_iter().filter(|it| seen.insert(*it)));
    }
    Ok(seen.iter().any(|it| it.is_acknowledged && it.owners == setup.after))
}

const REPLACE_ONE: Setup = Setup { before: 0b0111, after: 0b1011, copies_receipts: true };
const REPLACE_TWO: Setup = Setup { after: 0b1_1001, ..REPLACE_ONE };
const GROW: Setup = Setup { before: 0b0011, after: 0b1111, ..REPLACE_ONE };
const SHRINK: Setup = Setup { before: 0b1_1111, after: 0b0111, ..REPLACE_ONE };

#[test]
fn an_acknowledged_write_is_never_new_and_a_first_attempt_needs_only_a_majority() {
    for setup in [REPLACE_ONE, REPLACE_TWO, GROW, SHRINK] {
        assert_eq!(explore(setup), Ok(true), "{setup:?}");
    }
}

#[test]
fn receipts_must_move_with_their_vnode() {
    assert_eq!(explore(Setup { copies_receipts: false, ..REPLACE_ONE }), Err(Violation::NewAgain));
}

#[cfg(debug_assertions)]
#[test]
fn every_rule_is_needed() {
    use meridian_types::{Mutation, leave_out, leave_out_unguarded};
    for rule in
        [Mutation::IgnoreStoredAttempt, Mutation::TrustShortMemory, Mutation::TrustOneDenial]
    {
        leave_out_unguarded(rule);
        let explored = explore(REPLACE_ONE);
        leave_out(None);
        assert_eq!(explored, Err(Violation::NewAgain), "{rule:?}");
    }
}

/// An attempt whose minter holds its claim from its own pledge onwards.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Attempt {
    pledged: u8,
    is_contested: bool,
    is_offered: bool,
    stored: u8,
}

/// Two attempts, of which node 0 mints the older and node 1 the younger.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Race {
    attempts: [Attempt; 2],
    pledges: [Option<Pledge>; 5],
}

impl Race {
    /// The states after a request of one attempt has reached `node`.
    fn deliver(self, layout: World, (which, node): (u8, NodeId), contests: bool) -> Vec<Self> {
        let (minter, at, bit) = (NodeId(which.into()), node.0 as usize, 1_u8 << node.0);
        let (own, other) =
            (self.attempts[usize::from(which)], self.attempts[usize::from(1 - which)]);
        let is_claimed = node.0 == u32::from(1 - which) && other.pledged != 0;
        if is_claimed
            || (own.stored | other.stored) & bit != 0
            || own.pledged == 0 && node != minter
        {
            return Vec::new();
        }
        let dot = Dot::new(Actor { node: minter, incarnation: Incarnation(1) }, 1);
        let mut next = Vec::new();
        if own.is_offered && node != minter && self.pledges[at].is_none_or(|it| it.dot == dot) {
            let mut race = self;
            race.attempts[usize::from(which)].stored |= bit;
            next.push(race);
        }
        if let Some(pledge) = Pledge::after(self.pledges[at], Hlc(which.into()), dot) {
            let mut race = self;
            race.pledges[at] = Some(pledge);
            if !own.is_offered {
                let (pledged, is_contested) =
                    (own.pledged | bit, own.is_contested || contests && pledge.is_contested);
                let mut lookup = Lookup::<()>::with_pledges(Holders::Majority(layout.electorate()));
                nodes(pledged).for_each(|node| lookup.record(node, Report::Absent));
                if is_contested {
                    lookup.contest();
                }
                let is_offered = lookup.into_verdict() == Verdict::New;
                race.attempts[usize::from(which)] =
                    Attempt { pledged, is_contested, is_offered, stored: 0 };
            }
            next.push(race);
        }
        next
    }
}

#[test]
fn of_two_attempts_in_flight_at_most_one_is_stored() {
    for (owners, target) in [(0b1111, 0), (0b1_1111, 0), (0b0111, 0b1_1001), (0b0111, 0b1_1010)] {
        let layout = World { owners, target, ..World::default() };
        let reached = |contests| {
            let (mut open, mut seen) = (vec![Race::default()], BTreeSet::new());
            while let Some(race) = open.pop() {
                for request in nodes(owners | target).flat_map(|node| [(0, node), (1, node)]) {
                    let next = race.deliver(layout, request, contests);
                    open.extend(next.into_iter().filter(|it| seen.insert(*it)));
                }
            }
            BTreeSet::from_iter(seen.iter().map(|it| it.attempts.map(|it| it.stored != 0)))
        };
        let sound = BTreeSet::from([[false, false], [true, false], [false, true]]);
        assert_eq!(reached(true), sound, "{owners:b} to {target:b}");
        assert!(
            owners != 0b1_1111 || reached(false).contains(&[true, true]),
            "contests are needed"
        );
    }
}
