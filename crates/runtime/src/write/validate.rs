//! Refuses the values that a table's merge function does not accept.

use std::sync::Arc;

use bytes::Bytes;
use meridian_merge::MergeFault;
use meridian_service::RequestError;

use super::plan::only_command;
use crate::cluster::ClusterView;
use crate::command::Command;
use crate::coordinate::Merger;
use crate::env::{Env, invalid};
use crate::load::Budget;

/// Runs on the coordinator, before anything is written and outside all locks.
pub(crate) struct Validator {
    pub(crate) env: Arc<Env>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) merger: Arc<Merger>,
}

impl Validator {
    pub(super) async fn check(
        &self,
        budget: &Budget,
        command: &Command,
    ) -> Result<(), RequestError> {
        // The planner reports an unknown table.
        let Some(table) = self.cluster.catalog().table(command.table()).cloned() else {
            return Ok(());
        };
        let Some(function) = table.validator() else { return Ok(()) };
        for (key, value) in puts_of(command) {
            let verdict = self.merger.validate(function, value);
            let verdict = self.merger.within(&table.def, budget.deadline(), verdict).await?;
            let Err(fault) = verdict else { continue };
            let key = key[..key.len().min(MAX_SHOWN_BYTES)].escape_ascii();
            return Err(match fault {
                _ if self.env.is_stopping() => RequestError::Stopping,
                MergeFault::NotUnderstood(why) => {
                    invalid("value", format!("`{function}` refuses the value of `{key}`: {why}"))
                }
                fault => RequestError::NotMerged {
                    function: function.to_owned(),
                    why: format!("{fault} (validating `{key}`, which was not written)"),
                },
            });
        }
        Ok(())
    }
}

const MAX_SHOWN_BYTES: usize = 200;

/// The keys or sort keys that a command gives a value, with those values.
fn puts_of(command: &Command) -> Vec<(Bytes, Bytes)> {
    let command = match command {
        Command::Value(command) => Some(command.clone()),
        Command::Program(transaction) if transaction.program.is_on_items() => {
            let writes = transaction.program.written_items().into_iter();
            let puts =
                writes.filter_map(|(_, it)| Some((it.sort_key.clone(), it.value()?.clone())));
            return puts.collect();
        }
        Command::Program(transaction) => only_command(transaction).unwrap_or_default(),
        Command::Elements(_) | Command::Scan(_) | Command::Query(_) => None,
    };
    Vec::from_iter(command.and_then(|it| Some((it.key.clone(), it.value()?.clone()))))
}
