//! Runs a history: replicas, clients, nodes that close their ended lives, and a network that loses,
//! repeats and delays.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use meridian_crdt::{Context, Delta, Dot, DotSet, Entry, Row};
use meridian_types::{Hlc, Incarnation, NodeId};

use super::Mutation;
use super::history::{History, Op, TO_ITS_END};
use super::pull::Pull;
use super::replica::Replica;
use crate::earlier::{Contradiction, Earlier, lasting};
use crate::support::Progress;

struct Write {
    key: usize,
    marker: bool,
    context: Context,
}

/// A broken promise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Violation {
    /// A sound replica has a dot that another one takes for void.
    VoidButPresent { replicas: (usize, usize), dot: Dot },
    /// Two sound replicas with equal clocks show different rows.
    EqualClocksDiffer { replicas: (usize, usize), key: usize },
    /// One replica speaks against another, against what their clocks say.
    Contradiction(Contradiction),
    /// A replica does not show the oracle's siblings in the end.
    WrongSiblings { replica: usize, key: usize, shown: Vec<Dot>, wanted: Vec<Dot> },
    /// A replica counts more actors than there are replicas.
    ActorsLeft { replica: usize, counted: usize },
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

impl From<Contradiction> for Violation {
    fn from(what: Contradiction) -> Self {
        Self::Contradiction(what)
    }
}

struct Message {
    to: usize,
    key: usize,
    delta: Delta,
}

/// What a node knows of the closing of its lives that it sees to.
struct Round {
    number: u64,
    last: Incarnation,
    reports: BTreeMap<usize, DotSet>,
    /// When all have reported the same: who has said since that this holds still.
    hold: Option<BTreeSet<usize>>,
}

/// What was decided in a round: may arrive whenever it likes.
#[derive(Clone, Copy)]
struct Decision {
    node: NodeId,
    last: Incarnation,
    number: u64,
    what: Decided,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Decided {
    /// All have the same.
    Close,
    /// They differ, and nobody has closed in an older round, or will: all know this one now.
    LiftAll,
    /// Not all have reported: what became of an older round is not known.
    LiftThis,
}

struct World {
    broken: Option<Mutation>,
    replicas: Vec<Replica>,
    pulls: Vec<Pull>,
    network: Vec<Message>,
    /// By client and key.
    tokens: BTreeMap<(usize, usize), Context>,
    written: BTreeMap<Dot, Write>,
    rounds: BTreeMap<usize, Round>,
    decisions: Vec<Decision>,
    /// How many rounds there were.
    number: u64,
}

/// Runs a history to its end and compares what the replicas show with what was written.
pub(crate) fn run(history: &History, broken: Option<Mutation>) -> Result<(), Violation> {
    let mut world = World {
        broken,
        replicas: (0..history.replicas)
            .map(|index| Replica::new(index, (history.replicas, history.keys), broken))
            .collect(),
        pulls: Vec::new(),
        network: Vec::new(),
        tokens: BTreeMap::new(),
        written: BTreeMap::new(),
        rounds: BTreeMap::new(),
        decisions: Vec::new(),
        number: 0,
    };
    let mut earlier = Earlier::default();
    for op in &history.ops {
        world.step(*op);
        world.check_step()?;
        let sound = world.replicas.iter().filter(|replica| !replica.is_rebuilding());
        let sound = sound.map(|it| (it.index, &it.live.clock, &it.live.rows[..]));
        earlier.check(sound, &lasting())?;
    }
    world.settle()?;
    world.check_end()
}

fn live(row: &Row) -> impl Iterator<Item = Dot> {
    row.entries().iter().filter(|entry| entry.value.is_some()).map(|entry| entry.dot)
}

impl World {
    fn breaks(&self, rule: Mutation) -> bool {
        self.broken == Some(rule)
    }

    fn step(&mut self, op: Op) {
        match op {
            Op::Write { at, key, client, marker } => self.write(at, key, client, marker),
            Op::Read { at, key, client } if !self.replicas[at].is_rebuilding() => {
                self.tokens.insert((client, key), self.replicas[at].token(key));
            }
            Op::Read { .. } => {}
            Op::Deliver { pick, twice, lost } => self.deliver(pick, twice, lost),
            Op::Pull { to, from, steps } => self.pull(to, from, steps),
            Op::Step { pick, breaks } => self.step_pull(pick, breaks),
            Op::Sync { at } => self.replicas[at].sync(),
            Op::Crash { at } => self.crash(at),
            Op::Checkpoint { at } => self.replicas[at].take_checkpoint(),
            Op::Restore { at } => self.restore(at),
            Op::Propose { of } => self.propose(of),
            Op::Report { at, of } => self.report(at, of),
            Op::GiveUp { of } => self.give_up(of),
            Op::Decide { at, pick } => self.decide(at, pick),
        }
    }

    fn write(&mut self, at: usize, key: usize, client: usize, marker: bool) {
        if self.replicas[at].is_rebuilding() {
            return;
        }
        let context = self.tokens.get(&(client, key)).cloned().unwrap_or_default();
        let dot = self.replicas[at].mint();
        let value = (!marker).then(|| Bytes::from_static(b"value"));
        let entry = Entry { dot, stamp: Hlc::ZERO, expires: None, value };
        let delta = Delta { entry, context: context.clone() };
        self.written.insert(dot, Write { key, marker, context });
        self.replicas[at].apply(key, delta.clone());
        for to in (0..self.replicas.len()).filter(|to| *to != at) {
            self.network.push(Message { to, key, delta: delta.clone() });
        }
    }

    fn deliver(&mut self, pick: usize, twice: bool, lost: bool) {
        if self.network.is_empty() {
            return;
        }
        let at = pick % self.network.len();
        let Message { to, key, ref delta } = self.network[at];
        if !lost {
            self.replicas[to].apply(key, delta.clone());
        }
        if !twice {
            self.network.remove(at);
        }
    }

    fn pull(&mut self, to: usize, from: usize, steps: usize) {
        let Ok([puller, peer]) = self.replicas.get_disjoint_mut([to, from]) else { return };
        peer.meet_puller(puller);
        // What may happen beside a full pull is the `damage` model's.
        let steps = if puller.is_rebuilding() { TO_ITS_END } else { steps };
        let mut pull = Pull::begin(puller, peer);
        for _ in 0..steps {
            if pull.step(&mut self.replicas) == Progress::Ended {
                return;
            }
        }
        self.pulls.push(pull);
    }

    fn step_pull(&mut self, pick: usize, breaks: bool) {
        if self.pulls.is_empty() {
            return;
        }
        let pick = pick % self.pulls.len();
        if breaks || self.pulls[pick].step(&mut self.replicas) == Progress::Ended {
            self.pulls.remove(pick);
        }
    }

    fn crash(&mut self, at: usize) {
        self.replicas[at].crash();
        self.rounds.remove(&at);
    }

    fn restore(&mut self, at: usize) {
        let Some(old) = self.replicas[at].checkpoint.clone() else {
            return;
        };
        if self.replicas.iter().any(Replica::is_rebuilding) {
            return self.crash(at);
        }
        self.replicas[at].restore(old);
        self.rounds.remove(&at);
    }

    /// A node begins to close its ended lives.
    fn propose(&mut self, of: usize) {
        let last = self.replicas[of].ended();
        let is_idle = !self.rounds.contains_key(&of) && !self.replicas[of].is_rebuilding();
        if last > Incarnation(0) && is_idle {
            self.number += 1;
            let reports = BTreeMap::new();
            self.rounds.insert(of, Round { number: self.number, last, reports, hold: None });
        }
    }

    /// Only sound replicas take part. When all have reported, the round is decided.
    fn report(&mut self, at: usize, of: usize) {
        let enough = match self.breaks(Mutation::CloseByMajority) {
            true => self.replicas.len() / 2 + 1,
            false => self.replicas.len(),
        };
        let Some(round) = self.rounds.get_mut(&of) else { return };
        if self.replicas[at].is_rebuilding() {
            return;
        }
        let node = self.replicas[of].node();
        if let Some(hold) = &mut round.hold {
            if !self.replicas[at].holds(node, round.number) {
                return self.give_up(of);
            }
            hold.insert(at);
            if hold.len() >= enough {
                self.end_round(of, Decided::Close);
            }
            return;
        }
        let report = self.replicas[at].fence(node, round.last, round.number);
        round.reports.insert(at, report);
        if round.reports.len() >= enough {
            let mut reports = round.reports.values();
            let first = reports.next().cloned().unwrap_or_default();
            let is_closed_alike = |report: &DotSet| report.closed(node) == first.closed(node);
            let may_differ = self.broken == Some(Mutation::CloseWhatDiffers);
            let what = if may_differ || reports.clone().all(|report| *report == first) {
                Decided::Close
            } else if reports.all(is_closed_alike) {
                Decided::LiftAll
            } else {
                Decided::LiftThis
            };
            if what == Decided::Close && self.broken != Some(Mutation::CloseByReportsAlone) {
                round.hold = Some(BTreeSet::new());
            } else {
                self.end_round(of, what);
            }
        }
    }

    fn end_round(&mut self, of: usize, what: Decided) {
        if let Some(Round { number, last, .. }) = self.rounds.remove(&of) {
            let node = self.replicas[of].node();
            self.decisions.push(Decision { node, last, number, what });
        }
    }

    /// Somebody does not answer.
    fn give_up(&mut self, of: usize) {
        self.end_round(of, Decided::LiftThis);
    }

    fn decide(&mut self, at: usize, pick: usize) {
        let Some(&decision) = self.decisions.iter().rev().nth(pick) else { return };
        let Decision { node, last, number, what } = decision;
        match what {
            Decided::Close => self.replicas[at].close(node, last, number),
            Decided::LiftAll | Decided::LiftThis => {
                self.replicas[at].lift(node, number, what == Decided::LiftAll);
            }
        }
    }

    fn check_step(&self) -> Result<(), Violation> {
        self.check_equal_clocks()?;
        let sound = || self.replicas.iter().filter(|replica| !replica.is_rebuilding());
        for dot in self.written.keys() {
            let is_void = |r: &&Replica| r.live.clock.dots().is_closed(dot.actor) && !r.has(*dot);
            if let Some(void) = sound().find(is_void)
                && let Some(present) = sound().find(|replica| replica.has(*dot))
            {
                let replicas = (void.index, present.index);
                return Err(Violation::VoidButPresent { replicas, dot: *dot });
            }
        }
        Ok(())
    }

    fn check_equal_clocks(&self) -> Result<(), Violation> {
        let sound = || self.replicas.iter().filter(|replica| !replica.is_rebuilding());
        for a in sound() {
            for b in sound().filter(|b| b.index > a.index && b.live.clock == a.live.clock) {
                let mut rows = a.live.rows.iter().zip(&b.live.rows);
                if let Some(key) = rows.position(|(a, b)| !live(a).eq(live(b))) {
                    let replicas = (a.index, b.index);
                    return Err(Violation::EqualClocksDiffer { replicas, key });
                }
            }
        }
        Ok(())
    }

    fn pull_all(&mut self) {
        for _ in 0..3 {
            for to in 0..self.replicas.len() {
                for from in 0..self.replicas.len() {
                    self.pull(to, from, TO_ITS_END);
                }
            }
        }
    }

    /// Everybody meets, everything arrives, and every ended life is closed.
    fn settle(&mut self) -> Result<(), Violation> {
        self.pull_all();
        let all = 0..self.replicas.len();
        // The second time nothing stands in the way that was left of older rounds.
        for of in all.clone().chain(all.clone()) {
            self.give_up(of);
            all.clone().for_each(|at| self.decide(at, 0));
            self.pull_all();
            self.propose(of);
            all.clone().chain(all.clone()).for_each(|at| self.report(at, of));
            all.clone().for_each(|at| self.decide(at, 0));
            self.pull_all();
            self.check_step()?;
        }
        for Message { to, key, delta } in std::mem::take(&mut self.network) {
            self.replicas[to].apply(key, delta);
        }
        self.pull_all();
        self.check_step()
    }

    fn check_end(&self) -> Result<(), Violation> {
        let survived = |dot: &Dot| self.replicas.iter().any(|replica| replica.has(*dot));
        let survivors: Vec<(&Dot, &Write)> =
            self.written.iter().filter(|(dot, _)| survived(dot)).collect();
        let wanted = |key: usize| -> Vec<Dot> {
            let of_key = || survivors.iter().filter(|(_, write)| write.key == key);
            let covered =
                |dot: Dot| of_key().any(|(by, write)| **by != dot && write.context.contains(dot));
            let values = of_key().filter(|(_, write)| !write.marker).map(|(dot, _)| **dot);
            values.filter(|dot| !covered(*dot)).collect()
        };
        for replica in &self.replicas {
            for (key, row) in replica.live.rows.iter().enumerate() {
                let (shown, wanted): (Vec<Dot>, _) = (live(row).collect(), wanted(key));
                if shown != wanted {
                    let replica = replica.index;
                    return Err(Violation::WrongSiblings { replica, key, shown, wanted });
                }
            }
            if replica.counted() > self.replicas.len() {
                let counted = replica.counted();
                return Err(Violation::ActorsLeft { replica: replica.index, counted });
            }
        }
        Ok(())
    }
}
