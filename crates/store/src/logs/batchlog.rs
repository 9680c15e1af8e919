//! Atomic batches that this node keeps until they are whole: its own, and those of coordinators of
//! other racks.
//!
//! Every write of a kept batch has its dot ([`crate::Store::reserve`]), so whoever keeps it may
//! repeat it, however often and beside whomever: rule 4 applies it once.
//!
//! INVARIANT: count and bytes in memory are those of the tree; they are counted anew at the start.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::{DecodeError, Dot};
use meridian_types::{BatchId, KeyspaceId, SplitVnode, VnodeId, WriteId};
use parking_lot::Mutex;

use super::batch_records::{BatchRecords, KEY_BYTES, Outline};
use super::kept_batch::{KeptBatch, KeptWrite};
use crate::logs::locator::Locator;
use crate::metadata::{MemMetadata, MetadataError, MetadataTrees, SledMetadata};
use crate::store::Store;

/// Bytes of batches that a node keeps, its own and others'; beyond it they are refused. A batch is
/// kept for a fraction of a second, or until its replicas can be reached.
pub const MAX_BATCH_BYTES: u64 = 1 << 30;

/// Batches that are found by the names of their writes, at most. A retry of another one is kept beside it.
const MAX_NAMED: usize = 65_536;

/// A batch could not be kept or read.
#[derive(Debug, thiserror::Error)]
pub enum BatchError {
    /// The disk failed; the batch may be there or not, and the node must stop.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// There is no room. Nothing was kept.
    #[error("the batchlog is full: {bytes} of {limit} bytes used")]
    Full {
        /// Bytes kept.
        bytes: u64,
        /// The limit in force.
        limit: u64,
    },
    /// The bytes of a batch are damaged. They are still there, and other nodes keep it as well.
    #[error("batchlog record {id} is corrupt: {cause}")]
    Damaged {
        /// Which one.
        id: BatchId,
        /// What was found.
        cause: DecodeError,
    },
}

/// What became of batches since this node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BatchCounters {
    /// Batches kept now.
    pub batches: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Batches kept since the start.
    pub kept: u64,
    /// Batches refused because there were too many.
    pub refused: u64,
}

/// Batches in the database of the node's metadata.
#[derive(Debug)]
pub struct Batches {
    trees: Arc<dyn MetadataTrees>,
    records: BatchRecords,
    limit: u64,
    counters: Mutex<BatchCounters>,
    named: Mutex<Named>,
    locator: Locator,
}

/// Which batch a write is in: by the first one of each.
#[derive(Debug, Default)]
struct Named {
    batches: BTreeMap<WriteId, BatchId>,
    writes: BTreeMap<BatchId, WriteId>,
}

impl Named {
    fn insert(&mut self, batch: BatchId, name: Option<WriteId>) {
        if let Some(first) = name
            && self.batches.len() < MAX_NAMED
        {
            self.batches.entry(first).or_insert(batch);
            self.writes.insert(batch, first);
        }
    }

    fn remove(&mut self, batch: BatchId) {
        if let Some(first) = self.writes.remove(&batch)
            && self.batches.get(&first) == Some(&batch)
        {
            self.batches.remove(&first);
        }
    }
}

impl Batches {
    /// Batches in `sled`. Counts what is there.
    ///
    /// # Errors
    /// The database cannot be read. Nothing was changed.
    pub fn on_sled(metadata: &SledMetadata, limit: u64) -> Result<Self, BatchError> {
        Self::open(Arc::new(metadata.clone()), limit)
    }

    /// Batches in memory, beside the metadata there.
    ///
    /// # Errors
    /// A fault that a test injected.
    pub fn in_memory(metadata: &MemMetadata, limit: u64) -> Result<Self, BatchError> {
        Self::open(Arc::new(metadata.clone()), limit)
    }

    fn open(trees: Arc<dyn MetadataTrees>, limit: u64) -> Result<Self, BatchError> {
        let (mut counters, mut named) = (BatchCounters::default(), Named::default());
        let records = BatchRecords::open(&*trees, |record| {
            counters.batches += 1;
            counters.bytes += record.bytes;
            // A damaged one is reported when it is replayed.
            record.head.iter().for_each(|head| named.insert(head.batch.id, head.name));
        })?;
        let (counters, named) = (Mutex::new(counters), Mutex::new(named));
        Ok(Self { trees, records, limit, counters, named, locator: Locator::default() })
    }

    /// Makes the log return writes with their vnodes in this store's ring, although they may have
    /// been logged before a split.
    pub fn follow_ring(&self, store: &Store) {
        self.locator.follow(store);
    }

    fn tagged(&self, batch: &KeptBatch) -> KeptBatch {
        let mut batch = batch.clone();
        self.locator.tag(batch.writes.iter_mut().map(|write| &mut write.row));
        batch
    }

    fn located(&self, mut writes: Vec<KeptWrite>) -> Vec<KeptWrite> {
        self.locator.locate(writes.iter_mut().map(|write| &mut write.row));
        writes
    }

    /// Keeps a batch, durable after [`Self::flush`]. One that is there already stays as it is. Of several tries of the
    /// same writes the one with the lowest name is kept: if that is not this one, it is given back.
    ///
    /// # Errors
    /// See [`BatchError`].
    pub fn keep(&self, batch: &KeptBatch) -> Result<Option<KeptBatch>, BatchError> {
        let mut counters = self.counters.lock();
        if self.records.get(batch.id)?.is_some() {
            return Ok(None);
        }
        let other = self.other_try(batch)?;
        if other.as_ref().is_some_and(|other| other.id < batch.id) {
            return Ok(other);
        }
        let room = self.limit.saturating_sub(counters.bytes);
        let Some(cost) = self.records.put(self.tagged(batch), None, room)? else {
            counters.refused += 1;
            return Err(BatchError::Full { bytes: counters.bytes, limit: self.limit });
        };
        counters.batches += 1;
        counters.bytes += cost;
        counters.kept += 1;
        if let Some(other) = other {
            self.remove(&mut counters, other.id)?;
        }
        self.named.lock().insert(batch.id, batch.name());
        Ok(None)
    }

    fn remove(&self, counters: &mut BatchCounters, id: BatchId) -> Result<(), BatchError> {
        if let Some(bytes) = self.records.remove(id)? {
            counters.batches = counters.batches.saturating_sub(1);
            counters.bytes = counters.bytes.saturating_sub(bytes);
            self.named.lock().remove(id);
        }
        Ok(())
    }

    fn other_try(&self, batch: &KeptBatch) -> Result<Option<KeptBatch>, BatchError> {
        let other = batch.name().and_then(|first| self.named.lock().batches.get(&first).copied());
        let Some(other) = other else { return Ok(None) };
        // One that cannot be read is no obstacle.
        let other = match self.batch(other) {
            Err(BatchError::Damaged { .. }) => None,
            read => read?,
        };
        let is_same = |other: &KeptBatch| {
            let names = other.writes.iter().map(|write| (write.write_id, &write.row));
            names.eq(batch.writes.iter().map(|write| (write.write_id, &write.row)))
        };
        Ok(other.filter(is_same))
    }

    /// Keeps a batch as it is now, if it is still there. Durable after [`Self::flush`].
    ///
    /// # Errors
    /// See [`BatchError`]; the batch stays as it was.
    pub fn replace(&self, batch: &KeptBatch) -> Result<(), BatchError> {
        let mut counters = self.counters.lock();
        if let Some(before) = self.records.get(batch.id)?
            && let Some(bytes) = self.records.put(self.tagged(batch), Some(&before), u64::MAX)?
        {
            counters.bytes = counters.bytes - before.bytes + bytes;
        }
        Ok(())
    }

    /// A batch, if it is kept here.
    ///
    /// # Errors
    /// See [`BatchError`].
    pub fn batch(&self, id: BatchId) -> Result<Option<KeptBatch>, BatchError> {
        self.records.read(id, &|_| true, &|writes| self.located(writes))
    }

    /// The writes of a logged batch that have one of `count` consecutive dots of a vnode.
    ///
    /// # Errors
    /// See [`BatchError`].
    #[doc(hidden)]
    pub fn part(
        &self,
        id: BatchId,
        (keyspace, vnode): (KeyspaceId, VnodeId),
        first: Dot,
        count: u32,
    ) -> Result<Option<KeptBatch>, BatchError> {
        let wanted = first.counter..first.counter.saturating_add(count.into());
        let present = self.locator.present(vnode);
        let may_have = |outline: &Outline| {
            outline.iter().any(|(logged, counters)| {
                logged.0 == keyspace
                    && SplitVnode::from_tagged(logged.1).overlaps(present)
                    && counters.start < wanted.end
                    && wanted.start < counters.end
            })
        };
        let is_wanted = |KeptWrite { row, delta, .. }: &KeptWrite| {
            let Dot { actor, counter } = delta.entry.dot;
            (row.keyspace, row.vnode, actor) == (keyspace, vnode, first.actor)
                && wanted.contains(&counter)
        };
        // A view would keep its whole piece alive while the reply waits to be sent.
        let detached = |mut write: KeptWrite| {
            write.row.key = Bytes::copy_from_slice(&write.row.key);
            write.delta.entry.value =
                write.delta.entry.value.as_deref().map(Bytes::copy_from_slice);
            write
        };
        let select = |all| self.located(all).into_iter().filter(is_wanted).map(detached).collect();
        self.records.read(id, &may_have, &select)
    }

    /// Batches behind `after` in the order of their names: at most `max_batches`, and no more than
    /// `max_bytes` of them, but at least one where there is one. A damaged one is in its place.
    ///
    /// # Errors
    /// The database cannot be read.
    pub fn page(
        &self,
        after: Option<BatchId>,
        max_batches: usize,
        max_bytes: usize,
    ) -> Result<Vec<Result<KeptBatch, BatchError>>, BatchError> {
        // The page must not come out empty because its batches were forgotten meanwhile.
        let (_unchanged, mut ids, mut bytes) = (self.counters.lock(), Vec::new(), 0);
        self.records.visit(after, &mut |id, record| {
            bytes += record.bytes - KEY_BYTES;
            let fits = ids.len() < max_batches && (bytes <= max_bytes as u64 || ids.is_empty());
            ids.extend(fits.then_some(id));
            fits
        })?;
        Ok(ids.into_iter().filter_map(|id| self.batch(id).transpose()).collect())
    }

    /// Forgets batches: they are whole.
    ///
    /// # Errors
    /// See [`BatchError`]; those that are still there are brought about again, which changes
    /// nothing.
    pub fn forget(&self, ids: &[BatchId]) -> Result<(), BatchError> {
        let mut counters = self.counters.lock();
        ids.iter().try_for_each(|id| self.remove(&mut counters, *id))
    }

    /// What became of all of them.
    #[must_use]
    pub fn counters(&self) -> BatchCounters {
        *self.counters.lock()
    }

    /// Makes everything so far durable.
    ///
    /// # Errors
    /// Nothing is known about what was kept since the last success; the node must stop.
    pub fn flush(&self) -> Result<(), BatchError> {
        Ok(self.trees.flush()?)
    }
}

#[cfg(test)]
mod tests {
    use super::super::batch_records::{HEADS, Head, PIECES};
    use super::super::kept_batch::tests::batch;
    use super::*;

    fn large() -> KeptBatch {
        let mut large = batch(1, 3);
        large.writes[1].delta.entry.value = Some(vec![7; 128 << 10].into());
        large
    }

    fn part(log: &Batches, batch: &KeptBatch, first: usize, count: u32) -> KeptBatch {
        let KeptWrite { row, delta, .. } = &batch.writes[first];
        log.part(batch.id, (row.keyspace, row.vnode), delta.entry.dot, count).unwrap().unwrap()
    }

    #[test]
    fn the_head_stays_small_with_long_keys_and_with_many_writes() {
        for (writes, key_bytes) in [(200, 4_000), (20_000, 3)] {
            let (metadata, mut large) = (MemMetadata::new(), batch(1, writes));
            large.writes.iter_mut().for_each(|write| write.row.key = vec![7; key_bytes].into());
            let open = || Batches::in_memory(&metadata, MAX_BATCH_BYTES).unwrap();
            open().keep(&large).unwrap();
            let head = metadata.tree(HEADS).unwrap().get(&large.id.to_bytes()).unwrap().unwrap();
            assert!(head.len() < 200, "{}", head.len());
            assert_eq!(part(&open(), &large, 20, 100).writes, large.writes[20..120]);
            let retry = KeptBatch { id: batch(2, 0).id, ..large.clone() };
            assert_eq!(open().keep(&retry).unwrap(), Some(large));
        }
    }

    #[test]
    fn a_part_of_a_large_batch_needs_only_its_piece() {
        let (metadata, large) = (MemMetadata::new(), large());
        let log = Batches::in_memory(&metadata, MAX_BATCH_BYTES).unwrap();
        log.keep(&large).unwrap();
        let key = large.id.to_bytes();
        let head = metadata.tree(HEADS).unwrap().get(&key).unwrap().unwrap();
        assert_eq!(hex::encode(&head), include_str!("batch-version-2.hex").trim());
        for bit in 0..head.len() * 8 {
            let mut flipped = head.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(Head::from_bytes(large.id, &head.slice(..bit / 8)).is_err());
            metadata.tree(HEADS).unwrap().insert(&key, &flipped).unwrap();
            assert!(log.batch(large.id).into_iter().all(|it| it.unwrap().writes == large.writes));
        }
        metadata.tree(HEADS).unwrap().insert(&key, &head).unwrap();
        metadata.tree(PIECES).unwrap().remove(&[&key[..], &[0; 4]].concat()).unwrap();
        assert_eq!(part(&log, &large, 2, 1).writes, large.writes[2..]);
        assert!(matches!(log.batch(large.id), Err(BatchError::Damaged { .. })));
    }

    #[test]
    fn a_power_cut_leaves_a_large_batch_whole_or_gone() {
        let (metadata, first, mut second) = (MemMetadata::new(), large(), large());
        second.writes.swap(0, 1);
        let log = Batches::in_memory(&metadata, MAX_BATCH_BYTES).unwrap();
        log.keep(&first).unwrap();
        log.replace(&second).unwrap();
        log.forget(&[first.id]).unwrap();
        assert_eq!(log.counters().bytes, 0);
        let (id, states, mut seen) = (first.id, [None, Some(first), Some(second)], [false; 3]);
        for seed in 0..100 {
            let left = metadata.crash_clone_keeping(seed);
            let log = Batches::in_memory(&left, MAX_BATCH_BYTES).unwrap();
            let found = log.batch(id).unwrap();
            seen[states.iter().position(|it| *it == found).unwrap()] = true;
            log.forget(&[id]).unwrap();
            assert_eq!(left.tree(PIECES).unwrap().last_key().unwrap(), None);
        }
        assert_eq!(seen, [true; 3]);
    }

    fn both(limit: u64, check: impl Fn(&Batches)) {
        check(&Batches::in_memory(&MemMetadata::new(), limit).unwrap());
        let dir = tempfile::tempdir().unwrap();
        let metadata = SledMetadata::open(dir.path()).unwrap();
        check(&Batches::on_sled(&metadata, limit).unwrap());
    }

    #[test]
    fn batches_are_kept_once_and_paged_in_their_order() {
        both(MAX_BATCH_BYTES, |log| {
            for name in [3, 1, 2, 1] {
                log.keep(&batch(name, 2)).unwrap();
            }
            let names = |page: Vec<Result<KeptBatch, BatchError>>| -> Vec<u8> {
                page.into_iter().map(|batch| batch.unwrap().id.to_bytes()[0]).collect()
            };
            assert_eq!(names(log.page(None, 2, usize::MAX).unwrap()), [1, 2]);
            let last = Some(batch(2, 0).id);
            assert_eq!(names(log.page(last, 9, 1).unwrap()), [3]);
            assert_eq!(log.batch(batch(1, 0).id).unwrap(), Some(batch(1, 2)));
            assert_eq!(part(log, &batch(1, 2), 0, 1), batch(1, 1));
            log.forget(&[batch(1, 0).id, batch(7, 0).id]).unwrap();
            assert_eq!(log.batch(batch(1, 0).id).unwrap(), None);
            let counters = log.counters();
            assert_eq!((counters.batches, counters.kept), (2, 3));
        });
    }

    #[test]
    fn of_several_tries_of_the_same_writes_one_is_kept() {
        let again = |writes| KeptBatch { id: batch(2, 0).id, ..batch(1, writes) };
        both(MAX_BATCH_BYTES, |log| {
            assert_eq!(log.keep(&batch(1, 2)).unwrap(), None);
            assert_eq!(log.keep(&again(2)).unwrap(), Some(batch(1, 2)));
            assert_eq!(log.batch(again(2).id).unwrap(), None);
            assert_eq!(log.keep(&again(3)).unwrap(), None, "it has another write");
            log.forget(&[batch(1, 2).id, again(3).id]).unwrap();
            assert_eq!(log.keep(&again(2)).unwrap(), None);
            assert_eq!(log.keep(&batch(1, 2)).unwrap(), None, "it comes first wherever it is");
            assert_eq!(log.batch(again(2).id).unwrap(), None);
            assert_eq!(log.counters().batches, 1);
        });
        let metadata = MemMetadata::new();
        let open = || Batches::in_memory(&metadata, MAX_BATCH_BYTES).unwrap();
        open().keep(&batch(1, 2)).unwrap();
        assert_eq!(open().keep(&again(2)).unwrap(), Some(batch(1, 2)), "after a start");
    }

    #[test]
    fn beyond_the_limit_batches_are_refused_until_others_are_whole() {
        let limit = 2 * (KEY_BYTES + batch(1, 2).to_bytes().len() as u64);
        both(limit, |log| {
            log.keep(&batch(1, 2)).unwrap();
            log.keep(&batch(2, 2)).unwrap();
            log.keep(&batch(2, 2)).unwrap();
            assert!(matches!(log.keep(&batch(3, 2)), Err(BatchError::Full { .. })));
            log.forget(&[batch(1, 2).id]).unwrap();
            log.keep(&batch(3, 2)).unwrap();
            assert_eq!((log.counters().refused, log.counters().bytes), (1, limit));
        });
    }

    #[test]
    fn what_was_flushed_is_there_after_a_power_cut_and_counted() {
        let metadata = MemMetadata::new();
        let log = Batches::in_memory(&metadata, MAX_BATCH_BYTES).unwrap();
        log.keep(&batch(1, 2)).unwrap();
        log.flush().unwrap();
        log.keep(&batch(2, 2)).unwrap();
        let after = Batches::in_memory(&metadata.crash_clone(), MAX_BATCH_BYTES).unwrap();
        assert_eq!(after.batch(batch(1, 2).id).unwrap(), Some(batch(1, 2)));
        assert_eq!(after.batch(batch(2, 2).id).unwrap(), None);
        assert_eq!(after.counters().batches, 1);
        assert!(after.counters().bytes > KEY_BYTES);
    }
}
