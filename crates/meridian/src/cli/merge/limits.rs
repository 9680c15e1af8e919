//! `merge limits`, and the flags that set a module's fuel and memory.

use clap::{Args, value_parser};
use meridian_merge::Rules;
use meridian_merge::laws::Golden;
use meridian_merge_wasm::{Budget, MergeModule};
use meridian_service::{GoldenMerge, MergeFunctions, ModuleState, RegisterModule};
use serde_json::json;

use super::trial::{Candidate, TrialArgs};
use super::{Function, preview, registered};
use crate::cli::connect::ConnectArgs;
use crate::cli::output::{Failure, Output, table};

#[derive(Debug, Args)]
pub(super) struct BudgetArgs {
    /// Units of fuel that a module gets per byte of siblings.
    #[arg(long, value_name = "UNITS", value_parser = value_parser!(u32).range(1..=1_000_000))]
    fuel_per_byte: Option<u32>,
    /// Fuel that a module gets at least, in millions of units.
    #[arg(long, value_name = "MILLIONS", value_parser = value_parser!(u32).range(1..=200_000))]
    min_fuel_millions: Option<u32>,
    /// Bytes of memory that a module may use per byte of siblings.
    #[arg(long, value_name = "BYTES", value_parser = value_parser!(u32).range(1..=10_000))]
    memory_per_byte: Option<u32>,
    /// Memory that a module may use at least, in MiB.
    #[arg(long, value_name = "MIB", value_parser = value_parser!(u32).range(1..=2_048))]
    min_memory_mb: Option<u32>,
}

impl BudgetArgs {
    /// The function with the limits that the flags set.
    pub(super) fn apply(&self, name: &str, function: Function) -> Result<Function, Failure> {
        let mut budget = Budget::default();
        budget.fuel_per_byte = self.fuel_per_byte;
        budget.min_fuel_millions = self.min_fuel_millions;
        budget.memory_per_byte = self.memory_per_byte;
        budget.min_memory_mb = self.min_memory_mb;
        match &function {
            _ if budget == Budget::default() => Ok(function),
            Function::Module { wasm, .. } if !Rules::detect(wasm) => {
                Function::load(name, budget.or(Budget::of(wasm)).attach(wasm))
            }
            _ => Err(no_module(name)),
        }
    }

    /// Opens a function and applies the flags.
    pub(super) fn open(&self, name: &str) -> Result<Function, Failure> {
        self.apply(name, Function::open(name)?)
    }
}

#[derive(Debug, Args)]
pub(super) struct LimitsArgs {
    /// Name of a registered function.
    name: String,
    #[command(flatten)]
    budget: BudgetArgs,
    #[command(flatten)]
    trial: TrialArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn run(args: LimitsArgs, output: Output) -> Result<(), Failure> {
    let LimitsArgs { name, budget, trial, mut connect } = args;
    connect.default_timeout(registered::TRIED_WITHIN);
    let session = connect.open().await?;
    let functions = registered::all(&session).await?;
    let mut versions = functions.iter().filter(|it| it.name == name).flat_map(|it| &it.modules);
    let active =
        versions.find(|version| version.state == ModuleState::Active).ok_or_else(|| {
            Failure::No(format!("`{name}` is not a registered function; see `meridian merge list`"))
        })?;
    let (function, golden) = preview::fetch(&session, &name, active).await?;
    let (module, wasm) = match budget.apply(&name, function)? {
        Function::Module { module, wasm } if !Rules::detect(&wasm) => (module, wasm),
        _ => return Err(no_module(&name)),
    };
    let budget = Budget::of(&wasm);
    if module.id() != active.id {
        let case = |Golden { name, siblings, merged }| GoldenMerge { name, siblings, merged };
        let register = RegisterModule {
            name: name.clone(),
            module: wasm.into(),
            strength: active.strength,
            values: Vec::new(),
            golden: golden.into_iter().map(case).collect(),
            // The code has passed the full check before.
            only_samples: true,
        };
        registered::send(MergeFunctions::Register(register), &session).await?;
        let id = module.id().to_string();
        trial.check(&name, Candidate::Named(&id), &connect, output).await?;
        let promote = MergeFunctions::Promote { name: name.clone(), module: id, force: true };
        registered::send(promote, &session).await?;
    }
    show(&name, &module, budget, output)
}

fn show(name: &str, module: &MergeModule, budget: Budget, output: Output) -> Result<(), Failure> {
    let (fuel_per_byte, memory_per_byte) = budget.rates();
    let minimum = module.limits();
    let (millions, mb) = (minimum.fuel / 1_000_000, minimum.memory_bytes >> 20);
    let mut rows = table(["limit", "per byte of siblings", "at least"]);
    rows.add_row(["fuel", &format!("{fuel_per_byte} units"), &format!("{millions} million")]);
    rows.add_row(["memory", &format!("{memory_per_byte} bytes"), &format!("{mb} MiB")]);
    let json = json!({
        "function": name, "blake3": module.id().to_string(),
        "fuel_per_byte": fuel_per_byte, "min_fuel_millions": millions,
        "memory_per_byte": memory_per_byte, "min_memory_mb": mb,
    });
    output.answer(&json, rows)
}

fn no_module(name: &str) -> Failure {
    Failure::No(format!(
        "`{name}` is neither JavaScript nor WebAssembly, so it has no fuel or memory limit"
    ))
}
