//! Runs a history against an oracle that knows every write and what its writer had received.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use meridian_crdt::{Actor, Delta, Dot};
use meridian_types::{Hlc, Incarnation};

use super::replica::{NUMBER, Replica};
use super::{Command, History, Mutation, Op};

/// A cell with a text, and one run or folded sum per node for its retired incarnations, is smaller.
const FOLDED_BYTES_PER_NODE: usize = 110;

/// A broken promise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Violation {
    WrongNumber { shown: Option<i64>, allowed: Vec<Option<i64>> },
    WrongMember { shown: bool },
    EqualClocksDiffer { replicas: (usize, usize) },
    NotFolded { bytes: usize },
    RowsLeft { replica: usize },
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

struct Write {
    place: usize,
    /// `None` for the writes of the collector.
    command: Option<Command>,
    stamp: Hlc,
    /// The writes that the writer had received, and those that the number's writes had.
    observed: BTreeSet<Dot>,
}

struct World<'a> {
    history: &'a History,
    replicas: Vec<Replica>,
    network: Vec<(usize, usize, Delta)>,
    writes: BTreeMap<Dot, Write>,
    stamp: Hlc,
}

pub(crate) fn run(history: &History, broken: Option<Mutation>) -> Result<(), Violation> {
    let new = |node| Replica::new(node, history.is_score, broken);
    let replicas = (1..).take(history.replicas).map(new).collect();
    let (network, writes) = Default::default();
    let mut world = World { history, replicas, network, writes, stamp: Hlc::ZERO };
    for op in history.ops.iter() {
        world.step(*op);
        world.check_equal_clocks()?;
    }
    world.step(Op::Sync);
    world.check_shown()?;
    for at in 0..history.replicas {
        world.step(Op::Restart(at));
        world.step(Op::Retire(at));
    }
    world.collect_everywhere();
    world.check_shown()?;
    world.check_folded()?;
    world.step(Op::Run(0, Command::Clear));
    for _ in 0..8 {
        if world.replica_with_rows().is_some() {
            world.collect_everywhere();
        }
    }
    for (to, place, delta) in std::mem::take(&mut world.network) {
        world.replicas[to].apply(place, &delta);
    }
    world.replica_with_rows().map_or(Ok(()), |replica| Err(Violation::RowsLeft { replica }))
}

impl World<'_> {
    fn step(&mut self, op: Op) {
        self.stamp = Hlc(self.stamp.0 + 10);
        let (stamp, count) = (self.stamp, self.replicas.len());
        match op {
            Op::Run(at, command) => {
                if command == Command::Clear && self.history.resets {
                    let written = self.replicas[at].reset(stamp);
                    self.note(at, Some(Command::DeleteField), written);
                }
                let written = self.replicas[at].run(command, stamp);
                self.note(at, Some(command), written);
            }
            Op::Deliver(pick) if self.history.resets && !self.network.is_empty() => {
                let (to, place, delta) = &self.network[pick % self.network.len()];
                self.replicas[*to].apply(*place, delta);
            }
            Op::Deliver(_) => {}
            Op::Pull(to, from) => {
                if let Ok([to, from]) = self.replicas.get_disjoint_mut([to, from]) {
                    to.pull(from);
                }
            }
            Op::Sync => {
                (1..count).for_each(|at| self.step(Op::Pull(0, at)));
                (1..count).for_each(|at| self.step(Op::Pull(at, 0)));
            }
            Op::Ask(at) => {
                let reports = self.replicas.iter().map(|it| (it.clock.clone(), it.swept.clone()));
                self.replicas[at].reports = reports.collect();
            }
            Op::Collect(at) => {
                for written in self.replicas[at].collect(stamp) {
                    self.note(at, None, Some(written));
                }
            }
            Op::Restart(at) => self.replicas[at].actor.incarnation.0 += 1,
            Op::Retire(at) => self.retire(self.replicas[at].actor),
        }
    }

    fn retire(&mut self, current: Actor) {
        let last = Incarnation(current.incarnation.0 - 1);
        let lives = |replica: &Replica| replica.clock.dots().lives_up_to(current.node, last);
        if self.replicas.iter().all(|replica| lives(replica) == lives(&self.replicas[0])) {
            self.replicas.iter_mut().for_each(|it| _ = it.clock.close(current.node, last));
        }
    }

    fn collect_everywhere(&mut self) {
        for at in 0..self.replicas.len() {
            [Op::Sync, Op::Ask(at), Op::Collect(at)].into_iter().for_each(|op| self.step(op));
        }
        self.step(Op::Sync);
    }

    fn note(&mut self, at: usize, command: Option<Command>, written: Option<(usize, Delta)>) {
        let Some((place, delta)) = written else { return };
        let mut observed = BTreeSet::new();
        for (dot, write) in &self.writes {
            if self.replicas[at].clock.contains(*dot) && (place != NUMBER || write.place == NUMBER)
            {
                observed.insert(*dot);
                observed.extend(write.observed.iter().filter(|_| write.place == NUMBER));
            }
        }
        self.writes.insert(delta.entry.dot, Write { place, command, stamp: self.stamp, observed });
        let others = (0..self.replicas.len()).filter(|to| *to != at);
        self.network.extend(others.map(|to| (to, place, delta.clone())));
    }

    /// The writes that no reset of their row has observed.
    fn survivors(&self) -> impl Iterator<Item = (&Dot, &Write)> {
        self.writes.iter().filter(|(dot, write)| {
            !self.writes.values().filter(|by| by.observed.contains(dot)).any(|by| {
                match by.command {
                    Some(Command::Set(_) | Command::DeleteField) => write.place == NUMBER,
                    command => command == Some(Command::Clear),
                }
            })
        })
    }

    /// The surviving increments on top of the last surviving assignment. An assignment may be gone
    /// if a writer saw it lose to a later one.
    fn allowed_numbers(&self) -> Vec<Option<i64>> {
        let (mut sum, mut assigned) = (None, Vec::new());
        for (dot, write) in self.survivors() {
            match write.command {
                Some(Command::Add(n)) => *sum.get_or_insert(0) += i64::from(n),
                Some(Command::Set(n)) => assigned.push((write.stamp, *dot, i64::from(n))),
                _ => {}
            }
        }
        assigned.sort_unstable();
        let mut allowed = Vec::new();
        for (stamp, dot, n) in assigned.into_iter().rev() {
            allowed.push(Some(n + sum.unwrap_or(0)));
            let is_later = |it: &Dot| {
                let other = &self.writes[it];
                matches!(other.command, Some(Command::Set(_))) && other.stamp > stamp
            };
            let mut writers = self.writes.values().filter(|it| it.place == NUMBER);
            if !writers.any(|it| it.observed.contains(&dot) && it.observed.iter().any(is_later)) {
                return allowed;
            }
        }
        allowed.push(sum);
        allowed
    }

    fn check_shown(&self) -> Result<(), Violation> {
        self.check_equal_clocks()?;
        let (allowed, (number, member)) = (self.allowed_numbers(), self.replicas[0].shown());
        if !allowed.contains(&number) {
            return Err(Violation::WrongNumber { shown: number, allowed });
        }
        let wanted = self.survivors().any(|(_, write)| write.command == Some(Command::Insert));
        if member == wanted { Ok(()) } else { Err(Violation::WrongMember { shown: member }) }
    }

    fn check_equal_clocks(&self) -> Result<(), Violation> {
        for (a, one) in self.replicas.iter().enumerate() {
            for (b, other) in self.replicas.iter().enumerate().skip(a + 1) {
                if one.clock == other.clock
                    && (one.shown() != other.shown() || one.verified() != other.verified())
                {
                    return Err(Violation::EqualClocksDiffer { replicas: (a, b) });
                }
            }
        }
        Ok(())
    }

    fn check_folded(&self) -> Result<(), Violation> {
        let values = self.replicas[0].rows[NUMBER].entries().iter().flat_map(|it| &it.value);
        let bytes = values.map(|value| value.len()).max().unwrap_or(0);
        let is_folded = bytes <= FOLDED_BYTES_PER_NODE * self.replicas.len();
        if is_folded { Ok(()) } else { Err(Violation::NotFolded { bytes }) }
    }

    fn replica_with_rows(&self) -> Option<usize> {
        self.replicas.iter().position(|it| it.rows.iter().any(|row| !row.entries().is_empty()))
    }
}
