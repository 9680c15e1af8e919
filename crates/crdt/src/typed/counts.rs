//! The increments of a number.
//!
//! Each actor adds to its own [`Run`], so the longest copy of a run is the true one, and an
//! increment that arrives twice counts once. A reset records how far it saw each run. A clear of the
//! whole key records only dots, so a run also lists its recent increments by dot.

use meridian_types::NodeId;
use meridian_types::varint::{DecodeError, Reader, put_u64};

use super::decimal::Decimal;
use crate::{Actor, Dot};

/// The most steps that a run keeps apart.
const MAX_STEPS: usize = 16;
/// How many of the newest steps are never merged.
const EXACT_STEPS: usize = 8;
/// The lane of an increment that is replayed after its incarnation was retired. It is never folded,
/// because a folded sum does not include it.
const LATE_LANE: u64 = u64::MAX;
const WHAT: &str = "increments of a cell";

/// An amount, and the dot counter of the last increment in it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Step {
    counter: u64,
    amount: Decimal,
}

/// The increments of one actor.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Run {
    /// The first increment. An actor opens another run if the row lost this one to collection.
    opened: Dot,
    /// Separates increments of one actor that may not see each other.
    lane: u64,
    /// The sum of the increments that a reset observed.
    reset: Step,
    // INVARIANT: counters rise, starting above that of `reset`.
    steps: Vec<Step>,
}

impl Run {
    fn last(&self) -> Dot {
        Dot::new(self.opened.actor, self.steps.last().unwrap_or(&self.reset).counter)
    }

    fn sum(&self) -> Decimal {
        Decimal::sum(self.steps.iter().map(|step| &step.amount))
    }

    /// The actor, if the run may be folded with that actor's others.
    fn foldable_actor(&self) -> Option<Actor> {
        (self.lane != LATE_LANE).then_some(self.opened.actor)
    }

    /// Resets the first `count` steps.
    fn reset_steps(&mut self, count: usize) {
        for Step { counter, amount } in self.steps.drain(..count) {
            self.reset = Step { counter, amount: self.reset.amount.plus(&amount) };
        }
    }

    fn join(&mut self, mut other: Self) {
        if other.last() > self.last() {
            std::mem::swap(self, &mut other);
        }
        if other.reset.counter <= self.reset.counter {
            return;
        }
        self.reset_steps(self.steps.partition_point(|step| step.counter <= other.reset.counter));
        // The reset may have seen a part of a merged step.
        if let Some(step) = self.steps.first_mut() {
            step.amount = step.amount.minus(&other.reset.amount.minus(&self.reset.amount));
        }
        self.reset = other.reset;
    }

    /// Merges the two neighbouring steps whose span is smallest in relation to their age.
    fn thin_out(&mut self) {
        if self.steps.len() <= MAX_STEPS {
            return;
        }
        let last = self.last().counter;
        let mut start = self.reset.counter.max(self.opened.counter - 1);
        let costs =
            self.steps[..=MAX_STEPS - EXACT_STEPS].windows(2).enumerate().map(|(at, two)| {
                let from = std::mem::replace(&mut start, two[0].counter);
                ((u128::from(two[1].counter - from) << 32) / u128::from(last - from), at)
            });
        let at = costs.min().map_or(0, |(_, at)| at);
        let merged = self.steps.remove(at);
        self.steps[at].amount = self.steps[at].amount.plus(&merged.amount);
    }

    fn encode(&self, out: &mut Vec<u8>) {
        self.opened.encode(out);
        put_u64(out, self.lane);
        put_u64(out, self.reset.counter);
        self.reset.amount.encode(out);
        put_u64(out, self.steps.len() as u64);
        let mut before = self.reset.counter;
        for step in &self.steps {
            put_u64(out, step.counter - std::mem::replace(&mut before, step.counter));
            step.amount.encode(out);
        }
    }

    /// Also returns the number of steps. They are checked even if the run does not `keep` them.
    #[inline]
    fn decode(reader: &mut Reader<'_>, keep: bool) -> Result<(Self, usize), DecodeError> {
        let (opened, lane) = (Dot::decode(reader)?, reader.u64(WHAT)?);
        let reset = Step { counter: reader.u64(WHAT)?, amount: Decimal::decode(reader)? };
        let count = reader.count(2, WHAT)?;
        // One more for the increment that usually follows.
        let mut steps = Vec::with_capacity(if keep { count + 1 } else { 0 });
        let mut counter = reset.counter;
        for _ in 0..count {
            let gap = reader.u64(WHAT)?;
            let next = counter.checked_add(gap).filter(|it| gap > 0 && *it >= opened.counter);
            counter = next.ok_or_else(|| reader.invalid(WHAT))?;
            let amount = Decimal::decode(reader)?;
            if keep {
                steps.push(Step { counter, amount });
            }
        }
        if count > MAX_STEPS || counter < opened.counter {
            return Err(reader.invalid(WHAT));
        }
        Ok((Self { opened, lane, reset, steps }, count))
    }
}

/// What is left of the runs of a node's retired incarnations.
///
/// Every write that the folding replica lacked had seen all of these runs. A concurrent reset
/// therefore removes the whole sum, and one dot is enough to recognise such a reset.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Folded {
    /// The last incarnation that is folded.
    through: Actor,
    /// The highest dot in the sum, and the sum; `None` after a reset.
    live: Option<(Dot, Decimal)>,
}

impl Folded {
    fn covers(&self, actor: Actor) -> bool {
        actor.node == self.through.node && actor <= self.through
    }

    fn join(&mut self, mut other: Self) {
        if other.through > self.through {
            std::mem::swap(self, &mut other);
        }
        self.live.take_if(|(dot, _)| other.live.is_none() && other.covers(dot.actor));
    }
}

/// All increments of a number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    // INVARIANT: sorted by opening dot; only late ones are covered by `folded`.
    runs: Vec<Run>,
    // INVARIANT: sorted, one per node.
    folded: Vec<Folded>,
}

impl Counts {
    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty() && self.folded.is_empty()
    }

    /// The last dot of each run or folded sum that has not been reset.
    pub(super) fn live_dots(&self) -> impl Iterator<Item = Dot> {
        let folded = self.folded.iter().filter_map(|it| Some(it.live.as_ref()?.0));
        self.runs.iter().filter(|run| !run.steps.is_empty()).map(Run::last).chain(folded)
    }

    /// The sum of the increments that have not been reset; `None` if there are none.
    pub(super) fn sum(&self) -> Option<Decimal> {
        let runs = self.runs.iter().filter(|run| !run.steps.is_empty()).map(Run::sum);
        let folded = self.folded.iter().filter_map(|it| Some(it.live.as_ref()?.1.clone()));
        runs.chain(folded).reduce(|sum, part| sum.plus(&part))
    }

    /// The actors that have a run which may be folded.
    pub(super) fn actors(&self) -> impl Iterator<Item = Actor> {
        self.runs.iter().filter_map(Run::foldable_actor)
    }

    /// Whether a step may stand for several increments.
    pub(super) fn may_be_thinned(&self) -> bool {
        self.runs.iter().any(|run| run.steps.len() > EXACT_STEPS)
    }

    /// The total of the run that ends with `dot`, up to the step that the next increments may merge,
    /// as a run of one step. Also returns the run's first dot and the counter of the following step.
    pub(super) fn into_checkpoint(self, dot: Dot) -> Option<(Dot, u64, Self)> {
        let mut run = self.runs.into_iter().find(|run| run.last() == dot)?;
        let exact = run.steps.len().checked_sub(EXACT_STEPS).filter(|at| *at > 0)?;
        let next = run.steps[exact].counter;
        run.steps.truncate(exact);
        let total = Step { counter: run.last().counter, amount: run.reset.amount.plus(&run.sum()) };
        let run = Run { reset: Step::default(), steps: vec![total], ..run };
        Some((run.opened, next, Self { runs: vec![run], folded: Vec::new() }))
    }

    /// Moves the increment of a void write into a run of its own; `None` if there is none. The
    /// actor's other increments may be void too. They are dropped, and the result says if there were any.
    pub(super) fn detach(&mut self, void: Dot) -> Option<bool> {
        let step = self.runs.iter_mut().find(|run| run.last() == void)?.steps.pop()?;
        let mut had_others = false;
        for run in self.runs.iter_mut().filter(|run| run.foldable_actor() == Some(void.actor)) {
            had_others |= !std::mem::take(&mut run.steps).is_empty();
        }
        self.runs.retain(|run| run.last() >= run.opened);
        self.add(step.amount, void, LATE_LANE);
        Some(had_others)
    }

    pub(super) fn has_folded(&self, node: NodeId) -> bool {
        self.folded.iter().any(|folded| folded.through.node == node)
    }

    pub(super) fn is_folded(&self, actor: Actor) -> bool {
        self.folded.iter().any(|folded| folded.covers(actor))
    }

    /// Adds an increment to the run of the actor of `dot`.
    pub(super) fn add(&mut self, amount: Decimal, dot: Dot, lane: u64) {
        let is_own = |run: &Run| run.opened.actor == dot.actor && run.lane == lane;
        let at = self.runs.iter().rposition(is_own).unwrap_or_else(|| {
            let at = self.runs.partition_point(|run| run.opened < dot);
            let run = Run { opened: dot, lane, reset: Step::default(), steps: Vec::new() };
            self.runs.insert(at, run);
            at
        });
        let run = &mut self.runs[at];
        if let Some(step) = run.steps.last_mut().filter(|step| step.counter == dot.counter) {
            step.amount = step.amount.plus(&amount);
            return;
        }
        let counter = dot.counter.max(run.last().counter.saturating_add(1));
        run.steps.push(Step { counter, amount });
        run.thin_out();
    }

    /// Takes back the increments of a write that no other replica has seen.
    pub(super) fn retract(&mut self, dot: Dot) {
        self.runs.retain(|run| run.opened != dot);
        for run in self.runs.iter_mut().filter(|run| run.last() == dot) {
            run.steps.pop();
        }
    }

    /// Resets the increments whose dots were observed, and the earlier ones of the same runs.
    pub(super) fn reset(&mut self, was_observed: impl Fn(Dot) -> bool) {
        for run in &mut self.runs {
            let observed = |step: &Step| was_observed(Dot::new(run.opened.actor, step.counter));
            let count = run.steps.iter().rposition(observed).map_or(0, |at| at + 1);
            run.reset_steps(count);
        }
        self.reset_folded(was_observed);
    }

    /// As [`Self::reset`], and then drops the increments that were not observed.
    pub(super) fn keep_observed(&mut self, was_observed: impl Fn(Dot) -> bool) {
        self.reset(was_observed);
        self.runs.iter_mut().for_each(|run| run.steps.clear());
        self.runs.retain(|run| run.last() >= run.opened);
    }

    /// The runs that have increments and that `is_wanted` selects by their actor.
    pub(super) fn into_runs(mut self, is_wanted: impl Fn(Actor) -> bool) -> Self {
        self.runs.retain(|run| !run.steps.is_empty() && is_wanted(run.opened.actor));
        Self { runs: self.runs, folded: Vec::new() }
    }

    /// Resets the folded sums whose highest dots were observed.
    pub(super) fn reset_folded(&mut self, was_observed: impl Fn(Dot) -> bool) {
        for folded in &mut self.folded {
            folded.live.take_if(|(dot, _)| was_observed(*dot));
        }
    }

    pub(super) fn join(&mut self, other: Self) {
        for run in other.runs {
            match self.runs.binary_search_by_key(&run.opened, |it| it.opened) {
                Ok(at) => self.runs[at].join(run),
                Err(at) => self.runs.insert(at, run),
            }
        }
        for folded in other.folded {
            match self.folded.binary_search_by_key(&folded.through.node, |it| it.through.node) {
                Ok(at) => self.folded[at].join(folded),
                Err(at) => self.folded.insert(at, folded),
            }
        }
        let mut runs = std::mem::take(&mut self.runs);
        self.reset_folded(|dot| runs.iter().any(|run| run.steps.is_empty() && run.last() == dot));
        runs.retain(|run| !run.foldable_actor().is_some_and(|actor| self.is_folded(actor)));
        self.runs = runs;
    }

    /// Folds the runs of a node's incarnations up to `through`, together with `others`: amounts of
    /// the same incarnations that are stored elsewhere.
    pub(super) fn fold(&mut self, through: Actor, others: Vec<(Dot, Decimal)>) {
        let mut folded = Folded { through, live: None };
        let mut parts = others;
        let is_covered = |run: &mut Run| run.foldable_actor().is_some_and(|it| folded.covers(it));
        let runs = self.runs.extract_if(.., is_covered);
        parts.extend(runs.filter(|run| !run.steps.is_empty()).map(|run| (run.last(), run.sum())));
        let before = self.folded.extract_if(.., |it| it.through.node == through.node).next();
        if let Some(before) = before {
            folded.through = folded.through.max(before.through);
            parts.extend(before.live);
        }
        folded.live = parts.into_iter().reduce(|a, b| (a.0.max(b.0), a.1.plus(&b.1)));
        self.folded.insert(self.folded.partition_point(|it| it.through < through), folded);
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_u64(out, self.runs.len() as u64);
        self.runs.iter().for_each(|run| run.encode(out));
        put_u64(out, self.folded.len() as u64);
        for folded in &self.folded {
            folded.through.encode(out);
            out.push(u8::from(folded.live.is_some()));
            if let Some((dot, sum)) = &folded.live {
                dot.encode(out);
                sum.encode(out);
            }
        }
    }

    /// Whether encoded counts have a live increment, at most one run of each node, and no folded sum.
    pub(super) fn are_tidy(reader: &mut Reader<'_>) -> Result<bool, DecodeError> {
        let (mut is_live, mut last) = (false, None);
        for _ in 0..reader.count(Actor::MIN_BYTES, WHAT)? {
            let (run, steps) = Run::decode(reader, false)?;
            let node = Some(run.opened.actor.node);
            if node <= last {
                return Ok(false);
            }
            (is_live, last) = (is_live || steps > 0, node);
        }
        Ok(is_live && reader.u64(WHAT)? == 0)
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut counts = Self::default();
        let runs = reader.count(Actor::MIN_BYTES, WHAT)?;
        counts.runs = Vec::with_capacity(runs);
        for _ in 0..runs {
            counts.runs.push(Run::decode(reader, true)?.0);
        }
        for _ in 0..reader.count(Actor::MIN_BYTES, WHAT)? {
            let through = Actor::decode(reader)?;
            let live = match reader.u8(WHAT)? {
                0 => None,
                1 => Some((Dot::decode(reader)?, Decimal::decode(reader)?)),
                _ => return Err(reader.invalid(WHAT)),
            };
            counts.folded.push(Folded { through, live });
        }
        let is_own = |it: &Folded| it.live.as_ref().is_none_or(|(dot, _)| it.covers(dot.actor));
        let is_sound = counts.runs.is_sorted_by(|a, b| a.opened < b.opened)
            && counts.folded.is_sorted_by(|a, b| a.through.node < b.through.node)
            && counts.folded.iter().all(is_own)
            && !counts.actors().any(|actor| counts.is_folded(actor));
        if is_sound { Ok(counts) } else { Err(reader.invalid(WHAT)) }
    }
}

#[cfg(test)]
mod tests {
    use meridian_types::Incarnation;

    use super::*;

    #[test]
    fn counts_are_tidy_only_if_they_show_a_number_and_cannot_be_folded() {
        let actor = |node, life| Actor { node: NodeId(node), incarnation: Incarnation(life) };
        let counted_by = |actors: &[Actor]| {
            let mut counts = Counts::default();
            actors.iter().for_each(|it| counts.add(1.into(), Dot::new(*it, 1), 0));
            counts
        };
        let are_tidy = |counts: &Counts| {
            let mut bytes = Vec::new();
            counts.encode(&mut bytes);
            Counts::are_tidy(&mut Reader::new(&bytes)).unwrap()
        };
        let mut counts = counted_by(&[actor(0, 1), actor(1, 1)]);
        counts.reset(|dot| dot.actor == actor(1, 1));
        assert!(are_tidy(&counts));
        counts.reset(|_| true);
        assert!(!are_tidy(&counts), "it is deleted");
        let mut counts = counted_by(&[actor(1, 1), actor(1, 2)]);
        assert!(!are_tidy(&counts), "a node has two runs");
        counts.fold(actor(1, 1), Vec::new());
        assert!(!are_tidy(&counts), "the second run may join the folded sum");
    }

    #[test]
    fn a_void_increment_counts_once_after_its_incarnation_was_folded() {
        let actor = Actor { node: NodeId(1), incarnation: Incarnation(1) };
        let mut stored = Counts::default();
        stored.add(Decimal::from(100_i128), Dot::new(actor, 1), 1);
        // Two logged parts that no replica stored. The second repeats the first.
        let mut first = stored.clone();
        first.add(Decimal::from(20_i128), Dot::new(actor, 2), 1);
        let mut second = first.clone();
        second.add(Decimal::from(3_i128), Dot::new(actor, 3), 1);
        stored.fold(actor, Vec::new());

        let mut unchanged = stored.clone();
        unchanged.join(second.clone());
        assert_eq!(unchanged.sum(), Some(Decimal::from(100_i128)), "the fold hides the run");

        assert_eq!(first.detach(Dot::new(actor, 2)), Some(true));
        assert_eq!(second.detach(Dot::new(actor, 3)), Some(true));
        [&second, &first, &second].into_iter().for_each(|replay| stored.join(replay.clone()));
        stored.fold(actor, Vec::new());
        assert_eq!(stored.sum(), Some(Decimal::from(123_i128)));
        let mut bytes = Vec::new();
        stored.encode(&mut bytes);
        assert_eq!(Counts::decode(&mut Reader::new(&bytes)), Ok(stored));
    }
}
