//! Drops the SSTables that lie inside a key range, without reading them.
//!
//! INVARIANT: an SSTable goes only if no older one that stays overlaps it, so no overwritten or
//! deleted value returns.

use std::ops::RangeBounds;
use std::sync::Arc;

use crate::compaction::choice::{Action, Choice};
use crate::compaction::execute::compact;
use crate::compaction::view::Claim;
use crate::db::{Core, Db};
use crate::error::Error;
use crate::flush::flush;
use crate::key::Seqno;
use crate::memtable::Memtable;
use crate::read::range::KeyRange;
use crate::tree::{Tree, View};
use crate::version::edit::TableRecord;
use crate::version::levels::Version;

impl Db {
    /// Drops the SSTables inside `range`, and returns how many entries they had. The caller must
    /// then delete the range's other keys, which may have lost their older versions. Those are in
    /// memory, at the ends of the range, in level 0, or in a running compaction.
    ///
    /// All earlier writes become durable first. Earlier snapshots still see the dropped keys.
    ///
    /// # Errors
    /// The disk failed or is full. The SSTables may be gone all the same.
    #[doc(hidden)]
    pub fn drop_files(&self, tree: &Tree, range: &KeyRange) -> Result<u64, Error> {
        let core = &*self.core;
        if !tree.belongs_to(&core.shared) {
            return Err(Error::invalid(format!("{} belongs to another database", tree.name())));
        }
        if droppable(&tree.view().version, range, &[]).is_empty() {
            return Ok(0);
        }
        let start = core.number_nothing(tree)?;
        core.log.sync_to(start)?;
        flush_through(core, tree, start)?;
        core.between_compactions(tree, |running| {
            let version = tree.view().version.clone();
            let tables = droppable(&version, range, running);
            if tables.is_empty() {
                return Ok(0);
            }
            let entries = tables.iter().map(|table| table.entries).sum();
            let inputs = tables.iter().map(|table| table.id).collect();
            // After the flush, earlier snapshots need no memtable.
            let active = Arc::new(Memtable::new(core.shared.supply.clone()));
            let kept = View { active, sealed: Vec::new(), version, ..View::clone(&tree.view()) };
            tree.kept_views().keep(start, kept);
            let dropped = compact(core, tree, &Choice { inputs, output: 0, action: Action::Drop });
            if let Some(cache) = tree.row_cache() {
                cache.evict(range, core.shared.visible());
            }
            tree.kept_views().release(&core.shared.snapshots);
            dropped.map(|()| entries)
        })
    }
}

impl Core {
    /// Frees the dropped SSTables whose last snapshot has ended.
    pub(crate) fn release_kept_views(&self) {
        for tree in self.trees.read().values() {
            tree.kept_views().release(&self.shared.snapshots);
        }
    }
}

fn flush_through(core: &Core, tree: &Tree, seqno: Seqno) -> Result<(), Error> {
    core.exclusively(tree, true, || {
        while tree.view().sealed.last().is_some_and(|oldest| oldest.sealed_at() <= seqno) {
            flush(core, tree)?;
        }
        Ok(())
    })
}

fn droppable<'a>(
    version: &'a Version,
    range: &KeyRange,
    running: &[Claim],
) -> Vec<&'a TableRecord> {
    let (mut goes, mut stays) = (Vec::new(), Vec::<&TableRecord>::new());
    let oldest_first = version.levels().iter().rev().flat_map(|level| level.iter().rev());
    for table in oldest_first.map(|table| &table.record) {
        let overlaps =
            |it: &&TableRecord| it.smallest <= table.largest && table.smallest <= it.largest;
        let is_free = range.contains(&table.smallest)
            && range.contains(&table.largest)
            && !running.iter().any(|claim| claim.inputs.contains(&table.id))
            && !stays.iter().any(overlaps);
        if is_free { goes.push(table) } else { stays.push(table) }
    }
    goes
}
