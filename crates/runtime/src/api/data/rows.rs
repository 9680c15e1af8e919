//! Reads rows within a session, and merges their siblings for clients.
//!
//! Every read for a client ends in [`RowReader::shown_values`]: single ones, those of many keys, scans, and each of
//! them in a session. What the node reads for itself (the value before a conditional write, what a replica
//! stores, what is compared) is what was written. A merged value is never written back, so two datacenters
//! never answer each other's merges.

use std::sync::Arc;

use bytes::Bytes;
use meridian_coordinator::GetDone;
use meridian_crdt::Row;
use meridian_service::{CallContext, ReadValue, RequestError};
use meridian_store::Store;
use meridian_telemetry::span::MERGE;
use meridian_types::{ConsistencyLevel, Mutation, OnMergeFault, TableMerge, TableName, broken};
use tracing::Instrument;

use super::merge_failures::MergeFailures;
use super::resolve::{Resolver, later_deadline};
use crate::cluster::TableRef;
use crate::coordinate::{Merger, Need, OpenSession, ReadCoordinator};
use crate::env::Env;

/// Reads rows within a session and merges their siblings for clients.
pub(crate) struct RowReader {
    env: Arc<Env>,
    store: Store,
    read_coordinator: Arc<ReadCoordinator>,
    merger: Arc<Merger>,
    resolver: Arc<Resolver>,
    failures: MergeFailures,
}

impl RowReader {
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        read_coordinator: Arc<ReadCoordinator>,
        merger: Arc<Merger>,
        resolver: Arc<Resolver>,
    ) -> Self {
        Self { env, store, read_coordinator, merger, resolver, failures: MergeFailures::default() }
    }

    /// What a reader sees of a row now: several values become one where the table says how.
    ///
    /// # Errors
    /// A merge that failed, where the table wants that to be an error.
    pub(super) async fn shown_values(
        self: &Arc<Self>,
        table: &TableRef,
        key: &[u8],
        row: &Row,
    ) -> Result<Vec<ReadValue>, RequestError> {
        self.merge_values(table, key, self.resolver.visible_values(row)).await
    }

    /// As [`Self::shown_values`], from the row's visible values.
    pub(super) async fn merge_values(
        self: &Arc<Self>,
        table: &TableRef,
        key: &[u8],
        values: Vec<ReadValue>,
    ) -> Result<Vec<ReadValue>, RequestError> {
        match &table.def.options.merge {
            Some(merge) if values.len() > 1 && !broken(Mutation::ShowSiblings) => {
                Box::pin(self.merged((&table.def.name, key), merge, values)).await
            }
            _ => Ok(values),
        }
    }

    async fn merged(
        self: &Arc<Self>,
        subject: (&TableName, &[u8]),
        merge: &TableMerge,
        siblings: Vec<ReadValue>,
    ) -> Result<Vec<ReadValue>, RequestError> {
        let values = siblings.iter().map(|sibling| sibling.value.clone()).collect();
        let span =
            tracing::debug_span!(MERGE, function = merge.function, siblings = siblings.len());
        let fault = match self.merger.merge(&merge.function, values).instrument(span).await {
            Ok(value) => {
                let (function, count) = (&merge.function, siblings.len());
                tracing::debug!(function, siblings = count, bytes = value.len(), "merged siblings");
                // The key lasts as long as its last sibling. Clients write this deadline back with
                // the merged value, so an earlier one would expire the other siblings' data.
                let stamp = siblings.iter().map(|sibling| sibling.stamp).max().unwrap_or_default();
                let expires = siblings.iter().map(|it| it.expires).reduce(later_deadline).flatten();
                return Ok(vec![ReadValue { value, stamp, expires }]);
            }
            Err(fault) => fault,
        };
        tracing::debug!(function = merge.function, %fault, "cannot merge siblings");
        self.failures.report(subject, &merge.function, &fault, self.env.now());
        match merge.on_fault {
            OnMergeFault::Siblings => Ok(siblings),
            // Siblings are sorted by dot, so equal timestamps are resolved as in an LWW table.
            OnMergeFault::Lww => {
                Ok(siblings.into_iter().max_by_key(|one| one.stamp).into_iter().collect())
            }
            OnMergeFault::Error => Err(RequestError::NotMerged {
                function: merge.function.clone(),
                why: fault.to_string(),
            }),
        }
    }

    /// Reads a row that shows everything that the session has seen of it.
    pub(super) async fn read_in_session(
        self: &Arc<Self>,
        context: &CallContext,
        table: &TableRef,
        key: Bytes,
        level: ConsistencyLevel,
        session: &OpenSession,
    ) -> Result<GetDone, RequestError> {
        // In a typed table the key is the name of a row, which lies where its key does.
        let (keyspace, vnode) =
            (table.keyspace.def.id, self.store.row_key(&table.def, key.clone()).vnode);
        let (asked, seen) = match session.need(keyspace, vnode) {
            Need::Nothing => (level, Some(Arc::default())),
            Need::Dots(seen) => (level, Some(seen)),
            Need::Folded => (session.level_for_folded(level), None),
        };
        let answer = match self.read_coordinator.get_row(context, table, key, asked, true, seen) {
            Ok(waiting) => waiting.answer().await,
            Err(refused) => Err(refused),
        };
        let done = answer.map_err(|error| raised_read_error(level, asked, error))?;
        let dots = done.row.entries().iter().map(|entry| entry.dot);
        session.note(keyspace, vnode, dots, done.reader.as_ref(), asked);
        Ok(done)
    }
}

/// The error of a request at `level` whose read ran at `asked`. If the session raised the level, the
/// error names the session as the cause.
pub(super) fn raised_read_error(
    level: ConsistencyLevel,
    asked: ConsistencyLevel,
    error: RequestError,
) -> RequestError {
    if asked == level {
        return error;
    }
    match error {
        RequestError::Unavailable { .. }
        | RequestError::Timeout { .. }
        | RequestError::Failed { .. } => RequestError::SessionBehind { level },
        other => other,
    }
}
