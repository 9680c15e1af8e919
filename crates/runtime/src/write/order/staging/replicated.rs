//! The leading replica's side of a part whose hold a majority records. It keeps no state of its own,
//! so any later leader can finish the part.

use std::sync::Arc;

use meridian_coordinator::leadership::SlotHold;
use meridian_coordinator::stage::{FinishRequest, StageRequest, StagedPart};
use meridian_service::{RequestError, TransactionOutcome};
use meridian_store::{StagedFor, Store};
use meridian_types::{BatchId, Millis, NodeId, VnodeId};

use super::{WAIT_MS, not_applied};
use crate::cluster::{ClusterView, TableRef};
use crate::env::{Env, Health};
use crate::load::Budget;
use crate::replica::{Evaluated, keys_of};
use crate::write::group::Group;
use crate::write::order::vote::{KEYS_HELD, Leadership, Led, Turn, Work};

/// Stages and finishes parts by vote.
pub(crate) struct ReplicatedParts {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) health: Arc<Health>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) leadership: Arc<Leadership>,
}

impl ReplicatedParts {
    /// Returns `None` if another part holds one of the keys.
    pub(super) async fn stage(
        &self,
        budget: &Budget,
        (table, vnode): (&Arc<TableRef>, VnodeId),
        coordinator: NodeId,
        request: &StageRequest,
    ) -> Result<Option<StagedPart>, RequestError> {
        let wait = if request.may_wait { WAIT_MS } else { 0 };
        let turn = turn_of((table, vnode), request, self.env.now().plus(wait));
        let led = match self
            .leadership
            .agree(budget, &turn, self.work(table, coordinator, request), true)
            .await
        {
            Err(error) if error == KEYS_HELD => return Ok(None),
            led => led?,
        };
        let Evaluated { outcome, group, commit, clock, .. } = led.evaluated;
        if group.is_empty() {
            self.leadership.confirm(budget, table, &led.permit, (&commit, &clock)).await?;
        }
        Ok(Some(StagedPart { outcome: outcome?, group, clock }))
    }

    pub(super) fn work(
        &self,
        table: &TableRef,
        coordinator: NodeId,
        request: &StageRequest,
    ) -> Work {
        let StageRequest { ticket, batch, holders, transaction, .. } = request.clone();
        let partitioner = self.cluster.topology().partitioner();
        let mut tokens = Vec::from_iter(keys_of(&transaction).map(|key| partitioner.token(key)));
        tokens.sort_unstable();
        tokens.dedup_by_key(|token| SlotHold::slot_of(partitioner, *token));
        Work::Stage(
            transaction,
            SlotHold {
                ticket,
                batch,
                coordinator,
                holders,
                table: table.def.id,
                tokens,
                // The leader chooses them when it stages the part.
                keys: Vec::new(),
                dots: None,
            },
        )
    }

    /// Ends a hold and applies the request's deltas. The outcome has results if the hold still stood
    /// or the deltas take effect. With `catches_up`, the next commands see a part that was replayed.
    pub(crate) async fn finish(
        &self,
        budget: &Budget,
        request: FinishRequest,
        catches_up: bool,
    ) -> Result<TransactionOutcome, RequestError> {
        let FinishRequest { keyspace, vnode, level, write_id, unused, .. } = request;
        // Only the keyspace's layout matters, and the part's own table may have been dropped.
        let table = self.cluster.catalog().find_table(|it| it.keyspace == keyspace).cloned();
        let table = table.filter(|_| self.store.clock_with_commit(keyspace, vnode).is_some());
        let table = table.ok_or_else(|| not_applied(level, "the part's table does not exist"))?;
        let turn = Turn::new(&table, vnode, level);
        let Led { permit, evaluated, replication } =
            self.leadership.agree(budget, &turn, Work::Finish(request), catches_up).await?;
        let (outcome, group) = (evaluated.outcome?, Group { writes: evaluated.group, write_id });
        self.leadership.replicate(budget, &permit, &group, (evaluated.commit, replication)).await?;
        if let Some(dots) =
            unused.filter(|it| outcome.results.is_some() && it.first.actor == self.store.actor())
        {
            let owner = StagedFor {
                batch: BatchId::from_bytes([0; 16]),
                coordinator: self.env.id(),
                holders: &[],
            };
            self.health.check(self.store.unreserve(
                (keyspace, vnode),
                &Vec::from_iter(dots.dots()),
                owner,
            ));
        }
        Ok(outcome)
    }
}

pub(super) fn turn_of<'a>(
    (table, vnode): (&'a Arc<TableRef>, VnodeId),
    request: &'a StageRequest,
    by: Millis,
) -> Turn<'a> {
    Turn {
        read_at: request.read_at,
        transaction: Some(&request.transaction),
        seen: request.seen.as_ref(),
        stages_by: Some(by),
        ..Turn::new(table, vnode, request.transaction.consistency)
    }
}
