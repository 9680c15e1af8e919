//! The runs of one command, one for each seed, and their common JUnit file.

use meridian_chaos::report::{Suite, write_junit};
use meridian_chaos::run::Seeds;

use super::check::{ReportArgs, save};
use super::watch::Interruption;
use crate::cli::output::{Failure, Output};

/// The most seeds of a JUnit file. Their results are kept until the last seed has ended.
const MAX_JUNIT_SEEDS: u64 = 10_000;

/// How many failed seeds the verdict names.
const LISTED: usize = 20;

pub(super) struct Series<'a> {
    pub(super) reports: &'a ReportArgs,
    pub(super) output: Output,
    /// The results of the seeds that have ended.
    pub(super) suites: Vec<Suite>,
    scenario: &'a str,
    seeds: Seeds,
}

impl<'a> Series<'a> {
    /// Checks before the first run that the reports can be written.
    pub(super) fn prepare(
        reports: &'a ReportArgs,
        scenario: &'a str,
        seeds: Seeds,
        output: Output,
    ) -> Result<Self, Failure> {
        if reports.junit.is_some() && seeds.count() > MAX_JUNIT_SEEDS {
            return Err(Failure::No(format!("--junit takes at most {MAX_JUNIT_SEEDS} seeds")));
        }
        reports.prepare(seeds)?;
        Ok(Self { reports, output, suites: Vec::new(), scenario, seeds })
    }

    /// Runs one seed after another, and concludes. Every seed must pass. An error that is not a
    /// verdict, such as a cluster that does not start, ends the series.
    pub(super) fn run_each(
        mut self,
        interruption: &Interruption,
        mut run: impl FnMut(u64, &mut Self) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let Seeds { first, last } = self.seeds;
        if first == last {
            let verdict = run(first, &mut self);
            return self.conclude(verdict);
        }
        let (mut failed, mut listed, mut inconclusive, mut next) = (0_u64, Vec::new(), 0_u64, None);
        for seed in first..=last {
            if interruption.came() {
                next = Some(seed);
                break;
            }
            self.output.note(format_args!("seed {seed}"));
            let result = run(seed, &mut self);
            if self.reports.junit.is_none() {
                self.suites.clear();
            }
            match result {
                Ok(()) => {}
                Err(Failure::Partial(why)) => {
                    self.output.note(format_args!("seed {seed}: {why}"));
                    failed += 1;
                    listed.extend((listed.len() < LISTED).then(|| format!("--seed {seed}")));
                }
                Err(Failure::Undecided(why)) => {
                    self.output.note(format_args!("seed {seed}: {why}"));
                    inconclusive += 1;
                }
                Err(failure) => return self.conclude(Err(failure)),
            }
        }
        let (all, listed) = (self.seeds.count(), listed.join(", "));
        self.conclude(match (failed, inconclusive, next) {
            (1.., ..) => Err(Failure::Partial(format!("{failed} of {all} seeds failed: {listed}"))),
            (.., Some(next)) => Err(Failure::Undecided(format!(
                "interrupted; run the remaining seeds with --seeds {next}..{last}"
            ))),
            (_, 1.., _) => {
                Err(Failure::Undecided(format!("{inconclusive} of {all} seeds were inconclusive")))
            }
            _ => Ok(()),
        })
    }

    /// Writes the JUnit file, which agrees with the command's `verdict`, and returns that.
    pub(super) fn conclude(mut self, verdict: Result<(), Failure>) -> Result<(), Failure> {
        // A closed pipe hides the verdict, so the seeds speak for themselves.
        if self.seeds.count() > 1 && !matches!(verdict, Err(Failure::Quiet)) {
            if verdict.is_ok() {
                self.suites.iter_mut().for_each(Suite::tolerate_inconclusive);
            }
            let problem = verdict.as_ref().err().map(ToString::to_string);
            let is_inconclusive = !matches!(verdict, Err(Failure::Partial(_)));
            let all = Suite::of_seeds(self.scenario, problem, is_inconclusive);
            self.suites.push(all.with_replay_of(&self.suites));
        }
        let path = self.reports.junit.as_deref().filter(|_| !self.suites.is_empty());
        save(path, |out| write_junit(&self.suites, out), self.output)?;
        verdict
    }
}
