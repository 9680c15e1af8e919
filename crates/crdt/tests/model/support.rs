//! What all models need: seeded choices, budgets, and histories run and made small.

use std::fmt::{Debug, Display};

use meridian_base::random::{SplitMix64, mix};
use meridian_crdt::{Actor, Row, VnodeClock};
use meridian_types::{Incarnation, NodeId};

/// Histories of one run of the tests, per model.
pub(crate) const HISTORIES: u64 = 20_000;

/// Seeded choices.
pub(crate) struct Choices(SplitMix64);

impl Choices {
    pub(crate) fn new(seed: u64) -> Self {
        // Neighbouring seeds must not give shifted copies of one sequence.
        Self(SplitMix64::new(mix(seed ^ 0x6d65_7269_6469_616e)))
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// A number below `n`.
    pub(crate) fn below(&mut self, n: usize) -> usize {
        self.0.index(n)
    }

    /// A number in `0.0..1.0`.
    pub(crate) fn unit(&mut self) -> f64 {
        (self.next() >> 11) as f64 / (1u64 << 53) as f64
    }

    pub(crate) fn chance(&mut self, probability: f64) -> bool {
        self.unit() < probability
    }

    pub(crate) fn one_of<T: Copy>(&mut self, options: &[T]) -> T {
        options[self.below(options.len())]
    }
}

/// The actor of a replica's life of that number.
pub(crate) fn life(replica: usize, number: u64) -> Actor {
    let node = u32::try_from(replica).expect("few replicas");
    let incarnation = Incarnation(mix(u64::from(node + 1) << 32 | number));
    Actor { node: NodeId(node), incarnation }
}

/// Whether a pull goes on after a step.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    More,
    Ended,
}

/// What the puller of a full pull says of one of its rows before its peer is asked: where the peer has it alike it is
/// not sent.
pub(crate) struct Told {
    row: Row,
    /// The puller's clock of that moment.
    then: VnodeClock,
}

impl Told {
    pub(crate) fn new(row: &Row, clock: &VnodeClock) -> Self {
        Self { row: row.clone(), then: clock.clone() }
    }

    /// Whether the peer has it alike.
    pub(crate) fn is_like(&self, theirs: &Row) -> bool {
        let mut mine = self.row.entries().iter();
        theirs.context().is_empty()
            && self.row.entries() == theirs.entries()
            && mine.all(|entry| self.then.contains(entry.dot))
    }

    /// Whether the pull may go by the row: no write came since that the peer had seen when the pull began.
    pub(crate) fn still_holds(&self, clock: &VnodeClock, began: &VnodeClock) -> bool {
        let came = clock.beyond(&self.then);
        came.closings().next().is_none() && came.difference(began.dots()).len() == came.len()
    }
}

/// `items` in the order that `order` numbers, of all orders of so many items; 0 leaves them.
pub(crate) fn ordered<T>(mut items: Vec<T>, mut order: usize) -> Vec<T> {
    for at in 0..items.len() {
        let left = items.len() - at;
        items.swap(at, at + order % left);
        order /= left;
    }
    items
}

/// The seeds of a run: a quarter of all, unless the environment asks for others.
pub(crate) fn seeds() -> std::ops::Range<u64> {
    let (first, count) = match meridian_sample::seed() {
        Some(sample) => (sample % 4 * (HISTORIES / 4), HISTORIES / 4),
        None => (0, HISTORIES),
    };
    let first = number("MERIDIAN_MODEL_SEED").unwrap_or(first);
    first..first + number("MERIDIAN_MODEL_HISTORIES").unwrap_or(count)
}

/// The rule that the environment asks to leave out, if one of `rules` has that name.
pub(crate) fn broken_rule<R: Copy + Debug>(rules: &[R]) -> Option<R> {
    let name = setting("MERIDIAN_MODEL_BREAK")?;
    rules.iter().copied().find(|rule| format!("{rule:?}") == name)
}

fn number(name: &str) -> Option<u64> {
    setting(name).map(|text| text.parse().unwrap_or_else(|_| panic!("{name} is no number: {text}")))
}

#[expect(clippy::disallowed_methods, reason = "a long run or a replay is asked for from outside")]
fn setting(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// Leaves out all operations that a failure does not need.
pub(crate) fn shrunk<O: Clone>(mut ops: Vec<O>, fails: impl Fn(&[O]) -> bool) -> Vec<O> {
    let mut size = ops.len().div_ceil(2);
    while size > 0 {
        let mut at = 0;
        let mut helped = false;
        while at < ops.len() {
            let mut fewer = ops.clone();
            fewer.drain(at..ops.len().min(at + size));
            if fails(&fewer) {
                ops = fewer;
                helped = true;
            } else {
                at += size;
            }
        }
        if size > 1 || !helped {
            size /= 2;
        }
    }
    ops
}

/// The message of a failed run: what broke, how to replay it, and the smallest history like it.
pub(crate) fn report(
    model: &str,
    seed: u64,
    what: &impl Display,
    smallest: &impl Debug,
    broken: &impl Debug,
) -> String {
    format!(
        "{what}\n\nreplay: MERIDIAN_MODEL_SEED={seed} MERIDIAN_MODEL_HISTORIES=1 \
         cargo test -p meridian-crdt --test model {model}\nrule left out: {broken:?}\n\
         smallest history that fails: {smallest:#?}"
    )
}

/// What happens in a model: drawn from a seed, and any part of it can be left out.
pub(crate) trait RandomHistory: Sized + Debug {
    /// The model's name in the command that replays a failure.
    const MODEL: &str;
    /// A run uses every so many seeds, for models whose histories are costly.
    const SEED_STEP: usize = 1;
    /// The rules that can be left out.
    const RULES: &[Self::Rule];

    type Op: Clone;
    type Rule: Copy + Debug + 'static;
    type Violation: Display;

    fn drawn(seed: u64) -> Self;
    fn ops(&self) -> &[Self::Op];
    fn with(&self, ops: &[Self::Op]) -> Self;
    fn check(&self, broken: Option<Self::Rule>) -> Result<(), Self::Violation>;
}

/// Makes a model's `History` a [`RandomHistory`]: its module has `Op`, `Mutation`, `Violation` and `run`.
macro_rules! random_history {
    ($model:literal $(, $step:literal)?) => {
        impl crate::support::RandomHistory for History {
            const MODEL: &str = $model;
            $(const SEED_STEP: usize = $step;)?
            const RULES: &[Mutation] = Mutation::ALL;

            type Op = Op;
            type Rule = Mutation;
            type Violation = Violation;

            fn drawn(seed: u64) -> Self {
                Self::draw(seed)
            }

            fn ops(&self) -> &[Op] {
                &self.ops
            }

            fn with(&self, ops: &[Op]) -> Self {
                Self { ops: ops.to_vec().into(), ..*self }
            }

            fn check(&self, broken: Option<Mutation>) -> Result<(), Violation> {
                run(self, broken)
            }
        }
    };
}
pub(crate) use random_history;

/// The first failing seed, with what failed.
pub(crate) fn first_failure<H: RandomHistory>(
    mut seeds: impl Iterator<Item = u64>,
    broken: Option<H::Rule>,
) -> Option<(u64, H::Violation)> {
    seeds.find_map(|seed| H::drawn(seed).check(broken).err().map(|what| (seed, what)))
}

/// Runs the histories that the environment asks for, and shows the smallest one that fails.
pub(crate) fn every_history_keeps_its_promises<H: RandomHistory>() {
    let broken = broken_rule(H::RULES);
    if let Some((seed, what)) = first_failure::<H>(seeds().step_by(H::SEED_STEP), broken) {
        let history = H::drawn(seed);
        let fails = |ops: &[H::Op]| history.with(ops).check(broken).is_err();
        let smallest = history.with(&shrunk(history.ops().to_vec(), fails));
        panic!("{}", report(H::MODEL, seed, &what, &smallest, &broken));
    }
}

/// Whether no history of a usual run fails without a rule.
pub(crate) fn holds_without<H: RandomHistory>(rule: H::Rule) -> bool {
    first_failure::<H>(0..HISTORIES, Some(rule)).is_none()
}
