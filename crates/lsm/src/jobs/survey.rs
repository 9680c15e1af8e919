//! Estimates how much disk space deleted data takes, and flushes the memtables that keep it there.
//!
//! A count of tombstones says nothing about the size of what they hide, so the survey looks up a
//! sample of their keys. `compaction/deleted.rs` acts on the estimates of the tables. Trees that
//! purge their tables have those estimated in [`super::samples`].

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use bytes::Bytes;

use super::samples::Samples;
use crate::compaction::deleted::{MIN_DEAD_BYTES, is_worthwhile};
use crate::compaction::purge;
use crate::db::Core;
use crate::error::Error;
use crate::flush::trim_log;
use crate::key::{Seqno, ValueKind, kind_of, seqno_of};
use crate::memtable::{MemCursor, Memtable};
use crate::options::Compaction;
use crate::read::merge_iter::{Direction, MergeIter, Position, Source};
use crate::table::block::BlockCursor;
use crate::table::cursor::TableCursor;
use crate::table::filter::hash;
use crate::table::parts::Leaf;
use crate::table::reader::Table;
use crate::tree::{Tree, View};
use crate::wal::segment;

const INTERVAL_MS: u64 = 5_000;

/// A survey ends with the table that brings its reading to this.
const READ_BYTES: u64 = 64 << 20;

/// About so many tombstones of a table or memtable are looked up.
const SAMPLES: u64 = 64;

/// The blocks that are read of a table from before the start.
const SAMPLED_BLOCKS: usize = 32;

/// What a random read costs, in bytes of sequential reading.
const LOOKUP_BYTES: u64 = 128 << 10;

/// The approximate size of an entry besides its key and value.
const ENTRY_BYTES: u64 = 8;

/// What one survey leaves for the next.
#[derive(Default)]
pub(super) struct Survey {
    /// When the database first knew the time.
    started_ms: Option<u64>,
    last_ms: u64,
    /// By tree.
    memtables: BTreeMap<u32, Estimate>,
    samples: Samples,
    /// Whether data was deleted since the WAL was last released.
    has_deleted: bool,
    /// [`Core::dropped`] at the last survey.
    dropped: Seqno,
}

/// The dead bytes of an active memtable when it had so many tombstones.
struct Estimate {
    memtable: Weak<Memtable>,
    deletes: u64,
    dead_bytes: u64,
}

impl Core {
    /// A database that is never told the time is never surveyed.
    pub(super) fn survey_if_due(&self) {
        let Some(mut survey) = self.jobs.survey.try_lock() else { return };
        if self.now_ms() == 0 {
            return;
        }
        let started_ms = *survey.started_ms.get_or_insert(self.now_ms());
        // Flushes come first, because writers may wait for them.
        if self.now_ms().abs_diff(survey.last_ms) < INTERVAL_MS
            || self.sealed.load(Ordering::Acquire) > 0
        {
            return;
        }
        survey.last_ms = self.now_ms();
        let trees: Vec<Tree> = self.trees.read().values().cloned().collect();
        let dropped = self.dropped.load(Ordering::Relaxed);
        survey.has_deleted |= std::mem::replace(&mut survey.dropped, dropped) != dropped;
        let (purged, merged): (Vec<&Tree>, Vec<&Tree>) =
            trees.iter().partition(|tree| purge::is_used_by(tree.config_ref().compaction));
        let visible = self.shared.visible();
        let horizon = self.shared.snapshots.held().first().map_or(visible, |it| visible.min(*it));
        let found = survey.samples.update(&purged, horizon);
        survey.has_deleted |=
            found.new_bytes + survey_tables(&merged, started_ms) >= MIN_DEAD_BYTES;
        // The next survey retries after a full disk. Any other failure to write stops the database.
        let _retried = self.flush_deleted(&mut survey, &trees, found.flushes);
    }

    /// `due` has the trees that are flushed in any case.
    fn flush_deleted(
        &self,
        survey: &mut Survey,
        trees: &[Tree],
        mut due: Vec<u32>,
    ) -> Result<(), Error> {
        let (mut earlier, mut total) = (std::mem::take(&mut survey.memtables), 0);
        for tree in trees {
            let bytes = size_of_tree(tree);
            total += bytes;
            if bytes < MIN_DEAD_BYTES {
                continue;
            }
            let estimate = Estimate::of(tree, earlier.remove(&tree.id()));
            if is_worthwhile(tree.config().compaction, estimate.dead_bytes, bytes) {
                due.push(tree.id());
            }
            survey.memtables.insert(tree.id(), estimate);
        }
        survey.has_deleted |= !due.is_empty();
        self.seal_where(|tree| due.contains(&tree.id()))?;
        // The WAL has a copy of recently written data, which any tree's memtable can keep on disk.
        if survey.has_deleted && is_worthwhile(Compaction::default(), self.wal_bytes()?, total) {
            self.log.rotate()?;
            let current = self.log.segment();
            self.seal_where(|tree| tree.view().active.wal_floor() < current)?;
            trim_log(self)?;
            survey.has_deleted = false;
        }
        Ok(())
    }

    fn wal_bytes(&self) -> Result<u64, Error> {
        let (floor, current) = (self.manifest.lock().state().wal_floor, self.log.stats());
        let mut bytes = current.segment_bytes;
        for id in floor..current.segment {
            let path = segment::path(&self.dir, id);
            if self.fs.exists(&path)? {
                bytes += self.fs.open(&path)?.len()?;
            }
        }
        Ok(bytes)
    }
}

impl Estimate {
    /// Reads the tree's memtable again only if its tombstones have grown by an eighth.
    fn of(tree: &Tree, earlier: Option<Self>) -> Self {
        let active = tree.view().active.clone();
        let (memtable, deletes) = (Arc::downgrade(&active), active.deletes());
        let holds = |it: &Self| it.memtable.ptr_eq(&memtable) && deletes <= it.deletes * 9 / 8;
        earlier.filter(holds).unwrap_or_else(|| {
            let dead_bytes = dead_bytes(tree, Source::Memtable(MemCursor::new(active)), deletes);
            Self { memtable, deletes, dead_bytes }
        })
    }
}

fn size_of_tree(tree: &Tree) -> u64 {
    let view = tree.view();
    let tables = view.version.tables().map(|table| table.record.bytes);
    let blobs = view.version.blobs().values().map(|used| used.live);
    tables.chain(blobs).sum::<u64>() + view.active.bytes() as u64
}

/// Estimates some tables that have no estimate yet, those densest in tombstones first. Returns the
/// dead bytes that it found.
fn survey_tables(trees: &[&Tree], started_ms: u64) -> u64 {
    let is_new = |table: &&Arc<Table>| table.record.deletes > 0 && table.dead_bytes.get().is_none();
    let mut tables = Vec::new();
    for tree in trees.iter().filter(|tree| size_of_tree(tree) >= MIN_DEAD_BYTES) {
        tables.extend(tree.view().version.tables().filter(is_new).map(|it| (tree, it.clone())));
    }
    tables.sort_by_key(|(_, table)| Reverse(table.record.bytes / table.record.deletes));
    let (mut read, mut found) = (0, 0);
    while read < READ_BYTES
        && let Some((tree, table)) = tables.pop()
    {
        // Estimates are not stored, and a restart must not read all the data.
        let is_sampled = table.record.times.made < started_ms && table.blocks() > SAMPLED_BLOCKS;
        let (deletes, blocks) = (table.record.deletes, table.blocks().max(1) as u64);
        if is_sampled {
            let mean = || mean_in_some_blocks(tree, &table).unwrap_or(0);
            found += table.dead_bytes.get_or_init(|| mean().saturating_mul(deletes));
            read += (table.record.bytes / blocks + LOOKUP_BYTES) * SAMPLED_BLOCKS as u64;
        } else {
            let source = Source::Table(TableCursor::new(table.clone(), false));
            found += table.dead_bytes.get_or_init(|| dead_bytes(tree, source, deletes));
            read += table.record.bytes;
        }
    }
    found
}

/// Estimates the size of a source's `deletes` tombstones and of the versions that they hide.
fn dead_bytes(tree: &Tree, source: Source, deletes: u64) -> u64 {
    if deletes == 0 {
        return 0;
    }
    let (view, block_bytes) = (tree.view().clone(), tree.config().block_bytes);
    let mean = || -> Result<u64, Error> {
        let mut entries = MergeIter::new(vec![source], Direction::Forward, Position::First)?;
        let (stride, mut samples, mut bytes) = (deletes.div_ceil(SAMPLES), 0, 0);
        while entries.valid() {
            let seqno = seqno_of(entries.tag());
            // A fixed stride could follow a pattern in the sizes of the values.
            if kind_of(entries.tag()) == ValueKind::Delete
                && hash(&seqno.to_le_bytes()).is_multiple_of(stride)
            {
                samples += 1;
                bytes += freed_by(&view, entries.key(), seqno, block_bytes)?;
            }
            entries.advance()?;
        }
        Ok(bytes / u64::max(samples, 1))
    };
    // A compaction could not read damaged data either. Reads and verification report it.
    mean().unwrap_or(0).saturating_mul(deletes)
}

/// The mean of [`freed_by`] over the first tombstones of evenly spaced blocks.
fn mean_in_some_blocks(tree: &Tree, table: &Table) -> Result<u64, Error> {
    let (view, block_bytes) = (tree.view().clone(), tree.config().block_bytes);
    let (mut leaf, mut samples, mut bytes) = (Leaf::new(false), 0, 0);
    let stride = table.blocks().div_ceil(SAMPLED_BLOCKS);
    for at in (stride / 2..table.blocks()).step_by(stride) {
        let mut cursor = BlockCursor::new(table.block(&mut leaf, at)?, Vec::new());
        cursor.first().map_err(|cause| table.malformed(at, cause))?;
        while cursor.valid() && kind_of(cursor.tag()) != ValueKind::Delete {
            cursor.next().map_err(|cause| table.malformed(at, cause))?;
        }
        if cursor.valid() {
            samples += 1;
            bytes += freed_by(&view, cursor.key(), seqno_of(cursor.tag()), block_bytes)?;
        }
    }
    Ok(bytes / u64::max(samples, 1))
}

/// The stored size of a tombstone, and of the key's versions between it and the next older one.
fn freed_by(view: &View, key: &[u8], seqno: Seqno, block_bytes: usize) -> Result<u64, Error> {
    let (before, entry) = (seqno.saturating_sub(1), key.len() as u64 + ENTRY_BYTES);
    let count = |bytes: &mut u64, kind, value: &[u8]| {
        if kind == ValueKind::Delete {
            return ControlFlow::Break(());
        }
        *bytes += entry + value.len() as u64;
        ControlFlow::Continue(())
    };
    let mut bytes = entry;
    let mut flow = view.active.visit(key, before, &mut |_, kind, it| count(&mut bytes, kind, it));
    let young = view.version.level(0).iter().filter(|table| table.covers(key));
    let old = (1..view.version.levels().len()).filter_map(|level| view.version.find(level, key));
    for table in young.chain(old) {
        if flow.is_break() {
            break;
        }
        let mut raw = 0;
        let mut visit = |_, kind, value: Bytes| count(&mut raw, kind, &value);
        flow = table.visit(key, hash(key), before, &mut visit)?;
        bytes += raw * stored_percent(table, block_bytes) / 100;
    }
    Ok(bytes)
}

/// The approximate size of a table's data after compression.
fn stored_percent(table: &Table, block_bytes: usize) -> u64 {
    let blobs: u64 = table.record.blobs.iter().map(|share| share.bytes).sum();
    let raw = table.blocks() as u64 * block_bytes as u64 + blobs;
    ((table.record.bytes + blobs) * 100 / raw.max(1)).clamp(1, 100)
}
