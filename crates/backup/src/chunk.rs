//! Cuts the records of a layer into chunks.

use bytes::Bytes;
use meridian_wire::records::Records;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::error::Result;
use crate::job::compute;
use crate::layers::is_removal;
use crate::manifest::Layer;
use crate::object::{Digest, Object};
use crate::{BackupError, CallError, Repository};

/// A chunk ends after about [`TYPICAL_BYTES`] more than the minimum.
const MIN_BYTES: usize = 256 << 10;
const TYPICAL_BYTES: u64 = 1 << 20;
const MAX_BYTES: usize = 4 << 20;

/// Consecutive records of a range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Chunk {
    /// A complete object and, in format 1, its patches.
    pub(crate) objects: Vec<Object>,
    /// The hash of the records.
    pub(crate) content: Digest,
}

impl Chunk {
    /// The size of the records.
    pub(crate) fn length(&self) -> u64 {
        self.objects.last().map_or(0, |object| object.length)
    }
}

impl Repository {
    pub(crate) async fn read_index(&self, layer: &Layer) -> Result<Vec<Chunk>> {
        let Some(index) = layer.index else { return Ok(Vec::new()) };
        self.read_json(index).await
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

/// Writes the chunks and the index of one layer.
pub(crate) struct LayerWriter<'a> {
    repository: &'a Repository,
    /// Whether nothing lies below the layer, so that it needs no removals.
    is_base: bool,
    buffer: Vec<u8>,
    chunks: Vec<Chunk>,
    layer: Layer,
}

impl<'a> LayerWriter<'a> {
    pub(crate) fn new(repository: &'a Repository, is_base: bool) -> Self {
        Self {
            repository,
            is_base,
            buffer: Vec::new(),
            chunks: Vec::new(),
            layer: Layer::default(),
        }
    }

    /// Adds records. A boundary depends on a record's name and size, so full backups share the
    /// chunks of unchanged data.
    pub(crate) async fn write(&mut self, records: &Bytes) -> Result<()> {
        for record in Records::new(records) {
            let (record, encoded) = record.map_err(|_invalid| CallError::unexpected())?;
            if self.is_base && is_removal(&record) {
                continue;
            }
            self.buffer.extend_from_slice(encoded);
            self.layer.records += 1;
            self.layer.amends |= record.is_amendment();
            let name = xxh3_64_with_seed(&record.subkey, xxh3_64(&record.key));
            let is_boundary = name % TYPICAL_BYTES < encoded.len() as u64;
            if self.buffer.len() >= if is_boundary { MIN_BYTES } else { MAX_BYTES } {
                self.flush().await?;
            }
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<()> {
        let records = Bytes::from(std::mem::take(&mut self.buffer));
        if !records.is_empty() {
            self.layer.bytes += records.len() as u64;
            let content = digest_of(&records).await?;
            self.chunks.push(Chunk {
                objects: vec![self.repository.write_object(records).await?],
                content,
            });
        }
        Ok(())
    }

    /// Stores the last chunk and the index, and adds the size of all files to `added`.
    pub(crate) async fn finish(mut self, added: &mut u64) -> Result<Layer> {
        self.flush().await?;
        if !self.chunks.is_empty() {
            let index = crate::manifest::to_json(&self.chunks)?;
            self.layer.index = Some(self.repository.write_object(index.into()).await?);
        }
        let files = self.chunks.iter().flat_map(|chunk| &chunk.objects).chain(&self.layer.index);
        *added += files.map(|object| object.size).sum::<u64>();
        Ok(self.layer)
    }
}

/// A new backup does not build on damaged files, and does not fail because of them.
pub(crate) fn undamaged<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(BackupError::Damaged { .. }) => Ok(None),
        other => other.map(Some),
    }
}
