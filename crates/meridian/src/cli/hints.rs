//! `hints`: shows, pauses and resumes hinted handoff.

use clap::{Args, Subcommand};
use futures::future::join_all;
use meridian_client::operations::{
    GetHintsRequest, HintsResponse, PauseHintsRequest, ResumeHintsRequest,
};
use serde_json::json;

use super::cluster::view;
use super::connect::ConnectArgs;
use super::nodes::NodeArgs;
use super::output::{Failure, Output, table};

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct HintsArgs {
    #[command(subcommand)]
    command: Option<HintsCommand>,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Subcommand)]
enum HintsCommand {
    /// Stop a node from delivering its hints.
    ///
    /// The node keeps storing hints, and they do not expire. The pause survives restarts.
    /// Anti-entropy and read repair continue.
    Pause(NodeArgs),
    /// Let a node deliver its hints again.
    Resume(NodeArgs),
}

pub(super) async fn hints(args: HintsArgs, output: Output) -> Result<(), Failure> {
    let describe = |it: &HintsResponse| {
        let pending: u64 = it.pending.values().sum();
        format!("{}: hinted handoff is {}; {pending} hints pending", it.node, state(it))
    };
    match args.command {
        Some(HintsCommand::Pause(nodes)) => {
            nodes.run(&PauseHintsRequest {}, output, describe).await
        }
        Some(HintsCommand::Resume(nodes)) => {
            nodes.run(&ResumeHintsRequest {}, output, describe).await
        }
        None => show(&args.connect, output).await,
    }
}

fn state(hints: &HintsResponse) -> &'static str {
    if hints.paused { "paused" } else { "running" }
}

/// A node that does not answer is no failure, because that is when hints exist.
async fn show(connect: &ConnectArgs, output: Output) -> Result<(), Failure> {
    let session = connect.open().await?;
    let nodes = view(&session).await?.nodes;
    let asked = nodes.iter().map(|node| session.admin(Some(&node.name), &GetHintsRequest {}));
    let (mut results, mut failures) = (Vec::new(), Vec::new());
    let mut rows = table(["node", "handoff", "pending hints", "for"]);
    for (node, answer) in nodes.iter().zip(join_all(asked).await) {
        match answer {
            Ok(hints) => {
                let total = hints.pending.values().sum::<u64>().to_string();
                let targets = hints.pending.iter().map(|(name, count)| format!("{name}: {count}"));
                let targets = Vec::from_iter(targets).join(", ");
                rows.add_row([node.name.as_str(), state(&hints), &total, &targets]);
                results.push(hints);
            }
            Err(failure) => {
                rows.add_row([node.name.as_str(), "unknown", "", ""]);
                output.note(format_args!("{}: {failure}", node.name));
                failures.push(json!({ "node": node.name, "error": failure.json() }));
            }
        }
    }
    output.answer(&json!({ "results": results, "failures": failures }), rows)
}
