//! `layout`: who holds what, and changing it.

mod split;

use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use indicatif::{HumanBytes, HumanDuration, ProgressBar, ProgressStyle};
use meridian_service::{
    ChangeLayout, LayoutEdit, LayoutFlow, LayoutProgress, LayoutStep, LayoutView, NewNode,
    NodeShare, Outcome, Request, RequestError,
};
use serde_json::{Value, json};

use super::connect::{ConnectArgs, Session, duration};
use super::members::describe_new_node;
use super::output::{Failure, Output, table};
use crate::shell;

/// How often it is asked how far a change is.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// The interval between progress lines when standard error is not a terminal.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// Questions in a row that may go unanswered: the change goes on by itself, and nodes are busy with it.
const MAX_UNANSWERED: u32 = 20;

const NO_MAJORITY: &str = "changing a replication factor needs more than half of the datacenters and \
    nodes, because the others may be running and changing theirs. Start the missing nodes or, if a \
    datacenter is lost for good, first run `meridian layout remove-datacenter --dead NAME --commit`";

#[derive(Debug, Args)]
pub(super) struct LayoutArgs {
    #[command(subcommand)]
    command: LayoutCommand,
}

#[derive(Debug, Subcommand)]
enum LayoutCommand {
    /// Show vnode ownership and the progress of topology changes.
    ///
    /// Shows all datacenters, unless --datacenter names one.
    Status(StatusArgs),
    /// Move all data off a node so that it can be shut down.
    #[command(name = "decommission")]
    Leave {
        /// Node name.
        node: String,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Add a new or previously decommissioned node and stream its share of the data to it.
    ///
    /// Start a new node first; the cluster then knows its ID, datacenter, rack and address.
    Join {
        /// Node name.
        node: String,
        /// Create the node's datacenter, with this node as its first member.
        #[arg(long)]
        new_datacenter: bool,
        #[command(flatten)]
        new: NewNodeArgs,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Move all vnodes of a node to a replacement node.
    Replace {
        /// Node to replace.
        node: String,
        /// Replacement node.
        #[arg(long, value_name = "NODE")]
        by: String,
        #[command(flatten)]
        new: NewNodeArgs,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Set a node's relative capacity, which determines its share of the vnodes.
    #[command(name = "set-capacity")]
    Weigh {
        /// Node name.
        node: String,
        /// Relative capacity: 1 is a standard node, 0.5 takes half as many vnodes.
        capacity: f64,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Assign a node to another rack, moving replicas to keep them on distinct racks.
    MoveRack {
        /// Node name.
        node: String,
        /// New rack.
        rack: String,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Even out vnode counts across nodes or, if they are already even, request load.
    Rebalance {
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Split the vnodes of the whole cluster, and then rebalance every datacenter.
    ///
    /// Requests pause briefly. A split cannot be undone.
    Split(split::SplitArgs),
    /// Remove a decommissioned, stopped node from the cluster membership.
    #[command(name = "remove-node")]
    Forget {
        /// Node name.
        node: String,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Change the replication factor of a keyspace in one datacenter.
    #[command(name = "set-replication")]
    Replicas {
        /// Keyspace name.
        keyspace: String,
        /// Replication factor; 0 removes the keyspace from the datacenter.
        replicas: u8,
        #[command(flatten)]
        how: ChangeArgs,
    },
    /// Permanently remove a datacenter that holds no replicas.
    RemoveDatacenter {
        /// Datacenter name.
        name: String,
        /// Other dead datacenters, which must be removed together with it.
        #[arg(requires = "gone")]
        others: Vec<String>,
        /// Declare all its nodes permanently dead, and remove it even if it holds replicas.
        #[arg(long = "dead")]
        gone: bool,
        /// Apply the change. Without this flag, only print the warnings (dry run).
        #[arg(long)]
        commit: bool,
        #[command(flatten)]
        connect: ConnectArgs,
    },
    /// Stop the topology change in progress; vnodes that have moved stay on their new nodes.
    ///
    /// A replication factor change finishes its current step. To revert it, run `layout
    /// set-replication` with the old value.
    Stop(StatusArgs),
}

#[derive(Debug, Args)]
struct StatusArgs {
    /// Datacenter to show or change. Default: that of the named node if it is a member, otherwise
    /// that of the contacted node.
    #[arg(long, value_name = "NAME")]
    datacenter: Option<String>,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// What the cluster must know of a node that is new to it.
#[derive(Debug, Args)]
struct NewNodeArgs {
    /// ID of a new node that is not running yet: the one in its `node.join_as`.
    #[arg(long = "node-id", value_name = "ID", requires_all = ["rack", "links"])]
    number: Option<u32>,
    /// Rack of a new node.
    #[arg(long, requires = "number")]
    rack: Option<String>,
    /// Address at which other nodes reach a new node.
    #[arg(long = "internode-address", value_name = "HOST:PORT", requires = "number")]
    links: Option<String>,
}

impl NewNodeArgs {
    fn node(self) -> Option<NewNode> {
        let (rack, address) = (self.rack.unwrap_or_default(), self.links.unwrap_or_default());
        Some(NewNode { number: self.number?, rack, address })
    }
}

#[derive(Debug, Args)]
struct ChangeArgs {
    /// Permanently dead nodes (comma-separated) that the change must not wait for. Writes that only
    /// these nodes hold are lost.
    #[arg(long = "dead", value_name = "NODE", value_delimiter = ',')]
    gone: Vec<String>,
    /// Apply the change. Without this flag, only print the plan (dry run).
    #[arg(long)]
    commit: bool,
    /// Wait until all data has moved.
    #[arg(long, requires = "commit")]
    wait: bool,
    /// Stop waiting after this time, such as 30m, and exit with 1. The change continues.
    #[arg(long, requires = "wait", value_name = "TIME", value_parser = duration)]
    wait_timeout: Option<Duration>,
    #[command(flatten)]
    status: StatusArgs,
}

pub(super) async fn layout(args: LayoutArgs, output: Output) -> Result<(), Failure> {
    let is_new_datacenter =
        matches!(args.command, LayoutCommand::Join { new_datacenter: true, .. });
    let (edit, how) = match args.command {
        LayoutCommand::Status(StatusArgs { datacenter: None, connect }) => {
            return status_of_all(&connect.open().await?, output).await;
        }
        LayoutCommand::Status(args) => return stands(args, LayoutStep::Plan, output).await,
        LayoutCommand::Split(args) => return split::run(args, output).await,
        LayoutCommand::Stop(args) => return stands(args, LayoutStep::Stop, output).await,
        LayoutCommand::Leave { node, how } => (LayoutEdit::Leave(node), how),
        LayoutCommand::Join { node, new_datacenter, new, how } => match new.node() {
            Some(new) if new_datacenter => (LayoutEdit::Found { node, new }, how),
            new => (LayoutEdit::Join { node, new }, how),
        },
        LayoutCommand::Replicas { keyspace, replicas, how } => {
            (LayoutEdit::Replicas { keyspace, replicas }, how)
        }
        LayoutCommand::RemoveDatacenter { name, others, gone, commit, connect } => {
            let gone = gone.then(|| name.clone()).into_iter().chain(others).collect();
            let status = StatusArgs { datacenter: Some(name), connect };
            (
                LayoutEdit::Remove,
                ChangeArgs { gone, commit, wait: false, wait_timeout: None, status },
            )
        }
        LayoutCommand::Replace { node, by, new, how } => {
            (LayoutEdit::Replace { node, by, new: new.node() }, how)
        }
        LayoutCommand::Forget { node, how } => (LayoutEdit::Forget(node), how),
        LayoutCommand::Weigh { node, capacity, how } => {
            (LayoutEdit::Weigh { node, thousandths: thousandths(capacity) }, how)
        }
        LayoutCommand::MoveRack { node, rack, how } => (LayoutEdit::MoveRack { node, rack }, how),
        LayoutCommand::Rebalance { how } => (LayoutEdit::Rebalance, how),
    };
    let ChangeArgs { gone, commit, wait, wait_timeout, status: StatusArgs { datacenter, connect } } =
        how;
    let session = connect.open().await?;
    let step = if commit { LayoutStep::Commit } else { LayoutStep::Plan };
    let is_factor = matches!(edit, LayoutEdit::Replicas { .. });
    let mut change = ChangeLayout { datacenter, edits: vec![edit], gone, step };
    describe_new_node(&session, &mut change, is_new_datacenter, output).await?;
    let mut view = ask(&session, change).await.inspect_err(|failure| {
        if is_factor && matches!(failure, Failure::Request(RequestError::Unavailable { .. })) {
            output.warn(NO_MAJORITY);
        }
    })?;
    if wait {
        wait_for_end(&session, &mut view, wait_timeout, output).await?;
    }
    if output.json {
        return output.line(view_json(&view));
    }
    show_plan(&view, output)?;
    if !commit {
        return output.line("dry run: nothing was changed; add --commit to apply");
    }
    show_nodes(&view, output)?;
    split::suggest(&session, output).await
}

/// The node refuses what is not possible.
fn thousandths(capacity: f64) -> u32 {
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it saturates")]
    let thousandths = (capacity * 1_000.0).round() as u32;
    thousandths
}

async fn stands(args: StatusArgs, step: LayoutStep, output: Output) -> Result<(), Failure> {
    let session = args.connect.open().await?;
    let change = ChangeLayout { datacenter: args.datacenter, step, ..ChangeLayout::default() };
    let view = ask(&session, change).await?;
    if output.json {
        output.line(view_json(&view))
    } else {
        show_status(&session, &view, output).await
    }
}

async fn show_status(session: &Session, view: &LayoutView, output: Output) -> Result<(), Failure> {
    show_nodes(view, output)?;
    let summary = super::streams::summary(session, &view.datacenter).await;
    summary.map_or(Ok(()), |it| output.line(format_args!("streams: {it}")))
}

/// Shows every datacenter. In JSON, the top-level fields are those of the contacted node's one.
async fn status_of_all(session: &Session, output: Output) -> Result<(), Failure> {
    let local = &ask(session, ChangeLayout::default()).await?;
    let datacenters = super::cluster::view(session).await?.datacenters;
    let names = Vec::from_iter(datacenters.into_iter().map(|dc| dc.name));
    let views = futures::future::join_all(names.iter().map(|name| async move {
        if *name == local.datacenter {
            return Ok(local.clone());
        }
        let datacenter = Some(name.clone());
        ask(session, ChangeLayout { datacenter, ..ChangeLayout::default() }).await
    }));
    let mut all = Vec::new();
    for (name, view) in names.iter().zip(views.await) {
        match view {
            Ok(view) if output.json => all.push(view_json(&view)),
            Err(failure) if output.json => {
                all.push(json!({ "datacenter": name, "error": failure.json() }));
            }
            Ok(view) => {
                output.line(format_args!("datacenter {name}"))?;
                show_status(session, &view, output).await?;
            }
            Err(failure) => output.line(format_args!("datacenter {name}: unknown; {failure}"))?,
        }
    }
    let mut json = view_json(local);
    json["datacenters"] = all.into();
    split::add_to_status(session, &mut json, output).await?;
    if output.json { output.line(json) } else { Ok(()) }
}

async fn ask(session: &Session, change: ChangeLayout) -> Result<LayoutView, Failure> {
    let view = session.ask(Request::ChangeLayout(change), |outcome| match outcome {
        Outcome::Layout(view) => Some(view),
        _ => None,
    });
    view.await
}

/// How often the bytes are requested, which involves every node.
const MEASURE_EVERY: Duration = Duration::from_secs(2);

/// Asks until nothing moves any more. What was planned stays in the view.
async fn wait_for_end(
    session: &Session,
    view: &mut LayoutView,
    timeout: Option<Duration>,
    output: Output,
) -> Result<(), Failure> {
    let (bar, mut unanswered, mut planned) = (progress(output), 0, 0);
    let (begun, mut logged, mut last_obstacles) = (Instant::now(), Instant::now(), String::new());
    let (mut bytes, mut measured) = (String::new(), Instant::now());
    while !view.moving.iter().all(|keyspace| only_keeps_copies(view, keyspace)) {
        let sum = |of: fn(&LayoutProgress) -> u64| view.moving.iter().map(of).sum::<u64>();
        // A keyspace that has finished is no longer in the view.
        planned = planned.max(sum(|it| it.planned));
        let (moved, obstacles) =
            (planned - sum(|it| it.planned.saturating_sub(it.moved)), obstacles(view));
        if measured.elapsed() >= MEASURE_EVERY {
            let summary = super::streams::summary(session, &view.datacenter).await;
            (bytes, measured) =
                (summary.map(|it| format!("; {it}")).unwrap_or_default(), Instant::now());
        }
        let state = format!("{moved} of {planned} vnodes moved{bytes}{obstacles}");
        if timeout.is_some_and(|timeout| begun.elapsed() >= timeout) {
            bar.finish_and_clear();
            return Err(Failure::No(format!(
                "--wait-timeout has passed with {state}. The change continues; follow it with \
                 `meridian layout status`, or end it with `meridian layout stop`"
            )));
        }
        if bar.is_hidden() && (obstacles != last_obstacles || logged.elapsed() >= LOG_EVERY) {
            output.note(&state);
            logged = Instant::now();
        }
        bar.set_length(planned);
        bar.set_position(moved);
        bar.set_message(format!("{bytes}{obstacles}"));
        last_obstacles = obstacles;
        tokio::time::sleep(LOOK_EVERY).await;
        let datacenter = Some(view.datacenter.clone());
        match ask(session, ChangeLayout { datacenter, ..ChangeLayout::default() }).await {
            Ok(now) => {
                unanswered = 0;
                (view.version, view.nodes, view.moving) = (now.version, now.nodes, now.moving);
            }
            Err(_) if unanswered < MAX_UNANSWERED => unanswered += 1,
            Err(failure) => return Err(failure),
        }
    }
    bar.finish_and_clear();
    Ok(())
}

/// Whether a change is over but for old replicas that wait for unreachable nodes. Those must not
/// be on a node that is to be shut down.
fn only_keeps_copies(view: &LayoutView, keyspace: &LayoutProgress) -> bool {
    keyspace.moved == keyspace.planned
        && keyspace.replicas.0 == keyspace.replicas.1
        && keyspace.waits_for.is_empty()
        && (1..=keyspace.missing.values().sum()).contains(&keyspace.leaving)
        && view.nodes.values().all(|node| node.keeps == 0)
}

/// What keeps a change from going on, as clauses that each start with a semicolon.
fn obstacles(view: &LayoutView) -> String {
    let mut clauses = BTreeSet::new();
    for LayoutProgress { missing, waits_for, lost, .. } in &view.moving {
        clauses.extend(missing.keys().map(|node| format!("; waiting for unreachable node {node}")));
        clauses.extend(waits_for.iter().map(|name| format!("; waiting for {name}")));
        clauses
            .extend((*lost > 0).then(|| "; waiting for `meridian repair accept-loss`".to_owned()));
    }
    clauses.into_iter().collect()
}

fn progress(output: Output) -> ProgressBar {
    if output.json || !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::new(0);
    // The template is a constant; one that were wrong would leave the default bar.
    if let Ok(style) = ProgressStyle::with_template("{bar:20} {pos}/{len} vnodes{msg}") {
        bar.set_style(style);
    }
    bar
}

fn show_plan(view: &LayoutView, output: Output) -> Result<(), Failure> {
    if view.flows.is_empty() {
        output.line("no data needs to move")?;
    } else {
        let mut rows = table(["from", "to", "vnodes", "estimated size"]);
        for flow in &view.flows {
            let bytes = HumanBytes(flow.bytes).to_string();
            rows.add_row([&flow.from, &flow.to, &flow.vnodes.to_string(), &bytes]);
        }
        output.line(rows)?;
        let takes = HumanDuration(Duration::from_millis(view.takes.0));
        output.line(format!("estimated time under client load: {takes}"))?;
    }
    view.risks.iter().try_for_each(|risk| output.line(format!("warning: {risk}")))
}

fn show_nodes(view: &LayoutView, output: Output) -> Result<(), Failure> {
    let mut rows = table(["node", "vnodes", "state"]);
    for (name, share) in &view.nodes {
        let note = match (share.leaves, share.vnodes, share.keeps) {
            (false, ..) => String::new(),
            (true, 0, 0) => "decommissioned: safe to shut down".to_owned(),
            (true, 0, keeps) => format!("leaving: {keeps} old replicas or pending writes remain"),
            (true, ..) => "leaving".to_owned(),
        };
        rows.add_row([name, &share.vnodes.to_string(), &note]);
    }
    output.line(rows)?;
    for keyspace in &view.moving {
        let name = &keyspace.keyspace;
        let (replicas, wanted) = keyspace.replicas;
        if replicas != wanted {
            output.line(format!("{name}: replication factor {replicas}, target {wanted}"))?;
        }
        if !keyspace.waits_for.is_empty() {
            let waits_for = keyspace.waits_for.join(", ");
            output.line(format!("{name}: the next step is waiting for {waits_for}"))?;
        }
        if only_keeps_copies(view, keyspace) {
            for (node, copies) in &keyspace.missing {
                output.line(format!(
                    "{name}: finished; {copies} old replicas stay until {node} is back"
                ))?;
            }
            continue;
        }
        if keyspace.planned == 0 && keyspace.leaving == 0 {
            continue;
        }
        output.line(format!(
            "{name}: {} of {} vnodes moved; replicas: {} to stream, {} catching up, {} to drop",
            keyspace.moved,
            keyspace.planned,
            keyspace.copying,
            keyspace.catching_up,
            keyspace.leaving
        ))?;
        for (node, vnodes) in &keyspace.missing {
            output
                .line(format!("{name}: {vnodes} vnodes are waiting for unreachable node {node}"))?;
        }
        if keyspace.lost > 0 {
            let lost = keyspace.lost;
            let accept = shell::command("repair accept-loss", &[], &[("--keyspace", name)]);
            output.line(format!(
                "{name}: {lost} vnodes have too few surviving replicas; to continue with possible \
                 data loss, run `{accept}` against their new owners"
            ))?;
        }
    }
    Ok(())
}

fn view_json(view: &LayoutView) -> Value {
    let nodes = view.nodes.iter().map(|(name, share)| {
        let NodeShare { vnodes, leaves, keeps } = share;
        (name.clone(), json!({ "vnodes": vnodes, "leaves": leaves, "keeps": keeps }))
    });
    let flows = view
        .flows
        .iter()
        .map(|LayoutFlow { from, to, vnodes, bytes }| {
            json!({ "from": from, "to": to, "vnodes": vnodes, "bytes": bytes })
        });
    let moving = view.moving.iter().map(|of| {
        json!({
            "keyspace": of.keyspace,
            "planned": of.planned,
            "moved": of.moved,
            "copying": of.copying,
            "catching_up": of.catching_up,
            "leaving": of.leaving,
            "lost": of.lost,
            "missing": of.missing,
            "replicas": of.replicas.0,
            "wanted": of.replicas.1,
            "waits_for": of.waits_for,
            "a_minute": of.a_minute,
            "left_ms": of.left().filter(|_| of.missing.is_empty()).map(|left| left.0),
        })
    });
    json!({
        "datacenter": view.datacenter,
        "version": view.version,
        "nodes": nodes.collect::<serde_json::Map<_, _>>(),
        "flows": flows.collect::<Vec<_>>(),
        "takes_ms": view.takes.0,
        "risks": view.risks,
        "moving": moving.collect::<Vec<_>>(),
    })
}
