//! Converts the clocks tree to a finer ring.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use meridian_lsm::{Db, Tree, WriteBatch};
use meridian_topology::VnodeCount;
use meridian_types::{RowName, SplitVnode, VnodeId};

use crate::error::StoreError;
use crate::format::key;
use crate::format::records::{self, CHECKPOINTS, IDENTITY_KEY, INHERITED, SPLIT_MARKS};
use crate::node::identity::Record;

/// Where a record's key has the vnode: after the kind and the keyspace.
const VNODE: std::ops::Range<usize> = 5..9;

/// Where a checkpoint's key has the escaped key of its row: after the vnode and the table.
const CHECKPOINT_ROW: usize = 13;

/// The size at which a batch of checkpoints is written.
const CHECKPOINT_BATCH_BYTES: usize = 1 << 20;

/// The clocks tree of a store that takes no writes.
pub(crate) struct ClocksTree<'a> {
    pub(crate) db: &'a Db,
    pub(crate) tree: &'a Tree,
}

impl ClocksTree<'_> {
    /// Converts the tree from the ring after `from` splits to that of `record`, which has `count`
    /// vnodes. Old and new vnode numbers overlap, so each keyspace changes in one batch with a mark
    /// that says how to read it. The last batch replaces the marks with the identity.
    pub(crate) fn split(
        &self,
        from: u8,
        record: &Record,
        count: VnodeCount,
    ) -> Result<(), StoreError> {
        self.move_checkpoints(count)?;
        let mut keyspaces: BTreeMap<Bytes, Vec<(Bytes, Bytes)>> = BTreeMap::new();
        for stored in INHERITED.into_iter().flat_map(|kind| self.records(kind)) {
            let (key, value) = stored?;
            vnode_in(&key)?;
            let mark = [&[SPLIT_MARKS], &key[1..VNODE.start]].concat();
            keyspaces.entry(mark.into()).or_default().push((key, value));
        }
        let marks = self.marks()?;
        for (mark, stored) in keyspaces {
            let splits = marks.get(&mark).copied().unwrap_or(from);
            let mut batch = WriteBatch::new();
            stored.iter().for_each(|(key, _)| batch.delete(self.tree, key));
            for (key, value) in &stored {
                let parent = SplitVnode { vnode: vnode_in(key)?, splits };
                for child in parent.in_ring(record.splits) {
                    batch.put(self.tree, with_vnode(key, child), value);
                }
            }
            batch.put(self.tree, mark, records::number_to_bytes(record.splits.into()));
            self.db.write(batch)?;
        }
        self.finish(record, &[])
    }

    /// Removes every record of a vnode. A damaged tree may mix records of several rings, and its
    /// vnodes are all rebuilt anyway.
    pub(crate) fn clear(&self, record: &Record, count: VnodeCount) -> Result<(), StoreError> {
        self.move_checkpoints(count)?;
        self.finish(record, &INHERITED)
    }

    /// The number of splits that an unfinished conversion was heading for, or 0.
    pub(crate) fn unfinished(&self) -> Result<u8, StoreError> {
        Ok(self.marks()?.into_values().max().unwrap_or(0))
    }

    fn marks(&self) -> Result<BTreeMap<Bytes, u8>, StoreError> {
        let read = |stored: Result<(Bytes, Bytes), StoreError>| {
            let (key, value) = stored?;
            let splits = records::number_from_bytes("split mark", &value);
            let splits = splits.map_err(|cause| StoreError::record("split mark", &cause))?;
            Ok((key, u8::try_from(splits).unwrap_or(u8::MAX)))
        };
        self.records(SPLIT_MARKS).map(read).collect()
    }

    /// Stores the identity, and removes the marks and the records of the `obsolete` kinds.
    fn finish(&self, record: &Record, obsolete: &[u8]) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        for stored in obsolete.iter().chain(&[SPLIT_MARKS]).flat_map(|kind| self.records(*kind)) {
            batch.delete(self.tree, stored?.0);
        }
        batch.put(self.tree, IDENTITY_KEY, record.to_bytes());
        self.db.write(batch)?;
        Ok(())
    }

    /// A checkpoint's vnode follows from its row, so this step can be repeated after a crash.
    fn move_checkpoints(&self, count: VnodeCount) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        for stored in self.records(CHECKPOINTS) {
            let (key, value) = stored?;
            let row = RowName::split(&key.slice(CHECKPOINT_ROW.min(key.len())..));
            let token =
                row.and_then(|(row, _)| key::token_of(&row)).ok_or_else(|| corrupt(&key))?;
            if count.vnode_of(token) != vnode_in(&key)? {
                batch.put(self.tree, with_vnode(&key, count.vnode_of(token)), value);
                batch.delete(self.tree, key);
            }
            if batch.bytes() >= CHECKPOINT_BATCH_BYTES {
                self.db.write(std::mem::take(&mut batch))?;
            }
        }
        if !batch.is_empty() {
            self.db.write(batch)?;
        }
        Ok(())
    }

    fn records(&self, kind: u8) -> impl Iterator<Item = Result<(Bytes, Bytes), StoreError>> {
        let (first, end) = (Bytes::from(vec![kind]), Bytes::from(vec![kind + 1]));
        let range = (Bound::Included(first), Bound::Excluded(end));
        self.tree.scan(range, &self.db.snapshot()).map(|stored| Ok(stored?))
    }
}

fn vnode_in(key: &[u8]) -> Result<VnodeId, StoreError> {
    let number = key.get(VNODE).and_then(|bytes| bytes.try_into().ok());
    number.map(|bytes| VnodeId(u32::from_be_bytes(bytes))).ok_or_else(|| corrupt(key))
}

/// `key` must have passed [`vnode_in`].
fn with_vnode(key: &[u8], vnode: VnodeId) -> Vec<u8> {
    [&key[..VNODE.start], &vnode.0.to_be_bytes(), &key[VNODE.end..]].concat()
}

fn corrupt(key: &[u8]) -> StoreError {
    let cause = "its key is too short".to_owned();
    StoreError::CorruptRecord { record: format!("vnode record {key:02x?}"), cause }
}
/// The ring after `splits` doublings of `initial`.
pub(crate) fn count_after(initial: VnodeCount, splits: u8) -> Result<VnodeCount, StoreError> {
    initial.split(splits).ok_or_else(|| StoreError::InvalidOption {
        option: "splits",
        given: splits.into(),
        allowed: format!("a split gives at most {} vnodes", VnodeCount::MAX_AFTER_SPLIT),
    })
}
