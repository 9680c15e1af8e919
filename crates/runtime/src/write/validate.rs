//! Refuses the puts that would break a merged key: values that its function does not accept, and
//! writes that would replace a shared document or end a part of it.

use std::sync::Arc;

use bytes::Bytes;
use meridian_command::Lifetime;
use meridian_crdt::typed::items::{Deleted, Position, row_name};
use meridian_merge::MergeFault;
use meridian_service::{Expiry, RequestError};
use meridian_types::ConsistencyLevel::{self, LocalOne, LocalQuorum};
use meridian_types::RowName;

use super::plan::only_command;
use crate::cluster::{ClusterView, TableRef};
use crate::command::{Action, Command, ValueCommand};
use crate::coordinate::Merger;
use crate::env::{Env, invalid};
use crate::load::Budget;
use crate::read::RowReader;

const MAX_SHOWN_BYTES: usize = 200;

/// Runs on the coordinator, before anything is written and outside all locks.
pub(crate) struct Validator {
    pub(crate) env: Arc<Env>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) merger: Arc<Merger>,
    pub(crate) row_reader: Arc<RowReader>,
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
        let table = &*table;
        let command = match command {
            Command::Value(command) => Some(command.clone()),
            Command::Program(transaction) if transaction.program.is_on_items() => {
                for (key, write) in transaction.program.written_items() {
                    let Some(value) = write.value() else { continue };
                    let (sort_key, lifetime) = (Some(&write.sort_key), write.lifetime);
                    let put = Put { budget, table, function, key, sort_key, value, lifetime };
                    let replaces = write.context.is_some() || write.if_version.is_some();
                    self.check_put(put, replaces).await?;
                }
                None
            }
            Command::Program(transaction) => only_command(transaction).unwrap_or_default(),
            Command::Elements(_) | Command::Scan(_) | Command::Query(_) => None,
        };
        let Some(command) = &command else { return Ok(()) };
        let ValueCommand { key, action: Action::Put { value, expiry }, context, .. } = command
        else {
            return Ok(());
        };
        let lifetime = Lifetime::Fixed(*expiry);
        let put = Put { budget, table, function, key, sort_key: None, value, lifetime };
        self.check_put(put, context.is_some() || command.replaces_all()).await
    }

    async fn check_put(&self, put: Put<'_>, replaces: bool) -> Result<(), RequestError> {
        self.check_values(put, vec![put.value.clone()]).await?;
        let has_documents = put.table.def.options.has_documents();
        match put.lifetime {
            _ if replaces => return if has_documents { Err(replaces_document()) } else { Ok(()) },
            Lifetime::After(_) if has_documents => return Err(expires_a_part()),
            _ => {}
        }
        // A replica that hangs must leave the write time to reach the others.
        let put = Put { budget: &put.budget.half(self.env.now()), ..put };
        let check = async |level| match has_documents {
            true => self.check_deadline(put, level).await,
            false => self.check_kinds(put, level).await,
        };
        // One replica suffices to accept a put. It may be behind, so only a quorum can refuse one.
        if check(LocalOne).await.is_ok() || self.is_in_deleted_range(put).await == Some(true) {
            return Ok(());
        }
        check(LocalQuorum).await
    }

    /// The row of such an item still has values that readers do not see.
    async fn is_in_deleted_range(&self, put: Put<'_>) -> Option<bool> {
        let (sort_key, call) = (put.sort_key?, put.budget.left(self.env.now()));
        let name = RowName::join(put.key, &Position::Deleted.encoded());
        let read = self.row_reader.read(&call, put.table, name, LocalQuorum, false, None);
        let deleted = Deleted::of(&Box::pin(read).await.ok()?.row).ok()?;
        Some(!deleted.at(sort_key).is_empty())
    }

    /// Calls the function on a put's value, and on any that it must merge with.
    async fn check_values(&self, put: Put<'_>, values: Vec<Bytes>) -> Result<(), RequestError> {
        let (Put { budget, table, function, .. }, key) = (put, put.sort_key.unwrap_or(put.key));
        let verdict = self.merger.validate(function, values);
        let verdict = self.merger.within(&table.def, budget.deadline(), verdict).await?;
        let Err(fault) = verdict else { return Ok(()) };
        let key = key[..key.len().min(MAX_SHOWN_BYTES)].escape_ascii();
        Err(match fault {
            _ if self.env.is_stopping() => RequestError::Stopping,
            MergeFault::NotUnderstood(why) => {
                invalid("value", format!("`{function}` refuses the value of `{key}`: {why}"))
            }
            fault => RequestError::NotMerged {
                function: function.to_owned(),
                why: format!("{fault} (validating `{key}`, which was not written)"),
            },
        })
    }

    /// A function may accept a number or a text alone, but have no meaningful order for the two.
    async fn check_kinds(&self, put: Put<'_>, level: ConsistencyLevel) -> Result<(), RequestError> {
        let Put { budget, table, function, value, .. } = put;
        if !self.merger.compares_kinds(function) {
            return Ok(());
        }
        let key = &put.row_name();
        // A key that cannot be read or merged must not fail a write which needs neither.
        let read = self.row_reader.read_shown(budget, (table, key), (level, false), None);
        match Box::pin(read).await {
            Ok((_, Ok(shown))) if shown.len() == 1 => {
                self.check_values(put, vec![shown[0].value.clone(), value.clone()]).await
            }
            _ => Ok(()),
        }
    }

    /// An update depends on the earlier ones, so all updates of a document must end together.
    async fn check_deadline(
        &self,
        put: Put<'_>,
        level: ConsistencyLevel,
    ) -> Result<(), RequestError> {
        let (Put { budget, table, .. }, key) = (put, &put.row_name());
        let deadline = match put.lifetime {
            Lifetime::Fixed(Expiry::At(deadline)) => Some(deadline),
            Lifetime::Fixed(Expiry::Never) => None,
            // Only a table of an earlier release has a default TTL, which no two updates share.
            Lifetime::DEFAULT if table.def.options.default_ttl_ms.is_none() => None,
            _ => return Ok(()),
        };
        let function = self.row_reader.outline_function(table);
        let read =
            self.row_reader.read_summarised(budget, (table, key), (level, false), None, function);
        let Ok(done) = Box::pin(read).await else { return Ok(()) };
        let updates = done.row.merge_inputs(function.unwrap_or_default(), self.env.wall());
        let differs = updates.iter().flatten().any(|update| update.expires != deadline);
        if differs { Err(expires_a_part()) } else { Ok(()) }
    }
}

/// The put of a key or an item.
#[derive(Clone, Copy)]
struct Put<'a> {
    budget: &'a Budget,
    table: &'a TableRef,
    function: &'a str,
    /// The key, or the partition key of an item.
    key: &'a Bytes,
    sort_key: Option<&'a Bytes>,
    value: &'a Bytes,
    lifetime: Lifetime,
}

impl Put<'_> {
    fn row_name(&self) -> Bytes {
        let item = self.table.item_policy.zip(self.sort_key);
        item.map_or_else(|| self.key.clone(), |(policy, item)| row_name(policy, self.key, item))
    }
}

fn replaces_document() -> RequestError {
    let why = "the put would replace the whole shared document; send updates without a context or \
               version, and delete the key to start a new document";
    invalid("context", why)
}

fn expires_a_part() -> RequestError {
    let why = "it would expire a part of a shared document; give all updates the same absolute \
               deadline, or none";
    invalid("ttl", why)
}
