//! `repair`: what only an operator can decide about data that may be lost, and whether replicas
//! store the same.

use anyhow::anyhow;
use clap::{Args, Subcommand};
use meridian_service::{AcceptLoss, ClusterView, Outcome, Request};
use meridian_types::VnodeId;
use serde_json::json;

use super::confirm::confirm;
use super::connect::ConnectArgs;
use super::output::{Failure, Output};
use super::verify::{VerifyArgs, verify};

#[derive(Debug, Args)]
pub(super) struct RepairArgs {
    #[command(subcommand)]
    command: RepairCommand,
}

#[derive(Debug, Subcommand)]
enum RepairCommand {
    /// Accept possible data loss: let the contacted node serve reads from its current data when no
    /// intact replica is available. This cannot be undone.
    AcceptLoss(AcceptLossArgs),
    /// Compare replicas row by row, restore missing data and list inconsistent rows.
    ///
    /// Exits with 1 if inconsistent rows remain, and with 2 if a replica could not be compared.
    Verify(VerifyArgs),
}

#[derive(Debug, Args)]
struct AcceptLossArgs {
    /// Keyspace name.
    #[arg(long)]
    keyspace: String,
    /// Vnodes, such as 3,7; `all` selects every vnode that the node is rebuilding.
    #[arg(long, default_value = "all", value_parser = vnodes)]
    vnodes: Vnodes,
    /// Skip the confirmation prompt.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// None names all.
#[derive(Clone, Debug)]
pub(super) struct Vnodes(pub(super) Vec<VnodeId>);

pub(super) fn vnodes(given: &str) -> Result<Vnodes, String> {
    if given.eq_ignore_ascii_case("all") {
        return Ok(Vnodes(Vec::new()));
    }
    let one = |vnode: &str| vnode.trim().parse().map(VnodeId);
    let vnodes: Result<_, _> = given.split(',').map(one).collect();
    vnodes.map(Vnodes).map_err(|why: std::num::ParseIntError| why.to_string())
}

pub(super) async fn repair(args: RepairArgs, output: Output) -> Result<(), Failure> {
    match args.command {
        RepairCommand::AcceptLoss(args) => accept_loss(args, output).await,
        RepairCommand::Verify(args) => verify(args, output).await,
    }
}

async fn accept_loss(args: AcceptLossArgs, output: Output) -> Result<(), Failure> {
    let session = args.connect.open().await?;
    let cluster = session.ask(Request::Cluster, |outcome| match outcome {
        Outcome::Cluster(view) => Some(view),
        _ => None,
    });
    let node = answering(&cluster.await?)?;
    if !args.yes {
        let will_be = format!(
            "{node} will serve reads of keyspace {} from its current data. Acknowledged writes \
             that no replica holds are lost permanently, and overwritten values may reappear as \
             siblings. If you can bring back a replica with its data, do that instead.",
            args.keyspace
        );
        confirm(will_be, "keyspace", &args.keyspace)?;
    }
    let (keyspace, vnodes) = (args.keyspace, args.vnodes.0);
    let accept = AcceptLoss { node: node.clone(), keyspace: keyspace.clone(), vnodes };
    let accepted = session.ask(Request::AcceptLoss(accept), |outcome| match outcome {
        Outcome::LossAccepted { vnodes } => Some(vnodes),
        _ => None,
    });
    let vnodes = accepted.await?;
    if output.json {
        return output.line(json!({ "node": node, "keyspace": keyspace, "vnodes": vnodes }));
    }
    output.line(match vnodes {
        0 => format!("{node} has no known data loss in {keyspace}; nothing was changed"),
        n => format!("{node} now serves {n} vnodes of {keyspace} from its current data"),
    })
}

/// The node that answered: what it accepts is its own.
fn answering(view: &ClusterView) -> Result<String, Failure> {
    let node = view.nodes.iter().find(|node| node.id == view.answered_by);
    let node = node.ok_or_else(|| anyhow!("the contacted node is not a cluster member"))?;
    Ok(node.name.clone())
}
