//! The leading replica's side of a transaction across slots: stages parts and aborts them.
//!
//! Below the quorum levels, only this node knows of a hold.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::pin::pin;
use std::sync::Arc;

use futures::future::{Either, select};
use meridian_coordinator::stage::{StageRequest, StagedPart, Ticket};
use meridian_crdt::Dot;
use meridian_service::{CallContext, RequestError};
use meridian_store::{StagedFor, Store};
use meridian_types::{BatchId, ConsistencyLevel, Millis, NodeId, VnodeId};
use tokio::sync::{Notify, OwnedSemaphorePermit};

use super::replicated::turn_of;
use super::{ReplicatedParts, WAIT_MS, not_applied};
use crate::cluster::{ClusterView, TableRef};
use crate::env::{Env, Health, Permits, Striped, account, spawner};
use crate::load::{Budget, Forwarded, Load};
use crate::replica::{Evaluated, Evaluator, Hold, Replica};
use crate::write::group::Group;
use crate::write::order::pending::PendingWrites;
use crate::write::order::vote::{LeaderPermit, Leadership, Led};
use crate::write::replicate::WriteCoordinator;

/// The memory for staged parts, in KiB. Each part counts as at least one.
const MAX_STAGED_KIB: usize = 256 << 10;

/// How long a stopping node waits for its staged parts, and how often it checks them.
const MAX_DRAIN_MS: u64 = 1_000;
const DRAIN_PAUSE_MS: u64 = 20;

/// A part that waits for its coordinator's decision.
pub(crate) struct Part {
    pub(super) hold: Hold,
    pub(super) table: Arc<TableRef>,
    pub(super) vnode: VnodeId,
    pub(super) level: ConsistencyLevel,
    /// The permit in which the program ran.
    pub(super) permit: Option<LeaderPermit>,
    pub(super) group: Group,
    /// Whether an earlier attempt has already stored the group.
    retried: bool,
    pub(super) coordinator: NodeId,
    pub(super) batch: BatchId,
    pub(super) holders: Vec<NodeId>,
    /// When the coordinator's deadline has passed.
    pub(super) until: Millis,
    memory: Option<OwnedSemaphorePermit>,
}

impl Part {
    fn dots(&self) -> Vec<Dot> {
        self.group.writes.iter().map(|(_, delta)| delta.entry.dot).collect()
    }
}

/// Stages, commits and aborts the parts that this replica leads.
pub(crate) struct Stager {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) health: Arc<Health>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) load: Arc<Load>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) evaluator: Arc<Evaluator>,
    pub(crate) write_coordinator: Arc<WriteCoordinator>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) pending: Arc<PendingWrites>,
    pub(crate) replicated: Arc<ReplicatedParts>,
    /// `None` while a part is being staged or committed.
    pub(crate) parts: Striped<BTreeMap<Ticket, Option<Box<Part>>>>,
    /// Notified when a part is added.
    pub(crate) added: Notify,
    pub(crate) memory: Permits<MAX_STAGED_KIB>,
}

/// Keeps a ticket registered while its request is served, so that an abort or a duplicate finds it.
pub(crate) struct Announced {
    pub(super) stager: Arc<Stager>,
    pub(super) ticket: Ticket,
}

impl Drop for Announced {
    fn drop(&mut self) {
        if let Entry::Occupied(entry) = self.stager.parts.lock(self.ticket.0).entry(self.ticket)
            && entry.get().is_none()
        {
            entry.remove();
        }
    }
}

impl Stager {
    /// Registers a ticket before [`Self::stage`] runs in another task. Returns `None` for a
    /// duplicate request.
    pub(crate) fn announce(self: &Arc<Self>, ticket: Ticket) -> Option<Announced> {
        let mut parts = self.parts.lock(ticket.0);
        let Entry::Vacant(entry) = parts.entry(ticket) else { return None };
        entry.insert(None);
        Some(Announced { stager: Arc::clone(self), ticket })
    }

    /// Stages a part. Returns `None` if another part holds one of its keys.
    pub(crate) async fn stage(
        &self,
        mut call: CallContext,
        coordinator: NodeId,
        mut request: StageRequest,
        announced: Announced,
    ) -> Result<Option<StagedPart>, RequestError> {
        request.transaction.account = account::current();
        let (until, level) =
            (self.env.now().plus(request.hold_ms), request.transaction.consistency);
        if self.env.is_stopping() {
            return Err(RequestError::Stopping);
        }
        if !self.env.clock().is_confirmed() {
            call = Box::pin(self.load.await_clock(&call, Forwarded::Yes)).await?;
        }
        let budget = Budget::new(&call, self.env.now());
        let table = self.cluster.table(&request.transaction.table)?;
        let first = request.transaction.keys.first();
        let vnode =
            self.store.vnode_of(first.ok_or_else(|| not_applied(level, "a part has no key"))?);
        self.replica.check_writable()?;
        if request.is_replicated {
            return self.replicated.stage(&budget, (&table, vnode), coordinator, &request).await;
        }
        let Some(hold) = self.hold(&table, &request).await else { return Ok(None) };
        let group = Group { writes: Vec::new(), write_id: request.transaction.write_id };
        let mut part = Box::new(Part {
            hold,
            table,
            vnode,
            level,
            permit: None,
            group,
            retried: false,
            coordinator,
            batch: request.batch,
            holders: request.holders.clone(),
            until,
            memory: None,
        });
        let staged = match self.evaluate(&budget, &mut part, &request).await {
            Ok(staged) => staged,
            Err(error) => {
                self.release(part);
                return Err(error);
            }
        };
        let mut parts = self.parts.lock(announced.ticket.0);
        let Some(entry) = parts.get_mut(&announced.ticket) else {
            drop(parts);
            self.release(part);
            return Err(not_applied(level, "the coordinator aborted the transaction"));
        };
        // Replacing it would free the keys of a part that its coordinator may have logged.
        assert!(entry.replace(part).is_none(), "a ticket is staged twice");
        self.added.notify_one();
        Ok(Some(staged))
    }

    async fn hold(&self, table: &TableRef, request: &StageRequest) -> Option<Hold> {
        let until = self.env.now().plus(WAIT_MS);
        loop {
            let other = match self.evaluator.holds().hold(table, &request.transaction) {
                Ok(hold) => return Some(hold),
                Err(other) if request.may_wait => other,
                Err(_) => return None,
            };
            if let Either::Right(_) = select(pin!(other.wait()), self.env.sleep(until)).await {
                return None;
            }
        }
    }

    /// Runs the program of a part whose keys are held.
    async fn evaluate(
        &self,
        budget: &Budget,
        part: &mut Part,
        request: &StageRequest,
    ) -> Result<StagedPart, RequestError> {
        let Part { table, vnode, hold, coordinator, batch, holders, .. } = part;
        let (turn, lane) =
            (turn_of((table, *vnode), request, self.env.now()), self.evaluator.holds().lane());
        let owner = StagedFor { batch: *batch, coordinator: *coordinator, holders };
        let work = || self.replicated.work(table, *coordinator, request);
        let stage =
            |epoch, _| self.evaluator.stage(table, &request.transaction, (epoch, owner), lane);
        let Led { permit, evaluated, .. } =
            self.leadership.lead(budget, &turn, work, stage).await?;
        let Evaluated { outcome, group, commit, clock, retried } = evaluated;
        hold.is_in_doubt = !group.is_empty() && !retried;
        (part.group.writes, part.retried) = (group.clone(), retried);
        let staged = StagedPart { outcome: outcome?, group, clock };
        if staged.group.is_empty() {
            self.leadership.confirm(budget, &part.table, &permit, (&commit, &staged.clock)).await?;
        } else {
            // The deltas may name writes that a crash of this node could still undo.
            self.replica.read_committed(&commit).await?;
        }
        part.permit = Some(permit);
        let values = staged.group.iter().filter_map(|(_, delta)| delta.entry.value.as_ref());
        let bytes = request.transaction.bytes() + values.map(|value| value.len()).sum::<usize>();
        let kib = u32::try_from(1 + (bytes >> 10)).unwrap_or(u32::MAX);
        let full = RequestError::Overloaded { queue: "KiB of staged parts", limit: MAX_STAGED_KIB };
        part.memory = Some(Arc::clone(&self.memory).try_acquire_many_owned(kib).or(Err(full))?);
        Ok(staged)
    }

    pub(super) fn has_parts(&self) -> bool {
        self.parts.each().any(|parts| !parts.is_empty())
    }

    /// Waits until a stopping node has no staged part, so that their coordinators get no error.
    pub(crate) async fn drain(&self) {
        let limit = self.env.now().plus(MAX_DRAIN_MS);
        let mut is_busy = self.has_parts();
        while is_busy && self.env.now() < limit {
            is_busy = self.has_parts();
            // The last pause lets the last reply leave.
            self.env.pause(DRAIN_PAUSE_MS).await;
        }
    }

    /// Releases parts whose deltas the coordinator has not logged and never will.
    pub(crate) fn abort(&self, tickets: &[Ticket]) {
        for ticket in tickets {
            let part = self.parts.lock(ticket.0).remove(ticket).flatten();
            part.into_iter().for_each(|part| self.release(part));
        }
    }

    fn release(&self, mut part: Box<Part>) {
        part.hold.is_in_doubt = false;
        let Part { coordinator, batch, holders, .. } = &*part;
        let staged = StagedFor { batch: *batch, coordinator: *coordinator, holders };
        let vnode = (part.table.keyspace.def.id, part.vnode);
        if !part.retried {
            self.health.check(self.store.unreserve(vnode, &part.dots(), staged));
        }
    }
}

spawner!(Stager);
