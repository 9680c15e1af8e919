//! Reads and writes of sessions.

use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, StreamExt};
use meridian_coordinator::{BatchWrite, GetDone, Route};
use meridian_crdt::Context;
use meridian_service::{
    CallContext, InSession, Outcome, Put, PutOutcome, Request, RequestError, SessionOutcome,
};
use meridian_types::{ConsistencyLevel, NodeId, WriteId};

use super::many::KEYS_AT_ONCE;
use super::{Budget, Handed};
use crate::catalog::TableRef;
use crate::node::Inner;
use crate::session::{Need, OpenSession};

impl Inner {
    /// Reads a row that shows everything that the session has seen of it.
    pub(crate) async fn read_in_session(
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
        let answer = match self.get_row(context, table, key, asked, true, seen) {
            Ok(waiting) => waiting.answer().await,
            Err(refused) => Err(refused),
        };
        let done = answer.map_err(|error| raised_read_error(level, asked, error))?;
        let dots = done.row.entries().iter().map(|entry| entry.dot);
        session.note(keyspace, vnode, dots, done.reader.as_ref(), asked);
        Ok(done)
    }

    /// Writes a row after everything that the session has seen: the dot is minted by a replica that
    /// has all of it.
    pub(super) async fn put_in_session(
        self: &Arc<Self>,
        context: &CallContext,
        table: &TableRef,
        put: Put,
        handed: Handed,
        session: &OpenSession,
    ) -> Result<PutOutcome, RequestError> {
        let budget = Budget::new(context, self.host.now());
        let leaders = self.leaders(table, &put, handed)?;
        if handed == Handed::On {
            return self.put_at_any(&budget, table, put, leaders, session).await;
        }
        let (key, level) = (put.item.key.clone(), put.consistency);
        let part = self.session_for_row(context, table, key, level, session).await?;
        let done = self.put_at_any(&budget, table, put, leaders, &part).await;
        session.merge(part);
        done
    }

    /// The session of one write to a row, with the dots that its leading replica must have.
    async fn session_for_row(
        self: &Arc<Self>,
        context: &CallContext,
        table: &TableRef,
        key: Bytes,
        level: ConsistencyLevel,
        session: &OpenSession,
    ) -> Result<OpenSession, RequestError> {
        let (keyspace, vnode) = (table.keyspace.def.id, self.store.vnode_of(&key));
        let (part, reread_at) = session.split_for_write(keyspace, vnode, level);
        if let Some(asked) = reread_at {
            let read = self.read_in_session(context, table, key, asked, &part).await;
            read.map_err(|error| raised_read_error(level, asked, error))?;
        }
        Ok(part)
    }

    /// Has the first of `leaders` that has caught up with the session write the row.
    async fn put_at_any(
        self: &Arc<Self>,
        budget: &Budget,
        table: &TableRef,
        mut put: Put,
        leaders: Vec<NodeId>,
        session: &OpenSession,
    ) -> Result<PutOutcome, RequestError> {
        let level = put.consistency;
        // The same for all that are tried, so that it is one write.
        put.item.write_id.get_or_insert_with(|| WriteId(self.fresh_uuid()));
        for leader in leaders {
            let left = budget.left(self.host.now());
            let result = if leader == self.id {
                self.put_as_leader(&left, table, put.clone(), session).await
            } else {
                self.put_through(&left, leader, put.clone(), session).await
            };
            match result {
                Err(RequestError::SessionBehind { .. }) => {}
                other => return other,
            }
        }
        Err(RequestError::SessionBehind { level })
    }

    /// Who may mint the dot, in the order in which they are asked.
    fn leaders(
        &self,
        table: &TableRef,
        put: &Put,
        handed: Handed,
    ) -> Result<Vec<NodeId>, RequestError> {
        let level = put.consistency;
        let first = match self.route_write(table, &put.item.key, level, handed)? {
            Route::Here if handed == Handed::On => return Ok(vec![self.id]),
            Route::Here => self.id,
            Route::HandTo(node) => node,
            Route::StoreIntent => {
                let why = "needs a live replica when used in a session, to order the write; nothing \
                     was written";
                return Err(RequestError::Level { level, why });
            }
        };
        let replicas = table.keyspace.placement.replicas(self.store.vnode_of(&put.item.key));
        let local_only =
            matches!(level, ConsistencyLevel::LocalOne | ConsistencyLevel::LocalQuorum);
        let further: &[_] = if local_only { &[] } else { self.topology().nearest_dcs(self.dc) };
        let dcs = std::iter::once(&self.dc).chain(further);
        let others = dcs.flat_map(|dc| replicas.in_dc(*dc)).copied();
        let others = others.filter(|node| *node != first && self.is_alive(*node));
        Ok(std::iter::once(first).chain(others).collect())
    }

    async fn put_as_leader(
        self: &Arc<Self>,
        context: &CallContext,
        table: &TableRef,
        put: Put,
        session: &OpenSession,
    ) -> Result<PutOutcome, RequestError> {
        let (keyspace, vnode) = (table.keyspace.def.id, self.store.vnode_of(&put.item.key));
        if let Need::Dots(seen) = session.need(keyspace, vnode) {
            let until = self.session_wait();
            if !self.wait_for_seen(keyspace, vnode, &seen, until).await {
                return Err(RequestError::SessionBehind { level: put.consistency });
            }
        }
        self.put_here(context, table, put, Some(session)).await
    }

    /// Has another replica write it; what the session has seen then comes back with the answer.
    async fn put_through(
        self: &Arc<Self>,
        context: &CallContext,
        leader: NodeId,
        put: Put,
        session: &OpenSession,
    ) -> Result<PutOutcome, RequestError> {
        let level = put.consistency;
        let tokens = vec![session.seal(&self.token_key)];
        let inside = InSession { tokens, request: Box::new(Request::Put(put)) };
        let handed = self.hand_to(context, leader, level, Request::InSession(inside)).await?;
        match handed {
            Outcome::InSession(SessionOutcome { token, outcome }) => match *outcome {
                Outcome::Put(done) => {
                    session.join(&self.token_key, &token)?;
                    Ok(done)
                }
                _ => Err(self.other_answer(leader)),
            },
            _ => Err(self.other_answer(leader)),
        }
    }

    /// Has an atomic batch written after everything that the session has seen: each dot is reserved
    /// by a replica that has all of it.
    pub(super) async fn follow_session(
        self: &Arc<Self>,
        budget: &Budget,
        tables: &[Arc<TableRef>],
        writes: &mut [BatchWrite],
        level: ConsistencyLevel,
        session: &OpenSession,
    ) -> Result<(), RequestError> {
        let parts = tables.iter().zip(writes.iter()).map(|(table, write)| async move {
            let (left, key) = (budget.left(self.host.now()), write.row.key.clone());
            self.session_for_row(&left, table, key, level, session).await
        });
        let parts: Vec<_> = parts.collect();
        let parts: Vec<_> = stream::iter(parts).buffered(KEYS_AT_ONCE).collect().await;
        for (write, part) in writes.iter_mut().zip(parts) {
            write.seen = Some(match part?.need(write.row.keyspace, write.row.vnode) {
                Need::Dots(seen) => Arc::unwrap_or_clone(seen),
                Need::Nothing | Need::Folded => Context::default(),
            });
        }
        Ok(())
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
