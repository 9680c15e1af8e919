//! `meridian chaos`: injects faults into real or simulated clusters and checks the outcome.

mod check;
mod report;
mod run;
mod scenario;
mod series;
mod tally;
mod watch;

use std::fs::File;
use std::io::BufWriter;
use std::num::NonZeroUsize;
use std::ops::ControlFlow;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use meridian_chaos::parallel::run_seeds;
use meridian_chaos::report::Suite;
use meridian_chaos::run::{Case, Outcome, Seeds};
use meridian_chaos::scenario::{Mode, Scenario, names};
use meridian_chaos::schedule::Kept;
use meridian_chaos::shrink::shrunk;
use meridian_chaos::sim::{Micros, Order, Trace};
use meridian_chaos::simulate::simulate;
use serde_json::json;

use super::figures::{self, FiguresArgs};
use super::output::{Failure, Output};
use series::Series;
use tally::Tally;
use watch::{Interruption, Watch};

/// The scenario that is run where none is named.
const DEFAULT_SCENARIO: &str = "mixed";

#[derive(Debug, Args)]
pub(super) struct ChaosArgs {
    #[command(subcommand)]
    command: ChaosCommand,
}

#[derive(Debug, Subcommand)]
enum ChaosCommand {
    /// Run a scenario on real processes and check what the clients saw.
    ///
    /// Starts a cluster on loopback, runs clients, injects faults, heals, checks and cleans up. Exits
    /// with 1 on a violation, and with 2 if the run is interrupted or inconclusive.
    Run(Box<run::RunArgs>),
    /// Simulate a scenario once per seed and check its invariants.
    ///
    /// Exits with 1 if a seed fails, and with 2 if too many seeds are inconclusive.
    Sim(SimArgs),
    /// Check a saved history, and write reports of it.
    ///
    /// Exits with 1 if a check fails or the file is invalid, and with 2 if the result is
    /// inconclusive.
    Check(check::CheckArgs),
    /// Measure the cost of repair in messages, bytes and simulated time.
    #[command(name = "measure")]
    Figures(FiguresArgs),
}

#[derive(Debug, Args)]
struct SimArgs {
    #[command(flatten)]
    scenario: scenario::ScenarioArgs,
    /// One seed, or an inclusive range such as 1..1000. Default: the scenario's CI seeds.
    #[arg(long, visible_alias = "seed")]
    seeds: Option<Seeds>,
    /// Inject only these faults of the schedule, each with an optional maximum duration, such as
    /// `3,17:500ms`; or `none`.
    #[arg(long)]
    faults: Option<Kept>,
    /// Limit the number of clients.
    #[arg(long)]
    clients: Option<u32>,
    /// Stop clients and new faults after this simulated time, such as 12s.
    #[arg(long)]
    until: Option<Micros>,
    /// Number of seeds to run in parallel. Default: one per core.
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
    /// Write the event trace to a file. Requires a single seed.
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Print the fault schedule of each seed without running it.
    #[arg(long)]
    schedule: bool,
    /// List the built-in scenarios.
    #[arg(long)]
    list: bool,
    #[command(flatten)]
    reports: check::ReportArgs,
}

pub(super) fn run(args: ChaosArgs, output: Output) -> Result<(), Failure> {
    match args.command {
        ChaosCommand::Run(args) => run::run(&args, output),
        ChaosCommand::Sim(args) if args.list => list(output),
        ChaosCommand::Sim(args) => sim(&args, output),
        ChaosCommand::Check(args) => check::run(&args, output),
        ChaosCommand::Figures(args) => figures::run(&args, output),
    }
}

fn list(output: Output) -> Result<(), Failure> {
    let details = |Scenario { sim, heal, seeds_ci, .. }: &Scenario| {
        [format!("{sim} + {heal}"), seeds_ci.to_string()]
    };
    scenario::list(names(), ["simulated time", "default seeds"], details, output)
}

fn sim(args: &SimArgs, output: Output) -> Result<(), Failure> {
    let whole = Case {
        kept: args.faults.clone(),
        clients: args.clients,
        until: args.until,
        ..args.scenario.case(DEFAULT_SCENARIO, &Mode::Simulated, None)?
    };
    let ci_seeds = Seeds { first: 1, last: u64::from(whole.scenario.seeds_ci.max(1)) };
    let seeds = args.seeds.unwrap_or(ci_seeds);
    if args.schedule {
        return show_schedules(&whole, seeds, output);
    }
    if args.trace.is_some() && seeds.count() > 1 {
        return Err(Failure::No("--trace requires a single seed".to_owned()));
    }
    let mut series = Series::prepare(&args.reports, &whole.scenario.name, seeds, output)?;
    let tally = run_all(&whole, seeds, args, &mut series, output);
    series.conclude(tally.and_then(|tally| summarize(&whole, seeds, &tally, args, output)))
}

/// Shrinks the first failure and prints the results. Returns the verdict over all seeds.
fn summarize(
    whole: &Case,
    seeds: Seeds,
    tally: &Tally,
    args: &SimArgs,
    output: Output,
) -> Result<(), Failure> {
    let verbose = args.reports.verbose;
    if let Some(rest) = tally.rest(seeds) {
        return Err(report::interrupted(whole, tally, rest, verbose, output));
    }
    let smallest = match tally.failed.first_key_value() {
        None => None,
        Some((&seed, (violation, _))) => {
            output.note(format_args!("seed {seed} failed; shrinking the failing case"));
            let run = |case: &Case| judged(case, Trace::default()).verdict;
            let small = shrunk(&Case { seed, ..whole.clone() }, violation.clone(), run);
            Some(small.map_err(|error| Failure::Other(error.into()))?)
        }
    };
    report::report(&whole.scenario, seeds, tally, smallest.as_ref(), verbose, output)
}

/// Runs the seeds, or as many of them as there is time for until somebody interrupts.
fn run_all(
    whole: &Case,
    seeds: Seeds,
    args: &SimArgs,
    series: &mut Series<'_>,
    output: Output,
) -> Result<Tally, Failure> {
    let jobs = args.jobs.or_else(|| std::thread::available_parallelism().ok());
    let one = |seed| -> Result<(Outcome, Option<Suite>), Failure> {
        let trace = match &args.trace {
            Some(path) => Trace::writing_to(Box::new(BufWriter::new(File::create(path)?))),
            None => Trace::default(),
        };
        let case = Case { seed, ..whole.clone() };
        if args.reports.is_empty() {
            return Ok((judged(&case, trace), None));
        }
        let (outcome, suite) =
            check::simulate_and_report(&case, trace, seeds, &args.reports, output)?;
        Ok((outcome, Some(suite)))
    };
    let interruption = Interruption::watched()?;
    let mut watch = Watch::new(seeds, output);
    let (mut tally, mut broken) = (Tally::default(), None);
    run_seeds(seeds, jobs.unwrap_or(NonZeroUsize::MIN), one, |seed, outcome| {
        let told = outcome.and_then(|(outcome, suite)| {
            series.suites.extend(suite);
            watch.ended(&Case { seed, ..whole.clone() }, &outcome)?;
            tally.count(seed, outcome);
            watch.counted(&tally);
            Ok(())
        });
        broken = broken.take().or(told.err());
        if broken.is_some() || interruption.came() {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    });
    watch.over();
    broken.map_or(Ok(tally), Err)
}

/// Runs a case. One that makes a node panic has failed, and the seeds after it are run all the same.
fn judged(case: &Case, trace: Trace) -> Outcome {
    let run = AssertUnwindSafe(|| simulate(case, Order::Seeded, trace));
    std::panic::catch_unwind(run).unwrap_or_else(|panic| Outcome::panicked(&*panic))
}

fn show_schedules(whole: &Case, seeds: Seeds, output: Output) -> Result<(), Failure> {
    for seed in seeds.first..=seeds.last {
        let schedule = Case { seed, ..whole.clone() }.schedule().map_err(anyhow::Error::new)?;
        let text = schedule.text(whole.scenario.shape.topology());
        let lines: Vec<_> = text.lines().map(str::trim).collect();
        output.answer(
            &json!({ "seed": seed, "faults": lines }),
            format_args!("seed {seed}\n{text}"),
        )?;
    }
    Ok(())
}
