//! Which replicas a read asks first, and when it asks a spare. Gets, pages and counts share this.

use meridian_coordinator::ReadPlan;
use meridian_service::RequestError;
use meridian_types::{ConsistencyLevel, Millis, NodeId, ReadClass, VnodeId};

use super::ReadCoordinator;
use crate::cluster::TableRef;
use crate::env::millis;

impl ReadCoordinator {
    /// Plans a read of a vnode. Replicas that may refuse it, and stalled ones, are asked last.
    pub(crate) fn plan_read(
        &self,
        table: &TableRef,
        vnode: VnodeId,
        level: ConsistencyLevel,
    ) -> Result<ReadPlan, RequestError> {
        let (keyspace, class) = (table.keyspace.def.id, ReadClass::of(level));
        let alive = |node| self.cluster.is_alive(node);
        let doubtful = |node| {
            self.replica.is_doubtful(node, keyspace, vnode, class) || self.cluster.is_stalled(node)
        };
        let replicas = self.cluster.readable(table, vnode);
        ReadPlan::new(
            level,
            self.env.dc(),
            self.env.id(),
            replicas,
            alive,
            doubtful,
            self.cluster.topology(),
        )
    }

    /// Credits the hedge budget with a read that starts now, and returns when its hedge is due.
    pub(crate) fn schedule_hedge(&self, now: Millis) -> Option<Millis> {
        self.load.hedges.read_began();
        self.next_hedge(now)
    }

    /// When a refused hedge is due again. Its replica may have been found impaired by then.
    pub(crate) fn next_hedge(&self, now: Millis) -> Option<Millis> {
        self.env.options().hedge_after.map(|after| now.plus(millis(after).max(1)))
    }

    /// Whether a read whose hedge is due may send it: one of the `awaited` replicas is stalled, or
    /// the budget allows it.
    pub(crate) fn may_hedge(&self, awaited: impl Iterator<Item = NodeId>, now: Millis) -> bool {
        let waited_ms = self.env.options().hedge_after.map_or(0, millis);
        let mut is_stalled = false;
        for peer in awaited.filter_map(|node| self.cluster.peers().get(node)) {
            self.cluster.impaired().doubt(peer.id);
            is_stalled |= peer.silence.overdue(now, waited_ms) || self.cluster.is_stalled(peer.id);
        }
        is_stalled || self.load.hedges.take()
    }
}
