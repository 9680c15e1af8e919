//! Reserved dots for a group that is logged before it is stored.

use bytes::Bytes;
use meridian_crdt::{Delta, Dot};
use meridian_types::{BatchId, KeptAs, KeyspaceId, Millis, NodeId, RowKey, Token, VnodeId};

use super::slot::{SlotTransaction, SlotWrite};
use crate::error::StoreError;
use crate::rows::reservation_table::{Kept, MAX_RESERVED, Reservation};
use crate::rows::reserve_dots::ReservedDot;
use crate::store::Store;

/// The batch for which a group's dots are reserved.
#[derive(Clone, Copy, Debug)]
pub struct StagedFor<'a> {
    /// The batch.
    pub batch: BatchId,
    /// Its coordinator.
    pub coordinator: NodeId,
    /// The nodes that may log it.
    pub holders: &'a [NodeId],
}

impl SlotTransaction<'_> {
    /// Reserves the dots of the deltas instead of storing them, and returns them with their rows.
    /// [`Store::apply_group`] stores them later.
    ///
    /// # Errors
    /// [`StoreError::TooManyReserved`]. Nothing was reserved.
    pub fn reserve(
        &mut self,
        writes: Vec<SlotWrite>,
        staged: StagedFor<'_>,
        now: Millis,
    ) -> Result<Vec<(RowKey, Delta)>, StoreError> {
        let ((keyspace, vnode), table) = (self.vnode.id(), self.table.def.id);
        let (reservations, kept_as) = (&self.store.reservations, KeptAs::Batch(staged.batch));
        let place = |write: &SlotWrite| (keyspace, vnode, write.delta.entry.dot.counter);
        for (done, write) in writes.iter().enumerate() {
            // No later request asks for the same dot again, so the name needs no token.
            let kept = Kept { keeper: staged.coordinator, kept_as, table, token: Token(0) };
            let reservation = Reservation { kept, holders: staged.holders.to_vec(), since: now };
            if !reservations.insert(place(write), reservation) {
                writes[..done].iter().for_each(|write| reservations.remove(place(write)));
                return Err(StoreError::TooManyReserved { limit: MAX_RESERVED });
            }
        }
        let row = |key: Bytes| RowKey { keyspace, table, vnode, key };
        Ok(writes.into_iter().map(|write| (row(write.name), write.delta)).collect())
    }
}

impl Store {
    /// Releases the consecutive dots of a staged group that was never logged or sent to a replica.
    /// If they are the vnode's last dots, they are minted again and leave no gap in any clock.
    ///
    /// # Errors
    /// As [`Self::give_up_reserved`].
    pub fn unreserve(
        &self,
        (keyspace, vnode): (KeyspaceId, VnodeId),
        dots: &[Dot],
        staged: StagedFor<'_>,
    ) -> Result<(), StoreError> {
        let (inner, Some(last)) = (&*self.inner, dots.last()) else { return Ok(()) };
        let vnodes = inner.vnodes_with(keyspace, &[vnode])?;
        {
            let locked = vnodes.lock(vnode);
            if inner.next_dot(&locked, locked.clock())?.counter - 1 == last.counter {
                dots.iter()
                    .for_each(|dot| inner.reservations.remove((keyspace, vnode, dot.counter)));
                return Ok(());
            }
        }
        let (keeper, kept_as) = (staged.coordinator, KeptAs::Batch(staged.batch));
        dots.iter().try_for_each(|&dot| {
            let holders = Vec::new();
            self.give_up_reserved(&ReservedDot { keyspace, vnode, dot, keeper, kept_as, holders })
        })
    }
}
