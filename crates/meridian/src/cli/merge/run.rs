//! `merge run`: merges values without a cluster.

use std::fs::File;
use std::io::Read as _;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use clap::Args;
use meridian_merge::MergeFn;
use meridian_merge_wasm::Limits;
use serde_json::json;

use super::limits::BudgetArgs;
use super::logs::CallLog;
use super::{Function, answer, bytes_json};
use crate::cli::output::{Failure, Output};

#[derive(Debug, Args)]
pub(super) struct RunArgs {
    /// JavaScript file (`.js`), WebAssembly module (`.wasm` or `.wat`), JSON rules file or name of
    /// a built-in function.
    function: String,
    /// Sibling values to merge.
    #[arg(required = true)]
    values: Vec<String>,
    /// Treat each value as the path of a file that holds the sibling.
    #[arg(long)]
    files: bool,
    #[command(flatten)]
    budget: BudgetArgs,
}

pub(super) fn run(args: RunArgs, output: Output) -> Result<(), Failure> {
    let RunArgs { function, values, files, budget } = args;
    let siblings = match files {
        true => read_files(&values)?,
        false => values.into_iter().map(Bytes::from).collect(),
    };
    let opened = budget.open(&function)?;
    let log = CallLog::new(opened.merge_fn(), "merge", &siblings);
    log.print(output);
    let merged = match opened {
        Function::Builtin(builtin) => builtin.merge(&siblings).map(|merged| (merged, 0)),
        Function::Module { module, .. } => module.merge_measured(&siblings),
    };
    if let Err(fault) = &merged
        && output.json
        && !log.is_empty()
    {
        answer(output, &log.add_to(json!({ "fault": fault.to_string() })), "")?;
    }
    let (merged, fuel) = merged.map_err(|fault| Failure::No(format!("{function}: {fault}")))?;
    let mut json = log.add_to(bytes_json(&merged));
    json["fuel"] = fuel.into();
    match std::str::from_utf8(&merged) {
        Ok(text) => answer(output, &json, text),
        Err(_) => answer(output, &json, merged.escape_ascii()),
    }
}

fn read_files(paths: &[String]) -> anyhow::Result<Vec<Bytes>> {
    let limit = Limits::default().input_bytes;
    let mut left = limit;
    let read = |path: &String| {
        let mut value = Vec::new();
        File::open(path)
            .and_then(|file| file.take(left as u64 + 1).read_to_end(&mut value))
            .with_context(|| format!("cannot read {path}"))?;
        ensure!(value.len() <= left, "with {path}, the siblings exceed the limit of {limit} bytes");
        left -= value.len();
        Ok(value.into())
    };
    paths.iter().map(read).collect()
}
