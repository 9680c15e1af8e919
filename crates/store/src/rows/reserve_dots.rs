//! Reserves dots for writes that are logged before they are stored, and releases unused ones.

use std::ops::Bound;

use meridian_crdt::{Context, Delta, Dot};
use meridian_lsm::Commit;
use meridian_types::{Hlc, KeptAs, KeyspaceId, Millis, NodeId, RowKey, Token, VnodeId, WriteId};

use super::write::{WriteContext, context_of};
use crate::engine::Engine;
use crate::error::StoreError;
use crate::mint::Minter;
use crate::mint::future_timestamps::top_stamp;
use crate::mint::reservations::{Kept, MAX_RESERVED, Place, Reservation};
use crate::node::LocalNode;
use crate::tables::Tables;
use crate::vnode::retired::RetiredActors;
use crate::write::Writer;

/// A dot that this replica gave out and has not seen used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReservedDot {
    /// The vnode's keyspace.
    pub keyspace: KeyspaceId,
    /// The vnode.
    pub vnode: VnodeId,
    /// The dot, of this store's actor.
    pub dot: Dot,
    /// Who asked for it, and keeps the write that it is for.
    pub keeper: NodeId,
    /// Where the keeper has it.
    pub kept_as: KeptAs,
    /// Who may have come to keep it besides.
    pub holders: Vec<NodeId>,
}

/// A write that needs a dot before its delta exists.
#[derive(Clone, Debug)]
pub struct Reserving<'a> {
    /// The row.
    pub row: &'a RowKey,
    /// The write's name.
    pub write_id: WriteId,
    /// Who keeps it.
    pub keeper: NodeId,
    /// Where the keeper has it.
    pub kept_as: KeptAs,
    /// Who may come to keep it besides.
    pub holders: Vec<NodeId>,
    /// Whether it replaces what this replica has of the row now.
    pub over_what_is_here: bool,
    /// On LWW tables: whether its stamp must be above those of the row that is there.
    pub must_win: bool,
}

/// What became of a [`Reserving`].
#[derive(Clone, Debug)]
pub enum Reserved {
    /// A dot is given out. The vnode's clock has a gap from now on, until the delta comes or the dot
    /// is given up.
    Dot {
        /// The dot.
        dot: Dot,
        /// What the write replaces, where that was asked for.
        context: Context,
        /// The lowest stamp that the write may have: those below were promised away (rule 12).
        not_below: Hlc,
    },
    /// The write is here already, under a dot of its own.
    Written {
        /// The change.
        delta: Delta,
        /// What to wait for before anybody is told.
        commit: Commit,
    },
}

/// Reserves and releases dots.
pub(crate) struct DotReserver<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) node: &'a LocalNode,
    pub(crate) tables: &'a Tables,
    pub(crate) minter: &'a Minter,
    pub(crate) writer: &'a Writer,
    pub(crate) retired: &'a RetiredActors,
}

impl DotReserver<'_> {
    pub(crate) fn reserve_as_of(
        &self,
        asked: Reserving<'_>,
        accepted: Option<Hlc>,
        now: Millis,
    ) -> Result<Reserved, StoreError> {
        let Reserving { row, write_id, keeper, kept_as, holders, over_what_is_here, must_win } =
            asked;
        let place = self.tables.locate(row)?;
        let mut vnode = self.writer.lock(&place.table.vnodes, place.vnode)?;
        if let Some(delta) = self.minter.earlier_delta(Some(write_id), &place, None, now) {
            return Ok(Reserved::Written { delta, commit: vnode.commit() });
        }
        let over = if over_what_is_here { WriteContext::WhatIsHere } else { WriteContext::None };
        let context = match (context_of(&place, &vnode, over)?, accepted) {
            ((seen, Some(row)), Some(accepted)) => row.context_as_of(&seen, accepted),
            ((seen, _), _) => seen,
        };
        let is_batch = matches!(kept_as, KeptAs::Batch(_));
        let mut not_below = self.minter.above_future_row(&place, &vnode, is_batch, now)?;
        if accepted.is_none() {
            not_below = not_below.max(self.minter.above_promises(&place, &vnode));
        }
        if must_win && let Some(there) = top_stamp(&place)? {
            // One that is too far ahead to be followed is in the way.
            self.minter.hlc().observe(there, now)?;
            not_below = not_below.max(there.next());
        }
        // The rows of a typed key share a token, and a group may write one of them twice.
        let name = Token(u128::from_be_bytes(write_id.to_bytes()));
        let token = if place.table.is_typed() { name } else { place.token };
        let kept = Kept { keeper, kept_as, table: row.table, token };
        if let Some(counter) = self.minter.reservations().find(row.vnode, kept) {
            let dot = Dot::new(self.node.actor(), counter);
            return Ok(Reserved::Dot { dot, context, not_below });
        }
        let dot = self.minter.dots(&vnode).mint(&Context::default())?;
        if let Some(accepted) = accepted {
            vnode.gc.admit_late_write(dot.counter, accepted);
        }
        let at = (row.keyspace, row.vnode, dot.counter);
        match self.minter.reservations().insert(at, Reservation { kept, holders, since: now }) {
            true => Ok(Reserved::Dot { dot, context, not_below }),
            false => Err(StoreError::TooManyReserved { limit: MAX_RESERVED }),
        }
    }

    pub(crate) fn holds(
        &self,
        dots: &[(KeyspaceId, VnodeId, Dot)],
    ) -> Result<Vec<bool>, StoreError> {
        let durable = self.engine.durable_seqno();
        let mut to_sync = false;
        let held = dots.iter().map(|(keyspace, id, dot)| {
            let Ok(vnodes) = self.tables.vnodes_with(*keyspace, &[*id]) else {
                return Ok(false);
            };
            let vnode = vnodes.lock(*id);
            let held = self.retired.has_applied(&vnode, *dot)?;
            to_sync |= held && vnode.commit().seqno() > durable;
            Ok(held)
        });
        let held = held.collect::<Result<_, StoreError>>()?;
        if to_sync {
            self.engine.sync()?;
        }
        Ok(held)
    }

    pub(crate) fn unused_reservations(
        &self,
        after: Option<&ReservedDot>,
        limit: usize,
        age_ms: u64,
        now: Millis,
    ) -> Vec<ReservedDot> {
        let after = after.map(|last| (last.keyspace, last.vnode, last.dot.counter));
        let within = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        self.unused(self.minter.reservations().ask(within, limit, age_ms, now))
    }

    pub(crate) fn unused_reservations_in(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        limit: usize,
    ) -> Vec<ReservedDot> {
        let within = (keyspace, vnode, 0)..=(keyspace, vnode, u64::MAX);
        self.unused(self.minter.reservations().ask(within, limit, 0, Millis(0)))
    }

    fn unused(&self, asked: Vec<(Place, Reservation)>) -> Vec<ReservedDot> {
        let unused = asked.into_iter().filter_map(|(place, reservation)| {
            let (keyspace, vnode, counter) = place;
            let Reservation { kept, holders, since: _ } = reservation;
            let dot = Dot::new(self.node.actor(), counter);
            // A delta of it may have come through a pull.
            if self.tables.clock(keyspace, vnode).contains(dot) {
                self.minter.reservations().remove(place);
                return None;
            }
            let Kept { keeper, kept_as, .. } = kept;
            Some(ReservedDot { keyspace, vnode, dot, keeper, kept_as, holders })
        });
        unused.collect()
    }

    pub(crate) fn give_up_reserved(&self, reserved: &ReservedDot) -> Result<(), StoreError> {
        let ReservedDot { keyspace, vnode: id, dot, .. } = *reserved;
        if dot.actor == self.node.actor() { self.release_dot(keyspace, id, dot) } else { Ok(()) }
    }

    pub(crate) fn release_dot(
        &self,
        keyspace: KeyspaceId,
        id: VnodeId,
        dot: Dot,
    ) -> Result<(), StoreError> {
        let vnodes = self.tables.vnodes_with(keyspace, &[id])?;
        let mut vnode = self.writer.lock(&vnodes, id)?;
        vnode.skip_dot(dot)?;
        self.minter.release(vnode.id(), dot);
        Ok(())
    }

    /// Releases the dots of a staged group. If they are the vnode's last, they are minted again.
    pub(crate) fn unreserve(
        &self,
        id: (KeyspaceId, VnodeId),
        dots: &[Dot],
    ) -> Result<(), StoreError> {
        let Some(last) = dots.last() else { return Ok(()) };
        let vnodes = self.tables.vnodes_with(id.0, &[id.1])?;
        let locked = vnodes.lock(id.1);
        if self.minter.dots(&locked).peek()?.counter - 1 == last.counter {
            dots.iter().for_each(|dot| self.minter.release(id, *dot));
            return Ok(());
        }
        drop(locked);
        let mut own = dots.iter().filter(|dot| dot.actor == self.node.actor());
        own.try_for_each(|dot| self.release_dot(id.0, id.1, *dot))
    }
}
