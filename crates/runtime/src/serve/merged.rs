//! What readers see of concurrent values: the one place where merge functions are called.
//!
//! Every read for a client ends in [`Inner::shown_values`]: single ones, those of many keys, scans, and each of
//! them in a session. What the node reads for itself (the value before a conditional write, what a replica
//! stores, what is compared) is what was written. A merged value is never written back, so two datacenters
//! never answer each other's merges.

use std::sync::Arc;

use meridian_crdt::Row;
use meridian_service::{ReadValue, RequestError};
use meridian_telemetry::span::MERGE;
use meridian_types::{Mutation, OnMergeFault, TableMerge, broken};
use tracing::Instrument;

use crate::catalog::TableRef;
use crate::node::Inner;

impl Inner {
    /// What a reader sees of a row now: several values become one where the table says how.
    ///
    /// # Errors
    /// A merge that failed, where the table wants that to be an error.
    pub(crate) async fn shown_values(
        self: &Arc<Self>,
        table: &TableRef,
        row: &Row,
    ) -> Result<Vec<ReadValue>, RequestError> {
        let values = self.visible_values(row);
        match &table.def.options.merge {
            Some(merge) if values.len() > 1 && !broken(Mutation::ShowSiblings) => {
                Box::pin(self.merged(merge, values)).await
            }
            _ => Ok(values),
        }
    }

    async fn merged(
        self: &Arc<Self>,
        merge: &TableMerge,
        siblings: Vec<ReadValue>,
    ) -> Result<Vec<ReadValue>, RequestError> {
        let values = siblings.iter().map(|sibling| sibling.value.clone()).collect();
        let span =
            tracing::debug_span!(MERGE, function = merge.function, siblings = siblings.len());
        let fault = match self.merge(&merge.function, values).instrument(span).await {
            Ok(value) => {
                let (function, count) = (&merge.function, siblings.len());
                tracing::debug!(function, siblings = count, bytes = value.len(), "merged siblings");
                // As new as the newest of them, and gone when the first of them goes: then another value
                // is what the rest becomes.
                let stamp = siblings.iter().map(|sibling| sibling.stamp).max().unwrap_or_default();
                let expires = siblings.iter().filter_map(|sibling| sibling.expires).min();
                return Ok(vec![ReadValue { value, stamp, expires }]);
            }
            Err(fault) => fault,
        };
        tracing::debug!(function = merge.function, %fault, "cannot merge siblings");
        match merge.on_fault {
            OnMergeFault::Siblings => Ok(siblings),
            // By dot, so of equal stamps the later one is the last writer's, as in an LWW table.
            OnMergeFault::Lww => {
                Ok(siblings.into_iter().max_by_key(|one| one.stamp).into_iter().collect())
            }
            OnMergeFault::Error => Err(RequestError::NotMerged {
                function: merge.function.clone(),
                why: fault.to_string(),
            }),
        }
    }
}
