//! `table alter --convert-serial`: moves a table's separate SERIAL values into its rows.

use std::collections::BTreeMap;

use meridian_client::operations::{ConvertSerialRequest, SerialConflict};
use meridian_service::{Outcome, Request};
use meridian_types::TableName;
use serde_json::json;

use super::connect::{ConnectArgs, Session};
use super::output::{Failure, Output};

/// A conversion in progress.
struct Conversion {
    session: Session,
    nodes: Vec<String>,
    request: ConvertSerialRequest,
    converted: u64,
    /// By key and level, because several nodes report each conflict.
    conflicts: BTreeMap<(String, String), SerialConflict>,
}

impl Conversion {
    /// Runs one step on every node, and returns the number of conflicts that it met.
    async fn pass(&mut self, step: &str) -> Result<usize, Failure> {
        let mut conflicts = 0;
        for node in &self.nodes {
            let mut request =
                ConvertSerialRequest { step: step.to_owned(), ..self.request.clone() };
            loop {
                let done = self.session.admin(Some(node), &request).await?;
                self.converted += done.converted;
                conflicts += done.conflicts.len();
                let named = |it: SerialConflict| ((it.key.clone(), it.level.clone()), it);
                self.conflicts.extend(done.conflicts.into_iter().map(named));
                if done.cursor.is_empty() {
                    break;
                }
                request.cursor = done.cursor;
            }
        }
        Ok(conflicts)
    }

    /// Returns whether the table is converted.
    async fn run(&mut self) -> Result<bool, Failure> {
        let stops_at_conflict = self.request.keep.is_empty();
        if self.pass("check").await? > 0 && stops_at_conflict {
            return Ok(false);
        }
        // Clients can create separate values until the first pass has reached every node.
        self.pass("convert").await?;
        if self.pass("convert").await? > 0 && stops_at_conflict {
            return Ok(false);
        }
        self.pass("finish").await.map(|_| true)
    }
}

pub(super) async fn convert(
    table: &TableName,
    keep: Option<&str>,
    connect: &ConnectArgs,
    output: Output,
) -> Result<(), Failure> {
    let session = connect.open().await?;
    let nodes = session.ask(Request::Cluster, |outcome| match outcome {
        Outcome::Cluster(view) => Some(view.nodes.iter().map(|node| node.name.clone()).collect()),
        _ => None,
    });
    let nodes = nodes.await?;
    let (table, keep) = (table.to_string(), keep.unwrap_or_default().to_owned());
    let request = ConvertSerialRequest { table: table.clone(), keep, ..<_>::default() };
    let mut conversion =
        Conversion { session, nodes, request, converted: 0, conflicts: BTreeMap::new() };
    // Conflicts are listed after a failure too, because some may have been resolved by then.
    let result = conversion.run().await;
    let Conversion { converted, conflicts, .. } = conversion;
    let conflicts: Vec<_> = conflicts.into_values().collect();
    if output.json {
        let changed = matches!(result, Ok(true));
        output
            .line(json!({ "changed": changed, "converted": converted, "conflicts": conflicts }))?;
    } else {
        for SerialConflict { key, level, serial_value, plain_values } in &conflicts {
            let plain = plain_values.join("\", \"");
            output.line(format_args!(
                "conflict: {key} is \"{serial_value}\" at {level} and \"{plain}\" at other levels"
            ))?;
        }
    }
    if !result? {
        return Err(Failure::Partial(format!(
            "{} keys of {table} have conflicting values and are unchanged; delete one value of \
             each, or repeat with `--keep serial` or `--keep plain`",
            conflicts.len()
        )));
    }
    if output.json {
        return Ok(());
    }
    output.line(format_args!("converted {converted} keys of table {table}"))
}
