//! Replaces a damaged SSTable with one that has all of its readable entries.
//!
//! INVARIANT: every entry that is left out lies in a reported key range. The manifest's entry count
//! tells whether any is: damage to a header, index, filter or footer loses none.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use meridian_vfs::{File, Fs};

use super::LostTable;
use crate::blob;
use crate::blob::format::Reference;
use crate::error::{Error, unless_corrupt};
use crate::key::{ValueKind, compare, is_apart, pack, seqno_of};
use crate::table::block::{Block, BlockCursor};
use crate::table::format::{self, FOOTER, HEADER};
use crate::table::intact::IntactBlocks;
use crate::table::metadata::Origin;
use crate::table::reader::read_raw;
use crate::table::writer::TableWriter;
use crate::version::edit::{TableRecord, TableTimes, TreeRecord};
use crate::version::state::State;

/// Further gaps in one table widen its last range.
const MAX_RANGES: usize = 256;

struct Entry {
    key: Bytes,
    tag: u64,
    value: Bytes,
}

/// What a pass over the table meets, in key order.
enum Item {
    Entry(Entry),
    /// The key of an entry whose value is unreadable in its blob file.
    LostValue(Bytes),
    /// Unreadable bytes, which may have held entries.
    Gap,
}

/// What can be saved of one SSTable.
pub(crate) struct Salvage {
    pub(crate) tree: TreeRecord,
    pub(crate) record: TableRecord,
    pub(crate) path: PathBuf,
    pub(crate) why: String,
    file: Option<Arc<dyn File>>,
    blocks: IntactBlocks,
    /// `None` for a missing file.
    damaged_blobs: BTreeMap<u64, Option<Arc<dyn File>>>,
    pub(crate) readable: u64,
    /// Inclusive, because the versions of a key can span blocks.
    lost: Vec<(Bytes, Bytes)>,
}

impl Salvage {
    /// Reads the table and changes nothing.
    pub(crate) fn plan(
        fs: &dyn Fs,
        dir: &Path,
        (tree, record): (&TreeRecord, &TableRecord),
        damaged_blobs: &[u64],
        why: String,
    ) -> Result<Self, Error> {
        let open = |path: &Path| fs.exists(path)?.then(|| fs.open(path)).transpose();
        let path = format::path(dir, record.id);
        let file = open(&path)?;
        let blocks = file.as_ref().map(|file| IntactBlocks::find(&**file, &path, record));
        let blobs = damaged_blobs.iter().map(|id| Ok((*id, open(&blob::format::path(dir, *id))?)));
        let mut salvage = Self {
            tree: tree.clone(),
            record: record.clone(),
            blocks: blocks.transpose()?.unwrap_or_default(),
            damaged_blobs: blobs.collect::<Result<_, Error>>()?,
            path,
            why,
            file,
            readable: 0,
            lost: Vec::new(),
        };
        salvage.find_losses()?;
        Ok(salvage)
    }

    pub(crate) fn is_missing(&self) -> bool {
        self.file.is_none()
    }

    pub(crate) fn losses(&self) -> impl Iterator<Item = LostTable> {
        self.lost.iter().map(|(smallest, largest)| LostTable {
            tree: self.tree.name.clone(),
            file: self.path.clone(),
            smallest: smallest.clone(),
            largest: largest.clone(),
            max_seqno: self.record.max_seqno,
            what: self.why.clone(),
        })
    }

    fn find_losses(&mut self) -> Result<(), Error> {
        let TableRecord { smallest, largest, entries, .. } = &self.record;
        let (mut lost, mut readable) = (Vec::new(), 0);
        let (mut previous, mut in_gap) = (smallest.clone(), false);
        self.visit(&mut |item| {
            let (key, is_readable) = match item {
                Item::Entry(entry) => (entry.key, true),
                Item::LostValue(key) => (key, false),
                Item::Gap => {
                    in_gap = true;
                    return Ok(());
                }
            };
            if std::mem::take(&mut in_gap) {
                add_range(&mut lost, &previous, &key);
            } else if !is_readable {
                add_range(&mut lost, &key, &key);
            }
            readable += u64::from(is_readable);
            previous = key;
            Ok(())
        })?;
        if readable == *entries {
            lost.clear();
        } else if in_gap {
            add_range(&mut lost, &previous, largest);
        } else if lost.is_empty() {
            add_range(&mut lost, smallest, largest);
        }
        (self.lost, self.readable) = (lost, readable);
        Ok(())
    }

    fn visit(&self, each: &mut dyn FnMut(Item) -> Result<(), Error>) -> Result<(), Error> {
        let Some(file) = &self.file else { return each(Item::Gap) };
        let (mut end, mut previous) = (HEADER as u64, None);
        for handle in &self.blocks.handles {
            let raw = read_raw(&**file, &self.path, *handle, self.blocks.dictionary.as_ref());
            let Some(raw) = unless_corrupt(raw)? else { continue };
            if handle.offset != std::mem::replace(&mut end, handle.end()) {
                each(Item::Gap)?;
            }
            for entry in self.entries(raw, previous.clone()).unwrap_or_default() {
                previous = Some((entry.key.clone(), entry.tag));
                each(self.resolve(entry)?)?;
            }
        }
        if end + FOOTER as u64 == self.record.bytes { Ok(()) } else { each(Item::Gap) }
    }

    /// The entries of a data block that follows `previous`; `None` for any other block.
    fn entries(&self, raw: Bytes, mut previous: Option<(Bytes, u64)>) -> Option<Vec<Entry>> {
        let (record, mut entries) = (&self.record, Vec::new());
        let mut cursor = BlockCursor::new(Block::parse(raw).ok()?, Vec::new());
        cursor.first().ok()?;
        while cursor.valid() {
            let (key, tag) = (Bytes::copy_from_slice(cursor.key()), cursor.tag());
            let belongs = previous.is_none_or(|it| compare((&it.0, it.1), (&key, tag)).is_lt())
                && (&record.smallest..=&record.largest).contains(&&key)
                && (record.min_seqno..=record.max_seqno).contains(&seqno_of(tag));
            if !belongs {
                return None;
            }
            previous = Some((key.clone(), tag));
            entries.push(Entry { key, tag, value: cursor.value() });
            cursor.next().ok()?;
        }
        Some(entries)
    }

    /// Moves a value out of a damaged blob file into its entry.
    fn resolve(&self, entry: Entry) -> Result<Item, Error> {
        if !is_apart(entry.tag) {
            return Ok(Item::Entry(entry));
        }
        let Ok(at) = Reference::decode(&entry.value) else { return Ok(Item::LostValue(entry.key)) };
        let value = match self.damaged_blobs.get(&at.file) {
            None => return Ok(Item::Entry(entry)),
            Some(None) => None,
            Some(Some(file)) => {
                let path = blob::format::path(&self.path.with_file_name(""), at.file);
                unless_corrupt(blob::reader::read_value(&**file, &path, at, &entry.key))?
            }
        };
        let (key, tag) = (entry.key, pack(seqno_of(entry.tag), ValueKind::Put));
        Ok(match value {
            Some(value) => Item::Entry(Entry { key, tag, value }),
            None => Item::LostValue(key),
        })
    }

    /// Writes the new table, if any entry is readable, and puts it in the old one's place in `state`.
    /// No file may have the state's next id.
    pub(crate) fn apply(&self, fs: &dyn Fs, dir: &Path, state: &mut State) -> Result<(), Error> {
        let Some(tree) = state.trees.get_mut(&self.tree.id) else { return Ok(()) };
        if self.readable > 0 {
            let id = state.next_table;
            state.next_table += 1;
            // A partial copy may have filled the disk.
            let discard = |_: &Error| drop(fs.remove(&format::path(dir, id)));
            tree.tables.insert(id, self.write(fs, dir, id, tree.flushed).inspect_err(discard)?);
        }
        tree.tables.remove(&self.record.id);
        let shares = tree.tables.values().flat_map(|table| &table.blobs);
        let needed: BTreeSet<u64> = shares.map(|share| share.file).collect();
        tree.blobs.retain(|id, _| needed.contains(id));
        Ok(())
    }

    fn write(&self, fs: &dyn Fs, dir: &Path, id: u64, flushed: u64) -> Result<TableRecord, Error> {
        let (old, config) = (&self.record, self.tree.config());
        // A table whose entries all expire is dropped unread, so this count must not be too high.
        let times = match old.times.expiring.saturating_sub(old.entries.abs_diff(self.readable)) {
            0 => TableTimes { expiring: 0, earliest_expiry: 0, latest_expiry: 0, ..old.times },
            expiring => TableTimes { expiring, ..old.times },
        };
        let origin = Origin {
            tree: self.tree.id,
            name: self.tree.name.clone(),
            table: id,
            level: old.level,
            times,
            flushed,
            inputs: vec![old.id],
            ..Origin::default()
        };
        let mut writer = TableWriter::create(fs, dir, &config, config.compression, origin)?;
        let mut written = 0;
        self.visit(&mut |item| {
            let Item::Entry(Entry { key, tag, value }) = item else { return Ok(()) };
            written += 1;
            writer.add(&key, tag, &value)
        })?;
        if written != self.readable {
            return Err(Error::corruption(&self.path, 0, "two reads of the file differ"));
        }
        let record = writer.finish()?;
        fs.sync_dir(dir)?;
        Ok(record)
    }
}

fn add_range(ranges: &mut Vec<(Bytes, Bytes)>, first: &Bytes, last: &Bytes) {
    let is_full = ranges.len() == MAX_RANGES;
    match ranges.last_mut() {
        Some((_, end)) if is_full || end == first => *end = last.clone(),
        _ => ranges.push((first.clone(), last.clone())),
    }
}
