//! Blind writes, which need no vote: any replica mints the dot.

use std::sync::Arc;

use meridian_coordinator::message::NamedWrite;
use meridian_coordinator::offer::WriteAttempt;
use meridian_crdt::{Context, Dot};
use meridian_service::{CallContext, RequestError};
use meridian_store::{LocalWrite, Minted, Store};
use meridian_types::{ConsistencyLevel, Millis, NodeId, RowKey, VnodeId, WriteId};
use meridian_wire::replica::KEY_FENCES;

use super::offer::{OUTRANKED, OfferedPut};
use super::{LeaderRouter, Offers};
use crate::cluster::{ClusterView, TableRef};
use crate::command::{ValueCommand, ValueReply};
use crate::coordinate::{Candidates, Waiting};
use crate::env::Env;
use crate::load::{Load, interruption};
use crate::repair::CatchUp;
use crate::replica::{Fences, Place, Replica};
use crate::write::commit::{Task, row_of};
use crate::write::evaluate::RowEvaluator;
use crate::write::group::Deltas;
use crate::write::plan::has_ordered_puts;
use crate::write::replicate::{LocalState, PutAnswer, WriteCoordinator};
use crate::write::scope::Scope;

/// Mints plain writes on this replica. One that may be repeated is offered to witnesses first.
pub(crate) struct DirectWrites {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) catch_up: Arc<CatchUp>,
    pub(crate) load: Arc<Load>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) write_coordinator: Arc<WriteCoordinator>,
    pub(crate) offers: Arc<Offers>,
    pub(crate) fences: Arc<Fences>,
    pub(crate) leaders: Arc<LeaderRouter>,
    pub(crate) rows: Arc<RowEvaluator>,
}

impl DirectWrites {
    /// Evaluates a command, gives its write a dot, and waits for the level. Returns that dot too.
    ///
    /// A put that only the leader can order is not `applied`. Its reply has a timestamp if a witness
    /// may have stored an offer of it.
    pub(in crate::write) async fn write(
        &self,
        scope: Scope<'_>,
        Task { table, vnode, write_id, .. }: Task<'_>,
        command: &ValueCommand,
    ) -> Result<(ValueReply, Option<Dot>), RequestError> {
        let (keyspace, level) = (table.def.keyspace, command.level);
        if let Some(seen) = scope.session.and_then(|it| it.need(keyspace, vnode, level).dots) {
            if !matches!(level, ConsistencyLevel::LocalOne | ConsistencyLevel::LocalQuorum) {
                let until = scope.budget.half(self.env.now()).deadline();
                let replicas = table.keyspace.placement.replicas(vnode).all();
                Box::pin(self.fetch((keyspace, vnode), &seen, replicas, until)).await;
            }
            Box::pin(self.replica.require_seen((keyspace, vnode), &seen, level)).await?;
        }
        let edit = self.rows.edit_of(&scope.budget, table, command).await?;
        let (reply, write) = self.rows.evaluate(table, (command, edit), None)?;
        let Some(write) = write else { return Ok((reply, None)) };
        let (budget, row) = (&scope.budget, row_of(table, vnode, &command.key));
        let mut claim = None;
        if let Some(id) = command.write_id {
            claim = Some(self.offers.claim((budget, level), &row, id, command.bytes()).await?);
        }
        let needs_order = has_ordered_puts(table, level) && self.cluster.all_speak(KEY_FENCES);
        // No coordinator takes a write at ALL to a second minter, but a client may.
        let is_final =
            level == ConsistencyLevel::All && command.write_id.is_some_and(WriteId::is_internal);
        let mut attempt = scope.origin.attempt.filter(|_| claim.is_some()).cloned();
        if attempt.is_none()
            && (needs_order || scope.origin.may_repeat && !is_final)
            && let Some(id) = command.write_id.or(write_id)
        {
            attempt = self.leaders.write_attempt((table, vnode, level), id, self.env.id());
        }
        interruption::check(&self.env, budget, level)?;
        let open = needs_order.then(|| self.fences.open(row.table, &row.key));
        let lowest = self.store.lowest_stamp(self.env.wall());
        if open.as_ref().is_some_and(|open| {
            !open.put.admits(lowest)
                || attempt.as_mut().is_some_and(|it| !self.keep_deciding(table, vnode, it))
        }) {
            return Ok((ValueReply::default(), None));
        }
        let put = match attempt {
            Some(attempt) => {
                let put = OfferedPut { table, row, write, level, attempt, claim, open };
                self.offers.put_row(budget, put).await?
            }
            None => {
                let _until_stored = (claim, open);
                self.mint(&budget.left(self.env.now()), table, row, write, level)?
            }
        };
        let written = match put.written(level).await {
            Err(error) if error == OUTRANKED => {
                return Ok((ValueReply { stamp: lowest, ..ValueReply::default() }, None));
            }
            written => written?,
        };
        if let Some(session) = scope.session {
            session.note_written(keyspace, vnode, written.done.dot, level);
        }
        let context = self.rows.written_context(table, command, written.done, written.context);
        Ok((ValueReply { context, stamp: written.done.stamp, ..reply }, Some(written.done.dot)))
    }

    /// Keeps the witnesses that can order a put with this replica. Returns whether the offer has any
    /// use: without one, only the leader can order it.
    fn keep_deciding(&self, table: &TableRef, vnode: VnodeId, attempt: &mut WriteAttempt) -> bool {
        let (decides, count) = (self.leaders.decides(table, vnode), attempt.witnesses.len());
        attempt.witnesses.retain(|it| decides(self.env.id(), it.node));
        let responds = attempt.witnesses.iter().any(|it| !self.cluster.is_stalled(it.node));
        responds || attempt.witnesses.len() == count
    }

    /// Pulls what a session has seen from the replicas that wrote it, or else from any other. The write
    /// cannot go there instead, because its repeat would not look for it in another datacenter.
    async fn fetch(&self, place: Place, seen: &Context, replicas: &[NodeId], until: Millis) {
        let missing = seen.stripped(&self.store.clock(place.0, place.1));
        if missing.is_empty() {
            return;
        }
        let mut sources = Candidates::from(replicas);
        sources.retain(|node| *node != self.env.id() && self.cluster.is_alive(*node));
        sources.sort_by_key(|node| !missing.dots().actors().any(|it| it.0.node == *node));
        for node in sources {
            if self.env.now() >= until
                || self.catch_up.reach(place.0, place.1, seen, node, until).await
            {
                return;
            }
        }
    }

    /// Stores a write under a new dot, unless it cannot meet its level, and starts to replicate it.
    fn mint(
        &self,
        call: &CallContext,
        table: &TableRef,
        row: RowKey,
        write: LocalWrite,
        level: ConsistencyLevel,
    ) -> Result<Waiting<PutAnswer>, RequestError> {
        let plan = self.write_coordinator.plan(call, table, row.vnode, level)?;
        let (write_id, epoch) = (write.write_id, Some(plan.epochs.of(self.env.dc())));
        let Minted { delta, commit, .. } =
            self.replica.mint(&row, LocalWrite { epoch, ..write }, level)?;
        debug_assert!(
            write_id.is_some() || delta.entry.dot.actor.node == self.env.id(),
            "only a repeated write has the dot of another node"
        );
        self.load.note_stored(table);
        let deltas = Deltas::of_row(NamedWrite { row, delta, write_id });
        let stored = LocalState::Stored { plan, commit };
        Ok(self.write_coordinator.replicate(call, deltas, stored).answer)
    }
}
