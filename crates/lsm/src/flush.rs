//! A sealed memtable becomes a level-0 table; then the log lets go of what it no longer needs.
//!
//! INVARIANT: a tree's memtables are flushed oldest first, one at a time; before a table is in the
//! manifest, the log is durable up to the memtable's seal. Otherwise a power cut could leave a
//! tree's newer writes in a table and lose another tree's older ones with the log: not a prefix.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::compaction::execute::{Target, write_tables, written_bytes};
use crate::compaction::stream::{Filter, Stream};
use crate::db::Core;
use crate::error::Error;
use crate::events::Event;
use crate::key::Seqno;
use crate::memtable::{MemCursor, Memtable};
use crate::read::merge_iter::{Direction, MergeIter, Position, Source};
use crate::table::metadata::Origin;
use crate::table::reader::Table;
use crate::tree::{Tree, View};
use crate::version::blobs::BlobChange;
use crate::version::edit::{Change, TableRecord, TableTimes};
use crate::wal::segment;

/// Flushes the oldest sealed memtable of `tree`, if there is one. Nobody else flushes the tree
/// meanwhile.
pub(crate) fn flush(core: &Core, tree: &Tree) -> Result<(), Error> {
    core.log.guarded(|| flush_oldest(core, tree))?;
    trim_log(core)
}

fn flush_oldest(core: &Core, tree: &Tree) -> Result<(), Error> {
    let view = tree.view().clone();
    let Some(memtable) = view.sealed.last() else { return Ok(()) };
    let sealed_at = memtable.sealed_at();
    // Writers that took it before it was sealed may still be inserting.
    core.shared.visible.wait(sealed_at, &|| core.log.check())?;
    core.log.sync_to(sealed_at)?;
    let source = Source::Memtable(MemCursor::new(memtable.clone()));
    // In this order, as for a compaction.
    let visible = core.shared.visible();
    let snapshots = core.shared.snapshots.held();
    let config = tree.config();
    let nothing_below = view.version.is_empty();
    let read = |key: &[u8]| tree.get_as_of(key, visible);
    let now_ms = core.now_ms();
    let stream = Stream {
        input: MergeIter::new(vec![source], Direction::Forward, Position::First)?,
        end: None,
        snapshots: &snapshots,
        config: &config,
        version: &view.version,
        is_bottom: &|_key| nothing_below,
        filter: Filter::begin(&config, now_ms, &read),
        shadows: None,
        seen: None,
    };
    let times = TableTimes { written: now_ms, made: now_ms, ..TableTimes::default() };
    let origin = Origin { times, flushed: sealed_at, ..core.origin(tree) };
    let compression = config.compression;
    let target = Target {
        origin,
        compression,
        table_bytes: u64::MAX,
        cuts: Vec::new(),
        partition_bits: 0,
        hold: false,
    };
    let outputs = write_tables(core, &config, stream, target)?;
    let written = written_bytes(&outputs);
    install(core, tree, memtable, &outputs)?;
    tree.counters().flushed(written);
    Ok(())
}

fn install(
    core: &Core,
    tree: &Tree,
    memtable: &Arc<Memtable>,
    outputs: &[Arc<Table>],
) -> Result<(), Error> {
    let id = tree.id();
    let mut manifest = core.manifest.lock();
    if tree.is_dropped() {
        outputs.iter().for_each(|table| table.forsake());
        return Ok(());
    }
    check_order(manifest.state().trees[&id].flushed, memtable, outputs);
    let adds = outputs.iter();
    let mut changes: Vec<Change> =
        adds.map(|table| Change::AddTable { tree: id, table: table.record.clone() }).collect();
    changes.push(Change::Flushed { tree: id, seqno: memtable.sealed_at() });
    let added: Vec<_> = outputs.iter().map(|table| (0, table.clone())).collect();
    let before = tree.view().version.clone();
    let after = Arc::new(before.with(&[], &added));
    assert_eq!(after.check(), Ok(()));
    let blobs = BlobChange::between(&before, &after);
    let changes = blobs.around(id, changes);
    core.commit_edit(&mut manifest, &changes).inspect_err(|cause| forsake(outputs, cause))?;
    tree.update(|view| {
        let mut sealed = view.sealed.clone();
        sealed.retain(|kept| !Arc::ptr_eq(kept, memtable));
        View { sealed, version: after.clone(), ..view.clone() }
    });
    blobs.done();
    core.sealed.fetch_sub(1, Ordering::AcqRel);
    core.check_sealed();
    if outputs.is_empty() {
        // No table says how far the flush came. Noted before the log lets go.
        core.count(Event::NoOutput);
        core.note_is_due();
    }
    core.note_if_room(&manifest)
}

/// A replay skips exactly the writes up to the last seal that was flushed.
fn check_order(flushed: Seqno, memtable: &Memtable, outputs: &[Arc<Table>]) {
    let (first, seal) = (memtable.first(), memtable.sealed_at());
    assert!(flushed < first, "a memtable from {first} on is flushed after one up to {flushed}");
    for TableRecord { min_seqno, max_seqno, .. } in outputs.iter().map(|table| &table.record) {
        assert!(
            first <= *min_seqno && *max_seqno <= seal,
            "the memtable of writes {first} to {seal} has writes {min_seqno} to {max_seqno}"
        );
    }
}

/// Lets go of tables that an edit did not take for want of room. After any other error the
/// manifest may have them.
pub(crate) fn forsake(tables: &[Arc<Table>], cause: &Error) {
    if matches!(cause, Error::Full { .. }) {
        tables.iter().for_each(|table| table.forsake());
    }
}

/// Removes the segments in which nothing is left that only the log has.
pub(crate) fn trim_log(core: &Core) -> Result<(), Error> {
    // Read first: whatever is written to a memtable from now on is in this segment or a later one.
    let mut floor = core.log.segment();
    let last = core.log.durable();
    let mut unflushed = Seqno::MAX;
    for tree in core.trees.read().values() {
        let view = tree.view();
        for memtable in view.sealed.iter().chain([&view.active]) {
            floor = floor.min(memtable.wal_floor());
            unflushed = unflushed.min(memtable.first());
        }
    }
    let mut manifest = core.manifest.lock();
    let known = manifest.state().wal_floor;
    if floor <= known {
        return Ok(());
    }
    core.log.guarded(|| {
        let removed = core.log.ends.take_below(floor).unwrap_or(0);
        assert!(removed < unflushed, "the WAL goes up to {removed}, but {unflushed} is unflushed");
    });
    core.commit_edit(&mut manifest, &[Change::WalFloor { segment: floor, last }])?;
    drop(manifest);
    core.count(Event::WalTrim);
    for id in known..floor {
        core.garbage.put(segment::path(&core.dir, id));
    }
    Ok(())
}
