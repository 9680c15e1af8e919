//! Merges layers of records. A key's records come from the newest layer that names or removes it.
//! The same holds for each item of a partition, and for each element of a key that a layer amends.
//! The newest renewal of a key sets the deadline of its elements in all older layers.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use bytes::Bytes;
use meridian_crdt::typed::{Kind, Subkey, Timeline, items};
use meridian_types::{Millis, Partitioner};
use meridian_wire::records::{ElementEncoder, REMOVAL, Record, Records};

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

/// The subkey of the element or item that a record holds or removes; otherwise empty.
fn element_of(record: &Record) -> Bytes {
    let removes_one = is_removal(record) && !record.key.is_empty() && !record.is_amendment();
    if removes_one { record.value.clone() } else { record.element() }
}

fn invalid_record() -> BackupError {
    BackupError::Refused("the backup holds an invalid record".to_owned())
}

/// An element's record with another deadline. A string keeps its own.
fn renewed(record: &Record, expires: Option<Millis>) -> Option<Record> {
    let (key, subkey) = (record.key.clone(), record.element());
    if Subkey::from_bytes(&subkey).ok()?.kind() == Some(Kind::Value) {
        return Some(record.clone());
    }
    let value = match subkey == record.subkey {
        true => record.value.clone(),
        false => Timeline::from_bytes(&record.value).ok()?.stages.into_iter().next()?.value,
    };
    Some(Record { key, subkey, expires, value })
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

/// The token, the key and the element. An input's first record of a key is queued without its
/// element at first, so that every input has said whether it replaces the key before one is taken.
type Position = (u64, Bytes, Bytes);

/// The merge of one key.
#[derive(Default)]
struct KeyMerge {
    key: Bytes,
    /// The newest input that removes or replaces all of it.
    replaced_by: Option<usize>,
    /// The last element, and the newest input that has it.
    element: (Bytes, usize),
    /// Set if the elements can come from several inputs.
    amended: Option<ElementEncoder>,
    /// The newest input that renews it, and the new deadline.
    renewal: Option<(usize, Option<Millis>)>,
    has_records: bool,
}

impl KeyMerge {
    /// Takes an input's first record. The newest input comes first.
    fn begin(&mut self, input: usize, record: &Record, element: &Bytes) {
        if self.replaced_by.is_none() && record.is_amendment() {
            self.amended = Some(ElementEncoder::default());
            self.renewal = self.renewal.or(record.is_renewal().then_some((input, record.expires)));
        } else if items::Position::of_encoded(element).is_none() {
            self.replaced_by.get_or_insert(input);
        }
    }

    fn is_newest(&mut self, input: usize, element: Bytes) -> bool {
        if self.element.0 != element {
            self.element = (element, input);
        }
        self.element.1 <= input && self.replaced_by <= Some(input)
    }

    /// Appends the record that amends the layers below the inputs, if any, once.
    fn open(&mut self, is_wanted: &dyn Fn(&Record) -> bool, page: &mut Vec<u8>) {
        let is_first = !std::mem::replace(&mut self.has_records, true);
        if is_first && self.amended.is_some() && self.replaced_by.is_none() {
            let amendment = match self.renewal {
                Some((_, expires)) => Record::renewal(self.key.clone(), expires),
                None => Record::amendment(self.key.clone()),
            };
            if is_wanted(&amendment) {
                amendment.encode(page);
            }
        }
    }

    fn append(
        &mut self,
        (input, (record, encoded)): (usize, &(Record, Bytes)),
        is_wanted: &dyn Fn(&Record) -> bool,
        page: &mut Vec<u8>,
    ) -> Result<()> {
        let record = match self.renewal.filter(|(by, _)| input < *by && !is_removal(record)) {
            Some((_, expires)) => &renewed(record, expires).ok_or_else(invalid_record)?,
            None => record,
        };
        if !is_wanted(record) {
            return Ok(());
        }
        self.open(is_wanted, page);
        match self.amended.as_mut().filter(|_| !is_removal(record)) {
            Some(elements) => elements.reencode(record, page).map_err(|_cause| invalid_record())?,
            None => page.extend_from_slice(encoded),
        }
        Ok(())
    }
}

/// Reads layers as one. It holds one chunk of each.
pub(crate) struct Merge<'a> {
    repository: &'a Repository,
    partitioner: Partitioner,
    /// Oldest first.
    inputs: Vec<Input>,
    heads: BinaryHeap<(Reverse<Position>, usize)>,
    current: KeyMerge,
    /// The last token and the input of each removed range that has begun.
    removed: Vec<(u64, usize)>,
}

impl<'a> Merge<'a> {
    pub(crate) fn new(repository: &'a Repository, partitioner: Partitioner) -> Self {
        let (inputs, heads, current, removed) = Default::default();
        Self { repository, partitioner, inputs, heads, current, removed }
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
        let (record, length) = first.ok_or_else(invalid_record)?;
        let token = removed_range(&record)
            .map_or_else(|| self.partitioner.token(&record.key).high(), |[first, _]| first);
        let element =
            if record.key == input.head.0.key { element_of(&record) } else { Bytes::new() };
        self.heads.push((Reverse((token, record.key.clone(), element)), number));
        input.head = (record, input.content.split_to(length));
        Ok(())
    }

    async fn next_page(&mut self, is_wanted: &dyn Fn(&Record) -> bool) -> Result<Option<Bytes>> {
        let mut page = Vec::new();
        while page.len() < PAGE_BYTES
            && let Some((Reverse((token, key, queued)), number)) = self.heads.pop()
        {
            let head @ (record, _) = &self.inputs[number].head;
            self.removed.retain(|(last, _)| token <= *last);
            let range = removed_range(record).map(|[_, last]| (last, number));
            self.removed.extend(range);
            if self.current.key != key {
                self.current = KeyMerge { key: key.clone(), ..KeyMerge::default() };
            }
            if queued.is_empty() {
                let element = element_of(record);
                self.current.begin(number, record, &element);
                if !element.is_empty() {
                    self.heads.push((Reverse((token, key, element)), number));
                    continue;
                }
            }
            let is_newest = self.current.is_newest(number, queued)
                && self.removed.iter().all(|(_, by)| *by <= number);
            if (is_newest || range.is_some()) && !record.is_amendment() {
                self.current.append((number, head), is_wanted, &mut page)?;
            }
            self.advance(number).await?;
            // A renewal counts even if no element has changed.
            if self.current.renewal.is_some()
                && self.heads.peek().is_none_or(|(Reverse((_, next, _)), _)| *next != key)
            {
                self.current.open(is_wanted, &mut page);
            }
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
    Merged(Box<Merge<'a>>),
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
        Ok(Self::Merged(Box::new(merge)))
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
