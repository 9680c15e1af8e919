//! What must hold in a simulated world: one file per invariant, each with the property, its source,
//! and what it excuses.
//!
//! An invariant watches a run and judges at its end, when everything is known that anybody saw.
//! Excuses are where such checks rot, so each is counted ([`Report::excused`]).
//!
//! Knows: histories, and what `docs/consistency.md` and `docs/internals/causality.md` promise.
//! Must not know: how the world runs, or how replicas decide.

mod acknowledged;
mod answers;
mod availability;
mod batches;
mod commands;
mod completeness;
mod convergence;
mod counters;
mod counts;
mod coverage;
mod deletes;
mod elements;
mod ends;
mod explain;
mod hints;
mod history;
mod judge;
mod liveness;
mod lives;
mod members;
mod merges;
mod numbers;
mod reads;
mod registers;
mod regular;
mod sessions;
mod siblings;
#[cfg(test)]
mod tests;
mod vacuous;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use crate::history::{Final, Key, Observation, Oracle, Setting, WriteName};
use crate::run::Checked;
use crate::sim::Micros;

pub use acknowledged::Acknowledged;
pub use answers::Answers;
pub use availability::Availability;
pub use batches::Batches;
use commands::Commands;
pub use commands::{Contract, TableFacts};
use completeness::Completeness;
pub use convergence::Convergence;
pub use counters::Counters;
pub use counts::Counts;
pub use coverage::Coverage;
use coverage::Treatment;
pub use deletes::Deletes;
pub use ends::Ends;
pub use hints::Hints;
pub use history::{CheckResult, Judgement, ProofLine, judge};
pub(crate) use history::{percentile, unmet_expectation};
pub use judge::Invariants;
pub use liveness::Liveness;
pub use lives::Lives;
pub use members::Members;
pub use merges::Merges;
pub use numbers::Numbers;
pub use registers::Registers;
pub use regular::{Monotonic, Regular, Scope};
pub use sessions::Sessions;
pub use siblings::Siblings;
pub use vacuous::Vacuous;

/// Something that must hold in every run.
pub trait Invariant: fmt::Debug {
    /// Its name in scenarios.
    fn name(&self) -> &'static str;

    /// Takes note of something that happened. Most judge by what the oracle knows.
    fn observe(&mut self, _: &Observation) {}

    /// Judges, when everything is known.
    ///
    /// # Errors
    /// It did not hold.
    fn finish(&mut self, oracle: &Oracle, end: &Final) -> Result<Report, Violation>;
}

/// What an invariant that held has looked at.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// How many things were checked.
    pub checked: u64,
    /// How many of them were excused, by excuse.
    pub excused: BTreeMap<&'static str, u64>,
    /// The operations that were and were not judged.
    pub coverage: Coverage,
}

impl From<Report> for Checked {
    fn from(Report { checked, excused, coverage }: Report) -> Self {
        Self { times: checked, excuses: excused, coverage }
    }
}

impl Report {
    fn excuse(&mut self, why: &'static str) {
        *self.excused.entry(why).or_default() += 1;
    }
}

/// An invariant that did not hold.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{invariant}: {property}: {what}{}{}", at_key(key), named(writes))]
pub struct Violation {
    /// Which.
    pub invariant: &'static str,
    /// Which of its clauses.
    pub property: &'static str,
    /// Of which key.
    pub key: Option<Key>,
    /// The writes concerned.
    pub writes: Vec<WriteName>,
    /// When it showed.
    pub at: Micros,
    /// What happened.
    pub what: String,
}

fn at_key(key: &Option<Key>) -> String {
    key.map(|key| format!("; {key}")).unwrap_or_default()
}

fn named(writes: &[WriteName]) -> String {
    writes.iter().map(|write| format!("; {write}")).collect()
}

/// Several invariants over one run.
#[derive(Debug)]
pub struct Checks {
    oracle: Oracle,
    invariants: Vec<Box<dyn Invariant>>,
}

impl Checks {
    /// The invariants that need no fault schedule, if `wanted` is true of their name.
    #[must_use]
    pub fn new(setting: Arc<Setting>, wanted: impl Fn(&str) -> bool) -> Self {
        let mut all: Vec<Box<dyn Invariant>> = vec![
            Box::new(Acknowledged),
            Box::new(Convergence::default()),
            Box::new(Siblings),
            Box::new(Deletes::default()),
            Box::new(Answers::default()),
            Box::new(Batches),
            Box::new(Liveness::default()),
            Box::new(Regular::new(Scope::Everywhere)),
            Box::new(Monotonic::new(Scope::Everywhere)),
            Box::new(Regular::new(Scope::Datacenter)),
            Box::new(Monotonic::new(Scope::Datacenter)),
            Box::new(Completeness::default()),
            Box::new(Hints::default()),
            Box::new(Counters::default()),
            Box::new(Sessions::default()),
            Box::new(Lives::default()),
            Box::new(Numbers::default()),
            Box::new(Members),
            Box::new(Counts),
            Box::new(Merges::default()),
            Box::new(Ends),
            Box::new(Registers::default()),
        ];
        for contract in Contract::ALL {
            for table in setting.tables.keys() {
                all.push(Box::new(Commands::new(contract, *table)));
            }
        }
        let invariants = all.into_iter().filter(|one| wanted(one.name())).collect();
        Self { oracle: Oracle::new(setting), invariants }
    }

    /// Takes note of something that happened.
    pub fn observe(&mut self, observation: &Observation) {
        self.oracle.observe(observation);
        for invariant in &mut self.invariants {
            invariant.observe(observation);
        }
    }

    /// Judges: each invariant's report, or how it did not hold.
    pub fn finish(&mut self, end: &Final) -> Vec<(&'static str, Result<Report, Violation>)> {
        self.oracle.end(end);
        let oracle = &self.oracle;
        self.invariants.iter_mut().map(|one| (one.name(), one.finish(oracle, end))).collect()
    }
}
