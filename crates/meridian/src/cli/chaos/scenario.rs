//! Lists the built-in scenarios, and reads the chosen scenario and the files that it names.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use clap::Args;
use meridian_chaos::run::Case;
use meridian_chaos::scenario::{self, Merge, MergeSpec, Mode, Scenario, read_topology};
use meridian_merge::MergeFn;
use meridian_topology::Shape;
use serde_json::json;

use crate::cli::merge::{Function, read_samples};
use crate::cli::output::{Failure, Output, table};
use crate::shell;

/// The arguments with which `chaos run` and `chaos sim` choose a scenario.
#[derive(Debug, Args)]
pub(super) struct ScenarioArgs {
    /// Built-in scenario (see --list) or path of a .toml file. Default: partition for `chaos run`,
    /// mixed for `chaos sim`.
    #[arg(value_name = "SCENARIO")]
    scenario: Option<String>,
    /// The same as SCENARIO.
    #[arg(long = "scenario", value_name = "NAME|FILE", conflicts_with = "scenario")]
    scenario_option: Option<String>,
    /// Replace the scenario's topology with a built-in one (one-node, three-node, two-dc-uneven,
    /// three-dc, five-dc) or a .toml file.
    #[arg(long, value_name = "NAME|FILE")]
    pub(super) topology: Option<String>,
}

impl ScenarioArgs {
    pub(super) fn named<'a>(&'a self, default: &'a str) -> &'a str {
        self.scenario.as_deref().or(self.scenario_option.as_deref()).unwrap_or(default)
    }

    /// The whole scenario, with seed 1. `cluster` is the topology of the user's own cluster.
    pub(super) fn case(
        &self,
        default: &str,
        mode: &Mode,
        cluster: Option<Shape>,
    ) -> Result<Case, Failure> {
        let given = self.topology.as_deref().map(|named| read_topology(named, Path::new("")));
        let shape = given.transpose().map_err(anyhow::Error::new)?.or(cluster);
        let named = self.named(default);
        let whole = Case::whole(Arc::new(read(named, mode, shape)?), &shell::quote(named), 1);
        Ok(Case { topology: self.topology.as_ref().map(|it| shell::quote(it).into()), ..whole })
    }
}

/// Lists built-in scenarios. Each has two `details`, under `headings`.
pub(super) fn list(
    names: impl Iterator<Item = &'static str>,
    headings: [&str; 2],
    details: impl Fn(&Scenario) -> [String; 2],
    output: Output,
) -> Result<(), Failure> {
    let empty = || table(["scenario", "description", headings[0], headings[1]]);
    let (mut for_users, mut regression, mut all) = (empty(), empty(), Vec::new());
    for name in names {
        let found = scenario::named(name).map_err(anyhow::Error::new)?;
        let (rows, group) = if scenario::is_for_users(name) {
            (&mut for_users, "user")
        } else {
            (&mut regression, "regression")
        };
        let [first, second] = details(&found);
        rows.add_row([name, &found.about, &first, &second]);
        all.push(json!({ "name": name, "about": found.about, "group": group }));
    }
    // A terminal shows the end of a long list.
    let text = format!("Meridian's regression tests:\n{regression}\n\nFor users:\n{for_users}");
    output.answer(&all.into(), text)
}

/// Reads a built-in scenario or a file. `shape` replaces the topology that it names.
fn read(named: &str, mode: &Mode, shape: Option<Shape>) -> Result<Scenario, Failure> {
    let path = Path::new(named);
    let text = if path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("toml")) {
        std::fs::read_to_string(path).with_context(|| format!("cannot read {named}"))?
    } else {
        scenario::source(named).map_err(anyhow::Error::new)?.to_owned()
    };
    let mut scenario = Scenario::parse_file(&text, path, mode, shape)
        .map_err(|mistake| anyhow!("{named}: {mistake}"))?;
    for spec in scenario.tables.iter_mut().filter_map(|table| table.merge.as_mut()) {
        spec.loaded = Some(Arc::new(load(spec, path.parent().unwrap_or(path))?));
    }
    Ok(scenario)
}

fn load(spec: &MergeSpec, folder: &Path) -> Result<Merge, Failure> {
    let name = match meridian_merge::builtin(&spec.function) {
        Some(_) => spec.function.clone(),
        None => folder.join(&spec.function).display().to_string(),
    };
    let opened = Function::open(&name)?;
    let own_samples = opened.merge_fn().samples();
    let (function, module): (Arc<dyn MergeFn>, _) = match opened {
        Function::Builtin(builtin) => (Arc::new(|values: &[Bytes]| builtin.merge(values)), None),
        Function::Module { module, wasm } => (Arc::new(*module), Some(wasm.into())),
    };
    let samples = match &spec.samples {
        Some(samples) => {
            let read = read_samples(&folder.join(samples))?;
            read.values
                .into_iter()
                .chain(read.golden.into_iter().flat_map(|it| it.siblings))
                .collect()
        }
        None => own_samples,
    };
    if samples.len() < 2 {
        return Err(Failure::No(format!(
            "{name} needs at least two sample values; set `merge.samples` to a directory with one \
             value per file"
        )));
    }
    for sample in &samples {
        function.merge(std::slice::from_ref(sample)).map_err(|fault| {
            let sample = String::from_utf8_lossy(sample);
            Failure::No(format!("{name} fails on the sample {sample:.80?}: {fault}"))
        })?;
    }
    Ok(Merge { function, module, samples })
}
