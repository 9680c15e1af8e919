//! Runs an admin operation on the nodes that the user selects.

use clap::Args;
use futures::future::join_all;
use meridian_client::operations::AdminOperation;
use serde_json::json;

use super::connect::{ConnectArgs, Session};
use super::output::{Failure, Output, table};

#[derive(Debug, Args)]
pub(super) struct NodeArgs {
    /// Node to run on; repeat to add more nodes. Default: the contacted node.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    node: Vec<String>,
    /// Run on every node of the cluster, one after another.
    #[arg(long, conflicts_with = "node")]
    all: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl NodeArgs {
    /// Runs `request` on one node after another and prints each response, as JSON or through
    /// `describe`. A failure on one node does not stop the others.
    pub(super) async fn run<O: AdminOperation>(
        &self,
        request: &O,
        output: Output,
        describe: impl Fn(&O::Response) -> String,
    ) -> Result<(), Failure> {
        let session = self.connect.open().await?;
        let nodes = self.names(&session).await?;
        let (mut results, mut failures) = (Vec::new(), Vec::new());
        for node in &nodes {
            match session.admin(Some(node), request).await {
                Ok(response) if output.json => results.push(response),
                Ok(response) => output.line(describe(&response))?,
                Err(failure) if nodes.len() == 1 => return Err(failure),
                Err(failure) => {
                    output.note(format_args!("{node}: {failure}"));
                    failures.push(json!({ "node": node, "error": failure.json() }));
                }
            }
        }
        if output.json {
            output.line(json!({ "results": results, "failures": failures }))?;
        }
        match failures.len() {
            0 => Ok(()),
            failed => Err(Failure::Partial(format!("{failed} of {} nodes failed", nodes.len()))),
        }
    }

    /// Names even the contacted node, so that a failover cannot move the operation to another one.
    async fn names(&self, session: &Session) -> Result<Vec<String>, Failure> {
        if !self.node.is_empty() {
            return Ok(self.node.clone());
        }
        let view = super::cluster::view(session).await?;
        let selected = view.nodes.iter().filter(|node| self.all || node.id == view.answered_by);
        let names: Vec<_> = selected.map(|node| node.name.clone()).collect();
        if names.is_empty() {
            return Err(Failure::No("the contacted node is not a cluster member".to_owned()));
        }
        Ok(names)
    }
}

/// Prints a row for every node. One that does not answer is named, but is no failure.
pub(super) async fn show_all<O: AdminOperation, const N: usize>(
    (connect, output): (&ConnectArgs, Output),
    request: &O,
    head: [&str; N],
    cells: impl Fn(&O::Response) -> Vec<String>,
) -> Result<(), Failure> {
    let session = connect.open().await?;
    let nodes = super::cluster::view(&session).await?.nodes;
    let asked = nodes.iter().map(|node| session.admin(Some(&node.name), request));
    let (mut results, mut failures, mut rows) = (Vec::new(), Vec::new(), table(head));
    for (node, answer) in nodes.iter().zip(join_all(asked).await) {
        match answer {
            Ok(response) => {
                rows.add_row([node.name.clone()].into_iter().chain(cells(&response)));
                results.push(response);
            }
            Err(failure) => {
                rows.add_row([node.name.as_str(), "unknown"]);
                output.note(format_args!("{}: {failure}", node.name));
                failures.push(json!({ "node": node.name, "error": failure.json() }));
            }
        }
    }
    output.answer(&json!({ "results": results, "failures": failures }), rows)
}
