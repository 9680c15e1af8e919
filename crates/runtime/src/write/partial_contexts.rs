//! Finds the writes whose contexts cover only part of a final fold, and reports or refuses them.
//!
//! The check precedes the write and takes no lock. A fold that is made in between goes unnoticed,
//! as one does that is still on its way from another replica.

use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, StreamExt};
use meridian_command::Transaction;
use meridian_command::items::WriteAction;
use meridian_crdt::typed::items::{Deleted, Position};
use meridian_crdt::{Context, DotSet, Row};
use meridian_service::{PartialContext, RequestError};
use meridian_store::{Store, WantedRow};
use meridian_types::{ConsistencyLevel, RowName, WriteId};

use super::plan::Strategy;
use crate::cluster::TableRef;
use crate::command::{Action, KEYS_AT_ONCE, Resolver, ValueCommand};
use crate::coordinate::ReadCoordinator;
use crate::env::Env;
use crate::load::Budget;
use crate::replica::{Replica, is_lattice, open_item_context};

/// A client's put or delete with a context, on a table with a lattice.
pub(super) struct Replacement<'a> {
    table: &'a TableRef,
    /// The key, or the partition key of an item.
    key: &'a Bytes,
    sort_key: Option<&'a Bytes>,
    context: Context,
    /// The write ID, and the key under which replicas remember it.
    write: Option<(WriteId, &'a Bytes)>,
}

/// Applies the setting `partial_context`.
pub(crate) struct PartialContexts {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) replica: Arc<Replica>,
    pub(crate) resolver: Arc<Resolver>,
    pub(crate) read_coordinator: Arc<ReadCoordinator>,
}

impl PartialContexts {
    /// The replacements of a command that this node executes.
    pub(super) fn of_strategy<'a>(
        &self,
        table: &'a TableRef,
        strategy: &'a Strategy<'a>,
    ) -> Vec<Replacement<'a>> {
        match strategy {
            Strategy::Leader { transaction, command: None } => self.of_items(table, transaction),
            Strategy::Quorum(command) | Strategy::Leader { command: Some(command), .. } => {
                Vec::from_iter(self.of_key(table, command))
            }
            // A serial write replaces all values or fails. A logged one has no row to check.
            Strategy::Paxos(_) | Strategy::Log(_) => Vec::new(),
        }
    }

    /// The evaluation of the command refuses an invalid context.
    pub(super) fn of_key<'a>(
        &self,
        table: &'a TableRef,
        command: &'a ValueCommand,
    ) -> Option<Replacement<'a>> {
        let ValueCommand { key, action, context, write_id, .. } = command;
        let replaces =
            matches!(action, Action::Put { .. } | Action::Delete { .. }) && !command.replaces_all();
        if !replaces || context.is_none() || !is_lattice(&self.env, &self.store, &table.def) {
            return None;
        }
        let context = self.resolver.open_context(table, command).ok()??;
        Some(Replacement { table, key, sort_key: None, context, write: write_id.zip(Some(key)) })
    }

    pub(super) fn of_items<'a>(
        &self,
        table: &'a TableRef,
        transaction: &'a Transaction,
    ) -> Vec<Replacement<'a>> {
        if !is_lattice(&self.env, &self.store, &table.def) {
            return Vec::new();
        }
        let write = transaction.write_id.zip(transaction.keys.first());
        // A write with a version has seen all values, or its condition fails.
        let writes = transaction.program.written_items().into_iter().filter(|(_, it)| {
            matches!(it.action, WriteAction::Put(_) | WriteAction::Delete)
                && it.if_version.is_none()
        });
        let replacements = writes.filter_map(|(key, it)| {
            let item = (table.def.id, &key[..], &it.sort_key[..]);
            let context = open_item_context(self.resolver.token_key(), item, it.context.as_ref()?);
            let (sort_key, context) = (Some(&it.sort_key), context.ok()?);
            Some(Replacement { table, key, sort_key, context, write })
        });
        replacements.collect()
    }

    /// Returns what to [report](Self::report) once the writes are applied, or refuses them.
    pub(super) async fn check(
        &self,
        budget: &Budget,
        writes: &[Replacement<'_>],
    ) -> Result<Vec<PartialContext>, RequestError> {
        let checks = stream::iter(0..writes.len()).map(|at| self.is_partial(budget, &writes[at]));
        let verdicts: Vec<_> = checks.buffered(KEYS_AT_ONCE).collect().await;
        let mut reports = Vec::new();
        for (write, _) in writes.iter().zip(verdicts).filter(|(_, it)| *it == Some(true)) {
            let (table, now) = (&write.table.def, self.env.wall());
            let report = PartialContext::new(table.name.as_str(), write.key);
            // A retry of an applied write must not be reported as not applied.
            let is_applied =
                || write.write.is_some_and(|(id, key)| self.store.knows_write(table, key, id, now));
            if write.table.settings.refuses_partial_context() && !is_applied() {
                self.env.metrics().count_partial_context(&report.table);
                return Err(RequestError::partial_context(&report));
            }
            reports.push(report);
        }
        Ok(reports)
    }

    /// Tells the client and the metrics.
    pub(super) fn report(&self, reports: Vec<PartialContext>) {
        for report in reports {
            self.env.metrics().count_partial_context(&report.table);
            report.report();
        }
    }

    /// `None` if a row cannot be read. That must not fail a write which needs no read.
    async fn is_partial(&self, budget: &Budget, write: &Replacement<'_>) -> Option<bool> {
        let Replacement { table, key, context, .. } = write;
        let is_partial =
            |row: &Row, hidden| row.is_partly_covered_by(context, &hidden, self.env.wall());
        let Some(sort_key) = write.sort_key else {
            return Some(is_partial(
                &self.read(budget, table, key, None).await?,
                DotSet::default(),
            ));
        };
        let item = Position::Item(table.item_policy?, sort_key).encoded();
        let row = self.read(budget, table, key, Some(&item)).await?;
        if !is_partial(&row, DotSet::default()) {
            return Some(false);
        }
        let deleted = self.read(budget, table, key, Some(&Position::Deleted.encoded())).await?;
        Some(is_partial(&row, Deleted::of(&deleted).ok()?.at(sort_key)))
    }

    /// This node's row. The coordinator of an atomic batch need not be a replica, and reads at ONE.
    async fn read(
        &self,
        budget: &Budget,
        table: &TableRef,
        key: &Bytes,
        subkey: Option<&[u8]>,
    ) -> Option<Row> {
        let name = subkey.map_or_else(|| key.clone(), |subkey| RowName::join(key, subkey));
        let row = self.store.row_key(&table.def, name);
        if !table.keyspace.placement.replicas(row.vnode).contains(self.env.id()) {
            let (call, level) =
                (budget.half(self.env.now()).left(self.env.now()), ConsistencyLevel::One);
            let read = self.read_coordinator.get_row(&call, table, row.key, level, false, None);
            return Some(read.ok()?.answer().await.ok()?.row);
        }
        let subkey = Bytes::copy_from_slice(subkey.unwrap_or_default());
        let wanted = WantedRow::named(table.def.id, key.clone(), subkey);
        if let Some(loading) = self.replica.disk.prefetch(&[wanted], || 0) {
            loading.wait_until(&self.env, budget.deadline()).await;
        }
        Some(self.store.read(&row).ok()?.row)
    }
}
