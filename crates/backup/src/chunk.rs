//! Cuts the records of a range into chunks, and stores only what the previous backup lacks.
//!
//! Keys are hashed, so a few updates touch almost every chunk. A changed chunk is therefore stored
//! as a patch of the chunk that covered the same keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_wire::records::Record;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::error::Result;
use crate::job::compute;
use crate::manifest::Part;
use crate::object::{Digest, Object};
use crate::{BackupError, Repository};

/// A chunk ends after about [`TYPICAL_BYTES`] more than the minimum.
const MIN_BYTES: usize = 256 << 10;
const TYPICAL_BYTES: u64 = 1 << 20;
const MAX_BYTES: usize = 4 << 20;

/// The longest chain of patches that a reader must apply.
const MAX_PATCHES: usize = 6;

/// Consecutive records of a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Chunk {
    /// A complete object and its patches.
    pub(crate) objects: Vec<Object>,
    /// The hash of the records.
    pub(crate) content: Digest,
    /// Identifies the last record, by which the next backup finds this chunk.
    anchor: u64,
}

impl Chunk {
    /// The size of the records.
    pub(crate) fn length(&self) -> u64 {
        self.objects.last().map_or(0, |object| object.length)
    }
}

impl Repository {
    pub(crate) async fn read_index(&self, part: &Part) -> Result<Vec<Chunk>> {
        let Some(index) = part.index else { return Ok(Vec::new()) };
        let invalid = |why| self.damaged(&index.hash.file(), format!("is not an index: {why}"));
        serde_json::from_slice(&self.read_objects(&[index]).await?).map_err(invalid)
    }

    pub(crate) async fn read_chunk(&self, chunk: &Chunk) -> Result<Bytes> {
        let content = self.read_objects(&chunk.objects).await?;
        if digest_of(&content).await? != chunk.content {
            return Err(self.damaged_chunk(chunk, "does not yield the records that were saved"));
        }
        Ok(content)
    }

    pub(crate) fn damaged_chunk(&self, chunk: &Chunk, why: &str) -> BackupError {
        let last = chunk.objects.last().map_or(chunk.content, |object| object.hash);
        self.damaged(&last.file(), why)
    }
}

async fn digest_of(content: &Bytes) -> Result<Digest> {
    let content = content.clone();
    compute(move || Digest::of(&content)).await
}

/// Writes the chunks and the index of one range.
pub(crate) struct PartWriter<'a> {
    repository: &'a Repository,
    /// The range's chunks in the previous backup, and their positions by anchor.
    earlier: Vec<Chunk>,
    earlier_index: Option<Object>,
    anchors: BTreeMap<u64, usize>,
    /// The position after the last earlier chunk whose anchor was found again.
    unmatched: usize,
    buffer: Vec<u8>,
    anchor: u64,
    chunks: Vec<Chunk>,
    part: Part,
}

impl<'a> PartWriter<'a> {
    pub(crate) async fn new(repository: &'a Repository, earlier: Option<&Part>) -> Result<Self> {
        let earlier_index = earlier.and_then(|part| part.index);
        let earlier = match earlier {
            Some(part) => undamaged(repository.read_index(part).await)?.unwrap_or_default(),
            None => Vec::new(),
        };
        Ok(Self {
            repository,
            anchors: earlier.iter().enumerate().map(|(at, chunk)| (chunk.anchor, at)).collect(),
            earlier,
            earlier_index,
            unmatched: 0,
            buffer: Vec::new(),
            anchor: 0,
            chunks: Vec::new(),
            part: Part::default(),
        })
    }

    /// Adds a record, and returns whether [`Self::flush`] is due. A boundary depends on the record's
    /// name and size, so the next backup cuts at the same places.
    pub(crate) fn push(&mut self, record: &Record, encoded: &[u8]) -> bool {
        self.buffer.extend_from_slice(encoded);
        self.anchor = xxh3_64_with_seed(&record.subkey, xxh3_64(&record.key));
        self.part.records += 1;
        let is_boundary = self.anchor % TYPICAL_BYTES < encoded.len() as u64;
        self.buffer.len() >= if is_boundary { MIN_BYTES } else { MAX_BYTES }
    }

    /// Stores the buffered records as a chunk.
    pub(crate) async fn flush(&mut self) -> Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let records = Bytes::from(std::mem::take(&mut self.buffer));
        self.part.bytes += records.len() as u64;
        let content = digest_of(&records).await?;
        let matched = self.anchors.get(&self.anchor).copied();
        let earlier = self.earlier.get(matched.unwrap_or(self.unmatched)).cloned();
        self.unmatched = matched.map_or(self.unmatched, |at| at + 1);
        let reused = match earlier {
            Some(earlier) if earlier.content == content => {
                self.repository.has_objects(&earlier.objects).await?.then_some(earlier.objects)
            }
            Some(earlier) => self.patch(earlier.objects, &records).await?,
            None => None,
        };
        let objects = match reused {
            Some(objects) => objects,
            None => vec![self.write(records).await?],
        };
        self.chunks.push(Chunk { objects, content, anchor: self.anchor });
        Ok(())
    }

    /// Extends a chain of objects by a patch, unless the chain is damaged or the patches would
    /// together exceed half of its first object.
    async fn patch(
        &mut self,
        mut chain: Vec<Object>,
        records: &Bytes,
    ) -> Result<Option<Vec<Object>>> {
        if chain.len() > MAX_PATCHES {
            chain.truncate(1);
        }
        let base = undamaged(self.repository.read_objects(&chain).await)?;
        let (Some(base), Some((first, patches))) = (base, chain.split_first()) else {
            return Ok(None);
        };
        let patch = self.repository.pack(records.clone(), base).await?;
        if patches.iter().map(|it| it.size).sum::<u64>() + patch.object.size > first.size / 2 {
            return Ok(None);
        }
        self.part.added_bytes += patch.object.size;
        chain.push(self.repository.write_packed(patch).await?);
        Ok(Some(chain))
    }

    async fn write(&mut self, content: Bytes) -> Result<Object> {
        let object = self.repository.write_object(content).await?;
        self.part.added_bytes += object.size;
        Ok(object)
    }

    /// Stores the last chunk and the index.
    pub(crate) async fn finish(mut self) -> Result<Part> {
        self.flush().await?;
        if self.chunks.is_empty() {
            return Ok(self.part);
        }
        let index = match self.earlier_index {
            Some(index) if self.chunks == self.earlier => index,
            _ => self.write(crate::manifest::to_json(&self.chunks)?.into()).await?,
        };
        Ok(Part { index: Some(index), ..self.part })
    }
}

/// A new backup does not build on damaged files, and does not fail because of them.
pub(crate) fn undamaged<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(BackupError::Damaged { .. }) => Ok(None),
        other => other.map(Some),
    }
}
