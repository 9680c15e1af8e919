//! JUnit XML, with one test suite per run and one test case per check.

use std::io::{self, Write};

use super::{Escaped, application_text, seconds};
use crate::check::Judgement;
use crate::history::History;
use crate::run::Verdict;
use crate::scenario::InvariantName;

const PASSED: &str = "system-out";
const FAILED: &str = "failure";
const INCONCLUSIVE: &str = "error";
const SKIPPED: &str = "skipped";

/// The results of one run, or the verdict over several.
#[derive(Clone, Debug)]
pub struct Suite {
    scenario: String,
    seed: Option<u64>,
    seconds: f64,
    /// The command that repeats the run, if it is known.
    replay: String,
    /// The name, the XML tag and the text of each test case.
    cases: Vec<(String, &'static str, String)>,
}

impl Suite {
    /// One run. An inconclusive check is an error, so that CI does not show it as passed.
    ///
    /// A violation of the `expected` invariant passes, and the lack of one fails.
    #[must_use]
    pub fn of_run(
        history: &History,
        judgement: &Judgement,
        expected: Option<InvariantName>,
    ) -> Self {
        let mut cases = Vec::new();
        for check in &judgement.checks {
            let (tag, text) = match &check.verdict {
                Verdict::Pass => (PASSED, &check.detail),
                Verdict::Fail(it) if Some(it.invariant) == expected => (PASSED, &it.what),
                Verdict::Fail(violation) => (FAILED, &violation.what),
                Verdict::Unknown(why) => (INCONCLUSIVE, why),
            };
            // The violation of a step quotes the end of its output, which follows in full.
            let mut lines = text.lines();
            let first = lines.next().unwrap_or_default();
            let text = if lines.all(|it| check.output.contains(it.trim())) { first } else { text };
            let parts = [text, &check.output].into_iter().filter(|it| !it.is_empty());
            cases.push((check.title(), tag, Vec::from_iter(parts).join("\n\n")));
        }
        let findings = application_text(history).join("\n");
        cases.extend((!findings.is_empty()).then(|| ("findings".to_owned(), PASSED, findings)));
        if let Some(expected) =
            expected.filter(|it| !judgement.violations().any(|v| v.1.invariant == *it))
        {
            let text =
                format!("the scenario expects a violation of `{expected}`, but there was none");
            cases.push(("expected violation".to_owned(), FAILED, text));
        }
        let seconds = seconds(history.converged.unwrap_or(history.healed));
        let (scenario, replay) = (history.scenario.clone(), history.source.clone());
        Self { scenario, seed: Some(history.seed), seconds, replay, cases }
    }

    /// The verdict over several seeds, with the reason if they did not pass.
    #[must_use]
    pub fn of_seeds(scenario: &str, problem: Option<String>, is_inconclusive: bool) -> Self {
        let tag = match problem {
            None => PASSED,
            Some(_) if is_inconclusive => INCONCLUSIVE,
            Some(_) => FAILED,
        };
        let cases = vec![("verdict".to_owned(), tag, problem.unwrap_or_default())];
        Self {
            scenario: scenario.to_owned(),
            seed: None,
            seconds: 0.0,
            replay: String::new(),
            cases,
        }
    }

    /// Gives the verdict over several seeds the command that repeats the first one that failed.
    #[must_use]
    pub fn with_replay_of(self, seeds: &[Self]) -> Self {
        let first = seeds.iter().min_by_key(|it| (it.count(FAILED) == 0, it.seed));
        Self { replay: first.map(|it| it.replay.clone()).unwrap_or_default(), ..self }
    }

    /// Marks inconclusive checks as skipped, for a seed of a series that passed in spite of them.
    pub fn tolerate_inconclusive(&mut self) {
        for (_, tag, _) in self.cases.iter_mut().filter(|it| it.1 == INCONCLUSIVE) {
            *tag = SKIPPED;
        }
    }

    fn count(&self, tag: &str) -> usize {
        self.cases.iter().filter(|it| it.1 == tag).count()
    }

    fn write(&self, is_alone: bool, out: &mut dyn Write) -> io::Result<()> {
        // CI servers merge test cases that have the same class and name.
        let suite = match self.seed {
            _ if is_alone => self.scenario.clone(),
            Some(seed) => format!("{}.seed-{seed}", self.scenario),
            None => format!("{}.all-seeds", self.scenario),
        };
        let (suite, totals, skipped) = (Escaped(&suite), totals(&[self]), self.count(SKIPPED));
        writeln!(out, r#"  <testsuite name="{suite}" {totals} skipped="{skipped}">"#)?;
        if let Some(seed) = self.seed {
            writeln!(
                out,
                r#"    <properties><property name="seed" value="{seed}"/></properties>"#
            )?;
        }
        for (name, tag, text) in &self.cases {
            let name = Escaped(name);
            write!(out, r#"    <testcase classname="chaos.{suite}" name="{name}"><{tag}"#)?;
            if *tag != PASSED {
                write!(out, r#" message="{}""#, Escaped(text.lines().next().unwrap_or_default()))?;
            }
            let text = match *tag == FAILED && !self.replay.is_empty() {
                true => &format!("{}\n\nreplay: {}", text.trim_end(), self.replay),
                false => text,
            };
            writeln!(out, ">{}</{tag}></testcase>", Escaped(text))?;
        }
        writeln!(out, "  </testsuite>")
    }
}

fn totals(suites: &[&Suite]) -> String {
    let count = |tag| suites.iter().map(|suite| suite.count(tag)).sum::<usize>();
    let tests: usize = suites.iter().map(|suite| suite.cases.len()).sum();
    let time: f64 = suites.iter().map(|suite| suite.seconds).sum();
    let (failures, errors) = (count(FAILED), count(INCONCLUSIVE));
    format!(r#"tests="{tests}" failures="{failures}" errors="{errors}" time="{time:.3}""#)
}

/// Writes the suites as one document, in the order of their seeds.
///
/// # Errors
/// The writer failed.
pub fn write_junit(suites: &[Suite], out: &mut dyn Write) -> io::Result<()> {
    let mut suites = Vec::from_iter(suites);
    suites.sort_by_key(|suite| suite.seed);
    writeln!(out, r#"<?xml version="1.0" encoding="UTF-8"?>"#)?;
    writeln!(out, r#"<testsuites name="meridian chaos" {}>"#, totals(&suites))?;
    for suite in &suites {
        suite.write(suites.len() == 1, out)?;
    }
    writeln!(out, "</testsuites>")
}
