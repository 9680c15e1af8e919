//! `meridian chaos check`, and the verdict and report files of every command that has a history.

use std::fs::{File, OpenOptions};
use std::io::{self, BufReader, BufWriter, Write};
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use meridian_chaos::check::{CheckResult, Coverage, Judgement, judge};
use meridian_chaos::history::{Expectation, History};
use meridian_chaos::report::{Suite, application_text, verdict_name, write_html};
use meridian_chaos::run::{Case, Outcome, Seeds, Verdict};
use meridian_chaos::scenario::Scenario;
use meridian_chaos::sim::{Order, Trace};
use meridian_chaos::simulate::simulate_recorded;
use serde_json::{Value, json};

use super::series::Series;
use crate::cli::output::{Failure, Output, table};
use crate::cli::show::count;

#[derive(Debug, Args)]
pub(super) struct CheckArgs {
    /// History in JSON Lines, as written by --history.
    #[arg(value_name = "HISTORY")]
    file: PathBuf,
    /// Also require this, such as "LOCAL_QUORUM stays 99.9% available in every DC" or "converges
    /// within 10s". Repeatable.
    #[arg(long, value_name = "SENTENCE")]
    expect: Vec<Expectation>,
    #[command(flatten)]
    reports: ReportArgs,
}

#[derive(Debug, Args)]
pub(super) struct ReportArgs {
    /// Write a self-contained HTML report.
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// Write the results as JUnit XML, with one test suite for each seed.
    #[arg(long, value_name = "FILE")]
    pub(super) junit: Option<PathBuf>,
    /// Write the history as JSON Lines, for `meridian chaos check`.
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    /// Write the history as Jepsen EDN.
    #[arg(long, value_name = "FILE")]
    edn: Option<PathBuf>,
    /// Also print the checks that had nothing to check. For a simulation, also print each failed seed
    /// in full, the last events and the hash of the trace.
    #[arg(long)]
    pub(super) verbose: bool,
}

impl ReportArgs {
    fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        [&self.report, &self.junit, &self.history, &self.edn].into_iter().flatten()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.paths().next().is_none()
    }

    /// Checks before a run that the files can be written. Existing files keep their contents.
    pub(super) fn prepare(&self, seeds: Seeds) -> Result<(), Failure> {
        if seeds.count() > 1
            && [&self.report, &self.history, &self.edn].iter().any(|it| it.is_some())
        {
            let why = "--report, --history and --edn require a single seed, such as --seed 1";
            return Err(Failure::No(why.to_owned()));
        }
        let mut seen = Vec::new();
        for path in self.paths() {
            let existed = path.symlink_metadata().is_ok();
            let probe = OpenOptions::new().append(true).create(true).open(path);
            probe.with_context(|| format!("cannot write {}", path.display()))?;
            let resolved = resolve(path);
            if !existed {
                std::fs::remove_file(path)?;
            }
            if seen.contains(&resolved) {
                return Err(Failure::No(format!("{} is named for two outputs", path.display())));
            }
            seen.push(resolved);
        }
        Ok(())
    }

    /// Writes the files that describe a single run.
    fn write(
        &self,
        history: &History,
        judgement: &Judgement,
        output: Output,
    ) -> Result<(), Failure> {
        save(self.history.as_deref(), |out| history.write_jsonl(out), output)?;
        save(self.edn.as_deref(), |out| history.write_edn(out), output)?;
        save(self.report.as_deref(), |out| write_html(history, judgement, out), output)
    }
}

/// Writes an output file, if the user asked for it.
pub(super) fn save(
    path: Option<&Path>,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    output: Output,
) -> Result<(), Failure> {
    let Some(path) = path else { return Ok(()) };
    let written = File::create(path).map(BufWriter::new).and_then(|mut file| {
        write(&mut file)?;
        file.flush()
    });
    written.with_context(|| format!("cannot write {}", path.display()))?;
    output.note(format_args!("wrote {}", path.display()));
    Ok(())
}

fn resolve(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

pub(super) fn run(args: &CheckArgs, output: Output) -> Result<(), Failure> {
    let name = args.file.display();
    let file = File::open(&args.file).with_context(|| format!("cannot read {name}"))?;
    if args.reports.paths().any(|path| resolve(path) == resolve(&args.file)) {
        return Err(Failure::No(format!("an output would overwrite the history {name}")));
    }
    let mut series = Series::prepare(&args.reports, "", Seeds { first: 1, last: 1 }, output)?;
    let history = History::read_jsonl(&mut BufReader::new(file));
    let mut history = history.with_context(|| format!("cannot read the history {name}"))?;
    let dcs: Vec<_> = history.dcs.values().map(String::as_str).collect();
    if let Some(dc) = args.expect.iter().filter_map(Expectation::dc).find(|dc| !dcs.contains(dc)) {
        let known = dcs.join(", ");
        return Err(Failure::No(format!(
            "--expect names the datacenter `{dc}`; {name} has {known}"
        )));
    }
    for expectation in &args.expect {
        if !history.expectations.contains(expectation) {
            history.expectations.push(expectation.clone());
        }
    }
    let verdict = finish(&history, None, &mut series);
    series.conclude(verdict)
}

/// Simulates one case and writes its reports. A panic of a node is a failure without a history.
pub(super) fn simulate_and_report(
    case: &Case,
    trace: Trace,
    seeds: Seeds,
    reports: &ReportArgs,
    output: Output,
) -> Result<(Outcome, Suite), Failure> {
    let run = AssertUnwindSafe(|| simulate_recorded(case, Order::Seeded, trace));
    let (outcome, history) = std::panic::catch_unwind(run).unwrap_or_else(|panic| {
        let incomplete = Some("a node panicked".to_owned());
        let history = History { incomplete, ..History::new(&case.scenario, case.seed) };
        (Outcome::panicked(&*panic), history)
    });
    let judgement = Judgement::of_simulation(&history, &case.scenario, &outcome);
    reports.write(&history, &judgement, output)?;
    // Of several seeds, only one needs to show an expected violation.
    let is_due = seeds.count() == 1 || matches!(outcome.verdict, Verdict::Fail(_));
    let expected = case.scenario.expect.violation.filter(|_| is_due);
    Ok((outcome, Suite::of_run(&history, &judgement, expected)))
}

/// Judges a history, writes the reports and prints the results.
///
/// If the scenario expects a violation, the run succeeds only if that invariant, and no other, fails.
pub(super) fn finish(
    history: &History,
    scenario: Option<&Scenario>,
    series: &mut Series<'_>,
) -> Result<(), Failure> {
    let Series { reports, output, .. } = *series;
    let judgement = judge(history, scenario);
    let expected = scenario.and_then(|it| it.expect.violation);
    series.suites.push(Suite::of_run(history, &judgement, expected));
    // A closed pipe must neither prevent the files nor hide the verdict.
    match output
        .answer(&as_json(history, &judgement), as_text(history, &judgement, reports.verbose))
    {
        Ok(()) | Err(Failure::Quiet) => {}
        Err(failure) => return Err(failure),
    }
    reports.write(history, &judgement, output)?;
    let unexpected = judgement.violations().filter(|(_, it)| Some(it.invariant) != expected);
    // "failed: no findings" would read as its opposite.
    let worded = |check: &CheckResult| match check.is_about_findings(history) {
        true => format!("expected {}", check.title()),
        false => check.title(),
    };
    let unexpected: Vec<_> = unexpected.map(|(check, _)| worded(check)).collect();
    if !unexpected.is_empty() {
        return Err(Failure::Partial(format!("failed: {}", unexpected.join("; "))));
    }
    for check in &judgement.checks {
        if let Verdict::Unknown(why) = &check.verdict {
            return Err(Failure::Undecided(format!("inconclusive: {why}")));
        }
    }
    match expected {
        Some(expected) if judgement.verdict == Verdict::Pass => Err(Failure::Partial(format!(
            "the scenario expects a violation of `{expected}`, but there was none"
        ))),
        Some(expected) => {
            output.note(format_args!("`{expected}` was violated, as the scenario expects"));
            Ok(())
        }
        None => Ok(()),
    }
}

fn as_text(history: &History, judgement: &Judgement, verbose: bool) -> String {
    let mut rows =
        table(["check", "table", "checked", "judged", "unjudged", "exempt", "result", "detail"]);
    for check in judgement.checks.iter().filter(|check| verbose || !check.is_idle()) {
        let CheckResult { name, table, verdict, checked, detail, .. } = check;
        let (table, times) = (table.as_deref().unwrap_or_default(), checked.times.to_string());
        let ([judged, unjudged, exempt], result) =
            (checked.coverage.cells(), verdict_name(verdict));
        rows.add_row([name.as_str(), table, &times, &judged, &unjudged, &exempt, result, detail]);
    }
    let mut parts = vec![rows.to_string()];
    parts.extend(application_text(history));
    parts.extend(judgement.violations().map(|(_, violation)| format!("{violation}\n")));
    let operations = count(history.calls.len() + history.requests.len(), "operation");
    let (faults, verdict) =
        (count(history.faults.len(), "fault"), verdict_name(&judgement.verdict));
    // A run can pass with findings that no expectation rules out.
    let keys = history.application.findings.iter().map(|it| it.keys).fold(0, u64::saturating_add);
    let findings = if keys == 0 { String::new() } else { format!(", {}", count(keys, "finding")) };
    parts.push(format!("{}: {verdict} ({operations}, {faults}{findings})", history.scenario));
    parts.join("\n")
}

pub(super) fn coverage_json(coverage: &Coverage) -> Option<Value> {
    (!coverage.is_empty()).then(|| {
        json!({
            "judged": coverage.judged,
            "unjudged": coverage.unjudged(),
            "exempt": coverage.exempt,
            "reasons": coverage.reasons,
        })
    })
}

fn as_json(history: &History, judgement: &Judgement) -> Value {
    let checks = judgement.checks.iter().map(|check| {
        let violation = match &check.verdict {
            Verdict::Fail(violation) => Some(&violation.what),
            Verdict::Pass | Verdict::Unknown(_) => None,
        };
        json!({
            "name": check.name,
            "table": check.table,
            "verdict": verdict_name(&check.verdict),
            "checked": check.checked.times,
            "excused": check.checked.excused(),
            "coverage": coverage_json(&check.checked.coverage),
            "detail": check.detail,
            "violation": violation,
        })
    });
    json!({
        "scenario": history.scenario,
        "seed": history.seed,
        "verdict": verdict_name(&judgement.verdict),
        "operations": history.calls.len() + history.requests.len(),
        "faults": history.faults.len(),
        "converged_after_us": history.time_to_converge().map(|time| time.0),
        "findings": history.application.findings,
        "not_seen": history.application.gaps,
        "checks": checks.collect::<Vec<_>>(),
    })
}
