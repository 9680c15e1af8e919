//! Runs a history, with an oracle that knows everything that was written.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use meridian_crdt::{Context, Delta, Dot, DotSet, Row, VnodeClock};

use super::Mutation;
use super::history::{History, Op};
use super::replica::{HEAD, HeadWrite, Replica};
use crate::earlier::{Contradiction, Earlier, lasting};

/// A broken promise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Violation {
    /// After everything has arrived a replica does not show what the oracle does.
    WrongElement { replica: usize, element: usize, shown: Vec<Dot>, wanted: Vec<Dot> },
    /// Two replicas with equal clocks show different elements.
    EqualClocksDiffer { replicas: (usize, usize), element: usize },
    /// One replica speaks against another, against what their clocks say.
    Contradiction(Contradiction),
    /// The count is not the number of elements that a scan would find.
    WrongCount { replica: usize, count: usize, shown: usize },
    /// Everything was cleared and known, and something is left of it.
    Left { replica: usize },
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

struct Message {
    to: usize,
    place: usize,
    delta: Delta,
}

/// A pull, row by row, so that anything may happen between its steps.
struct Pull {
    to: usize,
    from: usize,
    lives: (u32, u32),
    /// The peer's clock at the start of the scan.
    snapshot: VnodeClock,
    next: usize,
    joined: usize,
    breaks_after: Option<usize>,
}

struct Write {
    place: usize,
    is_element: bool,
    context: Context,
    cleared: DotSet,
}

struct World<'a> {
    history: &'a History,
    replicas: Vec<Replica>,
    network: Vec<Message>,
    pulls: Vec<Pull>,
    written: BTreeMap<Dot, Write>,
}

/// Runs a history to its end and compares what the replicas show with the oracle.
pub(crate) fn run(history: &History, broken: Option<Mutation>) -> Result<(), Violation> {
    let new = |index| Replica::new(index, history, broken);
    let mut world = World {
        history,
        replicas: (0..history.replicas).map(new).collect(),
        network: Vec::new(),
        pulls: Vec::new(),
        written: BTreeMap::new(),
    };
    let mut earlier = Earlier::default();
    for op in history.ops.iter() {
        world.step(*op);
        world.check()?;
        let rows: Vec<Vec<Row>> = world.replicas.iter().map(|it| it.comparable()).collect();
        let all =
            world.replicas.iter().zip(&rows).map(|(it, rows)| (it.index, &it.now.clock, &rows[..]));
        earlier.check(all, &lasting()).map_err(Violation::Contradiction)?;
    }
    world.settle();
    world.check()?;
    world.check_end()
}

impl Replica {
    /// The elements' rows, as others may compare them.
    fn comparable(&self) -> Vec<Row> {
        (HEAD + 1..self.now.rows.len()).map(|place| self.unmasked(place)).collect()
    }

    fn dots_shown(&self, place: usize) -> Vec<Dot> {
        self.visible(place).map(|entry| entry.dot).collect()
    }
}

impl World<'_> {
    fn step(&mut self, op: Op) {
        let replicas = self.history.replicas;
        match op {
            Op::Add { at, element } => {
                let delta = self.replicas[at].write_element(element, Some(Bytes::new()));
                self.send(at, element, &delta, DotSet::default());
            }
            Op::Remove { at, element } => {
                let delta = self.replicas[at].write_element(element, None);
                self.send(at, element, &delta, DotSet::default());
            }
            Op::Clear { at } => {
                let cleared = self.cleared_before(at, true);
                let delta = self.replicas[at].write_head(HeadWrite::Clear);
                self.send(at, HEAD, &delta, cleared);
            }
            Op::Touch { at } => {
                let cleared = self.cleared_before(at, false);
                let delta = self.replicas[at].write_head(HeadWrite::Other);
                self.send(at, HEAD, &delta, cleared);
            }
            Op::Deliver { pick, twice, lost } => self.deliver(pick, twice, lost),
            Op::Pull { to, from, rows } => self.pull(to, from, rows),
            Op::BeginPull { to, from } => self.pulls.push(self.begin_pull(to, from, None)),
            Op::StepPull { pick } => self.step_pull(pick),
            Op::Purge { at, element } => self.replicas[at].purge(element, replicas),
            Op::Forget { at } => self.replicas[at].forget(replicas),
            Op::Sync { at } => self.replicas[at].sync(),
            Op::Crash { at } => self.replicas[at].crash(),
        }
    }

    /// What a write to the head row at a replica clears: all that was cleared by what it has seen,
    /// and all that it has seen itself.
    fn cleared_before(&self, at: usize, clears: bool) -> DotSet {
        let clock = &self.replicas[at].now.clock;
        let seen = self.written.iter().filter(|(dot, _)| clock.contains(**dot));
        let mut cleared = DotSet::default();
        seen.for_each(|(_, write)| cleared.union_with(&write.cleared));
        if clears {
            cleared.union_with(clock.dots());
        }
        cleared
    }

    fn send(&mut self, at: usize, place: usize, delta: &Delta, cleared: DotSet) {
        let is_element = place != HEAD && delta.entry.value.is_some();
        let write = Write { place, is_element, context: delta.context.clone(), cleared };
        self.written.insert(delta.entry.dot, write);
        for to in (0..self.history.replicas).filter(|to| *to != at) {
            self.network.push(Message { to, place, delta: delta.clone() });
        }
    }

    fn deliver(&mut self, pick: usize, twice: bool, lost: bool) {
        if self.network.is_empty() {
            return;
        }
        let at = pick % self.network.len();
        let Message { to, place, ref delta } = self.network[at];
        if !lost {
            self.replicas[to].apply(place, delta);
        }
        if !twice {
            self.network.remove(at);
        }
    }

    fn begin_pull(&self, to: usize, from: usize, breaks_after: Option<usize>) -> Pull {
        let (puller, peer) = (&self.replicas[to], &self.replicas[from]);
        let lives = (puller.life, peer.life);
        let snapshot = peer.now.clock.clone();
        Pull { to, from, lives, snapshot, next: HEAD, joined: 0, breaks_after }
    }

    fn pull(&mut self, to: usize, from: usize, rows: Option<usize>) {
        let mut pull = self.begin_pull(to, from, rows);
        while pull.step(&mut self.replicas) {}
    }

    fn step_pull(&mut self, pick: usize) {
        if !self.pulls.is_empty() {
            let at = pick % self.pulls.len();
            if !self.pulls[at].step(&mut self.replicas) {
                self.pulls.remove(at);
            }
        }
    }

    fn pull_all(&mut self) {
        for to in 0..self.history.replicas {
            for from in (0..self.history.replicas).filter(|from| *from != to) {
                self.pull(to, from, None);
            }
        }
    }

    /// Everything under way arrives, some of it only after the replicas had agreed and forgotten.
    fn settle(&mut self) {
        let network = std::mem::take(&mut self.network);
        for (n, Message { to, place, delta }) in network.iter().enumerate() {
            if self.history.early & 1 << (n % 64) != 0 {
                self.replicas[*to].apply(*place, delta);
            }
        }
        self.pull_and_forget();
        for Message { to, place, delta } in network {
            self.replicas[to].apply(place, &delta);
        }
        self.pull_and_forget();
    }

    fn pull_and_forget(&mut self) {
        for _ in 0..2 {
            self.pull_all();
            self.replicas.iter_mut().for_each(Replica::sync);
        }
        self.pull_all();
        for replica in &mut self.replicas {
            for element in 1..=self.history.elements {
                replica.purge(element, self.history.replicas);
            }
            replica.forget(self.history.replicas);
        }
    }

    fn check(&self) -> Result<(), Violation> {
        let elements = HEAD + 1..=self.history.elements;
        for (n, one) in self.replicas.iter().enumerate() {
            let shown = elements.clone().filter(|element| one.shows(*element)).count();
            if shown != one.now.count {
                let count = one.now.count;
                return Err(Violation::WrongCount { replica: n, count, shown });
            }
            for other in self.replicas[n + 1..].iter().filter(|it| it.now.clock == one.now.clock) {
                let differs = |element: &usize| !one.visible(*element).eq(other.visible(*element));
                if let Some(element) = elements.clone().find(differs) {
                    let replicas = (n, other.index);
                    return Err(Violation::EqualClocksDiffer { replicas, element });
                }
            }
        }
        Ok(())
    }

    fn check_end(&self) -> Result<(), Violation> {
        let is_alive = |dot: &Dot| self.replicas.iter().any(|it| it.now.clock.contains(*dot));
        let survived: Vec<(&Dot, &Write)> =
            self.written.iter().filter(|(dot, _)| is_alive(dot)).collect();
        let is_gone = |dot: Dot, place: usize| {
            let mut others = survived.iter().filter(|(by, _)| **by != dot);
            others.any(|(_, write)| {
                write.place == place && write.context.contains(dot) || write.cleared.contains(dot)
            })
        };
        for element in HEAD + 1..=self.history.elements {
            let added = survived.iter().filter(|(_, it)| it.place == element && it.is_element);
            let dots = added.map(|(dot, _)| **dot);
            let wanted: Vec<Dot> = dots.filter(|dot| !is_gone(*dot, element)).collect();
            for replica in &self.replicas {
                let shown = replica.dots_shown(element);
                if shown != wanted {
                    let replica = replica.index;
                    return Err(Violation::WrongElement { replica, element, shown, wanted });
                }
            }
        }
        let is_left = |it: &&Replica| {
            let rows = it.now.rows.iter().skip(usize::from(self.history.keeps_heads));
            let stored: usize = rows.map(|row| row.entries().len()).sum();
            let shown = (HEAD + 1..it.now.rows.len()).flat_map(|place| it.visible(place));
            stored > shown.count()
        };
        match self.replicas.iter().find(is_left) {
            Some(replica) => Err(Violation::Left { replica: replica.index }),
            None => Ok(()),
        }
    }
}

impl Pull {
    /// Joins the next row that is news, or ends; whether there is more to do.
    fn step(&mut self, replicas: &mut [Replica]) -> bool {
        let [to, from] = replicas
            .get_disjoint_mut([self.to, self.from])
            .expect("a replica does not pull from itself");
        if self.lives != (to.life, from.life) {
            return false;
        }
        let Some(row) = from.now.rows.get(self.next) else {
            to.end_pull(&self.snapshot, from.index, from.durable.clock.clone());
            return false;
        };
        if row.is_news_to(&to.now.clock) {
            if self.breaks_after == Some(self.joined) {
                return false;
            }
            self.joined += 1;
            to.join_answer(self.next, row, &row.full_context(&from.now.clock));
        }
        self.next += 1;
        true
    }
}
