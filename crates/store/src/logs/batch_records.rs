//! Stores the batchlog's records. A large batch is cut into pieces, so that neither the storage engine
//! nor an inquiry about one write holds all of it in memory (`docs/formats/store.md`).
//!
//! INVARIANT: pieces are written before their head and removed after it, through one WAL.

use std::collections::BTreeSet;
use std::ops::{Bound, Range};
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::{Context, DecodeError, Delta, Entry};
use meridian_types::BatchId;
use meridian_types::varint::{Reader, put_u64};
use parking_lot::RwLock;

use super::batchlog::{BatchError, KeptBatch, KeptWrite};
use crate::metadata::{MetadataTree, MetadataTrees};

pub(super) const HEADS: &str = "batches";
pub(super) const PIECES: &str = "batch-pieces";

/// The version of a head that has pieces.
const IN_PIECES: u8 = 2;

/// A piece ends with the write that brings its values to this size.
const PIECE_BYTES: usize = 128 << 10;

/// The size of a batch's ID, which counts as stored.
pub(super) const KEY_BYTES: u64 = 16;

const WHAT: &str = "pieces of a batch";

/// The record under a batch's ID.
pub(super) struct Head {
    /// If there are pieces, its deltas have only their dots and timestamps.
    pub(super) batch: KeptBatch,
    first_piece: u32,
    /// The writes of each piece.
    pieces: Vec<Range<usize>>,
    /// The size of the values in the pieces.
    value_bytes: u64,
}

impl Head {
    fn of(batch: &KeptBatch, first_piece: u32) -> Self {
        let (mut pieces, mut start, mut bytes, mut value_bytes) = (Vec::new(), 0, 0, 0);
        for (end, write) in (1..).zip(&batch.writes) {
            bytes += write.delta.entry.value.as_ref().map_or(0, Bytes::len);
            if bytes >= PIECE_BYTES || start > 0 && end == batch.writes.len() {
                pieces.push(std::mem::replace(&mut start, end)..end);
                value_bytes += std::mem::take(&mut bytes) as u64;
            }
        }
        let mut batch = batch.clone();
        for KeptWrite { delta, .. } in batch.writes.iter_mut().take(start) {
            let entry = Entry { expires: None, value: None, ..delta.entry };
            *delta = Delta { entry, context: Context::default() };
        }
        Self { batch, first_piece, pieces, value_bytes }
    }

    fn to_bytes(&self) -> Vec<u8> {
        if self.pieces.is_empty() {
            return self.batch.to_bytes();
        }
        let mut out = vec![IN_PIECES];
        let numbers = [self.first_piece.into(), self.value_bytes, self.pieces.len() as u64];
        let counts = self.pieces.iter().map(|writes| writes.len() as u64);
        numbers.into_iter().chain(counts).for_each(|number| put_u64(&mut out, number));
        out.extend(self.batch.to_bytes());
        out
    }

    pub(super) fn from_bytes(id: BatchId, bytes: &Bytes) -> Result<Self, DecodeError> {
        let (mut reader, mut pieces, mut end) = (Reader::new(bytes), Vec::new(), 0_usize);
        if reader.u8("batch")? != IN_PIECES {
            let batch = KeptBatch::from_bytes(id, bytes)?;
            return Ok(Self { batch, first_piece: 0, pieces, value_bytes: 0 });
        }
        let (first_piece, value_bytes) = (reader.u32(WHAT)?, reader.u32(WHAT)?.into());
        for _ in 0..reader.u64(WHAT)? {
            let next = end.saturating_add(reader.u32(WHAT)? as usize);
            pieces.push(std::mem::replace(&mut end, next)..next);
        }
        let batch = KeptBatch::from_bytes(id, &bytes.slice(reader.position()..))?;
        if end != batch.writes.len() {
            return Err(reader.invalid(WHAT));
        }
        Ok(Self { batch, first_piece, pieces, value_bytes })
    }

    /// The key and the writes of each piece.
    fn pieces(&self) -> impl Iterator<Item = (Vec<u8>, Range<usize>)> {
        let number = |at| self.first_piece.wrapping_add(at).to_be_bytes();
        let key = move |at| [&self.batch.id.to_bytes()[..], &number(at)].concat();
        (0..).map(key).zip(self.pieces.iter().cloned())
    }
}

/// A stored head.
pub(super) struct Record {
    pub(super) head: Result<Head, BatchError>,
    /// The size of the batch.
    pub(super) bytes: u64,
}

impl Record {
    fn read(id: BatchId, stored: &Bytes) -> Self {
        let head = Head::from_bytes(id, stored).map_err(|cause| BatchError::Damaged { id, cause });
        let bytes = KEY_BYTES + stored.len() as u64 + head.as_ref().map_or(0, |it| it.value_bytes);
        Self { head, bytes }
    }
}

#[derive(Debug)]
pub(super) struct BatchRecords {
    heads: Arc<dyn MetadataTree>,
    /// The lock keeps a head and its pieces together for readers.
    pieces: RwLock<Arc<dyn MetadataTree>>,
}

impl BatchRecords {
    /// Shows each record, and removes the pieces that a crash has left without a head.
    pub(super) fn open(
        trees: &dyn MetadataTrees,
        mut each: impl FnMut(&Record),
    ) -> Result<Self, BatchError> {
        let (pieces, mut orphans) = (trees.tree(PIECES)?, BTreeSet::new());
        pieces.visit(Bound::Unbounded, &mut |key, _| orphans.insert(key.to_vec()))?;
        let records = Self { heads: trees.tree(HEADS)?, pieces: RwLock::new(Arc::clone(&pieces)) };
        records.visit(None, &mut |id, record| {
            match &record.head {
                Ok(head) => head.pieces().for_each(|(key, _)| _ = orphans.remove(&key)),
                Err(_) => orphans.retain(|key| !key.starts_with(&id.to_bytes())),
            }
            each(record);
            true
        })?;
        orphans.iter().try_for_each(|key| pieces.remove(key).map(drop))?;
        Ok(records)
    }

    /// Visits the records in the order of their IDs, while `each` returns true.
    pub(super) fn visit(
        &self,
        after: Option<BatchId>,
        each: &mut dyn FnMut(BatchId, &Record) -> bool,
    ) -> Result<(), BatchError> {
        let start = after.map(BatchId::to_bytes);
        let from = start.as_ref().map_or(Bound::Unbounded, |id| Bound::Excluded(&id[..]));
        Ok(self.heads.visit(from, &mut |key, value| {
            let id = key.try_into().ok().map(BatchId::from_bytes);
            id.is_none_or(|id| each(id, &Record::read(id, &Bytes::copy_from_slice(value))))
        })?)
    }

    pub(super) fn get(&self, id: BatchId) -> Result<Option<Record>, BatchError> {
        Ok(self.heads.get(&id.to_bytes())?.map(|stored| Record::read(id, &stored)))
    }

    /// Reads some writes of a batch. `is_wanted` must not depend on their values.
    pub(super) fn read(
        &self,
        id: BatchId,
        is_wanted: &dyn Fn(&KeptWrite) -> bool,
    ) -> Result<Option<KeptBatch>, BatchError> {
        let pieces = self.pieces.read();
        let Some(head) = self.get(id)?.map(|it| it.head).transpose()? else { return Ok(None) };
        let (keys, mut batch) = (Vec::from_iter(head.pieces()), head.batch);
        let damaged = |cause| BatchError::Damaged { id, cause };
        for (key, writes) in keys {
            let writes = &mut batch.writes[writes];
            if writes.iter().any(is_wanted) {
                let stored = pieces.get(&key)?.unwrap_or_default();
                let mut piece = KeptBatch::from_bytes(id, &stored).map_err(damaged)?;
                if piece.writes.len() != writes.len() {
                    return Err(damaged(Reader::new(&stored).invalid(WHAT)));
                }
                writes.swap_with_slice(&mut piece.writes);
            }
        }
        batch.writes.retain(is_wanted);
        Ok(Some(batch))
    }

    /// Stores a batch in place of `old`. Returns its size, or `None` if that exceeds `room`.
    pub(super) fn put(
        &self,
        batch: &KeptBatch,
        old: Option<&Record>,
        room: u64,
    ) -> Result<Option<u64>, BatchError> {
        // The old pieces must stay until the new head is written.
        let first =
            old.and_then(|it| it.head.as_ref().ok()).map_or(0, |it| it.first_piece ^ (1 << 31));
        let (head, pieces) = (Head::of(batch, first), self.pieces.write());
        let stored = head.to_bytes();
        let bytes = KEY_BYTES + stored.len() as u64 + head.value_bytes;
        if bytes > room {
            return Ok(None);
        }
        for (key, writes) in head.pieces() {
            let piece =
                KeptBatch { holders: Vec::new(), writes: batch.writes[writes].to_vec(), ..*batch };
            pieces.insert(&key, &piece.to_bytes())?;
        }
        self.heads.insert(&batch.id.to_bytes(), &stored)?;
        remove_pieces(&**pieces, old);
        Ok(Some(bytes))
    }

    /// Returns the size of the batch, if it was stored.
    pub(super) fn remove(&self, id: BatchId) -> Result<Option<u64>, BatchError> {
        let pieces = self.pieces.write();
        let Some(record) = self.get(id)? else { return Ok(None) };
        self.heads.remove(&id.to_bytes())?;
        remove_pieces(&**pieces, Some(&record));
        Ok(Some(record.bytes))
    }
}

fn remove_pieces(tree: &dyn MetadataTree, record: Option<&Record>) {
    let mut pieces = record.into_iter().flat_map(|it| &it.head).flat_map(Head::pieces);
    if let Err(error) = pieces.try_for_each(|(key, _)| tree.remove(&key).map(drop)) {
        tracing::warn!(%error, "cannot remove the pieces of a batch; the next start will");
    }
}
