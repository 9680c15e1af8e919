//! Merge functions that are registered with a cluster.

use std::time::Duration;

use bytes::Bytes;
use meridian_merge::Strength;
use meridian_merge::laws::{Golden, Refusal, check};
use meridian_merge_wasm::is_javascript;
use meridian_service::{
    FunctionView, GoldenMerge, MergeFunctions, ModuleState, ModuleView, Outcome, RegisterModule,
    Request,
};
use serde_json::{Value, json};

use super::function::Function;
use super::logs::CallLog;
use super::{RegisterArgs, Verdict};
use crate::cli::connect::{ConnectArgs, Session};
use crate::cli::output::{Failure, Output, table};
use crate::shell;

/// How many digits of a module's identity are shown to people: enough to tell some dozen apart.
pub(super) const DIGITS: usize = 12;

/// How long a cluster has to change a function by default: every node tries the module first, which may take some
/// seconds of a processor, and more where nodes are busy.
pub(super) const TRIED_WITHIN: Duration = Duration::from_secs(60);

/// Checks the module here first, as `merge test` does: a node tries fewer values. A script without
/// samples cannot be checked, so it becomes a resolver, whose results never replace stored siblings.
pub(super) async fn register(args: RegisterArgs, output: Output) -> Result<(), Failure> {
    let RegisterArgs { name, test, connect } = args;
    let Function::Module { module, wasm } = test.budget.open(&test.function)? else {
        return Err(Failure::No(format!(
            "`{}` is built in and needs no registration; use --policy merge:{0}",
            test.function
        )));
    };
    let samples = test.read_samples()?;
    output.note(format_args!("testing {} here, and then on every node", test.function));
    let strength = match check(&*module, test.strength(), &samples, test.effort()) {
        Ok(_) => test.strength(),
        Err(Refusal::NoSamples)
            if is_javascript(&wasm) && test.strength != Some(Strength::Lattice) =>
        {
            output.warn(format!(
                "{} has no samples, so it was not tested. It registers as a resolver, which merges \
                 on reads but never folds stored siblings. To test the merge laws, export \
                 `samples` or pass --sample VALUE",
                test.function
            ));
            Strength::Resolver
        }
        Err(refusal) => {
            let logs = CallLog::of_check(&*module, &samples, Some(&refusal));
            let verdict = Verdict::refused(&test, &refusal, logs, "; nothing was registered");
            return verdict.print(output);
        }
    };
    let golden = samples.golden.into_iter().map(|golden| {
        let Golden { name, siblings, merged } = golden;
        GoldenMerge { name, siblings, merged }
    });
    let register = RegisterModule {
        name: name.clone(),
        module: Bytes::from(wasm),
        strength,
        values: samples.values,
        golden: golden.collect(),
        only_samples: test.only_samples,
    };
    let functions = ask(MergeFunctions::Register(register), &connect).await?;
    let active = active_module(&functions, &name);
    let told = match active.filter(|it| (it.id, it.strength) == (module.id(), strength)) {
        Some(_) => format!("{name} is active for tables with --policy merge:{name}"),
        None => format!(
            "registered; activate it with `{}`",
            shell::command("merge promote", &[&name], &[])
        ),
    };
    output.answer(&functions_json(&functions), told)
}

pub(super) async fn list(connect: &ConnectArgs, output: Output) -> Result<(), Failure> {
    show(&ask(MergeFunctions::List, connect).await?, output)
}

/// Promotes a function.
pub(super) async fn activate(
    name: &str,
    change: MergeFunctions,
    connect: &ConnectArgs,
    output: Output,
) -> Result<(), Failure> {
    let (json, told) = activated(name, &ask(change, connect).await?);
    output.answer(&json, told)
}

/// The answer to a promotion or rollback, which names the version that is active afterwards.
pub(super) fn activated(name: &str, functions: &[FunctionView]) -> (Value, String) {
    let changed = Vec::from_iter(functions.iter().filter(|it| it.name == name).cloned());
    let (mut json, mut told) = (functions_json(functions), listing(&changed));
    if let Some(ModuleView { id, strength, .. }) = active_module(functions, name) {
        let id = id.to_string();
        told = format!("{told}\n{name} now uses module {}, as a {strength}", &id[..DIGITS]);
        json["active"] = json!(id);
    }
    (json, told)
}

fn active_module<'a>(functions: &'a [FunctionView], name: &str) -> Option<&'a ModuleView> {
    let function = functions.iter().find(|function| function.name == name)?;
    function.modules.iter().find(|module| module.state == ModuleState::Active)
}

pub(super) async fn inspect(
    name: &str,
    connect: &ConnectArgs,
    output: Output,
) -> Result<(), Failure> {
    let mut functions = ask(MergeFunctions::List, connect).await?;
    functions.retain(|function| function.name == name);
    if functions.is_empty() {
        return Err(Failure::No(format!("`{name}` is neither a file nor a registered function")));
    }
    show(&functions, output)
}

pub(super) async fn ask(
    request: MergeFunctions,
    connect: &ConnectArgs,
) -> Result<Vec<FunctionView>, Failure> {
    let mut connect = connect.clone();
    if !matches!(request, MergeFunctions::List) {
        connect.default_timeout(TRIED_WITHIN);
    }
    send(request, &connect.open().await?).await
}

/// The registered functions.
pub(in crate::cli) async fn all(session: &Session) -> Result<Vec<FunctionView>, Failure> {
    send(MergeFunctions::List, session).await
}

pub(super) async fn send(
    request: MergeFunctions,
    session: &Session,
) -> Result<Vec<FunctionView>, Failure> {
    let answer = session.ask(Request::MergeFunctions(request), |outcome| match outcome {
        Outcome::Functions(functions) => Some(functions),
        _ => None,
    });
    answer.await
}

fn show(functions: &[FunctionView], output: Output) -> Result<(), Failure> {
    output.answer(&functions_json(functions), listing(functions))
}

fn listing(functions: &[FunctionView]) -> String {
    if functions.is_empty() {
        return "no functions registered; see `meridian merge register`".to_owned();
    }
    let mut rows = table(["function", "module", "kind", "bytes", "state"]);
    let mut missing = Vec::new();
    for function in functions {
        for module in &function.modules {
            let id = &module.id.to_string()[..DIGITS];
            let (is, bytes) = (module.strength.name(), module.bytes.to_string());
            rows.add_row([&function.name, id, is, &bytes, module.state.name()]);
            let lacks = module.missing.iter();
            missing.extend(
                lacks.map(|(node, why)| format!("{node} cannot run {}: {why}", function.name)),
            );
        }
    }
    [vec![rows.to_string()], missing].concat().join("\n")
}

fn functions_json(functions: &[FunctionView]) -> Value {
    let function = |function: &FunctionView| {
        let modules = function.modules.iter().map(|module| {
            json!({
                "blake3": module.id.to_string(),
                "bytes": module.bytes,
                "as": module.strength.name(),
                "registered_ms": module.registered.0,
                "state": module.state.name(),
                "missing": module.missing,
            })
        });
        json!({ "name": function.name, "modules": modules.collect::<Vec<_>>() })
    };
    json!({ "functions": functions.iter().map(function).collect::<Vec<_>>() })
}
