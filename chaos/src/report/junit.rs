//! JUnit XML, with one test suite per run and one test case per check.

use std::io::{self, Write};

use quick_xml::events::{BytesDecl, BytesText, Event};
use quick_xml::writer::{ElementWriter, Writer};

use super::{application_text, printable, seconds};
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

    fn write(&self, is_alone: bool, out: &mut Writer<impl Write>) -> io::Result<()> {
        // CI servers merge test cases that have the same class and name.
        let suite = match self.seed {
            _ if is_alone => self.scenario.clone(),
            Some(seed) => format!("{}.seed-{seed}", self.scenario),
            None => format!("{}.all-seeds", self.scenario),
        };
        let (suite, skipped) = (printable(&suite), self.count(SKIPPED).to_string());
        let element = out.create_element("testsuite").with_attribute(("name", &*suite));
        let element = with_totals(element, &[self]).with_attribute(("skipped", &*skipped));
        element.write_inner_content(|out| {
            if let Some(seed) = self.seed {
                out.create_element("properties").write_inner_content(|out| {
                    let attributes = [("name", "seed"), ("value", &seed.to_string())];
                    out.create_element("property").with_attributes(attributes).write_empty()?;
                    Ok(())
                })?;
            }
            let class = format!("chaos.{suite}");
            for (name, tag, text) in &self.cases {
                out.create_element("testcase")
                    .with_attributes([("classname", &*class), ("name", &printable(name))])
                    .write_inner_content(|out| self.write_result(tag, text, out))?;
            }
            Ok(())
        })?;
        Ok(())
    }

    fn write_result(&self, tag: &str, text: &str, out: &mut Writer<impl Write>) -> io::Result<()> {
        let message = printable(text.lines().next().unwrap_or_default());
        let text = match tag == FAILED && !self.replay.is_empty() {
            true => &format!("{}\n\nreplay: {}", text.trim_end(), self.replay),
            false => text,
        };
        out.create_element(tag)
            .with_attributes((tag != PASSED).then_some(("message", &*message)))
            .write_text_content(BytesText::new(&printable(text)))?;
        Ok(())
    }
}

fn with_totals<'a, W>(element: ElementWriter<'a, W>, suites: &[&Suite]) -> ElementWriter<'a, W> {
    let count = |tag| suites.iter().map(|suite| suite.count(tag)).sum::<usize>();
    let tests: usize = suites.iter().map(|suite| suite.cases.len()).sum();
    let time: f64 = suites.iter().map(|suite| suite.seconds).sum();
    element.with_attributes([
        ("tests", &*tests.to_string()),
        ("failures", &count(FAILED).to_string()),
        ("errors", &count(INCONCLUSIVE).to_string()),
        ("time", &format!("{time:.3}")),
    ])
}

/// Writes the suites as one document, in the order of their seeds.
///
/// # Errors
/// The writer failed.
pub fn write_junit(suites: &[Suite], out: &mut dyn Write) -> io::Result<()> {
    let mut suites = Vec::from_iter(suites);
    suites.sort_by_key(|suite| suite.seed);
    let mut xml = Writer::new_with_indent(&mut *out, b' ', 2);
    xml.write_event(Event::Decl(BytesDecl::new("1.0", Some("UTF-8"), None)))?;
    let root = xml.create_element("testsuites").with_attribute(("name", "meridian chaos"));
    with_totals(root, &suites).write_inner_content(|xml| {
        suites.iter().try_for_each(|suite| suite.write(suites.len() == 1, xml))
    })?;
    writeln!(out)
}
