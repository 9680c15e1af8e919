//! What this replica has promised of each vnode to those who change its owners, and its end here
//! (`docs/internals/topology-changes.md`).
//!
//! INVARIANT: a promise is in force when [`Store::promise`] returns, and durable when the caller has
//! synced; nobody hears of it before. Whoever acknowledges a write looks at [`Store::gate`] after the
//! write was applied. So a write that a pull behind the promise does not bring was not acknowledged.

use std::ops::Bound;

use bytes::Bytes;
use meridian_lsm::WriteBatch;
use meridian_topology::Gate;
use meridian_types::{KeyspaceId, VnodeId};

use crate::error::StoreError;
use crate::format::records::{self, TENURES};
use crate::store::{Inner, Store};
use crate::tables::hlc::Carried;
use crate::vnode::locks::Vnodes;
use crate::vnode::replica_state::{Standing, VnodeKind, VnodeState};

/// Rows that one step of [`Store::drop_vnode`] deletes, at most.
pub const DROPPED_ROWS: usize = 1_000;

/// What is promised of a vnode.
#[derive(Clone, Copy, Debug)]
pub struct Promise<'a> {
    /// Whom it answers from now on.
    pub gate: Gate,
    /// Whether it has everything that it ever acknowledged, and everything that those had whose place it
    /// takes: then it answers all reads. If not, what it can prove stays as it is (rule 10).
    pub sound: bool,
    /// Whatever else is to be remembered with it.
    pub record: &'a [u8],
}

impl Store {
    /// What was promised of a vnode; `None` if its owners never changed while it was here. Costs one look
    /// into memory.
    #[must_use]
    pub fn gate(&self, keyspace: KeyspaceId, vnode: VnodeId) -> Option<Gate> {
        self.inner.view().keyspaces.get(&keyspace)?.gate(vnode)
    }

    /// How often a vnode was dropped since the store was opened: whoever brings it rows one by one must not
    /// go on after that, for those before are gone.
    #[must_use]
    pub fn drops(&self, keyspace: KeyspaceId, vnode: VnodeId) -> u64 {
        self.inner.view().keyspaces.get(&keyspace).map_or(0, |vnodes| vnodes.drops(vnode))
    }

    /// The records of all promises of a keyspace.
    ///
    /// # Errors
    /// A record that cannot be read.
    pub fn promises(&self, keyspace: KeyspaceId) -> Result<Vec<(VnodeId, Bytes)>, StoreError> {
        let first = Bytes::copy_from_slice(&records::tenure_key(keyspace, VnodeId(0)));
        let last = Bytes::copy_from_slice(&records::tenure_key(keyspace, VnodeId(u32::MAX)));
        debug_assert!(first[..1] == TENURES.0);
        let range = (Bound::Included(first), Bound::Included(last));
        let stored = self.inner.clocks.scan(range, &self.inner.db.snapshot());
        let read = |stored: Result<(Bytes, Bytes), meridian_lsm::Error>| {
            let (key, value) = stored?;
            let read = records::read_tenure(&key, &value);
            let read = read
                .map_err(|why| StoreError::record(format!("ownership record {key:02x?}"), &why));
            read.map(|(_, vnode, _, record)| (vnode, record))
        };
        stored.map(read).collect()
    }

    /// Promises something of a vnode; whether that made it sound. Durable with the next [`Store::sync`].
    ///
    /// # Errors
    /// Nothing was changed, but for an error of the storage engine that says otherwise.
    pub fn promise(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        promise: Promise<'_>,
    ) -> Result<bool, StoreError> {
        let inner = &*self.inner;
        let vnodes = inner.vnodes(keyspace)?;
        vnodes.check(vnode)?;
        let mut locked = vnodes.lock(vnode);
        inner.check_open()?;
        let Promise { gate, sound, record } = promise;
        let mut batch = WriteBatch::new();
        let key = records::tenure_key(keyspace, vnode);
        batch.put(&inner.clocks, key, records::tenure_to_bytes(gate, record));
        let becomes_sound = sound && locked.state(inner.actor.incarnation).kind != VnodeKind::Sound;
        if becomes_sound {
            let state = VnodeState::sound();
            let goods = state.goods_unjudged();
            inner.write_state(&mut locked, batch, Carried::default(), state.clone())?;
            vnodes.publish(vnode, Standing::new(&state, goods));
        } else {
            inner.write(batch, Carried::default())?;
        }
        vnodes.promise(vnode, Some(gate));
        Ok(becomes_sound)
    }

    /// Forgets a vnode that has left this node: its rows, [`DROPPED_ROWS`] at a time, then its clock and
    /// what was promised. The gate must be closed, durably. After a power cut it is begun again.
    ///
    /// # Errors
    /// Some of the rows may be gone; the rest is as it was.
    pub fn drop_vnode(&self, keyspace: KeyspaceId, vnode: VnodeId) -> Result<(), StoreError> {
        let inner = &*self.inner;
        let vnodes = inner.vnodes(keyspace)?;
        vnodes.check(vnode)?;
        while inner.drop_some(&vnodes, vnode)? {}
        inner.trim_counter_history((keyspace, vnode), |_| true)?;
        let mut locked = vnodes.lock(vnode);
        inner.check_open()?;
        // What came since the last look is nobody's: the gate is closed.
        while inner.drop_some_locked(&vnodes, vnode)? {}
        let reserved = inner.reservations.highest(keyspace, vnode);
        let used = locked.clock().highest(inner.actor).max(reserved).max(locked.minted);
        let mut batch = WriteBatch::new();
        let delete = [records::clock_key, records::state_key, records::tenure_key];
        delete.iter().for_each(|key| batch.delete(&inner.clocks, key(keyspace, vnode)));
        for node in locked.closings.fenced_nodes() {
            batch.delete(&inner.clocks, records::fence_key(keyspace, vnode, node));
        }
        if used > 0 {
            let minted = records::minted_to_bytes(inner.actor.incarnation, used);
            batch.put(&inner.clocks, records::minted_key(keyspace, vnode), minted);
        }
        inner.write(batch, Carried::default())?;
        locked.dropped(used);
        inner.count_anew(&mut locked);
        vnodes.publish(vnode, Vnodes::nothing_known());
        vnodes.dropped(vnode);
        Ok(())
    }
}

impl Inner {
    fn drop_some(&self, vnodes: &Vnodes, vnode: VnodeId) -> Result<bool, StoreError> {
        let _locked = vnodes.lock(vnode);
        self.check_open()?;
        self.drop_some_locked(vnodes, vnode)
    }

    /// Deletes some rows of a vnode; whether there may be more. To be called under its lock.
    fn drop_some_locked(&self, vnodes: &Vnodes, vnode: VnodeId) -> Result<bool, StoreError> {
        let view = self.view.load_full();
        let snapshot = self.db.snapshot();
        let (mut batch, mut rows) = (WriteBatch::new(), 0);
        for table in view.tables.values().filter(|it| it.def.keyspace == vnodes.keyspace) {
            for stored in table.tree.scan(self.stored_range(vnode), &snapshot) {
                let (key, _) = stored.map_err(|cause| table.failed(b"", cause))?;
                batch.delete(&table.tree, &key);
                rows += 1;
                if rows == DROPPED_ROWS {
                    self.write(batch, Carried::default())?;
                    return Ok(true);
                }
            }
        }
        if rows > 0 {
            self.write(batch, Carried::default())?;
        }
        Ok(false)
    }
}
