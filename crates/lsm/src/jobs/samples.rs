//! Estimates the share of each table that a purge would remove (`compaction/purge.rs`).
//!
//! A few keys of a table are read once and kept. A key that is purgeable stays so, and the others
//! are looked up again only after the tree has changed. An idle tree therefore causes no reads.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use bytes::Bytes;

use crate::compaction::deleted::MIN_DEAD_BYTES;
use crate::compaction::shadows::Shadows;
use crate::error::Error;
use crate::key::{MAX_SEQNO, Seqno, ValueKind, seek_tag};
use crate::memtable::Memtable;
use crate::read::merge_iter::Position;
use crate::table::block::BlockCursor;
use crate::table::cursor::TableCursor;
use crate::table::filter::hash;
use crate::table::parts::Leaf;
use crate::table::reader::Table;
use crate::tree::{Tree, View};
use crate::version::levels::Version;

const KEYS_PER_TABLE: usize = 32;

/// Bounds the reads of one survey, however many tables there are.
const TABLES_PER_SURVEY: usize = 32;

/// The positions within a block that a key is drawn from.
const STEPS: usize = 1 << 16;

/// The samples of all tables, by table ID.
#[derive(Default)]
pub(super) struct Samples {
    tables: BTreeMap<u64, Sample>,
    round: u64,
}

/// What one survey found.
#[derive(Default)]
pub(super) struct Findings {
    /// The bytes that have become purgeable since the last one.
    pub(super) new_bytes: u64,
    /// The trees whose memtable has the last tombstones that a table waits for.
    pub(super) flushes: Vec<u32>,
}

struct Sample {
    /// The keys that are still needed, ascending, each with the tag of its newest version.
    /// `None` if the table could not be read.
    needed: Option<Vec<(Bytes, u64)>>,
    /// They were last looked up in this round, in this version, and among the writes up to `seen`.
    round: u64,
    version: Weak<Version>,
    seen: Seqno,
}

impl Samples {
    /// Publishes an estimate in each table of these trees. Every snapshot sees the writes up to
    /// `horizon`.
    pub(super) fn update(&mut self, trees: &[&Tree], horizon: Seqno) -> Findings {
        let views: Vec<_> = trees.iter().map(|tree| (tree.id(), tree.view().clone())).collect();
        let mut findings =
            Findings { new_bytes: self.refresh(&views, horizon), ..Findings::default() };
        let mut earlier = std::mem::take(&mut self.tables);
        for (tree, view) in &views {
            for table in view.version.tables() {
                let Some(sample) = earlier.remove(&table.record.id) else { continue };
                table.purgeable_percent.store(sample.purgeable_percent(), Ordering::Relaxed);
                if table.bytes_with_blobs() >= MIN_DEAD_BYTES && sample.awaits(&view.active) {
                    findings.flushes.push(*tree);
                }
                self.tables.insert(table.record.id, sample);
            }
        }
        findings
    }

    /// Looks up the outdated samples that have waited longest. Returns [`Findings::new_bytes`].
    fn refresh(&mut self, views: &[(u32, Arc<View>)], horizon: Seqno) -> u64 {
        let mut outdated = Vec::new();
        for version in views.iter().map(|(_, view)| &view.version) {
            let newest = version.tables().map(|table| table.record.max_seqno).max();
            let seen = newest.unwrap_or(0).min(horizon);
            for table in version.tables() {
                let sample = self.tables.get(&table.record.id);
                if sample.is_none_or(|it| it.is_outdated(version, seen)) {
                    outdated.push((sample.map_or(0, |it| it.round), table, version, seen));
                }
            }
        }
        outdated.sort_by_key(|(round, table, ..)| (*round, table.record.max_seqno));
        self.round += 1;
        let mut new_bytes = 0;
        for (_, table, version, seen) in outdated.into_iter().take(TABLES_PER_SURVEY) {
            let known = self.tables.remove(&table.record.id).and_then(|sample| sample.needed);
            // A purge could not read a damaged table either. Reads and verification report it.
            let mut needed = known.or_else(|| draw(table).ok());
            if let Some(keys) = &mut needed {
                let (before, mut shadows) =
                    (keys.len(), Shadows::new(version, table.record.id, seen));
                keys.retain(|(key, tag)| !shadows.is_purgeable(key, *tag));
                let found = (before - keys.len()) as u64;
                new_bytes += table.bytes_with_blobs() * found / KEYS_PER_TABLE as u64;
            }
            let sample =
                Sample { needed, round: self.round, version: Arc::downgrade(version), seen };
            self.tables.insert(table.record.id, sample);
        }
        new_bytes
    }
}

impl Sample {
    fn is_outdated(&self, version: &Arc<Version>, seen: Seqno) -> bool {
        self.seen < seen || self.version.as_ptr() != Arc::as_ptr(version)
    }

    fn purgeable_percent(&self) -> u8 {
        let needed = self.needed.as_ref().map_or(KEYS_PER_TABLE, Vec::len);
        u8::try_from(100 - needed * 100 / KEYS_PER_TABLE).unwrap_or(0)
    }

    /// Whether a flush would make all keys purgeable. Overwrites alone do not count, or a small
    /// set of hot keys would be flushed at every survey.
    fn awaits(&self, memtable: &Memtable) -> bool {
        let mut has_tombstone = false;
        let mut visit = |_: Seqno, kind: ValueKind, _: &[u8]| {
            has_tombstone |= kind == ValueKind::Delete;
            if kind == ValueKind::Merge {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        };
        let is_hidden = self
            .needed
            .iter()
            .flatten()
            .all(|(key, _)| memtable.visit(key, MAX_SEQNO, &mut visit).is_break());
        is_hidden && has_tombstone
    }
}

/// Draws one key from each equal slice of a table. A large entry is drawn more often.
fn draw(table: &Arc<Table>) -> Result<Vec<(Bytes, u64)>, Error> {
    let (mut keys, mut cursor) = (Vec::new(), TableCursor::new(table.clone(), true));
    let slice = (table.blocks() * STEPS / KEYS_PER_TABLE) as u64;
    for number in 0..KEYS_PER_TABLE as u64 {
        // A fixed stride could follow a pattern in the keys.
        let offset = hash(&(table.record.id ^ (number << 56)).to_le_bytes()) % slice.max(1);
        let position = usize::try_from(number * slice + offset).unwrap_or(0);
        let key = key_at(table, position / STEPS, position % STEPS)?;
        // A purge judges a key by its newest version, so the estimate must as well.
        cursor.go(Position::AtOrBehind(&key, seek_tag(MAX_SEQNO)))?;
        keys.push((key, cursor.tag()));
    }
    Ok(keys)
}

/// The key of the entry that lies `step` of [`STEPS`] into a block.
fn key_at(table: &Table, block_at: usize, step: usize) -> Result<Bytes, Error> {
    let block = table.block(&mut Leaf::new(true), block_at)?;
    let (target, mut key) = (block.bytes() * step / STEPS, Vec::new());
    let mut cursor = BlockCursor::new(block, Vec::new());
    let malformed = |cause| table.malformed(block_at, cause);
    cursor.first().map_err(malformed)?;
    while cursor.place().is_some_and(|start| start <= target) {
        cursor.key().clone_into(&mut key);
        cursor.next().map_err(malformed)?;
    }
    Ok(key.into())
}
