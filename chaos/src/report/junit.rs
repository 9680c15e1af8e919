//! JUnit XML, with one test case per check.

use std::io::{self, Write};

use super::{Escaped, seconds};
use crate::check::Judgement;
use crate::history::History;
use crate::run::Verdict;
use crate::scenario::InvariantName;

/// Writes one test suite. An inconclusive check is an error, so that CI does not show it as passed.
///
/// A violation of the `expected` invariant passes, and the lack of one fails.
///
/// # Errors
/// The writer failed.
pub fn write_junit(
    history: &History,
    judgement: &Judgement,
    expected: Option<InvariantName>,
    out: &mut dyn Write,
) -> io::Result<()> {
    let mut cases = Vec::new();
    for check in &judgement.checks {
        let (tag, text) = match &check.verdict {
            Verdict::Pass => ("system-out", &check.detail),
            Verdict::Fail(it) if Some(it.invariant) == expected => ("system-out", &it.what),
            Verdict::Fail(violation) => ("failure", &violation.what),
            Verdict::Unknown(why) => ("error", why),
        };
        cases.push((check.title(), tag, text.clone()));
    }
    if let Some(expected) =
        expected.filter(|it| !judgement.violations().any(|v| v.1.invariant == *it))
    {
        let text = format!("the scenario expects a violation of `{expected}`, but there was none");
        cases.push(("expected violation".to_owned(), "failure", text));
    }
    let count = |wanted| cases.iter().filter(|(_, tag, _)| *tag == wanted).count();
    let (tests, failures, errors) = (cases.len(), count("failure"), count("error"));
    let time = seconds(history.converged.unwrap_or(history.healed));
    let totals =
        format!(r#"tests="{tests}" failures="{failures}" errors="{errors}" time="{time:.3}""#);
    let suite = Escaped(&history.scenario);
    writeln!(out, r#"<?xml version="1.0" encoding="UTF-8"?>"#)?;
    writeln!(out, r#"<testsuites name="meridian chaos" {totals}>"#)?;
    writeln!(out, r#"  <testsuite name="{suite}" {totals} skipped="0">"#)?;
    writeln!(
        out,
        r#"    <properties><property name="seed" value="{}"/></properties>"#,
        history.seed
    )?;
    for (name, tag, text) in &cases {
        write!(out, r#"    <testcase classname="chaos.{suite}" name="{}"><{tag}"#, Escaped(name))?;
        if *tag != "system-out" {
            write!(out, r#" message="{}""#, Escaped(text.lines().next().unwrap_or_default()))?;
        }
        writeln!(out, ">{}</{tag}></testcase>", Escaped(text))?;
    }
    writeln!(out, "  </testsuite>\n</testsuites>")
}
