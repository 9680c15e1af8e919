//! Reads keys of typed tables from the snapshots of their replicas.

mod lost_rows;
mod scan;

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::Context;
use meridian_crdt::typed::{Element, Kind};
use meridian_service::{KeyElement, KeyOutcome, KeyPart, ReadKey, ReadValue, RequestError};
use meridian_store::Store;
use meridian_types::{ConsistencyLevel, VnodeId};

use crate::cluster::{ClusterView, TableRef};
use crate::coordinate::{
    KeyState, MaybeSession, ReadCoordinator, SnapshotAnswer, SnapshotReads, raised_read_error,
};
use crate::env::Env;
use crate::load::Budget;

/// The pause of a read that waits for a lost row to be restored.
const RESTORE_PAUSE_MS: u64 = 100;

type KeyResult = Result<KeyOutcome, RequestError>;

/// Serves reads of typed keys.
pub(crate) struct TypedReads {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) read_coordinator: Arc<ReadCoordinator>,
    pub(crate) snapshots: Arc<SnapshotReads>,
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
        let state = self.read_state(budget, (table, vnode), &read, seen.as_ref()).await;
        let state = state.map_err(|error| raised_read_error(level, asked, error))?;
        if let Some(session) = session {
            session.note_clock(keyspace, vnode, &state.seen.dots().clone().into(), asked);
            // The replica's clock lets the token replace scattered dots with a range.
            session.note(keyspace, vnode, [], Some(&state.clock.to_context()), asked);
        }
        state.outcome
    }

    /// Reads snapshots until one decides.
    async fn read_state(
        &self,
        budget: &Budget,
        (table, vnode): (&Arc<TableRef>, VnodeId),
        read: &ReadKey,
        seen: Option<&Context>,
    ) -> Result<KeyState, RequestError> {
        loop {
            let majority = match self.snapshots.read(budget, (table, vnode), read, seen).await? {
                SnapshotAnswer::Settled(state) => return Ok(state),
                SnapshotAnswer::Contradiction { majority } => majority,
            };
            let search = budget.half(self.env.now());
            // The search only hastens a repair, which the next read or verification starts too.
            drop(Box::pin(self.suspect_lost_rows(&search, table, read)).await);
            if let Some(state) = majority {
                return Ok(state);
            }
            self.env.pause(RESTORE_PAUSE_MS).await;
        }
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
