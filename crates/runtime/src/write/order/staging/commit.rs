//! Commits staged parts, on the coordinator's request or after the coordinator has failed.

use std::sync::Arc;

use futures::stream::{self, StreamExt};
use meridian_coordinator::message::VnodeDot;
use meridian_coordinator::stage::Ticket;
use meridian_service::{CallContext, RequestError};

use super::stager::{Announced, Part, Stager};
use super::unknown;
use crate::env::Spawner;
use crate::load::Budget;

/// How often staged parts are checked for a failed coordinator, in milliseconds.
const CHECK_EVERY_MS: u64 = 100;

/// The number of abandoned parts that are resolved at once.
const RESOLVED_AT_ONCE: usize = 256;

/// A part whose commit was requested; `None` if it was abandoned before that.
pub(crate) struct Claimed {
    part: Option<Box<Part>>,
    _ticket: Announced,
}

impl Stager {
    /// Takes a part for [`Self::commit`], which runs in another task. Returns `None` for a duplicate
    /// request.
    pub(crate) fn claim(self: &Arc<Self>, ticket: Ticket) -> Option<Claimed> {
        let part = match self.parts.lock(ticket.0).get_mut(&ticket) {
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
        let stored = self.leadership.between_transactions(&permit, || {
            self.store.apply_group(&part.group.writes, part.group.write_id, self.env.wall())
        });
        let commit = stored.map_err(|error| unknown(level, self.replica.refusal(&error)))?.commit;
        part.hold.is_in_doubt = false;
        let (keyspace, vnode) = (part.table.keyspace.def.id, part.vnode);
        let Part { hold, group, .. } = *part;
        drop(hold);
        if self.replica.check_epoch(keyspace, vnode, permit.epoch()).is_err() {
            let Some(deltas) = group.deltas() else { return Ok(()) };
            return self.write_coordinator.replicate_decided(budget, deltas, level).await;
        }
        self.leadership.replicate(budget, &permit, &group, (commit, None)).await
    }

    /// Resolves the parts of dead or silent coordinators, for the node's lifetime.
    pub(crate) async fn resolve_abandoned(self: Arc<Self>) {
        loop {
            if !self.has_parts() {
                self.added.notified().await;
            }
            self.env.pause(CHECK_EVERY_MS).await;
            let (me, now) = (self.env.id(), self.env.now());
            let is_abandoned = |part: &Part| {
                now >= part.until
                    || part.coordinator != me && !self.cluster.is_alive(part.coordinator)
            };
            let mut abandoned = Vec::new();
            for mut parts in self.parts.each() {
                let taken =
                    parts.extract_if(.., |_, part| part.as_deref().is_some_and(is_abandoned));
                abandoned.extend(taken.filter_map(|(_, part)| part));
            }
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
        let call = self.env.new_call();
        if let Err(error) = self.commit_part(&Budget::new(&call, self.env.now()), part).await {
            tracing::debug!(%error, "cannot commit an abandoned part; the batchlog will replay it");
        }
    }
}
