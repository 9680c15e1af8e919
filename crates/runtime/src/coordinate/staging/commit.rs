//! Commits staged parts, on the coordinator's request or after the coordinator has failed.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::stream::{self, StreamExt};
use meridian_coordinator::leadership::dots_of_nodes;
use meridian_coordinator::message::VnodeDot;
use meridian_coordinator::stage::Ticket;
use meridian_crdt::{Dot, VnodeClock};
use meridian_service::{CallContext, RequestError};
use meridian_store::{Commit, StoreError};
use meridian_types::RowName;

use super::stager::{Announced, Part, Stager};
use super::unknown;
use crate::coordinate::{LeaderPermit, Turn};
use crate::env::Spawner;
use crate::load::Budget;

/// How often staged parts are checked for a failed coordinator, in milliseconds.
const CHECK_EVERY_MS: u64 = 100;

/// The number of abandoned parts that are resolved at once.
const RESOLVED_AT_ONCE: usize = 256;

/// A group that is stored on this replica, and the vnode's clock afterwards.
type Stored = Result<(Commit, Arc<VnodeClock>), StoreError>;

/// A part whose commit was requested; `None` if it was abandoned before that.
pub(crate) struct Claimed {
    part: Option<Box<Part>>,
    _ticket: Announced,
}

impl Stager {
    /// Takes a part for [`Self::commit`], which runs in another task. Returns `None` for a duplicate
    /// request.
    pub(crate) fn claim(self: &Arc<Self>, ticket: Ticket) -> Option<Claimed> {
        let part = match self.parts.lock().get_mut(&ticket) {
            Some(part) => Some(part.take()?),
            None => None,
        };
        Some(Claimed { part, _ticket: Announced { stager: Arc::clone(self), ticket } })
    }

    /// Stores and replicates a staged part, and waits for its level.
    pub(crate) async fn commit(
        &self,
        call: CallContext,
        mut claimed: Claimed,
    ) -> Result<(), RequestError> {
        let Some(part) = claimed.part.take() else {
            let level = self.env.options().default_consistency;
            return Err(unknown(level, "the leading replica no longer holds the keys"));
        };
        self.commit_part(&Budget::new(&call, self.env.now()), part).await
    }

    async fn commit_part(&self, budget: &Budget, mut part: Box<Part>) -> Result<(), RequestError> {
        let (Some(permit), level) = (part.permit.take(), part.level) else { return Ok(()) };
        let (permit, stored) = self.store_as_leader(budget, &part, permit).await;
        let (commit, clock) =
            stored.map_err(|error| unknown(level, self.replica.refusal(&error)))?;
        part.hold.is_in_doubt = false;
        let (keyspace, vnode) = (part.table.keyspace.def.id, part.vnode);
        let permit = permit.filter(|permit| {
            permit.basis(&clock).is_none() || part.retried || self.is_undisturbed(&part, &clock)
        });
        let Part { hold, mut group, retried, .. } = *part;
        drop(hold);
        let Some(permit) = permit else {
            self.write_coordinator.put_group(&budget.left(self.env.now()), &group, level).await?;
            return Err(unknown(level, "another replica led a concurrent command"));
        };
        group.basis = if retried { permit.basis_of_retry() } else { permit.basis(&clock) };
        if self.replica.check_epoch(keyspace, vnode, permit.epoch()).is_err() {
            let call = budget.left(self.env.now());
            return self.write_coordinator.put_group(&call, &group, level).await;
        }
        self.leadership.replicate(budget, &permit, &group, (commit, None)).await
    }

    /// Stores the group in any case, because it may be logged. Returns the permit under which it did,
    /// unless this replica can no longer lead.
    async fn store_as_leader(
        &self,
        budget: &Budget,
        part: &Part,
        mut permit: LeaderPermit,
    ) -> (Option<LeaderPermit>, Stored) {
        let store = || -> Stored {
            let (group, keyspace) = (&part.group, part.table.keyspace.def.id);
            let applied = self.store.apply_group(&group.writes, group.write_id, self.env.wall())?;
            Ok((applied.commit, self.store.clock(keyspace, part.vnode)))
        };
        let dots: Vec<Dot> = if part.retried { Vec::new() } else { part.dots() };
        loop {
            let stored = self.leadership.exclusively(
                &permit,
                |_| store(),
                |stored| stored.as_ref().ok().map(|(_, clock)| (dots.clone(), &**clock)),
            );
            if let Some(stored) = stored {
                return (Some(permit), stored);
            }
            self.env.pause(1).await;
            let turn = Turn {
                stages_by: Some(part.until),
                ..Turn::new(&part.table, part.vnode, part.level)
            };
            match self.leadership.prepare(budget, &turn, self.leadership.ordering(&turn)).await {
                Ok(next) => permit = next,
                Err(_) => return (None, store()),
            }
        }
    }

    /// Whether no other replica of this datacenter has written the part's keys since it was staged.
    fn is_undisturbed(&self, part: &Part, clock: &VnodeClock) -> bool {
        let is_rival = |node| node != self.env.id() && self.cluster.is_near(node);
        let later = VnodeClock::from(clock.beyond(&part.clock));
        let rivals = dots_of_nodes(&later, is_rival);
        let is_untouched = |key: &[u8]| {
            self.store
                .rows_written_by(&part.table.def, key, &rivals)
                .is_some_and(|it| it.is_empty())
        };
        if rivals.is_empty() {
            return true;
        }
        // A script can write keys that it has not declared.
        let written = part.group.writes.iter().filter_map(|(row, _)| RowName::split(&row.key));
        let keys: BTreeSet<_> =
            written.map(|(key, _)| key).chain(part.hold.keys().cloned()).collect();
        keys.iter().all(|key| is_untouched(key))
    }

    /// Resolves the parts of dead or silent coordinators, for the node's lifetime.
    pub(crate) async fn resolve_abandoned(self: Arc<Self>) {
        loop {
            if self.parts.lock().is_empty() {
                self.added.notified().await;
            }
            self.env.pause(CHECK_EVERY_MS).await;
            let (me, now) = (self.env.id(), self.env.now());
            let is_abandoned = |part: &Part| {
                now >= part.until
                    || part.coordinator != me && !self.cluster.is_alive(part.coordinator)
            };
            let abandoned: Vec<_> = {
                let mut parts = self.parts.lock();
                let taken =
                    parts.extract_if(.., |_, part| part.as_deref().is_some_and(is_abandoned));
                taken.filter_map(|(_, part)| part).collect()
            };
            if !abandoned.is_empty() {
                self.spawn(|this| async move {
                    let resolved: Vec<_> =
                        abandoned.into_iter().map(|it| this.resolve(it)).collect();
                    stream::iter(resolved).buffered(RESOLVED_AT_ONCE).collect::<()>().await;
                });
            }
        }
    }

    /// Commits a part if a batchlog node has its batch, and otherwise frees its keys. The dots stay
    /// reserved, because a node that did not answer may still replay the batch.
    async fn resolve(&self, part: Box<Part>) {
        let Some((row, delta)) = part.group.writes.first() else { return };
        // The coordinator would also answer for a batch that it has not logged yet.
        let holders =
            part.holders.iter().copied().filter(|node| *node != part.coordinator).collect();
        if !self.pending.is_logged(part.batch, VnodeDot::of(row, delta), holders).await {
            return;
        }
        let call = CallContext {
            id: self.env.fresh_request_id(),
            timeout: self.env.options().request_timeout,
        };
        if let Err(error) = self.commit_part(&Budget::new(&call, self.env.now()), part).await {
            tracing::debug!(%error, "cannot commit an abandoned part; the batchlog will replay it");
        }
    }
}
