//! One replica of the model, which collects as the store does.

use bytes::Bytes;
use meridian_crdt::typed::{
    Element, Head, Horizon, Mask, Operation, Reclaim, Seen, Subkey, goes_with_row, needs_reset,
    reset_cleared,
};
use meridian_crdt::{Actor, ConflictPolicy, Delta, Dot, DotSet, Entry, Row, VnodeClock};
use meridian_types::{Hlc, Incarnation, Millis, NodeId};

use super::{Command, Mutation};
use crate::released::cells;

const POLICY: ConflictPolicy = ConflictPolicy::Siblings;
pub(super) const HEAD: usize = 0;
pub(super) const NUMBER: usize = 1;
pub(super) const MEMBER: usize = 2;

#[derive(Clone)]
pub(super) struct Replica {
    pub(super) actor: Actor,
    pub(super) clock: VnodeClock,
    pub(super) rows: [Row; 3],
    /// The stable dots of the last collection pass.
    pub(super) swept: DotSet,
    /// Every replica's clock and swept dots, as last reported.
    pub(super) reports: Vec<(VnodeClock, DotSet)>,
    is_score: bool,
    broken: Option<Mutation>,
}

fn common<'a>(mut sets: impl Iterator<Item = &'a DotSet>) -> DotSet {
    let first = sets.next().cloned().unwrap_or_default();
    sets.fold(first, |all, set| all.intersection(set))
}

impl Replica {
    pub(super) fn new(node: u32, is_score: bool, broken: Option<Mutation>) -> Self {
        let actor = Actor { node: NodeId(node), incarnation: Incarnation(1) };
        let (clock, rows, swept, reports) = Default::default();
        Self { actor, clock, rows, swept, reports, is_score, broken }
    }

    fn operation(&self, command: Command) -> (usize, Operation) {
        let member = Bytes::from_static(b"m");
        match (command, self.is_score) {
            (Command::Set(n), false) => (NUMBER, Operation::Set(n.to_string().into())),
            (Command::Set(n), true) => (NUMBER, Operation::Score(member, n.into())),
            (Command::Add(n), false) if n < 0 => (NUMBER, Operation::AddFloat(n.into())),
            (Command::Add(n), false) => (NUMBER, Operation::Add(n.into())),
            (Command::Add(n), true) => (NUMBER, Operation::Raise(member, n.into())),
            (Command::DeleteField, false) => (NUMBER, Operation::Delete),
            (Command::DeleteField, true) => (NUMBER, Operation::Unscore(member)),
            (Command::Insert, _) => (MEMBER, Operation::Insert(member)),
            (Command::Clear, _) => (HEAD, Operation::Clear),
            (Command::Expire, _) => (HEAD, Operation::Expire(Some(Millis(u64::MAX)))),
        }
    }

    fn subkey(&self, place: usize) -> Subkey {
        let command = if place == NUMBER { Command::Add(1) } else { Command::Insert };
        self.operation(command).1.subkey(None)
    }

    fn mask(&self, is_known: impl Fn(Dot) -> bool) -> Mask {
        let entries = self.rows[HEAD].entries().iter().filter(|entry| is_known(entry.dot));
        Head::of(entries).unwrap().cleared.into()
    }

    fn next_dot(&self) -> Dot {
        Dot::new(self.actor, self.clock.highest(self.actor) + 1)
    }

    fn write(
        &mut self,
        place: usize,
        stamp: Hlc,
        make: impl FnOnce(&Seen<'_>) -> Option<Delta>,
    ) -> Option<(usize, Delta)> {
        let (masks, spared) = (&[&self.mask(|_| true)], &DotSet::default());
        let (row, clock, dot) = (&self.rows[place], &self.clock, self.next_dot());
        let delta = make(&Seen { row, masks, clock, dot, stamp, spared })?;
        self.apply(place, &delta);
        Some((place, delta))
    }

    pub(super) fn run(&mut self, command: Command, stamp: Hlc) -> Option<(usize, Delta)> {
        let (place, operation) = self.operation(command);
        self.write(place, stamp, |seen| match operation {
            Operation::Expire(_) => cells::delta(&operation, seen).unwrap(),
            _ => operation.delta(seen).unwrap(),
        })
    }

    /// Resets the counter before a clear.
    pub(super) fn reset(&mut self, stamp: Hlc) -> Option<(usize, Delta)> {
        let subkey = self.subkey(NUMBER);
        needs_reset(&subkey, &self.rows[NUMBER]).unwrap().then_some(())?;
        self.write(NUMBER, stamp, |seen| reset_cleared(&subkey, seen).unwrap())
    }

    pub(super) fn apply(&mut self, place: usize, delta: &Delta) {
        if self.clock.insert(delta.entry.dot) {
            self.rows[place].apply(POLICY, delta.clone());
            self.rows[place].strip(&self.clock);
        }
    }

    pub(super) fn pull(&mut self, from: &Self) {
        let before = self.clock.clone();
        for (mine, row) in self.rows.iter_mut().zip(&from.rows) {
            if row.is_news_to(&before) {
                mine.join_answer(POLICY, &mut self.clock, row, &row.full_context(&from.clock));
            }
        }
        self.clock.join(&from.clock);
        self.rows.iter_mut().for_each(|row| row.strip(&self.clock));
    }

    /// One collection pass. Every replica rewrites here, as two may while the owners change.
    pub(super) fn collect(&mut self, stamp: Hlc) -> Vec<(usize, Delta)> {
        let known = common(self.reports.iter().map(|(clock, _)| clock.dots()));
        let is_caught_up = self.reports.iter().all(|(clock, _)| clock.is_covered_by(&self.clock))
            || self.broken == Some(Mutation::StableWhenKnown);
        let stable = if is_caught_up { known.clone() } else { DotSet::default() };
        let swept = match self.broken {
            Some(Mutation::DropUnsweptHead) => stable.clone(),
            _ => common(self.reports.iter().map(|(_, swept)| swept)),
        };
        let horizon = Horizon::new(stable, swept);
        let (cleared, mask) = (self.mask(|dot| known.contains(dot)), self.mask(|_| true));
        let mut written = Vec::new();
        for place in [NUMBER, MEMBER] {
            let subkey = self.subkey(place);
            if place == NUMBER {
                let reclaim = horizon.cell(&subkey, &self.rows[place], (&cleared, &mask)).unwrap();
                written.extend(self.reclaim(place, reclaim, stamp));
            }
            self.rows[place].forget(&self.clock, |entry| {
                let is_purged = cleared.hides(entry.dot) && !goes_with_row(&subkey, entry);
                known.contains(entry.dot) && (entry.value.is_none() || is_purged)
            });
        }
        let [head, behind @ ..] = &self.rows;
        if !head.entries().is_empty() && behind.iter().all(|row| row.entries().is_empty()) {
            let reclaim = horizon.head(head).unwrap();
            written.extend(self.reclaim(HEAD, reclaim, stamp));
        }
        self.swept.union_with(horizon.stable());
        written
    }

    fn reclaim(&mut self, place: usize, reclaim: Reclaim, stamp: Hlc) -> Option<(usize, Delta)> {
        match reclaim {
            Reclaim::Drop => _ = self.rows[place].forget(&self.clock, |_| true),
            Reclaim::Rewrite(rewrite) => {
                return self.write(place, stamp, |seen| {
                    Some(rewrite.delta(seen.row, seen.clock, seen.dot, seen.stamp))
                });
            }
            _ => {}
        }
        None
    }

    /// The number, and whether the member is there.
    pub(super) fn shown(&self) -> (Option<i64>, bool) {
        let mask = self.mask(|_| true);
        let element = |place: usize| {
            let (subkey, row) = (self.subkey(place), &self.rows[place]);
            let row = match self.broken {
                Some(Mutation::MaskEntriesOnly) => mask.left_of(row),
                _ => mask.shown(&subkey, row).unwrap(),
            };
            Element::of(&subkey, &row).unwrap()
        };
        let number = element(NUMBER).map(|element| match element {
            Element::Value(text) => String::from_utf8_lossy(&text).parse().unwrap(),
            Element::Scored(_, score) => score.to_string().parse().unwrap(),
            other => panic!("{other:?} is no number"),
        });
        (number, element(MEMBER).is_some())
    }

    /// The entries that verification compares.
    pub(super) fn verified(&self) -> Vec<&Entry> {
        let mask = self.mask(|_| true);
        let live = |place: usize| self.rows[place].live(Millis(1_000));
        let elements = live(NUMBER).chain(live(MEMBER)).filter(|entry| !mask.hides(entry.dot));
        live(HEAD).chain(elements).collect()
    }
}
