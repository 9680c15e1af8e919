//! What is said of many seeds when they are over.

use std::collections::BTreeMap;

use meridian_chaos::run::{Case, Checked, Seeds};
use meridian_chaos::scenario::Scenario;
use meridian_chaos::shrink::Shrunk;
use serde_json::{Value, json};

use super::check::coverage_json;
use super::tally::Tally;
use crate::cli::output::{Failure, Output, table};

/// How many failing or undecided seeds are listed one by one.
const LISTED: usize = 20;

/// Says what came of all seeds; the verdict over them.
pub(super) fn report(
    scenario: &Scenario,
    seeds: Seeds,
    tally: &Tally,
    smallest: Option<&Shrunk>,
    verbose: bool,
    output: Output,
) -> Result<(), Failure> {
    if output.json {
        output.line(as_json(scenario, tally, smallest))?;
    } else {
        as_text(scenario, tally, smallest, verbose, output)?;
    }
    if verbose && seeds.count() == 1 && !output.json {
        output.line(format_args!("trace {:016x}", tally.trace_hash))?;
    }
    tally.end(scenario, seeds)
}

/// Says how far the seeds came before somebody interrupted, and how the rest is run.
pub(super) fn interrupted(
    whole: &Case,
    tally: &Tally,
    rest: Seeds,
    verbose: bool,
    output: Output,
) -> Failure {
    let said = if output.json {
        output.line(as_json(&whole.scenario, tally, None))
    } else {
        as_text(&whole.scenario, tally, None, verbose, output)
    };
    if let Err(failure) = said {
        return failure;
    }
    let replay = Case { seed: rest.first, ..whole.clone() }.replay();
    let of_one = format!("--seeds {}", rest.first);
    let go_on = replay.replace(&of_one, &format!("{of_one}..{}", rest.last));
    Failure::Undecided(format!("interrupted; to run the remaining {} seeds: {go_on}", rest.count()))
}

fn as_json(scenario: &Scenario, tally: &Tally, smallest: Option<&Shrunk>) -> Value {
    let failed = tally.failed.iter().map(|(seed, (violation, _))| {
        json!({ "seed": seed, "invariant": violation.invariant.name(), "what": violation.what })
    });
    let unknown = tally.unknown.iter().map(|(seed, why)| json!({ "seed": seed, "why": why }));
    let checked = tally.checked.iter().map(|(name, checked)| {
        let Checked { times, excuses, coverage } = checked;
        let counts = json!({
            "times": times,
            "excused": checked.excused(),
            "excuses": excuses,
            "coverage": coverage_json(coverage),
        });
        (name.name(), counts)
    });
    let met = tally.met.iter().map(|(fault, operation, tries)| {
        json!({
            "fault": fault,
            "operation": operation,
            "asked": tries.asked,
            "succeeded": tries.succeeded,
        })
    });
    json!({
        "scenario": scenario.name,
        "met": met.collect::<Vec<_>>(),
        "passed": tally.passed,
        "failed": failed.collect::<Vec<_>>(),
        "unknown": unknown.collect::<Vec<_>>(),
        "checked": checked.collect::<BTreeMap<_, _>>(),
        "replay": smallest.map(|small| small.case.replay()),
    })
}

fn as_text(
    scenario: &Scenario,
    tally: &Tally,
    smallest: Option<&Shrunk>,
    verbose: bool,
    output: Output,
) -> Result<(), Failure> {
    let mut rows = table(["invariant", "checked", "excused", "judged", "unjudged", "exempt"]);
    let shown = Vec::from_iter(tally.checked.iter().filter(|it| verbose || it.1.applies()));
    for (invariant, checked) in &shown {
        let (times, excused) = (checked.times.to_string(), checked.excused().to_string());
        let [judged, unjudged, exempt] = checked.coverage.cells();
        rows.add_row([invariant.name().to_owned(), times, excused, judged, unjudged, exempt]);
    }
    if !shown.is_empty() {
        output.line(rows)?;
    }
    let (failed, unknown) = (tally.failed.len(), tally.unknown.len());
    let Scenario { name, .. } = scenario;
    output.line(format_args!(
        "{name}: {} passed, {failed} failed, {unknown} unknown",
        tally.passed
    ))?;
    for (seed, (violation, _)) in tally.failed.iter().take(LISTED) {
        let text = violation.to_string();
        let first_line = text.lines().next().unwrap_or_default();
        output.line(format_args!("seed {seed}: {}", if verbose { &text } else { first_line }))?;
    }
    for (seed, why) in tally.unknown.iter().take(LISTED) {
        output.line(format_args!("seed {seed}: unknown: {why}"))?;
    }
    let Some(small) = smallest else { return Ok(()) };
    if let Some((_, (_, outcome))) = tally.failed.first_key_value().filter(|_| verbose) {
        output.line(format_args!("\nend of the trace:\n{}", outcome.last_lines.join("\n")))?;
    }
    let schedule = small.case.schedule().map_err(anyhow::Error::new)?;
    let faults = schedule.text(scenario.shape.topology());
    output.line(format_args!(
        "\nsmallest failing case ({} runs): {}\n{faults}\n{}",
        small.runs,
        small.violation,
        small.case.replay()
    ))
}
