//! `nodes`, and the lookup of a waiting node for `layout join` and `layout replace`.

use std::time::Duration;

use clap::Args;
use meridian_client::operations::{ListNodesRequest, ListedNode};
use meridian_service::{ChangeLayout, LayoutEdit, NewNode};
use serde_json::json;

use super::connect::{ConnectArgs, Session};
use super::output::{Failure, Output, table};
use crate::shell;

/// A node that was just started gets this many looks to report to the contacted member.
const LOOKS: u32 = 15;

const LOOK_EVERY: Duration = Duration::from_millis(200);

const WAITING: &str = "waiting";

#[derive(Debug, Args)]
pub(super) struct NodesArgs {
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn nodes(args: &NodesArgs, output: Output) -> Result<(), Failure> {
    let session = args.connect.open().await?;
    let listed = session.admin(None, &ListNodesRequest {}).await?;
    if output.json {
        return output.line(json!(listed));
    }
    let mut rows =
        table(["node", "id", "dc", "rack", "state", "internode", "RESP", "REST", "gRPC"]);
    for node in &listed.nodes {
        let ListedNode { id, name, datacenter, rack, state, internode, resp, rest, grpc } = node;
        rows.add_row([name, &id.to_string(), datacenter, rack, state, internode, resp, rest, grpc]);
    }
    output.line(rows)
}

/// Fills in the ID, rack, address and datacenter of a node that a change names only by its name.
pub(super) async fn describe_new_node(
    session: &Session,
    change: &mut ChangeLayout,
    is_new_datacenter: bool,
    output: Output,
) -> Result<(), Failure> {
    let [edit] = &mut change.edits[..] else { return Ok(()) };
    let (LayoutEdit::Join { node: name, new: new @ None }
    | LayoutEdit::Replace { by: name, new: new @ None, .. }) = edit
    else {
        return Ok(());
    };
    let nodes = list_with(session, name).await;
    let listed = nodes.iter().find(|node| node.name == *name);
    let Some(node) = listed.filter(|node| node.state == WAITING) else {
        let why = format!("no node named `{name}` is waiting to join");
        if is_new_datacenter {
            return Err(Failure::No(why));
        }
        // The cluster may still know the name, if it is that of a removed initial node.
        if listed.is_none() && !nodes.is_empty() {
            output.note(format_args!("note: {why}; a new node must be started first"));
        }
        return Ok(());
    };
    let datacenter = &node.datacenter;
    let exists = nodes.iter().any(|it| it.state != WAITING && it.datacenter == *datacenter);
    if change.datacenter.as_ref().is_some_and(|given| given != datacenter) {
        return Err(Failure::No(format!("`{name}` is configured for datacenter `{datacenter}`")));
    }
    if !exists && !is_new_datacenter {
        return Err(Failure::No(format!(
            "`{name}` is configured for datacenter `{datacenter}`, which does not exist; to create \
             it, run `{}`",
            shell::command("layout join --new-datacenter", &[name], &[])
        )));
    }
    if node.internode.is_empty() {
        return Err(Failure::No(format!("`{name}` has no address; set its internode.advertise")));
    }
    let found =
        NewNode { number: node.id, rack: node.rack.clone(), address: node.internode.clone() };
    change.datacenter = Some(datacenter.clone());
    if is_new_datacenter {
        *edit = LayoutEdit::Found { node: node.name.clone(), new: found };
    } else {
        *new = Some(found);
    }
    Ok(())
}

/// The nodes, after a short wait for `name` to appear. Empty if the contacted node cannot list
/// them; the layout request then reports any real problem.
async fn list_with(session: &Session, name: &str) -> Vec<ListedNode> {
    let mut nodes = Vec::new();
    for _ in 0..LOOKS {
        let Ok(listed) = session.admin(None, &ListNodesRequest {}).await else { break };
        nodes = listed.nodes;
        if nodes.iter().any(|node| node.name == name) {
            break;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    nodes
}
