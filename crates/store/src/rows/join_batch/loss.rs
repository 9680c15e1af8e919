//! Keeps a join from copying a peer's silent loss, and queues the affected rows for verification.

use std::cell::LazyCell;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::{
    Context, Coverage, DotSet, Entry, Fate, Liveness, Row, RowVersion, VnodeClock,
};
use meridian_types::{TableId, VnodeId};

use crate::engine::Engine;
use crate::mint::Minter;
use crate::tables::table::Place;
use crate::vnode::locks::{Vnode, Vnodes};

/// Rows of one keyspace that wait for verification, at most. Further ones are left to its next round.
const MAX_SUSPECTED_ROWS: usize = 1_000;

/// Where a joined row comes from, which decides what its lack of an entry proves.
#[derive(Clone, Copy)]
pub(crate) enum Source<'a> {
    /// An ordinary pull. It sends a row only for its new entries and its context (rule 7), so it
    /// never depends on removing an entry that neither explains.
    Pull,
    /// Read repair, with all that the replicas that were read covered.
    ReadRepair(&'a Context),
    /// A full pull, with the peer's clock. The puller may have missed deletes that were collected,
    /// so its entries give way and the row is only verified.
    FullPull(&'a VnodeClock),
}

pub(crate) fn queue_suspected(vnodes: &Vnodes, row: (VnodeId, TableId, Bytes)) {
    let mut suspected = vnodes.suspected.lock();
    if suspected.len() < MAX_SUSPECTED_ROWS {
        suspected.insert(row);
    }
}

impl Source<'_> {
    /// The writes that this replica must have before it can rule out a delete.
    fn clock(self) -> Option<VnodeClock> {
        match self {
            Self::Pull => None,
            Self::ReadRepair(coverage) => Some(coverage.dots().clone().into()),
            Self::FullPull(clock) => Some(clock.clone()),
        }
    }
}

/// Returns to `after` the entries of `before` that a join with `other` dropped although they were
/// neither replaced nor collectable.
pub(super) fn keep_unreplaced(
    (engine, minter): (&Engine, &Minter),
    (place, vnode): (&Place, &Vnode),
    (other, source): (&Row, Source<'_>),
    before: &Row,
    after: &mut Row,
) {
    let seen = Coverage { clock: Some(vnode.clock()), context: before.context() };
    let unseen = LazyCell::new(|| other.unseen_by(&seen));
    let is_unreplaced = |entry: &&Entry| {
        after.entry(entry.dot).is_none()
            && vnode.clock().contains(entry.dot)
            && !unseen.may_have_replaced(place.table.policy(), entry, &seen)
    };
    let mut dropped: Vec<&Entry> = before.entries().iter().filter(is_unreplaced).collect();
    if dropped.is_empty() {
        return;
    }
    let now = minter.hlc().last().millis();
    // A head row that cannot be read leaves every value live.
    let liveness = place.table.liveness(&place.key, [before, other], now, || engine.snapshot());
    let liveness = liveness.unwrap_or_else(|_| Liveness::of_subkey(b"", now));
    let own = RowVersion { row: before.clone(), clock: vnode.clock().clone() };
    let clock = source.clock().map_or_else(|| own.clock.clone(), Arc::new);
    let is_kept = |fate: Fate| match source {
        Source::Pull => fate.is_disputed(),
        Source::ReadRepair(_) | Source::FullPull(_) => fate == Fate::Lost,
    };
    let fates = liveness.fates(&own, &RowVersion { row: other.clone(), clock }).into_iter();
    let kept = DotSet::from_iter(fates.filter(|(_, it)| is_kept(*it)).map(|(it, _)| it.dot));
    dropped.retain(|entry| kept.contains(entry.dot));
    if dropped.is_empty() {
        return;
    }
    if let Ok(position) = place.table.position(&Bytes::copy_from_slice(&place.key)) {
        queue_suspected(&place.table.vnodes, (place.vnode, place.table.def.id, position.key));
    }
    if vnode.is_proven() && !matches!(source, Source::FullPull(_)) {
        let entries = after.entries().iter().chain(dropped).cloned();
        *after = Row::new(entries, after.context().clone());
        after.copy_write_contexts(before);
        after.copy_write_contexts(other);
    }
}
