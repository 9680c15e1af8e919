//! Writes within a session.

use std::sync::Arc;

use bytes::Bytes;
use meridian_coordinator::Route;
use meridian_service::{
    CallContext, InSession, Outcome, Put, PutOutcome, Request, RequestError, SessionOutcome,
};
use meridian_types::{ConsistencyLevel, NodeId, WriteId};

use super::Writes;
use crate::api::data::another_replica_may_lead;
use crate::api::data::rows::raised_read_error;
use crate::cluster::TableRef;
use crate::coordinate::{Need, OpenSession};
use crate::load::{Budget, Forwarded};

impl Writes {
    /// Writes a row after everything that the session has seen: the dot is minted by a replica that
    /// has all of it.
    pub(super) async fn put_in_session(
        self: &Arc<Self>,
        context: &CallContext,
        table: &TableRef,
        put: Put,
        forwarded: Forwarded,
        session: &OpenSession,
    ) -> Result<PutOutcome, RequestError> {
        let budget = Budget::new(context, self.env.now());
        let leaders = self.leaders(table, &put, forwarded)?;
        if forwarded == Forwarded::Yes {
            return self.put_at_any(&budget, table, put, leaders, session).await;
        }
        let (key, level) = (put.item.key.clone(), put.consistency);
        let part = self.session_for_row(context, table, key, level, session).await?;
        let done = self.put_at_any(&budget, table, put, leaders, &part).await;
        session.merge(part);
        done
    }

    /// The session of one write to a row, with the dots that its leading replica must have.
    pub(crate) async fn session_for_row(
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
            let read = self.row_reader.read_in_session(context, table, key, asked, &part).await;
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
        // All attempts share the ID, so that they are one write.
        put.item.write_id.get_or_insert_with(|| WriteId(self.env.fresh_uuid()));
        let mut failure = RequestError::SessionBehind { level };
        for leader in leaders {
            // Only a lagging datacenter justifies a round trip to another one.
            let is_behind = matches!(failure, RequestError::SessionBehind { .. });
            if !is_behind && !self.cluster.is_near(leader) {
                break;
            }
            let left = budget.left(self.env.now());
            let result = if leader == self.env.id() {
                self.put_as_leader(&left, table, put.clone(), session).await
            } else {
                self.put_through(&left, leader, put.clone(), session).await
            };
            match result {
                Err(error) if another_replica_may_lead(&error) => failure = error,
                other => return other,
            }
        }
        Err(failure)
    }

    /// The replicas that may mint the dot, in the order in which they are tried.
    fn leaders(
        &self,
        table: &TableRef,
        put: &Put,
        forwarded: Forwarded,
    ) -> Result<Vec<NodeId>, RequestError> {
        let level = put.consistency;
        let first = match self.route_write(table, &put.item.key, level, forwarded)? {
            Route::Here if forwarded == Forwarded::Yes => return Ok(vec![self.env.id()]),
            Route::Here => self.env.id(),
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
        let further: &[_] =
            if local_only { &[] } else { self.cluster.topology().nearest_dcs(self.env.dc()) };
        let dcs = std::iter::once(self.env.dc()).chain(further.iter().copied());
        let others = dcs.flat_map(|dc| replicas.in_dc(dc)).copied();
        let others = others.filter(|node| *node != first && self.cluster.is_alive(*node));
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
            self.replica.require_seen((keyspace, vnode), &seen, put.consistency).await?;
        }
        self.put_here(context, table, put, Some(session)).await
    }

    /// Forwards the write to another replica. The reply carries the updated session.
    async fn put_through(
        self: &Arc<Self>,
        context: &CallContext,
        leader: NodeId,
        put: Put,
        session: &OpenSession,
    ) -> Result<PutOutcome, RequestError> {
        let level = put.consistency;
        let tokens = vec![session.seal(self.resolver.token_key())];
        let inside = InSession { tokens, request: Box::new(Request::Put(put)) };
        let forwarded =
            self.rpc.forward(context, leader, level, Request::InSession(inside)).await?;
        match forwarded {
            Outcome::InSession(SessionOutcome { token, outcome }) => match *outcome {
                Outcome::Put(done) => {
                    session.join(self.resolver.token_key(), &token)?;
                    Ok(done)
                }
                _ => Err(self.rpc.unexpected_reply(leader)),
            },
            _ => Err(self.rpc.unexpected_reply(leader)),
        }
    }
}
