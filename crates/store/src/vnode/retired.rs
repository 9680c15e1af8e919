//! The records of which dots of retired incarnations were applied. A clock covers all their dots,
//! including the void ones.

use meridian_crdt::{Actor, Closing, Dot, DotSet, VnodeClock};
use meridian_lsm::Tree;
use meridian_types::{KeyspaceId, Mutation, NodeId, VnodeId, broken};

use super::locks::Vnode;
use super::retirement_fences::Gate;
use crate::error::StoreError;
use crate::format::records;

pub(crate) struct RetiredActors {
    records: Tree,
}

impl RetiredActors {
    pub(crate) const fn new(records: Tree) -> Self {
        Self { records }
    }

    /// A node's retirement record in a vnode.
    pub(crate) fn closing_of(
        &self,
        (keyspace, vnode): (KeyspaceId, VnodeId),
        node: NodeId,
    ) -> Result<Option<Closing>, StoreError> {
        let stored = self.records.get_latest(&records::closing_key(keyspace, vnode, node))?;
        let closing = stored.map(|bytes| Closing::from_bytes(node, &bytes)).transpose();
        closing.map_err(|cause| {
            StoreError::record(
                format!("retirement record of node id {node} in vnode {vnode}"),
                &cause,
            )
        })
    }

    /// Whether a write was applied, as opposed to missing or void.
    pub(crate) fn has_applied(&self, vnode: &Vnode, dot: Dot) -> Result<bool, StoreError> {
        if !vnode.clock().dots().is_closed(dot.actor) {
            return Ok(vnode.clock().contains(dot));
        }
        let known = self.closing_of(vnode.id(), dot.actor.node)?;
        Ok(known.is_some_and(|known| known.applied.contains(dot)))
    }

    /// The retirements that `clock` has and `puller` lacks.
    pub(crate) fn closings_for(
        &self,
        vnode: (KeyspaceId, VnodeId),
        clock: &VnodeClock,
        puller: &VnodeClock,
    ) -> Result<Vec<Closing>, StoreError> {
        let closings = clock.dots().closings();
        let news = closings.filter(|(node, last)| puller.dots().closed(*node) < Some(*last));
        let records = news.map(|(node, _)| self.closing_of(vnode, node));
        Ok(records.collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect())
    }

    /// Refuses new dots that are void or may become so.
    pub(crate) fn refuse_fenced(&self, vnode: &Vnode, news: &DotSet) -> Result<(), StoreError> {
        let (keyspace, id) = vnode.id();
        let refused = |actor| Err(StoreError::Fenced { keyspace, vnode: id, actor });
        for (node, last) in news.closings() {
            let actor = Actor { node, incarnation: last };
            if vnode.closings.gate(actor) != Gate::Closed {
                return refused(actor);
            }
        }
        if vnode.closings.is_open() || broken(Mutation::ApplyDespiteFence) {
            return Ok(());
        }
        for (actor, counters) in news.actors() {
            let may_come = match vnode.closings.gate(actor) {
                Gate::Open => true,
                Gate::Fenced => false,
                Gate::Closed => {
                    let known = self.closing_of((keyspace, id), actor.node)?;
                    let applied = known.as_ref().and_then(|known| known.applied.counters(actor));
                    applied.is_some_and(|applied| counters.is_subset(applied))
                }
            };
            if !may_come {
                return refused(actor);
            }
        }
        Ok(())
    }
}

/// The dots that were applied here and that the puller lacks.
pub(crate) fn missing_dots(
    clock: &VnodeClock,
    puller: &VnodeClock,
    closings: &[Closing],
) -> DotSet {
    let mut missing = clock.beyond(puller).counted();
    closings.iter().for_each(|closing| {
        missing.union_with(&closing.applied.difference(puller.dots()));
    });
    missing
}
