//! `hints`: shows, pauses and resumes hinted handoff.

use clap::{Args, Subcommand};
use meridian_client::operations::{
    GetHintsRequest, HintsResponse, PauseHintsRequest, ResumeHintsRequest,
};

use super::connect::ConnectArgs;
use super::nodes::{NodeArgs, show_all};
use super::output::{Failure, Output};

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
        None => {
            let head = ["node", "handoff", "pending hints", "for"];
            show_all((&args.connect, output), &GetHintsRequest {}, head, cells).await
        }
    }
}

fn state(hints: &HintsResponse) -> &'static str {
    if hints.paused { "paused" } else { "running" }
}

fn cells(hints: &HintsResponse) -> Vec<String> {
    let total = hints.pending.values().sum::<u64>().to_string();
    let targets = hints.pending.iter().map(|(name, count)| format!("{name}: {count}"));
    vec![state(hints).to_owned(), total, Vec::from_iter(targets).join(", ")]
}
