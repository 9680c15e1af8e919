//! Serves reads of typed keys from the snapshots of their replicas.

use std::sync::Arc;

use meridian_crdt::Context;
use meridian_crdt::typed::Kind;
use meridian_evaluator::check_read;
use meridian_service::{CallContext, KeyOutcome, KeyPart, ReadKey, RequestError};
use meridian_types::VnodeId;

use super::read::KeyReader;
use crate::api::data::read::Reads;
use crate::api::data::rows::raised_read_error;
use crate::cluster::TableRef;
use crate::coordinate::{KeyState, MaybeSession, Need, SnapshotAnswer};
use crate::load::Budget;

type KeyResult = Result<KeyOutcome, RequestError>;

impl Reads {
    pub(crate) async fn read_key(
        self: &Arc<Self>,
        context: &CallContext,
        read: ReadKey,
        session: MaybeSession<'_>,
    ) -> KeyResult {
        if read.field.is_none()
            && matches!(read.part, KeyPart::Kind | KeyPart::Members(Kind::Value, _))
            && !self.cluster.table(&read.table)?.is_typed()
        {
            return Box::pin(self.read_plain(context, read, session)).await;
        }
        let table = self.resolver.typed_table(&read.table, read.consistency)?;
        self.read_typed(context, &table, read, session).await
    }

    pub(super) async fn read_typed(
        self: &Arc<Self>,
        context: &CallContext,
        table: &Arc<TableRef>,
        mut read: ReadKey,
        session: MaybeSession<'_>,
    ) -> KeyResult {
        let limits = &self.env.options().limits;
        limits.check_key(&read.key)?;
        check_read(&read, limits)?;
        let (keyspace, vnode) = (table.keyspace.def.id, self.store.vnode_of(&read.key));
        let level = read.consistency;
        let seen = session.map(|session| match session.need(keyspace, vnode) {
            Need::Dots(seen) => seen,
            Need::Nothing => Arc::<Context>::default(),
            Need::Folded => {
                read.consistency = session.level_for_folded(level);
                Arc::default()
            }
        });
        let budget = Budget::new(context, self.env.now());
        let state =
            self.read_state(&budget, (table, vnode), &read, (session, seen.as_deref())).await;
        let state = state.map_err(|error| raised_read_error(level, read.consistency, error))?;
        if let Some(session) = session {
            session.note_clock(
                keyspace,
                vnode,
                &state.seen.dots().clone().into(),
                read.consistency,
            );
            // The replica's clock lets the token replace scattered dots with a range.
            session.note(keyspace, vnode, [], Some(&state.clock.to_context()), read.consistency);
        }
        state.outcome
    }

    /// Reads snapshots, and falls back to the rows where snapshots cannot decide.
    async fn read_state(
        self: &Arc<Self>,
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
            budget: Budget::new(&budget.left(self.env.now()), self.env.now()),
        };
        // The row reader records its own dots in the session.
        let of_rows =
            |outcome| Ok(KeyState { outcome, seen: Context::default(), clock: Arc::default() });
        let mut voted = None;
        loop {
            match self.snapshots.read(budget, (table, vnode), read, seen).await? {
                SnapshotAnswer::Settled(state) => return Ok(state),
                SnapshotAnswer::Unsupported => {
                    return of_rows(answer(Box::pin(reader().read(&read.part, true)).await)?);
                }
                SnapshotAnswer::Unreplicated(state) => {
                    // Read repair gives the lagging replicas these rows ahead of their pull.
                    drop(answer(Box::pin(reader().read(&read.part, false)).await)?);
                    return Ok(state);
                }
                SnapshotAnswer::Contradiction(snapshots) => {
                    // The replicas vote on each row. The rows are read at different times, so the
                    // result counts only if a snapshot or a second vote confirms it.
                    let outcome = answer(Box::pin(reader().read(&read.part, false)).await)?;
                    if snapshots.contains(&outcome) || voted.as_ref() == Some(&outcome) {
                        return of_rows(outcome);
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
