//! Stores the batchlog's records. A large batch is cut into pieces, so that neither the storage engine
//! nor an inquiry about one write holds all of it in memory (`docs/formats/store.md`).
//!
//! INVARIANT: pieces are written before their head and removed after it, through one WAL.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::DecodeError;
use meridian_types::varint::{Reader, put_u64};
use meridian_types::{BatchId, KeyspaceId, VnodeId, WriteId};
use parking_lot::RwLock;

use super::batchlog::BatchError;
use super::hints::codec::read_write_id;
use super::kept_batch::{KeptBatch, KeptWrite};
use crate::metadata::{MetadataTree, MetadataTrees};

pub(super) const HEADS: &str = "batches";
pub(super) const PIECES: &str = "batch-pieces";

/// The version of a head that has pieces.
const IN_PIECES: u8 = 2;

/// A piece ends with the write that brings it to this size.
const PIECE_BYTES: u64 = 128 << 10;

/// About what a stored write takes besides its key and value.
const WRITE_BYTES: usize = 40;

/// The size of a batch's ID, which counts as stored.
pub(super) const KEY_BYTES: u64 = 16;

const WHAT: &str = "pieces of a batch";

/// The dot counters that a piece may have in each vnode, by the address that is logged.
pub(super) type Outline = BTreeMap<(KeyspaceId, VnodeId), Range<u64>>;

/// The record under a batch's ID.
pub(super) struct Head {
    /// It has no writes if there are pieces.
    pub(super) batch: KeptBatch,
    /// The ID of the first write.
    pub(super) name: Option<WriteId>,
    first_piece: u32,
    pieces: Vec<Outline>,
    /// The estimated size of all pieces.
    piece_bytes: u64,
}

fn write_bytes(KeptWrite { row, delta, .. }: &KeptWrite) -> u64 {
    (WRITE_BYTES + row.key.len() + delta.entry.value.as_ref().map_or(0, Bytes::len)) as u64
}

fn outline(writes: &[KeptWrite]) -> Outline {
    let mut outline = Outline::new();
    for KeptWrite { row, delta, .. } in writes {
        let counter = delta.entry.dot.counter;
        let all = outline.entry((row.keyspace, row.vnode)).or_insert(counter..counter);
        *all = all.start.min(counter)..all.end.max(counter.saturating_add(1));
    }
    outline
}

fn cut(writes: &[KeptWrite]) -> impl Iterator<Item = &[KeptWrite]> {
    let mut bytes = 0;
    writes.split_inclusive(move |write| {
        bytes = write_bytes(write) + if bytes < PIECE_BYTES { bytes } else { 0 };
        bytes >= PIECE_BYTES
    })
}

impl Head {
    fn whole(batch: KeptBatch) -> Self {
        Self { name: batch.name(), batch, first_piece: 0, pieces: Vec::new(), piece_bytes: 0 }
    }

    /// The head of a batch, and the writes that go into pieces.
    fn of(batch: KeptBatch, first_piece: u32) -> (Self, Vec<KeptWrite>) {
        let piece_bytes = batch.writes.iter().map(write_bytes).sum();
        let mut head = Self::whole(batch);
        if piece_bytes < PIECE_BYTES {
            return (head, Vec::new());
        }
        let writes = std::mem::take(&mut head.batch.writes);
        let pieces = cut(&writes).map(outline).collect();
        (Self { first_piece, pieces, piece_bytes, ..head }, writes)
    }

    fn to_bytes(&self) -> Vec<u8> {
        if self.pieces.is_empty() {
            return self.batch.to_bytes();
        }
        let mut out = vec![IN_PIECES, self.name.is_some().into()];
        out.extend(self.name.into_iter().flat_map(WriteId::to_bytes));
        let mut put = |numbers: &[u64]| numbers.iter().for_each(|it| put_u64(&mut out, *it));
        put(&[self.first_piece.into(), self.piece_bytes, self.pieces.len() as u64]);
        for outline in &self.pieces {
            put(&[outline.len() as u64]);
            for ((keyspace, vnode), counters) in outline {
                put(&[keyspace.0.into(), vnode.0.into(), counters.start, counters.end]);
            }
        }
        out.extend(self.batch.to_bytes());
        out
    }

    pub(super) fn from_bytes(id: BatchId, bytes: &Bytes) -> Result<Self, DecodeError> {
        let (mut reader, mut pieces) = (Reader::new(bytes), Vec::new());
        if reader.u8("batch")? != IN_PIECES {
            return KeptBatch::from_bytes(id, bytes).map(Self::whole);
        }
        let name = match reader.u8(WHAT)? {
            0 => None,
            1 => Some(read_write_id(&mut reader)?),
            _ => return Err(reader.invalid(WHAT)),
        };
        let (first_piece, piece_bytes) = (reader.u32(WHAT)?, reader.u32(WHAT)?.into());
        for _ in 0..reader.u64(WHAT)? {
            let mut outline = Outline::new();
            for _ in 0..reader.u64(WHAT)? {
                let place = (KeyspaceId(reader.u32(WHAT)?), VnodeId(reader.u32(WHAT)?));
                outline.insert(place, reader.u64(WHAT)?..reader.u64(WHAT)?);
            }
            pieces.push(outline);
        }
        let batch = KeptBatch::from_bytes(id, &bytes.slice(reader.position()..))?;
        if pieces.is_empty() || !batch.writes.is_empty() {
            return Err(reader.invalid(WHAT));
        }
        Ok(Self { batch, name, first_piece, pieces, piece_bytes })
    }

    /// The key and the outline of each piece.
    fn pieces(&self) -> impl Iterator<Item = (Vec<u8>, &Outline)> {
        let number = |at| self.first_piece.wrapping_add(at).to_be_bytes();
        let key = move |at| [&self.batch.id.to_bytes()[..], &number(at)].concat();
        (0..).map(key).zip(&self.pieces)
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
        let bytes = KEY_BYTES + stored.len() as u64 + head.as_ref().map_or(0, |it| it.piece_bytes);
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

    /// Reads a batch from the pieces that are wanted. `select` returns the writes to keep of each.
    pub(super) fn read(
        &self,
        id: BatchId,
        is_wanted: &dyn Fn(&Outline) -> bool,
        select: &dyn Fn(Vec<KeptWrite>) -> Vec<KeptWrite>,
    ) -> Result<Option<KeptBatch>, BatchError> {
        let pieces = self.pieces.read();
        let Some(mut head) = self.get(id)?.map(|it| it.head).transpose()? else { return Ok(None) };
        let mut writes = select(std::mem::take(&mut head.batch.writes));
        let damaged = |cause| BatchError::Damaged { id, cause };
        for (key, expected) in head.pieces().filter(|(_, outline)| is_wanted(outline)) {
            let stored = pieces.get(&key)?.unwrap_or_default();
            let piece = KeptBatch::from_bytes(id, &stored).map_err(damaged)?;
            if outline(&piece.writes) != *expected {
                return Err(damaged(Reader::new(&stored).invalid(WHAT)));
            }
            writes.extend(select(piece.writes));
        }
        Ok(Some(KeptBatch { writes, ..head.batch }))
    }

    /// Stores a batch in place of `old`. Returns its size, or `None` if that exceeds `room`.
    pub(super) fn put(
        &self,
        batch: KeptBatch,
        old: Option<&Record>,
        room: u64,
    ) -> Result<Option<u64>, BatchError> {
        // The old pieces must stay until the new head is written.
        let first =
            old.and_then(|it| it.head.as_ref().ok()).map_or(0, |it| it.first_piece ^ (1 << 31));
        let ((head, writes), pieces) = (Head::of(batch, first), self.pieces.write());
        let stored = head.to_bytes();
        let bytes = KEY_BYTES + stored.len() as u64 + head.piece_bytes;
        if bytes > room {
            return Ok(None);
        }
        for ((key, _), writes) in head.pieces().zip(cut(&writes)) {
            let piece = KeptBatch { holders: Vec::new(), writes: writes.to_vec(), ..head.batch };
            pieces.insert(&key, &piece.to_bytes())?;
        }
        self.heads.insert(&head.batch.id.to_bytes(), &stored)?;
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
