//! `layout split`, and the proposal that the other `layout` commands show.

use std::time::{Duration, Instant};

use clap::Args;
use meridian_client::operations::{GetVnodesRequest, GetVnodesResponse, SplitVnodesRequest};
use meridian_service::{ChangeLayout, LayoutEdit, LayoutStep, LayoutView};
use meridian_topology::VnodeCount;
use serde_json::{Value, json};

use super::{LOOK_EVERY, ask, show_nodes, view_json, wait_for_end};
use crate::cli::connect::{ConnectArgs, Session};
use crate::cli::output::{Failure, Output};
use crate::shell;

/// How long the reachable nodes may take to split.
const SPLIT_PATIENCE: Duration = Duration::from_secs(60);

/// Nodes measure their load in windows of ten seconds, and start anew after a split.
const LOAD_WINDOW: Duration = Duration::from_secs(11);

#[derive(Debug, Args)]
pub(super) struct SplitArgs {
    /// New number of vnodes: a power of two up to 16384. Default: the proposed number.
    #[arg(long, value_name = "COUNT")]
    vnodes: Option<u32>,
    /// Apply the change. Without this flag, only print the proposal (dry run).
    #[arg(long)]
    commit: bool,
    /// Wait until all data has moved.
    #[arg(long, requires = "commit")]
    wait: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn run(args: SplitArgs, output: Output) -> Result<(), Failure> {
    let session = args.connect.open().await?;
    let before = report(&session).await?;
    let vnodes = args.vnodes.unwrap_or(before.proposed);
    let mut json =
        json!({ "vnodes_before": before.vnodes, "vnodes": vnodes, "reasons": before.reasons });
    let say = |text: String| if output.json { Ok(()) } else { output.line(text) };
    before.reasons.iter().try_for_each(|reason| say(reason.clone()))?;
    if vnodes == before.vnodes {
        return output.answer(&json, format!("the cluster keeps its {vnodes} vnodes"));
    }
    if !args.commit {
        let (from, most) = (before.vnodes, VnodeCount::MAX_AFTER_SPLIT);
        if !vnodes.is_power_of_two() || vnodes < from || vnodes > most {
            return Err(Failure::No(format!(
                "cannot go from {from} to {vnodes} vnodes; use a larger power of two, up to {most}"
            )));
        }
        say(format!("split {} vnodes into {vnodes}", before.vnodes))?;
        return output.answer(&json, "dry run: nothing was changed; add --commit to apply");
    }
    session.admin(None, &SplitVnodesRequest { vnodes }).await?;
    let unreachable = wait_for_split(&session, vnodes).await?;
    say(format!("split {} vnodes into {vnodes}", before.vnodes))?;
    unreachable
        .iter()
        .try_for_each(|node| say(format!("{node} will split when it is reachable")))?;
    if before.hot {
        output.note("measuring the load of the new vnodes ...");
        tokio::time::sleep(LOAD_WINDOW).await;
    }
    let mut views = Vec::new();
    for datacenter in crate::cli::cluster::view(&session).await?.datacenters {
        let view = rebalance(&session, &datacenter.name, (before.hot, args.wait), output).await;
        let view = view.inspect_err(|_| {
            let finish =
                shell::command("layout rebalance", &[], &[("--datacenter", &datacenter.name)]);
            output.note(format_args!("the vnodes are split; finish with `{finish}`"));
        })?;
        say(format!("datacenter {}", datacenter.name))?;
        if !output.json {
            show_nodes(&view, output)?;
        }
        views.push(view_json(&view));
    }
    (json["unreachable"], json["datacenters"]) = (unreachable.into(), views.into());
    if output.json { output.line(json) } else { Ok(()) }
}

/// Adds the vnode count and the proposal to `layout status`, unless a hung peer delays them.
pub(super) async fn add_to_status(
    session: &Session,
    status: &mut Value,
    output: Output,
) -> Result<(), Failure> {
    let Ok(report) = report(session).await else { return Ok(()) };
    status["vnodes"] = json!(report);
    if output.json {
        return Ok(());
    }
    output.line(format_args!("{} vnodes", report.vnodes))?;
    let most = report.nodes.values().copied().max().unwrap_or(0);
    for (node, vnodes) in report.nodes.iter().filter(|(_, vnodes)| **vnodes < most) {
        output.line(format_args!("{node} has not split its {vnodes} vnodes yet"))?;
    }
    show_proposal(&report, output)
}

/// Prints the proposal after a topology change, if there is one.
pub(super) async fn suggest(session: &Session, output: Output) -> Result<(), Failure> {
    report(session).await.map_or(Ok(()), |report| show_proposal(&report, output))
}

fn show_proposal(report: &GetVnodesResponse, output: Output) -> Result<(), Failure> {
    if report.proposed == report.vnodes {
        return Ok(());
    }
    let (reasons, proposed) = (report.reasons.join("; "), report.proposed);
    output.line(format_args!("{reasons}; `meridian layout split` proposes {proposed} vnodes"))
}

async fn report(session: &Session) -> Result<GetVnodesResponse, Failure> {
    session.admin(None, &GetVnodesRequest { local: false }).await
}

/// Waits until the nodes that answer have split, and returns the others.
async fn wait_for_split(session: &Session, vnodes: u32) -> Result<Vec<String>, Failure> {
    let (began, mut unreachable) = (Instant::now(), None);
    while began.elapsed() < SPLIT_PATIENCE {
        tokio::time::sleep(LOOK_EVERY).await;
        let Ok(report) = report(session).await else { continue };
        if report.nodes.values().all(|own| *own >= vnodes) {
            // A node that is splitting does not answer either, so it gets a second chance.
            if report.unreachable.is_empty() || unreachable.as_ref() == Some(&report.unreachable) {
                return Ok(report.unreachable);
            }
            unreachable = Some(report.unreachable);
        }
    }
    Err(Failure::No(
        "the split has begun but is not complete; follow it with `meridian layout status`"
            .to_owned(),
    ))
}

/// A rebalancing evens out either counts or load, so hot vnodes may need a second one.
async fn rebalance(
    session: &Session,
    datacenter: &str,
    (is_hot, wait): (bool, bool),
    output: Output,
) -> Result<LayoutView, Failure> {
    let change = ChangeLayout {
        datacenter: Some(datacenter.to_owned()),
        edits: vec![LayoutEdit::Rebalance],
        step: LayoutStep::Commit,
        ..ChangeLayout::default()
    };
    let mut view = ask(session, change.clone()).await?;
    if is_hot && !view.flows.is_empty() {
        wait_for_end(session, &mut view, None, output).await?;
        view = ask(session, change).await?;
    }
    if wait {
        wait_for_end(session, &mut view, None, output).await?;
    }
    Ok(view)
}
