//! The verdict on a client history, from a real run, a simulated one or a file.
//!
//! The contracts are the ones that the simulator checks. Each object has a bounded number of calls
//! and is checked separately, so the time is linear in the length of the history.

mod application;
mod contracts;
mod expectations;
mod faults;
mod progress;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub(crate) use self::expectations::percentile;
use crate::history::{Expectation, History, Labels, Object};
use crate::run::{Checked, Outcome, Verdict, Violation};
use crate::scenario::{InvariantName, Scenario};
use crate::sim::Micros;

/// From this many attempts on, a kind of request must have succeeded at least once.
const OFTEN: u64 = 20;

/// The results of all checks of a history.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Judgement {
    /// The first failure; otherwise the first inconclusive result; otherwise a pass.
    pub verdict: Verdict,
    /// The individual results.
    pub checks: Vec<CheckResult>,
}

/// The result of one invariant on one table or the whole run, or of one expectation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CheckResult {
    /// The invariant's name, or the expectation.
    pub name: String,
    /// The table, if the check is about one.
    pub table: Option<String>,
    /// The verdict, with the first violation.
    pub verdict: Verdict,
    /// How much was checked.
    pub checked: Checked,
    /// What was measured or found, in one line.
    pub detail: String,
    /// Longer text for the report files: the output of a step, or the keys of findings.
    pub output: String,
    /// The calls on the object of the first violation, up to the reply that shows it.
    pub proof: Vec<ProofLine>,
}

/// A call on an object that violates a contract.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProofLine {
    /// The call.
    pub call: crate::history::Call,
    /// Whether it is one of the few calls that prove the violation. The others are context.
    pub is_essential: bool,
}

impl CheckResult {
    fn new(name: impl ToString, times: u64, verdict: Verdict) -> Self {
        let detail = match &verdict {
            Verdict::Pass => "",
            Verdict::Fail(violation) => violation.what.lines().next().unwrap_or_default(),
            Verdict::Unknown(why) => why,
        };
        Self {
            name: name.to_string(),
            table: None,
            detail: detail.to_owned(),
            verdict,
            checked: Checked { times, ..Checked::default() },
            output: String::new(),
            proof: Vec::new(),
        }
    }

    /// Whether it passed because it had nothing to check.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.verdict == Verdict::Pass && !self.checked.applies() && self.detail.is_empty()
    }

    /// Whether it checks an expectation of the history that rules out findings.
    #[must_use]
    pub fn is_about_findings(&self, history: &History) -> bool {
        let mut expectations = history.expectations.iter();
        expectations.any(|it| matches!(it, Expectation::Without(_)) && it.to_string() == self.name)
    }

    /// The name, with the table if there is one.
    #[must_use]
    pub fn title(&self) -> String {
        match &self.table {
            Some(table) => format!("{} of table {table}", self.name),
            None => self.name.clone(),
        }
    }
}

impl Judgement {
    /// The results of a simulated run, which include the invariants that look inside the nodes.
    #[must_use]
    pub fn of_simulation(history: &History, scenario: &Scenario, outcome: &Outcome) -> Self {
        let mut checks = contracts::check(history, &Labels::of_history(history, Some(scenario)));
        checks.extend(expectations::check(history));
        for (invariant, checked) in outcome.checked.iter().filter(|(_, it)| it.applies()) {
            if checks.iter().all(|check| check.name != invariant.name()) {
                let verdict = checked.coverage.verdict(*invariant, &history.unjudged);
                let result = CheckResult::new(invariant, 0, verdict);
                checks.push(CheckResult { checked: checked.clone(), ..result });
            }
        }
        let is_listed = checks.iter().any(|check| match (&check.verdict, &outcome.verdict) {
            (Verdict::Fail(a), Verdict::Fail(b)) => (a.invariant, a.at) == (b.invariant, b.at),
            (listed, verdict) => listed == verdict,
        });
        let name = match &outcome.verdict {
            Verdict::Fail(violation) if !is_listed => Some(violation.invariant),
            Verdict::Unknown(_) if !is_listed => Some(InvariantName::Vacuous),
            _ => None,
        };
        if let Some(name) = name {
            checks.retain(|check| check.table.is_some() || check.name != name.name());
            checks.insert(0, CheckResult::new(name, 1, outcome.verdict.clone()));
        }
        Self { verdict: outcome.verdict.clone(), checks }
    }

    /// The first violation of each check that failed.
    pub fn violations(&self) -> impl Iterator<Item = (&CheckResult, &Violation)> {
        self.checks.iter().filter_map(|check| match &check.verdict {
            Verdict::Fail(violation) => Some((check, violation)),
            Verdict::Pass | Verdict::Unknown(_) => None,
        })
    }
}

/// Checks a history against its invariants and expectations. `scenario` adds what a history does
/// not record: the merge functions and their samples.
#[must_use]
pub fn judge(history: &History, scenario: Option<&Scenario>) -> Judgement {
    let mut checks = contracts::check(history, &Labels::of_history(history, scenario));
    let checked_replies = !checks.is_empty();
    checks.splice(..0, application::steps(history));
    if is_wanted(history, InvariantName::Convergence) {
        checks.push(expectations::converged(InvariantName::Convergence, history, None));
    }
    checks.extend(expectations::check(history));
    checks.push(liveness(history));
    checks.extend(faults::check(history));
    if is_wanted(history, InvariantName::Vacuous)
        || history.incomplete.is_some()
        || !checked_replies
    {
        let succeeded = history.traffic().filter(|request| request.failure.is_none()).count();
        let nothing = || "none of the selected invariants applies to these calls".to_owned();
        let why = why_vacuous(history).or_else(|| (!checked_replies).then(nothing));
        let verdict = why.map_or(Verdict::Pass, Verdict::Unknown);
        checks.push(CheckResult::new(InvariantName::Vacuous, succeeded as u64, verdict));
    }
    Judgement { verdict: worst(checks.iter().map(|check| &check.verdict)), checks }
}

/// The verdict on the expectations alone.
pub(crate) fn unmet_expectation(history: &History) -> Verdict {
    worst(expectations::check(history).iter().map(|check| &check.verdict))
}

pub(super) fn worst<'a>(verdicts: impl Iterator<Item = &'a Verdict>) -> Verdict {
    let rank = |verdict: &&Verdict| match verdict {
        Verdict::Fail(_) => 0,
        Verdict::Unknown(_) => 1,
        Verdict::Pass => 2,
    };
    verdicts.min_by_key(rank).cloned().unwrap_or(Verdict::Pass)
}

fn failed(invariant: InvariantName, at: Micros, what: String) -> Verdict {
    Verdict::Fail(Violation { invariant, key: None, at, what })
}

fn is_wanted(history: &History, invariant: InvariantName) -> bool {
    history.invariants.is_empty() || history.invariants.contains(&invariant)
}

fn liveness(history: &History) -> CheckResult {
    let lines: Vec<_> = history.crashes.iter().map(|(_, what)| what.as_str()).collect();
    let verdict = match history.crashes.first() {
        Some((at, _)) => failed(InvariantName::Liveness, *at, lines.join("\n")),
        None => Verdict::Pass,
    };
    CheckResult::new(InvariantName::Liveness, history.nodes.len() as u64, verdict)
}

/// Why the absence of violations proves nothing, if that is so.
fn why_vacuous(history: &History) -> Option<String> {
    if let Some(why) = &history.incomplete {
        return Some(format!("the run is incomplete: {why}"));
    }
    if !history.calls.iter().any(|call| call.result.is_ok() && !call.only_reads()) {
        return Some("the history has no acknowledged write that can be checked".to_owned());
    }
    let mut kinds: BTreeMap<&str, (u64, bool)> = BTreeMap::new();
    for request in history.traffic() {
        let (attempts, succeeded) = kinds.entry(request.kind).or_default();
        *attempts += 1;
        *succeeded |= request.failure.is_none();
    }
    if let Some((kind, (attempts, _))) = kinds.iter().find(|(_, it)| it.0 >= OFTEN && !it.1) {
        return Some(format!("none of {attempts} attempts at {kind} succeeded"));
    }
    let watched =
        history.calls.iter().filter(|it| it.commands.iter().any(|it| it.watched().is_some()));
    if watched.clone().count() as u64 >= OFTEN && watched.clone().all(|it| it.result.is_err()) {
        return Some("no watched transaction committed".to_owned());
    }
    // Whether each object was written, and whether it was read at the end.
    let mut objects: BTreeMap<Object, (bool, bool)> = BTreeMap::new();
    for call in history.calls.iter().filter(|call| call.result.is_ok()) {
        let (written, verified) = objects.entry(call.object).or_default();
        *written |= !call.only_reads();
        *verified |= call.is_final;
    }
    let unverified = objects.values().filter(|(written, verified)| *written && !verified).count();
    (unverified > 0).then(|| format!("{unverified} written objects have no successful final read"))
}
