//! Deltas that Paxos decides before they are stored. Their dots are reserved until the delta is
//! applied here or the proposer releases them; no other node is asked about them.

use bytes::Bytes;
use meridian_crdt::{Delta, Dot, Entry};
use meridian_lsm::WriteBatch;
use meridian_types::{Hlc, KeyspaceId, Limits, Millis, RowKey, VnodeId};

use super::reservation_table::MAX_RESERVED;
use super::write::LocalWrite;
use crate::error::StoreError;
use crate::store::{Inner, Store};
use crate::tables::hlc::Carried;
use crate::vnode::locks::Vnode;

impl Store {
    /// Returns the delta that [`Self::mint`] would store, with a timestamp above `above`, and holds
    /// its dot. The caller must either apply the delta or call [`Self::release_dot`].
    ///
    /// # Errors
    /// No dot is held.
    pub fn propose(
        &self,
        row: &RowKey,
        write: LocalWrite,
        above: Hlc,
        now: Millis,
    ) -> Result<Delta, StoreError> {
        let inner = &*self.inner;
        let place = inner.locate(row)?;
        let vnode = place.table.vnodes.lock(place.vnode);
        inner.check_open()?;
        place.table.vnodes.admit(place.vnode, write.epoch)?;
        let dot = inner.next_dot(&vnode, vnode.clock())?;
        let context = inner.context_of(&place, &vnode, write.context)?.0;
        let mut stamp = inner.winning_stamp(&place, &vnode, false, now)?.0;
        if stamp <= above {
            inner.stamps.observe(above, now)?;
            stamp = inner.stamps.tick(now).0;
        }
        let entry = Entry { dot, stamp, expires: write.expires, value: write.value };
        let delta = Delta { entry, context };
        inner.hold_dots(&vnode, [&delta].into_iter())?;
        Ok(delta)
    }

    /// Counts a held dot as seen, because its delta will never be applied or has been superseded.
    ///
    /// # Errors
    /// The dot is still held.
    pub fn release_dot(
        &self,
        keyspace: KeyspaceId,
        id: VnodeId,
        dot: Dot,
    ) -> Result<(), StoreError> {
        let inner = &*self.inner;
        let vnodes = inner.vnodes(keyspace)?;
        vnodes.check(id)?;
        let mut vnode = vnodes.lock(id);
        inner.check_open()?;
        if !vnode.clock().contains(dot) {
            let mut batch = WriteBatch::new();
            inner.add_dots(&mut batch, keyspace, id, &[dot].into_iter().collect());
            inner.write_in(&mut vnode, batch, Carried::default())?;
            vnode.clock_stored(false);
            vnode.insert(dot);
        }
        if dot.actor == inner.actor {
            inner.reservations.remove((keyspace, id, dot.counter));
        }
        Ok(())
    }
}

impl Inner {
    /// Holds the dots of new deltas, all or none. No replica may refuse a delta once it is decided,
    /// so this checks what applying it would.
    pub(crate) fn hold_dots<'a>(
        &self,
        locked: &Vnode,
        deltas: impl Iterator<Item = &'a Delta>,
    ) -> Result<(), StoreError> {
        let ((keyspace, vnode), mut places) = (locked.id(), Vec::new());
        for Delta { entry, context } in deltas {
            Limits::TYPED_ROW.check_value(entry.value.as_ref().map_or(0, Bytes::len))?;
            if context.contains(entry.dot) {
                return Err(StoreError::ForgottenDot { keyspace, vnode, dot: entry.dot });
            }
            places.push((keyspace, vnode, entry.dot.counter));
        }
        match self.reservations.hold(places) {
            true => Ok(()),
            false => Err(StoreError::TooManyReserved { limit: MAX_RESERVED }),
        }
    }
}
