//! Merges layers of records. A key's records come from the newest layer that names or removes it.
//! In a table with sort keys, the same holds for each item.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use bytes::Bytes;
use meridian_crdt::typed::items;
use meridian_types::{Millis, Partitioner};
use meridian_wire::records::{REMOVAL, Record, Records};

use crate::chunk::{Chunk, LayerWriter};
use crate::error::Result;
use crate::manifest::{Layer, Part};
use crate::{BackupError, Repository};

/// The size at which a page of merged records ends. Checkpoints count these pages.
const PAGE_BYTES: usize = 1 << 20;

pub(crate) fn is_removal(record: &Record) -> bool {
    record.subkey == REMOVAL
}

/// Removes a key from the older layers.
pub(crate) fn key_removal(key: Bytes) -> Record {
    Record { key, subkey: REMOVAL, ..Record::default() }
}

/// The subkey of the item that a record holds or removes; otherwise empty.
fn item_of(record: &Record) -> Bytes {
    let subkey =
        if is_removal(record) && !record.key.is_empty() { &record.value } else { &record.subkey };
    items::Position::of_encoded(subkey).map(|_| subkey.clone()).unwrap_or_default()
}

/// Removes a range of tokens from the older layers. Its empty key precedes all others.
pub(crate) fn range_removal(first: u64, last: u64) -> Record {
    Record {
        value: [first, last].map(u64::to_be_bytes).concat().into(),
        subkey: REMOVAL,
        ..Record::default()
    }
}

fn removed_range(record: &Record) -> Option<[u64; 2]> {
    let tokens: [[u8; 8]; 2] = record.value.as_chunks().0.try_into().ok()?;
    (is_removal(record) && record.key.is_empty()).then(|| tokens.map(u64::from_be_bytes))
}

/// The unread records of one layer.
#[derive(Default)]
struct Input {
    head: (Record, Bytes),
    content: Bytes,
    chunks: VecDeque<Chunk>,
}

/// A key, and the subkey of an item.
type Name = (Bytes, Bytes);

type Position = (u64, Name);

/// Reads layers as one. It holds one chunk of each.
pub(crate) struct Merge<'a> {
    repository: &'a Repository,
    partitioner: Partitioner,
    /// Oldest first.
    inputs: Vec<Input>,
    heads: BinaryHeap<(Reverse<Position>, usize)>,
    /// The last name, and the newest input that has it.
    current: (Name, usize),
    /// The newest input that removes or replaces all of that key.
    replaced_by: usize,
    /// The last token and the input of each removed range that has begun.
    removed: Vec<(u64, usize)>,
}

impl<'a> Merge<'a> {
    pub(crate) fn new(repository: &'a Repository, partitioner: Partitioner) -> Self {
        let (inputs, heads, current, removed) = Default::default();
        Self { repository, partitioner, inputs, heads, current, replaced_by: 0, removed }
    }

    /// Adds a stored layer above the others.
    pub(crate) async fn add_layer(&mut self, layer: &Layer) -> Result<()> {
        let chunks = self.repository.read_index(layer).await?.into();
        self.inputs.push(Input { chunks, ..Input::default() });
        self.advance(self.inputs.len() - 1).await
    }

    /// Adds a layer in memory above the others.
    pub(crate) async fn add_records(&mut self, content: Bytes) -> Result<()> {
        self.inputs.push(Input { content, ..Input::default() });
        self.advance(self.inputs.len() - 1).await
    }

    async fn advance(&mut self, number: usize) -> Result<()> {
        let input = &mut self.inputs[number];
        while input.content.is_empty() {
            let Some(chunk) = input.chunks.pop_front() else { return Ok(()) };
            input.content = Box::pin(self.repository.read_chunk(&chunk)).await?;
        }
        let first = Records::new(&input.content).flatten().next().map(|it| (it.0, it.1.len()));
        let (record, length) = first
            .ok_or_else(|| BackupError::Refused("the backup holds an invalid record".to_owned()))?;
        let token = removed_range(&record)
            .map_or_else(|| self.partitioner.token(&record.key).high(), |[first, _]| first);
        self.heads.push((Reverse((token, (record.key.clone(), item_of(&record)))), number));
        input.head = (record, input.content.split_to(length));
        Ok(())
    }

    async fn next_page(&mut self, is_wanted: &dyn Fn(&Record) -> bool) -> Result<Option<Bytes>> {
        let mut page = Vec::new();
        while page.len() < PAGE_BYTES
            && let Some((Reverse((token, name)), number)) = self.heads.pop()
        {
            let (record, encoded) = &self.inputs[number].head;
            self.removed.retain(|(last, _)| token <= *last);
            let range = removed_range(record).map(|[_, last]| (last, number));
            self.removed.extend(range);
            if self.current.0.0 != name.0 {
                self.replaced_by = if name.1.is_empty() { number } else { 0 };
            }
            if self.current.0 != name {
                self.current = (name, number);
            }
            let is_newest = self.current.1 == number
                && self.replaced_by <= number
                && self.removed.iter().all(|(_, by)| *by <= number);
            if (is_newest || range.is_some()) && is_wanted(record) {
                page.extend_from_slice(encoded);
            }
            self.advance(number).await?;
        }
        Ok((!page.is_empty()).then(|| page.into()))
    }

    /// Stores the result. With a time it becomes a base, without the records that had expired by then.
    pub(crate) async fn store(mut self, base_at: Option<Millis>, added: &mut u64) -> Result<Layer> {
        let mut writer = LayerWriter::new(self.repository, base_at.is_some());
        while let Some(page) =
            self.next_page(&|it| it.expires.is_none() || it.expires > base_at).await?
        {
            writer.write(&page).await?;
        }
        writer.finish(added).await
    }
}

/// The records that a restore writes, in pages that are the same at every reading.
pub(crate) enum Pages<'a> {
    Chunks(&'a Repository, std::vec::IntoIter<Chunk>),
    Merged(Merge<'a>),
}

impl<'a> Pages<'a> {
    pub(crate) async fn of(repository: &'a Repository, part: &Part) -> Result<Self> {
        if part.changes.is_empty() {
            return Ok(Self::Chunks(
                repository,
                repository.read_index(&part.base).await?.into_iter(),
            ));
        }
        let mut merge = Merge::new(repository, part.partitioner);
        for layer in part.layers() {
            merge.add_layer(layer).await?;
        }
        Ok(Self::Merged(merge))
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>> {
        match self {
            Self::Merged(merge) => merge.next_page(&|record| !is_removal(record)).await,
            Self::Chunks(repository, chunks) => match chunks.next() {
                Some(chunk) => repository.read_chunk(&chunk).await.map(Some),
                None => Ok(None),
            },
        }
    }

    /// Passes a page, and returns its size.
    pub(crate) async fn skip(&mut self) -> Result<Option<u64>> {
        match self {
            Self::Chunks(_, chunks) => Ok(chunks.next().map(|chunk| chunk.length())),
            Self::Merged(_) => Ok(self.next().await?.map(|page| page.len() as u64)),
        }
    }
}
