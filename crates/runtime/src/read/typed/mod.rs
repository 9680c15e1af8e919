//! Reads keys of typed tables from the snapshots of their replicas, or else row by row.

mod read;
mod scan;
mod select;
mod shown;

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::Context;
use meridian_crdt::typed::{Element, Kind};
use meridian_service::{KeyElement, KeyOutcome, KeyPart, ReadKey, ReadValue, RequestError};
use meridian_store::Store;
use meridian_types::{ConsistencyLevel, VnodeId};

use super::rows::RowReader;
use crate::cluster::{ClusterView, TableRef};
use crate::coordinate::{
    KeyState, MaybeSession, ReadCoordinator, SnapshotAnswer, SnapshotReads, raised_read_error,
};
use crate::env::Env;
use crate::load::Budget;
use read::KeyReader;

type KeyResult = Result<KeyOutcome, RequestError>;

/// Serves reads of typed keys.
pub(crate) struct TypedReads {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) read_coordinator: Arc<ReadCoordinator>,
    pub(crate) snapshots: Arc<SnapshotReads>,
    pub(crate) row_reader: Arc<RowReader>,
}

impl TypedReads {
    /// Runs a checked read.
    pub(crate) async fn read(
        &self,
        budget: &Budget,
        table: &Arc<TableRef>,
        read: &ReadKey,
        session: MaybeSession<'_>,
    ) -> KeyResult {
        let (keyspace, vnode) = (table.def.keyspace, self.store.vnode_of(&read.key));
        let (level, mut read) = (read.consistency, Cow::Borrowed(read));
        let need = session.map(|session| session.need(keyspace, vnode, level));
        let asked = need.as_ref().map_or(level, |need| need.level);
        if asked != level {
            read.to_mut().consistency = asked;
        }
        let seen = need.map(|need| need.dots.unwrap_or_default());
        let state = self.read_state(budget, (table, vnode), &read, (session, seen.as_ref())).await;
        let state = state.map_err(|error| raised_read_error(level, asked, error))?;
        if let Some(session) = session {
            session.note_clock(keyspace, vnode, &state.seen.dots().clone().into(), asked);
            // The replica's clock lets the token replace scattered dots with a range.
            session.note(keyspace, vnode, [], Some(&state.clock.to_context()), asked);
        }
        state.outcome
    }

    /// Reads snapshots, and the rows where snapshots cannot decide.
    async fn read_state(
        &self,
        budget: &Budget,
        (table, vnode): (&Arc<TableRef>, VnodeId),
        read: &ReadKey,
        (session, seen): (MaybeSession<'_>, Option<&Context>),
    ) -> Result<KeyState, RequestError> {
        let reader = || KeyReader {
            reads: self,
            table: Arc::clone(table),
            key: read.key.clone(),
            field: read.field.clone(),
            level: read.consistency,
            session,
            budget: *budget,
        };
        let mut voted = None;
        loop {
            match self.snapshots.read(budget, (table, vnode), read, seen).await? {
                SnapshotAnswer::Settled(state) => return Ok(state),
                SnapshotAnswer::Unreplicated(state) => {
                    // Read repair gives the lagging replicas these rows ahead of their pull.
                    drop(answer(Box::pin(reader().read(&read.part)).await)?);
                    return Ok(state);
                }
                SnapshotAnswer::Contradiction(snapshots) => {
                    // The replicas vote on each row. The rows are read at different times, so the
                    // result counts only if a snapshot or a second vote confirms it.
                    let outcome = answer(Box::pin(reader().read(&read.part)).await)?;
                    if snapshots.contains(&outcome) || voted.as_ref() == Some(&outcome) {
                        // The row reader has recorded its dots in the session.
                        let (seen, clock) = Default::default();
                        return Ok(KeyState { outcome, seen, clock });
                    }
                    voted = Some(outcome);
                }
            }
        }
    }
}

/// Separates what the rows show, which may be an error, from a failure to read them.
fn answer(result: KeyResult) -> Result<KeyResult, RequestError> {
    match result {
        Ok(_) | Err(RequestError::Mistyped(_) | RequestError::AnswerFull { .. }) => Ok(result),
        Err(failure) => Err(failure),
    }
}

/// The read of a key that must be a string or absent.
pub(crate) fn string_read(table: &TableRef, key: &Bytes, consistency: ConsistencyLevel) -> ReadKey {
    let part = KeyPart::Members(Kind::Value, Vec::new());
    ReadKey { table: table.def.name.clone(), key: key.clone(), field: None, part, consistency }
}

/// The value of a string, if the key exists.
pub(crate) fn string_values(
    KeyOutcome { mut elements, expires, .. }: KeyOutcome,
) -> Vec<ReadValue> {
    match elements.pop() {
        Some(KeyElement { element: Element::Value(value), stamp, .. }) => {
            vec![ReadValue { value, stamp, expires }]
        }
        _ => Vec::new(),
    }
}
