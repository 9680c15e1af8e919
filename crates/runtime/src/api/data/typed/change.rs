//! Finds who leads a change, and has it done there.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::stream;
use futures::stream::{StreamExt, TryStreamExt};
use meridian_coordinator::leaders;
use meridian_crdt::typed::Subkey;
use meridian_evaluator::check_change;
use meridian_service::{
    CallContext, Change, ChangeOutcome, InSession, Outcome, Request, RequestError, SessionOutcome,
};
use meridian_types::{ConsistencyLevel, NodeId, ReadClass, RowName, WriteId};

use super::TypedWrites;
use super::read::KeyReader;
use crate::api::data::another_replica_may_lead;
use crate::api::data::many::{KEYS_AT_ONCE, sent_together};
use crate::api::data::rows::raised_read_error;
use crate::cluster::TableRef;
use crate::coordinate::{MaybeSession, OpenSession, read_level};
use crate::load::{Budget, Forwarded};

impl TypedWrites {
    pub(crate) async fn change(
        self: &Arc<Self>,
        context: &CallContext,
        mut change: Change,
        forwarded: Forwarded,
        session: MaybeSession<'_>,
    ) -> Result<ChangeOutcome, RequestError> {
        let level = change.consistency;
        self.env.options().limits.check_key(&change.key)?;
        let table = self.resolver.typed_table(&change.table, level)?;
        change.kind = check_change(&change, &self.env.options().limits)?;
        if forwarded == Forwarded::Yes {
            return self.lead(context, &table, change, session).await;
        }
        let budget = Budget::new(context, self.env.now());
        let Some(session) = session else {
            return self.change_at_any(&budget, &table, change, None).await;
        };
        let (keyspace, vnode) = (table.keyspace.def.id, self.store.vnode_of(&change.key));
        let (part, reread_at) = session.split_for_write(keyspace, vnode, level);
        if let Some(asked) = reread_at {
            let read = Box::pin(self.reread(&budget, &table, &change, asked, &part)).await;
            read.map_err(|error| raised_read_error(level, asked, error))?;
        }
        let done = self.change_at_any(&budget, &table, change, Some(&part)).await;
        session.merge(part);
        done
    }

    /// Tries the replicas that may lead the change, in order.
    async fn change_at_any(
        self: &Arc<Self>,
        budget: &Budget,
        table: &TableRef,
        mut change: Change,
        session: MaybeSession<'_>,
    ) -> Result<ChangeOutcome, RequestError> {
        let leaders = self.leaders_of(table, &change)?;
        // Named here, so that it is done once however often it arrives.
        change.write_id.get_or_insert_with(|| WriteId(self.env.fresh_uuid()));
        let (last, before) = leaders.split_last().ok_or(RequestError::Stopping)?;
        for leader in before {
            let left = budget.left(self.env.now());
            match self.change_at(&left, *leader, table, change.clone(), session).await {
                Err(error) if another_replica_may_lead(&error) => {}
                done => return done,
            }
        }
        self.change_at(&budget.left(self.env.now()), *last, table, change, session).await
    }

    fn leaders_of(&self, table: &TableRef, change: &Change) -> Result<Vec<NodeId>, RequestError> {
        let (keyspace, vnode) = (table.keyspace.def.id, self.store.vnode_of(&change.key));
        let replicas = table.keyspace.placement.replicas(vnode);
        // It answers for what it has, so who may have lost something comes last.
        let class = ReadClass::of(read_level(change.consistency));
        let doubtful = |node| self.replica.is_doubtful(node, keyspace, vnode, class);
        let alive = |node| self.cluster.is_alive(node);
        let found = leaders(
            change.consistency,
            self.env.dc(),
            replicas,
            alive,
            doubtful,
            self.cluster.topology(),
        )?;
        Ok(found.to_vec())
    }

    async fn change_at(
        self: &Arc<Self>,
        context: &CallContext,
        leader: NodeId,
        table: &TableRef,
        change: Change,
        session: MaybeSession<'_>,
    ) -> Result<ChangeOutcome, RequestError> {
        if leader == self.env.id() {
            return self.lead(context, table, change, session).await;
        }
        let level = change.consistency;
        let Some(session) = session else {
            let done = self.rpc.forward(context, leader, level, Request::Change(change)).await?;
            let Outcome::Changed(done) = done else {
                return Err(self.rpc.unexpected_reply(leader));
            };
            return Ok(done);
        };
        let tokens = vec![session.seal(self.resolver.token_key())];
        let inside = InSession { tokens, request: Box::new(Request::Change(change)) };
        let done = self.rpc.forward(context, leader, level, Request::InSession(inside)).await?;
        let Outcome::InSession(SessionOutcome { token, outcome }) = done else {
            return Err(self.rpc.unexpected_reply(leader));
        };
        let Outcome::Changed(done) = *outcome else {
            return Err(self.rpc.unexpected_reply(leader));
        };
        session.join(self.resolver.token_key(), &token)?;
        Ok(done)
    }

    /// Reads the rows that a change depends on, so that `session` names their dots.
    async fn reread(
        self: &Arc<Self>,
        budget: &Budget,
        table: &Arc<TableRef>,
        change: &Change,
        level: ConsistencyLevel,
        session: &OpenSession,
    ) -> Result<(), RequestError> {
        if change.pop.is_some() {
            let (table, key) = (Arc::clone(table), change.key.clone());
            let budget = Budget::new(&budget.left(self.env.now()), self.env.now());
            let reader = KeyReader {
                reads: &self.reads,
                table,
                key,
                field: None,
                level,
                session: Some(session),
                budget,
            };
            return reader.count_rows().await.map(drop);
        }
        let rows = change.steps.iter().flat_map(|step| {
            let head = step.field.clone().map(|field| Subkey::head(Some(field)));
            head.into_iter().chain([step.operation.subkey(step.field.clone())])
        });
        let rows = std::iter::once(Subkey::head(None)).chain(rows);
        let names: BTreeSet<_> =
            rows.map(|it| RowName::join(&change.key, &it.to_bytes())).collect();
        let read = |name| async move {
            let left = budget.left(self.env.now());
            self.row_reader.read_in_session(&left, table, name, level, session).await.map(drop)
        };
        let reads: Vec<_> = names.into_iter().map(read).collect();
        sent_together(stream::iter(reads).buffered(KEYS_AT_ONCE).try_collect()).await
    }
}
