//! Explores every order of elections, votes, catch-ups and failures on real [`Acceptor`]s.
//!
//! A message stays deliverable for ever, so it is also lost, repeated and reordered. A set of
//! commands is a bit mask. No message from a node outlives the loss of its disk.

use std::collections::BTreeSet;

use super::{id, reachable};
use crate::leadership::{Acceptor, Electorate, Term, Vote};

/// A command, and the commands that its leader had applied when it ran.
type Command = (u8, u8);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flaw {
    AppliesBeforeMajority,
    IgnoresVotes,
    VotesWithoutBasis,
    ForgetsOnRestart,
    PullsOnlyRows,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    Restart,
    LostDisk,
    /// Node 3 replaces node 0.
    Move,
}

#[derive(Clone, Copy, Debug)]
struct Setup {
    replicas: usize,
    /// The leader of each term, and the number of proposals in it.
    terms: &'static [(usize, usize)],
    event: Option<Event>,
    flaw: Option<Flaw>,
}

#[derive(Clone, Default, PartialEq, PartialOrd, Hash)]
struct Replica {
    acceptor: Acceptor<Command, ()>,
    applied: u8,
}

#[derive(Clone, Default, Hash)]
struct Office {
    promises: u8,
    /// The join of the answers so far.
    reported: Replica,
    is_elected: bool,
    has_ended: bool,
    sent: Vec<Sent>,
}

#[derive(Clone, Hash)]
struct Sent {
    vote: Vote<Command, ()>,
    basis: u8,
    voters: u8,
    layout: u8,
}

#[derive(Clone, Hash)]
struct World {
    replicas: Vec<Replica>,
    offices: Vec<Office>,
    /// The commands that any replica has applied.
    effects: BTreeSet<Command>,
    /// 1 after the event. For a move that is the seal and the last pull.
    step: u8,
}

impl Setup {
    fn has(self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    fn term(self, at: usize) -> Term {
        Term { number: at as u64 + 1, leader: id(self.terms[at].0) }
    }

    fn electorate(self, layout: u8) -> Electorate {
        let nodes = |from| (from..from + self.replicas).map(id).collect();
        let target = if layout == 1 { nodes(1) } else { [].into_iter().collect() };
        Electorate { owners: nodes(usize::from(layout == 2)), target }
    }

    fn is_majority(self, layout: u8, nodes: u8) -> bool {
        self.electorate(layout).is_majority(|node| nodes >> node.0 & 1 == 1)
    }
}

impl World {
    /// The layouts that a leader may believe in: old, joint and new.
    fn layouts(&self, setup: Setup) -> std::ops::RangeInclusive<u8> {
        0..=if setup.event == Some(Event::Move) { 1 + self.step } else { 0 }
    }

    fn serves(&self, setup: Setup, node: usize, layout: u8) -> bool {
        let is_sealed = setup.event == Some(Event::Move) && self.step == 1 && node == 0;
        setup.electorate(layout).nodes().any(|it| it == id(node)) && !(is_sealed && layout == 0)
    }

    fn apply(&mut self, node: usize, vote: &Vote<Command, ()>) {
        let (command, replica) = (vote.pending.unwrap(), &mut self.replicas[node]);
        replica.applied |= command.0;
        replica.acceptor.applied(vote);
        self.effects.insert(command);
    }

    /// The high bits of `promises` hold the layout of the election.
    fn promise(mut self, setup: Setup, at: usize, (node, layout): (usize, u8)) -> Option<Self> {
        let (leader, serves) = (setup.terms[at].0, self.serves(setup, node, layout));
        let (office, replica) = (&mut self.offices[at], &mut self.replicas[node]);
        let fits =
            if office.promises == 0 { node == leader } else { office.promises >> 6 == layout };
        (serves && fits).then_some(())?;
        replica.acceptor.promise(setup.term(at)).ok()?;
        office.promises |= 1 << node | layout << 6;
        office.reported.acceptor.adopt(&replica.acceptor.vote);
        office.reported.applied |= replica.applied;
        if setup.is_majority(layout, office.promises) {
            let (reported, own) = (std::mem::take(office).reported, &mut self.replicas[leader]);
            office.is_elected = true;
            own.applied |= reported.applied;
            if !setup.has(Flaw::IgnoresVotes) {
                own.acceptor.adopt(&reported.acceptor.vote);
            }
        }
        Some(self)
    }

    fn propose(mut self, setup: Setup, at: usize, layout: u8) -> Option<Self> {
        let ((leader, most), count) = (setup.terms[at], self.offices[at].sent.len());
        (count < most && self.serves(setup, leader, layout)).then_some(())?;
        let Replica { acceptor, applied } = &mut self.replicas[leader];
        acceptor.promise(setup.term(at)).ok()?;
        let vote = acceptor.next_proposal(|| ((1 << (2 * at + count), *applied), ()));
        acceptor.accept(&vote).unwrap();
        let sent = Sent { vote: vote.clone(), basis: *applied, voters: 1 << leader, layout };
        self.offices[at].sent.push(sent);
        if setup.has(Flaw::AppliesBeforeMajority) {
            self.apply(leader, &vote);
        }
        Some(self)
    }

    /// Whether a delivery would change nothing. Most are such, and skipping them saves a copy.
    fn ignores(&self, Sent { vote, basis, voters, .. }: &Sent, node: usize) -> bool {
        let Replica { acceptor, applied } = &self.replicas[node];
        if *voters != u8::MAX {
            return acceptor.promised > vote.ballot.term;
        }
        let is_noted =
            (acceptor.vote.ballot, acceptor.vote.pending.is_none()) >= (vote.ballot, true);
        is_noted && (basis | vote.pending.unwrap().0) & !applied == 0
    }

    fn deliver(mut self, setup: Setup, (at, nth): (usize, usize), node: usize) -> Option<Self> {
        let Sent { vote, basis, voters, layout } = self.offices[at].sent[nth].clone();
        if !setup.has(Flaw::VotesWithoutBasis) {
            self.replicas[node].applied |= basis;
        }
        if !setup.is_majority(layout, voters) {
            self.serves(setup, node, layout).then_some(())?;
            self.replicas[node].acceptor.accept(&vote).ok()?;
            let voters = voters | 1 << node;
            // How a proposal got its majority no longer matters, so those states are merged.
            let sent = &mut self.offices[at].sent[nth];
            (sent.voters, sent.layout) =
                if setup.is_majority(layout, voters) { (u8::MAX, 0) } else { (voters, layout) };
            if !setup.is_majority(layout, 1 << setup.terms[at].0 | 1 << node) {
                return Some(self);
            }
        }
        self.apply(node, &vote);
        Some(self)
    }

    fn pull(&mut self, setup: Setup, node: usize, from: usize) {
        let source = self.replicas[from].clone();
        self.replicas[node].applied |= source.applied;
        if !setup.has(Flaw::PullsOnlyRows) {
            self.replicas[node].acceptor.inherit(&source.acceptor);
        }
    }

    fn disturb(mut self, setup: Setup, node: usize) -> Option<Self> {
        let event = setup.event?;
        self.step = 1;
        if event == Event::Move {
            self.pull(setup, 3, 0);
            return Some(self);
        }
        let own = self.offices.iter_mut().zip(setup.terms).filter(|(_, term)| term.0 == node);
        for (office, _) in own.filter(|(it, _)| it.is_elected || it.promises != 0) {
            office.has_ended = true;
            office.sent.retain(|_| event == Event::Restart);
        }
        if event == Event::LostDisk {
            self.replicas[node] = Replica::default();
            (0..setup.replicas).for_each(|from| self.pull(setup, node, from));
        } else if setup.has(Flaw::ForgetsOnRestart) {
            self.replicas[node].acceptor = Acceptor::default();
        }
        Some(self)
    }

    /// Merges states that differ only in the names of the replicas that never lead.
    fn sort_followers(&mut self, setup: Setup) {
        let first = setup.terms.iter().map(|term| term.0 + 1).max().unwrap();
        for end in (first + 1..setup.replicas).rev().filter(|_| setup.event.is_none()) {
            for node in first..end {
                if self.replicas[node] <= self.replicas[node + 1] {
                    continue;
                }
                self.replicas.swap(node, node + 1);
                for Office { promises, sent, .. } in &mut self.offices {
                    let sets = sent.iter_mut().map(|it| &mut it.voters).chain([promises]);
                    let pair: u8 = 0b11 << node;
                    sets.filter(|set| (**set & pair).count_ones() == 1)
                        .for_each(|set| *set ^= pair);
                }
            }
        }
    }

    fn successors(&self, setup: Setup) -> Vec<Option<Self>> {
        let (nodes, mut next) = (0..self.replicas.len(), Vec::new());
        if setup.event.is_some() && self.step == 0 {
            next.extend(nodes.clone().map(|node| self.clone().disturb(setup, node)));
        }
        for (at, office) in self.offices.iter().enumerate() {
            for layout in self.layouts(setup).filter(|_| !office.has_ended) {
                let promise = |node| self.clone().promise(setup, at, (node, layout));
                match office.is_elected {
                    true => next.push(self.clone().propose(setup, at, layout)),
                    false => next.extend(nodes.clone().map(promise)),
                }
            }
            for (nth, sent) in office.sent.iter().enumerate() {
                let affected = nodes.clone().filter(|node| !self.ignores(sent, *node));
                next.extend(affected.map(|node| self.clone().deliver(setup, (at, nth), node)));
            }
        }
        next.iter_mut().flatten().for_each(|world| world.sort_followers(setup));
        next
    }

    /// Of any two commands that took effect, one has seen the other.
    fn has_one_order(&self) -> bool {
        let is_ordered = |a: &Command, b: &Command| a == b || a.0 & b.1 != 0 || b.0 & a.1 != 0;
        self.effects.iter().all(|a| self.effects.iter().all(|b| is_ordered(a, b)))
    }
}

/// Returns the most commands that took effect, or `None` if they can lose their order.
fn explore(setup: Setup) -> Option<usize> {
    let nodes = setup.replicas + usize::from(setup.event == Some(Event::Move));
    let replicas = vec![Replica::default(); nodes];
    let offices = vec![Office::default(); setup.terms.len()];
    let start = World { replicas, offices, effects: BTreeSet::new(), step: 0 };
    reachable(start, |world| world.successors(setup))
        .try_fold(0, |most, world| world.has_one_order().then(|| world.effects.len().max(most)))
}

const THREE: Setup =
    Setup { replicas: 3, terms: &[(0, 2), (1, 2), (2, 1)], event: None, flaw: None };
const FIVE: Setup = Setup { replicas: 5, terms: &[(0, 1), (1, 2)], ..THREE };
const RESTART: Setup =
    Setup { terms: &[(0, 1), (1, 1), (0, 2)], event: Some(Event::Restart), ..THREE };
const LOST_DISK: Setup = Setup { event: Some(Event::LostDisk), ..RESTART };
const MOVE: Setup = Setup { terms: &[(0, 1), (1, 2)], event: Some(Event::Move), ..THREE };

#[test]
fn the_commands_that_take_effect_have_one_order() {
    for setup in [THREE, FIVE, RESTART, LOST_DISK, MOVE] {
        let proposals = setup.terms.iter().map(|term| term.1).sum();
        assert_eq!(explore(setup), Some(proposals), "{setup:?}");
    }
}

#[test]
fn every_rule_is_needed() {
    for (setup, flaw) in [
        (THREE, Flaw::AppliesBeforeMajority),
        (THREE, Flaw::IgnoresVotes),
        (THREE, Flaw::VotesWithoutBasis),
        (RESTART, Flaw::ForgetsOnRestart),
        (LOST_DISK, Flaw::PullsOnlyRows),
        (MOVE, Flaw::PullsOnlyRows),
    ] {
        assert_eq!(explore(Setup { flaw: Some(flaw), ..setup }), None, "{flaw:?} in {setup:?}");
    }
}
