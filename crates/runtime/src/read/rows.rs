//! Reads rows within a session, and merges their siblings for clients.
//!
//! Every read for a client ends in [`RowReader::shown_values`]: single ones, those of many keys, scans, and each of
//! them in a session. What the node reads for itself (the value before a conditional write, what a replica
//! stores, what is compared) is the stored siblings. A read that merges many of them schedules a fold.

use std::sync::Arc;

use bytes::Bytes;
use meridian_base::boxed::pin_with;
use meridian_coordinator::GetDone;
use meridian_crdt::summary::{Extent, Summary};
use meridian_crdt::typed::items::row_name;
use meridian_crdt::{Row, VnodeClock};
use meridian_evaluator::{distinct_values, sibling_values};
use meridian_service::{CallContext, ReadValue, RequestError};
use meridian_store::Store;
use meridian_telemetry::span::MERGE;
use meridian_types::{
    ConsistencyLevel, Mutation, OnMergeFault, TableDef, TableId, TableMerge, TableName, broken,
};
use meridian_wire::v1::Item;
use tracing::Instrument;

use super::catch_up::{CatchUp, HistoryFetches};
use super::merge_failures::MergeFailures;
use super::sibling_names::{SiblingName, name_sibling};
use crate::cluster::TableRef;
use crate::command::{Resolver, ValueCommand};
use crate::coordinate::{
    MaybeSession, Merger, Need, OpenSession, ReadCoordinator, raised_read_error,
};
use crate::env::Env;
use crate::load::Budget;
use crate::replica::is_lattice;
use crate::replica::last_deadline;

/// A row or an outline, and what a client sees of it.
pub(crate) type Shown = (GetDone, Result<Vec<ReadValue>, RequestError>);

/// Hears of the rows that reads find with several values.
pub(crate) trait SiblingObserver: Send + Sync {
    fn note_siblings(self: Arc<Self>, table: &TableRef, key: &[u8], extent: Extent);
}

/// Reads rows within a session and merges their siblings for clients.
pub(crate) struct RowReader {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) read_coordinator: Arc<ReadCoordinator>,
    pub(crate) merger: Arc<Merger>,
    pub(crate) resolver: Arc<Resolver>,
    pub(crate) folder: Arc<dyn SiblingObserver>,
    pub(crate) failures: MergeFailures,
    pub(crate) fetches: HistoryFetches,
}

impl RowReader {
    /// What a reader sees of a row now: several values become one where the table says how.
    ///
    /// # Errors
    /// A merge that failed, where the table wants that to be an error, or that outlasts the budget.
    pub(super) async fn shown_values(
        &self,
        budget: &Budget,
        (table, key): (&TableRef, &[u8]),
        row: &Row,
    ) -> Result<Vec<ReadValue>, RequestError> {
        let values = self.resolver.visible_values(row);
        if values.len() < 2 {
            return Ok(values);
        }
        pin_with(|| self.in_time(budget, table, self.merge_values(table, key, values))).await?
    }

    /// Waits for merges of a table's values until the budget ends; see [`Merger::within`].
    pub(crate) fn in_time<T>(
        &self,
        budget: &Budget,
        table: &TableRef,
        merges: impl Future<Output = T>,
    ) -> impl Future<Output = Result<T, RequestError>> {
        self.merger.within(&table.def, budget.deadline(), merges)
    }

    /// As [`Self::shown_values`], from the row's visible values and without a deadline.
    pub(crate) async fn merge_values(
        &self,
        table: &TableRef,
        key: &[u8],
        values: Vec<ReadValue>,
    ) -> Result<Vec<ReadValue>, RequestError> {
        if values.len() > 1 && !table.is_typed() && table.def.options.merge.is_some() {
            Arc::clone(&self.folder).note_siblings(table, key, extent_of(&values));
        }
        self.merge_named(table, (key, key), values).await
    }

    /// Merges the values of a key or an item, whose row has the given name.
    async fn merge_named(
        &self,
        table: &TableRef,
        (key, row): (&[u8], &[u8]),
        values: Vec<ReadValue>,
    ) -> Result<Vec<ReadValue>, RequestError> {
        if values.len() < 2 || broken(Mutation::ShowSiblings) {
            return Ok(values);
        }
        let def = self.current_def(table);
        let Some(merge) = &def.options.merge else { return Ok(values) };
        let values =
            if is_lattice(&self.env, &self.store, &def) { distinct_values(values) } else { values };
        if values.len() < 2 {
            return Ok(values);
        }
        Box::pin(self.merged((&def.name, key), (def.id, row), merge, values)).await
    }

    /// Reads a key for a client: its row or outline, and what [`Self::shown_values`] gives for the row.
    pub(crate) async fn read_shown(
        &self,
        budget: &Budget,
        (table, key): (&TableRef, &Bytes),
        how: (ConsistencyLevel, bool),
        session: MaybeSession<'_>,
    ) -> Result<Shown, RequestError> {
        let function = self.outline_function(table);
        let done = self.read_summarised(budget, (table, key), how, session, function).await?;
        self.show(budget, (table, key), how, session, done).await
    }

    /// As [`Self::read_shown`], from a row or an outline that has been read.
    pub(super) async fn show(
        &self,
        budget: &Budget,
        (table, key): (&TableRef, &Bytes),
        how: (ConsistencyLevel, bool),
        session: MaybeSession<'_>,
        mut done: GetDone,
    ) -> Result<Shown, RequestError> {
        if done.row.summary().is_some() {
            let merged = || self.merge_summarised(table, key, &done.row);
            if let Some(value) = pin_with(|| self.in_time(budget, table, merged())).await? {
                return Ok((done, Ok(vec![value])));
            }
            // Whole rows answer where an outline cannot, and report the fault of a merge.
            done =
                pin_with(|| self.read_summarised(budget, (table, key), how, session, None)).await?;
        }
        let values = self.shown_values(budget, (table, key), &done.row).await;
        Ok((done, values))
    }

    /// The merged value of a key's outline; `None` if only its row can answer.
    pub(crate) async fn merge_summarised(
        &self,
        table: &TableRef,
        key: &[u8],
        outline: &Row,
    ) -> Option<ReadValue> {
        let function = self.outline_function(table)?;
        let inputs = outline.merge_inputs(function, self.env.wall())?;
        let values = distinct_values(sibling_values(inputs.iter()));
        self.merge_outline((table, key), function, (&values, Some(outline.extent()))).await
    }

    /// Reads a row in a session, or its outline if that has a merged value of `function`.
    pub(crate) async fn read_summarised(
        &self,
        budget: &Budget,
        (table, key): (&TableRef, &Bytes),
        how: (ConsistencyLevel, bool),
        session: MaybeSession<'_>,
        function: Option<u64>,
    ) -> Result<GetDone, RequestError> {
        let read = |function| async move {
            let call = budget.left(self.env.now());
            self.read_as(&call, (table, key.clone()), how, session, function).await
        };
        self.outline_or_row(budget, (table, key), function, read).await
    }

    /// Repeats a read until the replicas agree on an outline, or it is time to read the row.
    pub(crate) async fn outline_or_row<F: Future<Output = Result<GetDone, RequestError>>>(
        &self,
        budget: &Budget,
        (table, key): (&TableRef, &Bytes),
        mut function: Option<u64>,
        read: impl Fn(Option<u64>) -> F,
    ) -> Result<GetDone, RequestError> {
        let mut catch_up = CatchUp::new(&self.fetches, (table.def.id, key));
        loop {
            let done = read(function).await?;
            let serves = |it: &Summary| function.is_some_and(|id| it.serves(id, self.env.wall()));
            if !done.needs_rows && done.row.summary().is_none_or(serves) {
                return Ok(done);
            }
            debug_assert!(function.is_some(), "a read that accepts no outline gets the row");
            if done.needs_rows
                && let Some(at) = catch_up.next_try(done.row.extent().bytes, budget, self.env.now())
            {
                self.env.sleep(at).await;
            } else {
                function = None;
            }
        }
    }

    /// The version of the table's lattice, if outlines with its merged values can spare its history.
    pub(crate) fn outline_function(&self, table: &TableRef) -> Option<u64> {
        let is_possible = table.def.options.merge.is_some()
            && table.restriction.is_none()
            && !broken(Mutation::ShowSiblings);
        is_possible.then(|| self.merger.lattice_id(&self.current_def(table))).flatten()
    }

    /// Merges values of which one may be a result of `function`. `None` if that fails, or if the
    /// replies have taught this node of another version. `extent` is that of their row, if known.
    pub(crate) async fn merge_outline(
        &self,
        (table, row): (&TableRef, &[u8]),
        function: u64,
        (values, extent): (&[ReadValue], Option<Extent>),
    ) -> Option<ReadValue> {
        let extent = extent.unwrap_or_else(|| extent_of(values));
        Arc::clone(&self.folder).note_siblings(table, row, extent);
        let name = &table.def.options.merge.as_ref()?.function;
        let span = tracing::debug_span!(MERGE, function = name, siblings = values.len());
        let merged =
            self.merger.merge_row(name, (table.def.id, row), values).instrument(span).await;
        let value = merged.ok().filter(|_| self.outline_function(table) == Some(function))?;
        Some(merged_value(value, values))
    }

    /// Merges an item that was read with the version `function`. `None` if it must be read without.
    pub(crate) async fn merge_item_outline(
        &self,
        (table, function): (&TableRef, u64),
        (partition, item): (&[u8], &mut Item),
    ) -> Option<()> {
        let name = row_name(table.item_policy?, partition, &item.sort_key);
        let values = Vec::from_iter(item.values.drain(..).map(ReadValue::from));
        let merged = self.merge_outline((table, &name), function, (&values, None)).await?;
        item.values.push(merged.into());
        Some(())
    }

    /// The table's definition after a read, whose replies may have taught this node a later one.
    pub(crate) fn current_def(&self, table: &TableRef) -> Arc<TableDef> {
        // A node outside the table's residency must not start to merge, because it would cache.
        let current = self.store.table(table.def.id).filter(|_| table.restriction.is_none());
        current.unwrap_or_else(|| Arc::clone(&table.def))
    }

    /// Merges the siblings of an item. One `among_many` must not block the others, so it keeps its
    /// siblings if the merge fails.
    pub(crate) async fn merge_item(
        &self,
        table: &TableRef,
        (partition, item): (&[u8], &mut Item),
        among_many: bool,
    ) -> Result<(), RequestError> {
        let Some(policy) = table.item_policy.filter(|_| item.values.len() > 1) else {
            return Ok(());
        };
        let (name, siblings) = (
            row_name(policy, partition, &item.sort_key),
            Vec::from_iter(item.values.iter().cloned().map(ReadValue::from)),
        );
        Arc::clone(&self.folder).note_siblings(table, &name, extent_of(&siblings));
        match self.merge_named(table, (partition, &name), siblings).await {
            Err(RequestError::NotMerged { .. }) if among_many => {}
            merged => item.values = merged?.into_iter().map(Into::into).collect(),
        }
        Ok(())
    }

    async fn merged(
        &self,
        subject: (&TableName, &[u8]),
        row: (TableId, &[u8]),
        merge: &TableMerge,
        siblings: Vec<ReadValue>,
    ) -> Result<Vec<ReadValue>, RequestError> {
        // A module that is on its way is no reason to fall back.
        self.merger.await_active(&merge.function).await?;
        let span =
            tracing::debug_span!(MERGE, function = merge.function, siblings = siblings.len());
        let fault = match self
            .merger
            .merge_row(&merge.function, row, &siblings)
            .instrument(span)
            .await
        {
            Ok(value) => {
                let (function, count) = (&merge.function, siblings.len());
                tracing::debug!(function, siblings = count, bytes = value.len(), "merged siblings");
                return Ok(vec![merged_value(value, &siblings)]);
            }
            Err(fault) => name_sibling(fault, &SiblingName::all_of(&siblings)),
        };
        tracing::debug!(function = merge.function, %fault, "cannot merge siblings");
        self.failures.report(subject, &merge.function, &fault, self.env.now());
        // A shutdown or a split cancels merges, which is no reason to fall back.
        if self.env.is_stopping() {
            return Err(RequestError::Stopping);
        }
        match merge.on_fault {
            OnMergeFault::Siblings => Ok(siblings),
            // Siblings are sorted by dot, so equal timestamps are resolved as in an LWW table.
            OnMergeFault::Lww => {
                Ok(siblings.into_iter().max_by_key(|one| one.stamp).into_iter().collect())
            }
            OnMergeFault::Error => Err(RequestError::NotMerged {
                function: merge.function.clone(),
                why: format!(
                    "{fault} (key `{}` of {})",
                    subject.1[..subject.1.len().min(400)].escape_ascii(),
                    subject.0
                ),
            }),
        }
    }

    /// Reads a row. In a session it shows everything that the session has seen of it.
    pub(crate) async fn read(
        &self,
        call: &CallContext,
        table: &TableRef,
        key: Bytes,
        level: ConsistencyLevel,
        with_context: bool,
        session: MaybeSession<'_>,
    ) -> Result<GetDone, RequestError> {
        self.read_as(call, (table, key), (level, with_context), session, None).await
    }

    /// With the version of the table's merge function, an outline will do.
    async fn read_as(
        &self,
        call: &CallContext,
        (table, key): (&TableRef, Bytes),
        (level, with_context): (ConsistencyLevel, bool),
        session: MaybeSession<'_>,
        function: Option<u64>,
    ) -> Result<GetDone, RequestError> {
        let reads = &self.read_coordinator;
        let Some(session) = session else {
            let read =
                reads.get_row_or_outline(call, (table, key), level, with_context, None, function);
            return read?.answer().await;
        };
        // In a typed table the key is the name of a row, which lies where its key does.
        let (keyspace, vnode) =
            (table.def.keyspace, self.store.row_key(&table.def, key.clone()).vnode);
        let Need { level: asked, dots } = session.need(keyspace, vnode, level);
        let failed = |error| raised_read_error(level, asked, error);
        let read =
            reads.get_row_or_outline(call, (table, key), asked, true, dots.map(Arc::new), function);
        let done = read.map_err(failed)?.answer().await.map_err(failed)?;
        if done.needs_rows {
            return Ok(done);
        }
        if let Some(summary) = done.row.summary() {
            session.note_clock(keyspace, vnode, &VnodeClock::from(summary.writes().clone()), asked);
        }
        let dots = done.row.entries().iter().map(|entry| entry.dot);
        session.note(keyspace, vnode, dots, done.reader.as_ref(), asked);
        Ok(done)
    }

    /// The session of one write to a row, with the dots that the minting replica must have.
    pub(crate) async fn session_for_write(
        &self,
        budget: &Budget,
        table: &TableRef,
        ValueCommand { key, level, .. }: &ValueCommand,
        session: &OpenSession,
    ) -> Result<OpenSession, RequestError> {
        let vnode = self.store.vnode_of(key);
        let (part, reread_at) = session.split_for_write(table.def.keyspace, vnode, *level);
        if let Some(asked) = reread_at {
            let function = self.outline_function(table);
            let read =
                self.read_summarised(budget, (table, key), (asked, true), Some(&part), function);
            read.await.map_err(|error| raised_read_error(*level, asked, error))?;
        }
        Ok(part)
    }
}

fn extent_of(values: &[ReadValue]) -> Extent {
    Extent::of(values.iter().map(|it| it.value.len()))
}

/// The key lasts as long as its last sibling. Clients write this deadline back with the merged value,
/// so an earlier one would expire the other siblings' data.
fn merged_value(value: Bytes, siblings: &[ReadValue]) -> ReadValue {
    let stamp = siblings.iter().map(|sibling| sibling.stamp).max().unwrap_or_default();
    ReadValue { value, stamp, expires: last_deadline(siblings) }
}
