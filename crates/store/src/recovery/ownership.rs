//! Ownership records and epoch fences, and the removal of vnodes that have moved away
//! (`docs/internals/topology-changes.md`).
//!
//! INVARIANT: a fence is in force when it is written, and is announced only once it is durable. A
//! replica checks it after applying a write, so a later pull brings every acknowledged write.
//!
//! INVARIANT: a drop deletes the clock before any row, so no crash leaves a clock without its rows.

use std::ops::Bound;

use bytes::Bytes;
use meridian_lsm::{Db, Looked, WriteBatch};
use meridian_topology::Gate;
use meridian_types::{KeyspaceId, VnodeId};

use super::stream;
use crate::cache::CollectionCaches;
use crate::engine::Engine;
use crate::error::StoreError;
use crate::format::key::PagePosition;
use crate::format::records::{self, TENURES};
use crate::mint::Minter;
use crate::node::LocalNode;
use crate::replica_state::{Goods, Standing, VnodeKind, VnodeState};
use crate::tables::Tables;
use crate::vnode::locks::Vnodes;
use crate::write::Writer;
use crate::write::guard::VnodeGuard;

/// Rows that one step of [`crate::Store::drop_vnode`] deletes, at most.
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

/// Stores ownership records and drops vnodes.
pub(crate) struct Ownership<'a> {
    pub(crate) db: &'a Db,
    pub(crate) engine: &'a Engine,
    pub(crate) node: &'a LocalNode,
    pub(crate) tables: &'a Tables,
    pub(crate) minter: &'a Minter,
    pub(crate) caches: &'a CollectionCaches,
    pub(crate) writer: &'a Writer,
}

impl Ownership<'_> {
    pub(crate) fn promises(
        &self,
        keyspace: KeyspaceId,
    ) -> Result<Vec<(VnodeId, Bytes)>, StoreError> {
        let first = Bytes::copy_from_slice(&records::tenure_key(keyspace, VnodeId(0)));
        let last = Bytes::copy_from_slice(&records::tenure_key(keyspace, VnodeId(u32::MAX)));
        debug_assert!(first[..1] == TENURES.0);
        let range = (Bound::Included(first), Bound::Included(last));
        let stored = self.engine.records().scan(range, &self.engine.snapshot());
        let read = |stored: Result<(Bytes, Bytes), meridian_lsm::Error>| {
            let (key, value) = stored?;
            let read = records::read_tenure(&key, &value);
            let read = read
                .map_err(|why| StoreError::record(format!("ownership record {key:02x?}"), &why));
            read.map(|(_, vnode, _, record)| (vnode, record))
        };
        stored.map(read).collect()
    }

    pub(crate) fn promise(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        promise: Promise<'_>,
    ) -> Result<bool, StoreError> {
        let vnodes = self.tables.vnodes_with(keyspace, &[vnode])?;
        let mut locked = self.writer.lock(&vnodes, vnode)?;
        let Promise { gate, sound, record } = promise;
        let mut batch = WriteBatch::new();
        let key = records::tenure_key(keyspace, vnode);
        batch.put(self.engine.records(), key, records::tenure_to_bytes(gate, record));
        let becomes_sound = sound && locked.state().kind != VnodeKind::Sound;
        if becomes_sound {
            let state = VnodeState::sound();
            let goods = state.goods_unjudged();
            locked.write_with_state(batch, state.clone())?;
            vnodes.publish(vnode, Standing::new(&state, goods));
        } else {
            locked.write_unseen(batch)?;
        }
        vnodes.promise(vnode, Some(gate));
        Ok(becomes_sound)
    }

    pub(crate) fn drop_vnode(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
    ) -> Result<(), StoreError> {
        let vnodes = self.tables.vnodes_with(keyspace, &[vnode])?;
        let version = |vnode: &VnodeGuard<'_>| (vnode.commit(), vnode.passing.interferences);
        let (mut locked, mut after) = (self.writer.lock(&vnodes, vnode)?, None);
        self.forget_clock(&vnodes, &mut locked)?;
        let begun = version(&locked);
        drop(locked);
        // Writes that arrive meanwhile are never acknowledged, because the fence is closed.
        let lock = || -> Result<VnodeGuard<'_>, StoreError> {
            let mut locked = self.writer.lock(&vnodes, vnode)?;
            if !locked.clock().is_empty() {
                self.forget_clock(&vnodes, &mut locked)?;
            }
            Ok(locked)
        };
        self.drop_files(keyspace, vnode)?;
        while self.drop_some(&lock()?, &mut after)? {}
        self.writer.trim_counter_history(&vnodes, vnode, |_| true)?;
        for table in self.tables.of_keyspace(keyspace, None) {
            self.writer.drop_due_entries(&table, vnode)?;
        }
        let mut locked = lock()?;
        after = None;
        while version(&locked) != begun && self.drop_some(&locked, &mut after)? {}
        let mut batch = WriteBatch::new();
        let delete = [records::state_key, records::tenure_key, records::stream_key];
        delete.iter().for_each(|key| batch.delete(self.engine.records(), key(keyspace, vnode)));
        locked.write_unseen(batch)?;
        let minted = locked.minted;
        locked.dropped(minted);
        self.caches.invalidate_vnode(&mut locked);
        vnodes.publish(vnode, Vnodes::nothing_known());
        Ok(())
    }

    /// Completes a drop that a crash or an error has interrupted, so that the vnode returns empty.
    pub(crate) fn finish_drop(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
    ) -> Result<(), StoreError> {
        let vnodes = self.tables.vnodes_with(keyspace, &[vnode])?;
        let is_unfinished = {
            let locked = vnodes.lock(vnode);
            vnodes.check_here(vnode).is_err()
                && locked.may_have_orphans()
                && locked.clock().is_empty()
                && stream::has_only_streamed(self.engine, &locked)?
        };
        if is_unfinished { self.drop_vnode(keyspace, vnode) } else { Ok(()) }
    }

    /// Deletes the clock, which makes all rows orphans. As with those of an unfinished stream, other
    /// replicas have them. The ownership record stays, so that a start repeats the drop.
    fn forget_clock(&self, vnodes: &Vnodes, locked: &mut VnodeGuard<'_>) -> Result<(), StoreError> {
        let ((keyspace, vnode), tree) = (locked.id(), self.engine.records());
        let (life, mut batch) = (self.node.actor().incarnation, WriteBatch::new());
        let used = self.minter.last_counter(locked, locked.clock()).max(locked.minted);
        if used > 0 {
            let minted = records::minted_to_bytes(life, used);
            batch.put(tree, records::minted_key(keyspace, vnode), minted);
        }
        batch.delete(tree, records::clock_key(keyspace, vnode));
        for node in locked.closings.fenced_nodes() {
            batch.delete(tree, records::fence_key(keyspace, vnode, node));
        }
        locked.past.delete(&mut batch, tree);
        batch.put(tree, stream::key_of(locked), records::number_to_bytes(life.0));
        let state = VnodeState::begun(VnodeKind::Rebuilding, life);
        locked.write_with_state(batch, state.clone())?;
        locked.dropped(used);
        vnodes.publish(vnode, Standing::new(&state, Goods::NONE));
        locked.recorded(state);
        self.caches.invalidate_vnode(locked);
        vnodes.dropped(vnode);
        Ok(())
    }

    /// Drops the SSTables inside the vnode's range unread. That leaves the rows at its ends.
    fn drop_files(&self, keyspace: KeyspaceId, vnode: VnodeId) -> Result<(), StoreError> {
        let range = self.tables.stored_range(vnode);
        for table in self.tables.of_keyspace(keyspace, None) {
            let cleared = table.summaries.clear(self.db, &range);
            match cleared.and_then(|()| self.db.drop_files(&table.tree, &range)) {
                Ok(rows) => table.indexes.note_removed(rows),
                Err(meridian_lsm::Error::TreeDropped { .. }) => {}
                // Without a vnode lock, nothing keeps the store open.
                Err(cause) => return self.engine.check_open().and(Err(cause.into())),
            }
        }
        Ok(())
    }

    /// Deletes the next rows after a position, advances it, and returns whether there may be more.
    fn drop_some(
        &self,
        locked: &VnodeGuard<'_>,
        after: &mut Option<PagePosition>,
    ) -> Result<bool, StoreError> {
        let (keyspace, vnode) = locked.id();
        let snapshot = self.engine.snapshot().uncached();
        let (mut batch, mut rows) = (WriteBatch::new(), 0);
        'tables: for table in self.tables.of_keyspace(keyspace, after.as_ref()) {
            let (first, end) = self.tables.stored_range(vnode);
            let last = after.take().filter(|(id, _)| *id == table.def.id);
            let start = last.map_or(first, |(_, key)| Bound::Excluded(key));
            // Unlike a scan, this reads no blob and merges no operand.
            let mut keys = table.tree.changed((start, end), 0, &snapshot);
            let failed = |cause| table.failed(b"", cause);
            while let Looked::Changed(key) = keys.look(&mut { usize::MAX }).map_err(failed)? {
                if keys.deleted_at().is_none() {
                    batch.delete(&table.tree, &key);
                    table.indexes.note_change(&mut batch, &key);
                }
                rows += 1;
                if rows == DROPPED_ROWS {
                    *after = Some((table.def.id, key));
                    break 'tables;
                }
            }
        }
        if !batch.is_empty() {
            locked.write_unseen(batch)?;
        }
        Ok(rows == DROPPED_ROWS)
    }
}
