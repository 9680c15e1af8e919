//! Ends the reservations of dots whose writes have not arrived. Each is a gap in the vnode's clock.

use std::sync::Arc;

use futures::future::join_all;
use meridian_coordinator::message::{ReplicaReply, ReplicaRequest, VnodeDot};
use meridian_store::ReservedDot;
use meridian_transport::Class;
use meridian_types::{KeyspaceId, NodeId, VnodeId};

use super::PendingWrites;
use crate::env::Spawner;
use crate::write::order::rivals;

/// The age at which a reserved dot's holder is asked whether it still needs the dot. It is longer
/// than a live holder takes, and short compared with the cost of a gap in a clock.
const ASK_AFTER_MS: u64 = 30_000;

/// How often holders are asked.
const ASK_EVERY_MS: u64 = 10_000;

/// The number of reserved dots that are queried at once.
const ASKED_AT_ONCE: usize = 64;

/// How long a vnode that has left waits for its pending writes, and how often it asks about them.
const LEAVING_WAITS_MS: u64 = 5_000;
const LEAVING_ASKS_EVERY_MS: u64 = 100;

impl PendingWrites {
    /// Asks the holders about dots that this replica reserved and has not received, for the node's
    /// lifetime.
    pub(crate) async fn release_unused_reservations(self: Arc<Self>) {
        loop {
            self.env.pause(ASK_EVERY_MS).await;
            let mut after: Option<ReservedDot> = None;
            loop {
                let (from, now) = (after.as_ref(), self.env.wall());
                let page = self.store.unused_reservations(from, ASKED_AT_ONCE, ASK_AFTER_MS, now);
                let Some(last) = page.last() else { break };
                after = Some(last.clone());
                join_all(page.into_iter().map(|reserved| self.settle_as_owner(reserved))).await;
            }
        }
    }

    /// Ends the reservations in vnodes that have left this node, so that the last pull of their
    /// owners brings them the unused dots. Nothing else would close those gaps.
    pub(crate) async fn settle_before_leaving(
        self: &Arc<Self>,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
    ) {
        let until = self.env.now().plus(LEAVING_WAITS_MS);
        loop {
            let open = |&vnode| self.store.unused_reservations_in(keyspace, vnode, ASKED_AT_ONCE);
            let page = Vec::from_iter(vnodes.iter().flat_map(open).take(ASKED_AT_ONCE));
            if page.is_empty() || self.env.now() >= until {
                return;
            }
            join_all(page.into_iter().map(|it| self.settle_as_former_owner(it))).await;
            self.env.pause(LEAVING_ASKS_EVERY_MS).await;
        }
    }

    async fn settle_as_owner(self: &Arc<Self>, reserved: ReservedDot) {
        let dot @ VnodeDot { keyspace, vnode, .. } = dot_of(&reserved);
        let is_owner = || self.replicas_of(dot).contains(&self.env.id());
        // The holders do not wait for a former owner, so its lack of the write proves nothing.
        if !is_owner() {
            return self.store.abandon_dot((keyspace, vnode), dot.dot);
        }
        if !self.is_unneeded(&reserved).await {
            return;
        }
        // A dead node may have delivered the write to another replica.
        let (cluster, call) = (&self.cluster, self.env.new_call());
        if holders_of(&reserved).any(|node| cluster.is_dead(node))
            && rivals::is_held_elsewhere(cluster, &self.rpc, &call, dot).await != Some(false)
        {
            return;
        }
        if is_owner() {
            self.count_as_seen(reserved).await;
        }
    }

    /// Counts a dot as seen only if no replica has it. A pull would otherwise remove their write.
    async fn settle_as_former_owner(self: &Arc<Self>, reserved: ReservedDot) {
        if !self.is_unneeded(&reserved).await {
            return;
        }
        let (dot, call) = (dot_of(&reserved), self.env.new_call());
        let replicas = self.replicas_of(dot);
        if replicas.is_empty() || replicas.contains(&self.env.id()) {
            return;
        }
        match rivals::is_held_by(replicas, &self.rpc, &call, dot).await {
            Some(true) => self.store.abandon_dot((dot.keyspace, dot.vnode), dot.dot),
            Some(false) => self.count_as_seen(reserved).await,
            None => {}
        }
    }

    /// Whether no living node will deliver the write of a dot.
    async fn is_unneeded(self: &Arc<Self>, reserved: &ReservedDot) -> bool {
        let (dot, kept_as) = (dot_of(reserved), reserved.kept_as);
        // A part that needs no batchlog may be committed for as long as it is held.
        if self.votes.awaits((dot.keyspace, dot.vnode), |dots| dots.contains(dot.dot)) {
            return false;
        }
        let living = Vec::from_iter(holders_of(reserved).filter(|it| !self.cluster.is_dead(*it)));
        for node in living {
            let question = ReplicaRequest::StillNeeded { kept_as, dot };
            let answer = self.ask_about_pending(node, Class::Background, question).await;
            if !matches!(answer, Ok(ReplicaReply::Needed(false))) {
                return false;
            }
        }
        true
    }

    async fn count_as_seen(self: &Arc<Self>, reserved: ReservedDot) {
        let given_up = self.off_thread(move |this| this.store.give_up_reserved(&reserved)).await;
        self.health.check_job(given_up);
    }

    fn replicas_of(&self, dot: VnodeDot) -> Vec<NodeId> {
        let view = self.cluster.catalog();
        let replicas = view.keyspace(dot.keyspace).map(|it| it.placement.replicas(dot.vnode));
        replicas.map(|it| it.all().to_vec()).unwrap_or_default()
    }
}

const fn dot_of(reserved: &ReservedDot) -> VnodeDot {
    VnodeDot { keyspace: reserved.keyspace, vnode: reserved.vnode, dot: reserved.dot }
}

/// The nodes that may keep the write. The one that requested the dot comes first: once it has
/// released the dot, no other node can get it.
fn holders_of(reserved: &ReservedDot) -> impl Iterator<Item = NodeId> {
    [reserved.keeper].into_iter().chain(reserved.holders.iter().copied())
}
