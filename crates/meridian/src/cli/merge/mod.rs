//! `meridian merge`: checks merge functions and tries them out, without a cluster; registers them with one.

mod comparison;
mod function;
mod limits;
mod logs;
mod new;
mod preview;
mod registered;
mod run;
mod samples;
pub(super) mod trial;
mod unrestored;
mod versions;
mod warning;

use std::fmt::Display;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::{Args, Subcommand};
use meridian_merge::laws::{Call, Counterexample, Effort, Passed, Refusal, Samples, check};
use meridian_merge::{MergeFault, MergeFn, Rules, Strength};
use meridian_service::MergeFunctions;
use meridian_types::key::check_function_name;
use serde_json::{Value, json};

use self::logs::CallLog;
use super::connect::ConnectArgs;
use super::output::{Failure, Output, table};
use super::wait;
use crate::escape;
pub(super) use function::Function;
pub(super) use preview::{active_function, fetch as fetch_module};
pub(super) use registered::all as all_functions;
pub(super) use samples::read as read_samples;
pub(super) use versions::{active_module, modules_of};
pub(super) use warning::{MergeWarning, warn_of_failure, warn_of_partial_context};

#[derive(Debug, Args)]
pub(super) struct MergeArgs {
    #[command(subcommand)]
    command: MergeCommand,
}

#[derive(Debug, Subcommand)]
enum MergeCommand {
    /// Create a project for a merge function. Needs no cluster.
    New(new::NewArgs),
    /// Property-test a merge function against the merge laws. Needs a cluster only with --table.
    Test {
        #[command(flatten)]
        test: TestArgs,
        #[command(flatten)]
        preview: preview::PreviewArgs,
    },
    /// Merge the given values in order and print the result. Needs no cluster.
    Run(run::RunArgs),
    /// Show a module's hash, exports and fuel cost, or the versions of a registered function.
    Inspect {
        /// Module file or name of a registered function.
        function: String,
        #[command(flatten)]
        connect: ConnectArgs,
    },
    /// List the built-in merge functions.
    Builtins,
    /// Test a script, module or rules file and distribute it to all nodes, for the policy `merge:NAME`.
    ///
    /// The first module registered under a name is active immediately. Activate later versions with
    /// `merge promote`.
    Register(RegisterArgs),
    /// List the registered merge functions.
    List(ConnectArgs),
    /// Show or change the fuel and memory limits of a registered module.
    ///
    /// A change registers and promotes the active module with the new limits, so `merge rollback`
    /// reverts it. Later versions inherit the limits.
    Limits(limits::LimitsArgs),
    /// Activate another registered version of a function.
    ///
    /// It first reads the tables that use the function, and refuses a version that would break keys.
    Promote {
        /// Function name.
        name: String,
        /// Prefix of the module's BLAKE3 hash. Default: the most recently registered module.
        #[arg(default_value = "", hide_default_value = true)]
        module: String,
        #[command(flatten)]
        trial: trial::TrialArgs,
        #[command(flatten)]
        connect: ConnectArgs,
    },
    /// Reactivate an earlier version of a function, and list the keys that this does not restore.
    ///
    /// Like `merge promote`, it refuses a version that would break keys. The rollback succeeds even
    /// if the list cannot be completed.
    Rollback(unrestored::RollbackArgs),
    /// List the keys that the rollback of a version does not restore.
    ///
    /// It reads every table that uses the function, and fails if the list is incomplete.
    Unrestored(unrestored::UnrestoredArgs),
}

#[derive(Debug, Args)]
struct RegisterArgs {
    /// Function name, as used in `--policy merge:NAME`.
    name: String,
    #[command(flatten)]
    test: TestArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Args)]
struct TestArgs {
    /// JavaScript file (`.js`), WebAssembly module (`.wasm` or `.wat`), JSON rules file or name of
    /// a built-in function.
    function: String,
    /// Laws to check: a `lattice` may also fold stored siblings; a `resolver` only combines
    /// them on reads. Default: lattice.
    #[arg(long = "as", value_name = "STRENGTH")]
    strength: Option<Strength>,
    /// Directory of samples; testing needs some unless the function has its own. Each file is a value
    /// and each subdirectory a set of siblings, with the expected result in an optional file
    /// `merged`.
    #[arg(long, value_name = "DIR")]
    samples: Option<PathBuf>,
    /// Sample value; repeat to add more.
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    sample: Vec<String>,
    /// Number of sibling sets to test.
    #[arg(long, default_value_t = Effort::default().cases)]
    cases: u32,
    /// Random seed.
    #[arg(long, default_value_t = Effort::default().seed)]
    seed: u64,
    /// Test only the samples, without mutating them.
    #[arg(long)]
    only_samples: bool,
    #[command(flatten)]
    budget: limits::BudgetArgs,
}

pub(super) fn run(args: MergeArgs, output: Output) -> Result<(), Failure> {
    match args.command {
        MergeCommand::New(args) => new::create(&args, output),
        MergeCommand::Test { test, preview } => match &preview.table {
            Some(table) => wait(preview::run(&test, (table, &preview), output)),
            None => {
                let function = test.budget.open(&test.function)?;
                Verdict::of(&test, function.merge_fn(), &test.read_samples()?).print(output)
            }
        },
        MergeCommand::Run(args) => run::run(args, output),
        MergeCommand::Limits(args) => wait(limits::run(args, output)),
        MergeCommand::Inspect { function, connect } => {
            match function::is_file(&function) || check_function_name(&function).is_err() {
                true => inspect(&function, output),
                false => wait(registered::inspect(&function, &connect, output)),
            }
        }
        MergeCommand::Builtins => builtins(output),
        MergeCommand::Register(args) => wait(registered::register(args, output)),
        MergeCommand::List(connect) => wait(registered::list(&connect, output)),
        MergeCommand::Promote { name, module, trial, connect } => wait(async {
            trial.check(&name, trial::Candidate::Named(&module), &connect, output).await?;
            let change = MergeFunctions::Promote { name: name.clone(), module, force: true };
            registered::activate(&name, change, &connect, output).await
        }),
        MergeCommand::Rollback(args) => wait(unrestored::roll_back(args, output)),
        MergeCommand::Unrestored(args) => wait(unrestored::list(args, output)),
    }
}

impl TestArgs {
    fn strength(&self) -> Strength {
        self.strength.unwrap_or(Strength::Lattice)
    }

    fn read_samples(&self) -> Result<Samples, Failure> {
        let mut read = self.samples.as_deref().map(samples::read).transpose()?.unwrap_or_default();
        read.values.extend(self.sample.iter().cloned().map(Bytes::from));
        Ok(read)
    }

    fn effort(&self) -> Effort {
        Effort { cases: self.cases, seed: self.seed, edits: !self.only_samples }
    }
}

/// The result of `merge test`.
struct Verdict {
    json: Value,
    text: String,
    logs: Vec<CallLog>,
    /// Why the command fails, if it does.
    failure: Option<String>,
}

impl Verdict {
    fn of(args: &TestArgs, function: &dyn MergeFn, samples: &Samples) -> Self {
        let name = &args.function;
        let refusal = match check(function, args.strength(), samples, args.effort()) {
            Ok(passed) => {
                let (json, text) = (passed_json(name, &passed), told(name, &passed));
                let logs = CallLog::of_check(function, samples, None);
                return Self { json, text, logs, failure: None };
            }
            Err(refusal) => refusal,
        };
        let may_resolve = matches!(&refusal, Refusal::Broken(_))
            && args.strength() == Strength::Lattice
            && check(function, Strength::Resolver, samples, args.effort()).is_ok();
        let hint = match may_resolve {
            true => "; it passes with --as resolver, which merges only on reads",
            false => "",
        };
        Self::refused(args, &refusal, CallLog::of_check(function, samples, Some(&refusal)), hint)
    }

    /// `suffix` ends the error message.
    fn refused(args: &TestArgs, refusal: &Refusal, logs: Vec<CallLog>, suffix: &str) -> Self {
        Self {
            json: refusal_json(&args.function, args.strength(), refusal),
            text: refusal.to_string(),
            logs,
            failure: Some(format!("{}{suffix}", verdict(args, refusal))),
        }
    }

    fn print(mut self, output: Output) -> Result<(), Failure> {
        self.json["logs"] = self.logs.iter().map(CallLog::json).collect();
        answer(output, &self.json, escape::message(&self.text))?;
        self.logs.iter().for_each(|log| log.print(output));
        self.failure.map_or(Ok(()), |why| Err(Failure::No(why)))
    }
}

/// As [`Output::answer`], for JSON with a function's text: JSON itself escapes only some control
/// characters.
fn answer(output: Output, json: &Value, text: impl Display) -> Result<(), Failure> {
    match output.json {
        true => output.line(escape::message(&json.to_string())),
        false => output.line(text),
    }
}

/// Summarizes a failed check. Only a counterexample shows that the function breaks a law.
fn verdict(args: &TestArgs, refusal: &Refusal) -> String {
    let (function, strength) = (&args.function, args.strength());
    match refusal {
        Refusal::NoSamples => format!(
            "cannot test {function} without sample values; pass --sample VALUE or --samples DIR \
             (one value per file), or export `samples` from the module"
        ),
        Refusal::SampleRefused { value, .. } => {
            let file = args.samples.as_deref().and_then(|folder| samples::file_of(folder, value));
            let place = file.map(|file| format!(" in {}", file.display())).unwrap_or_default();
            format!("{function} rejected a sample value{place}")
        }
        Refusal::Golden { name, expected, got: Ok(got) }
            if expected.trim_ascii_end() == got.trim_ascii_end() =>
        {
            format!(
                "the result of {function} for sample `{name}` differs from the file `merged` only \
                 in its final line end or spaces; they must be equal to the byte"
            )
        }
        Refusal::Golden { name, .. } => {
            format!("{function} did not produce the expected result for sample `{name}`")
        }
        Refusal::Broken(_) => format!("{function} violates the {strength} laws"),
    }
}

fn told(name: &str, passed: &Passed) -> String {
    let golden = match passed.golden {
        0 => String::new(),
        golden => format!(", {golden} golden samples reproduced"),
    };
    format!(
        "{name} passes as a {}: tested {} sibling sets from {} values{golden}",
        passed.strength, passed.cases, passed.values
    )
}

fn passed_json(name: &str, passed: &Passed) -> Value {
    json!({
        "function": name, "passed": true, "as": passed.strength.name(), "cases": passed.cases,
        "values": passed.values, "golden": passed.golden,
    })
}

fn refusal_json(name: &str, strength: Strength, refusal: &Refusal) -> Value {
    let counterexample = match refusal {
        Refusal::Broken(found) => counterexample_json(found),
        _ => Value::Null,
    };
    json!({
        "function": name, "passed": false, "as": strength.name(), "why": refusal.to_string(),
        "counterexample": counterexample,
    })
}

fn counterexample_json(found: &Counterexample) -> Value {
    let call = |call: &Call| {
        let mut told = outcome_json(&call.outcome);
        told["call"] = json!(call.text);
        told
    };
    json!({
        "law": found.law.name(),
        "values": found.values.iter().map(bytes_json).collect::<Vec<_>>(),
        "calls": found.calls.iter().map(call).collect::<Vec<_>>(),
    })
}

/// Text where it is text, as in the answers of `get`.
fn bytes_json(value: &Bytes) -> Value {
    match std::str::from_utf8(value) {
        Ok(text) => json!({ "value": text }),
        Err(_) => json!({ "value_base64": STANDARD.encode(value) }),
    }
}

fn outcome_json(outcome: &Result<Bytes, MergeFault>) -> Value {
    match outcome {
        Ok(value) => bytes_json(value),
        Err(fault) => json!({ "fault": fault.to_string() }),
    }
}

fn inspect(name: &str, output: Output) -> Result<(), Failure> {
    let Function::Module { module, wasm } = Function::open(name)? else {
        return Err(Failure::No(format!("`{name}` is a built-in function; see `merge builtins`")));
    };
    let samples = module.samples();
    let cost = match samples.as_slice() {
        [] => None,
        samples => {
            Some(module.merge_measured(samples).map_err(|fault| Failure::No(fault.to_string()))?.1)
        }
    };
    let exports: Vec<&str> = module.exports().collect();
    let limits = module.limits();
    let mut told = table(["property", "value"]);
    told.add_row(["hash (BLAKE3)", &module.id().to_string()]);
    told.add_row(["bytes", &wasm.len().to_string()]);
    let rules = Rules::detect(&wasm).then(|| String::from_utf8_lossy(&wasm));
    match &rules {
        Some(rules) => told.add_row(["rules", rules]),
        None => told.add_row(["exports", &exports.join(", ")]),
    };
    told.add_row(["embedded samples", &samples.len().to_string()]);
    if let Some(cost) = cost {
        let cost = format!("{cost} of {} units of fuel", limits.fuel);
        told.add_row(["cost of merging them", &cost]);
    }
    output.answer(
        &json!({
            "blake3": module.id().to_string(), "bytes": wasm.len(), "exports": exports,
            "samples": samples.len(), "fuel": cost, "fuel_limit": limits.fuel,
            "memory_limit_bytes": limits.memory_bytes, "rules": rules,
        }),
        told,
    )
}

fn builtins(output: Output) -> Result<(), Failure> {
    let mut told = table(["name", "kind", "description"]);
    for builtin in meridian_merge::builtins() {
        told.add_row([builtin.name, builtin.strength.name(), builtin.about]);
    }
    let all: Vec<_> = meridian_merge::builtins()
        .map(|b| json!({ "name": b.name, "is": b.strength.name(), "does": b.about }))
        .collect();
    output.answer(&json!({ "builtins": all }), told)
}
