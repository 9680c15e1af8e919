//! `meridian config`: what is in force and why, and the reference of all keys.

use clap::{Args, Subcommand};
use meridian_options::Effective;
use serde_json::json;

use super::output::{Failure, Output, table};
use super::serve::SourceArgs;

#[derive(Debug, Args)]
pub(super) struct ConfigArgs {
    #[command(subcommand)]
    command: ConfigCommand,
}

#[derive(Debug, Subcommand)]
enum ConfigCommand {
    /// Validate the configuration and print each key with its value and source.
    Check(SourceArgs),
    /// Print the configuration reference as Markdown.
    Reference,
}

pub(super) fn run(args: &ConfigArgs, output: Output) -> Result<(), Failure> {
    match &args.command {
        ConfigCommand::Check(sources) => check(sources, output),
        ConfigCommand::Reference => {
            let text = meridian_options::reference();
            output.answer(&json!({ "reference": text }), text.trim_end())
        }
    }
}

fn check(sources: &SourceArgs, output: Output) -> Result<(), Failure> {
    let loaded = sources.load()?;
    let tls = loaded.options.tls.as_ref().map(meridian_tls::NodeTls::load);
    tls.transpose().map_err(anyhow::Error::from)?;
    let rows = loaded.effective.iter();
    if output.json {
        let all = Vec::from_iter(rows.map(|Effective { key, value, origin }| {
            json!({ "key": key, "value": value, "origin": origin.to_string() })
        }));
        return output.line(json!({ "ok": true, "effective": all }));
    }
    let mut listing = table(["key", "value", "source"]);
    for row in rows {
        let value = match row.value.as_str() {
            text if text.contains("\\n") => "(inline topology)",
            text => text,
        };
        listing.add_row([row.key.as_str(), value, &row.origin.to_string()]);
    }
    output.line(listing)?;
    if loaded.options.discovery.enrollment.is_some() {
        let name = &loaded.options.node.name;
        return output.line(format_args!("ok: node {name}, which gets its ID from the seeds"));
    }
    output.line(format_args!(
        "ok: node {} of cluster {} ({})",
        loaded.options.node.name,
        loaded.options.cluster.name,
        loaded.options.cluster.shape.name()
    ))
}
