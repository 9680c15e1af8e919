//! The [summaries](meridian_crdt::summary) of a table's long rows, in a tree beside the table's.
//!
//! INVARIANT: a record and its row have the same entries. Each batch that changes a row therefore
//! appends the row's additions to the record, or deletes the record. Any record may be dropped.

use std::ops::Bound;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use meridian_crdt::summary::Summary;
use meridian_crdt::{Context, DecodeError, Delta, Entry, Row};
use meridian_lsm::{Db, Error, Looked, Recovery, Snapshot, Tree, TreeConfig, WriteBatch};
use meridian_types::varint::{Reader, put_bytes};
use meridian_types::{Mutation, broken};

use super::table::Table;
use crate::engine::counters::Count;
use crate::error::StoreError;
use crate::format::merge_operators::SummaryMerge;

/// Starts the name of each tree. As that of an index, it tells recovery that the tree is derived.
const TREE_PREFIX: &str = "index-summaries1-";

/// The most records that one batch clears.
const CLEARED_TOGETHER: usize = 1_024;

/// A row with so many entries costs clearly more to read than its outline.
pub(crate) const LONG_ROW: usize = 128;

/// Shared by all definitions of a table, so that a writer with an older one maintains it too.
#[derive(Default)]
pub(crate) struct Summaries {
    tree: ArcSwapOption<Tree>,
    /// How often a row with a long history was decoded.
    pub(crate) long_reads: Count,
}

/// Whether a delta adds a value and affects no other entry.
pub(crate) fn is_addition(delta: &Delta) -> bool {
    delta.context.is_empty() && delta.entry.is_plain_value()
}

impl Summaries {
    pub(super) fn tree(&self) -> Option<Arc<Tree>> {
        self.tree.load_full()
    }

    /// Keeps the record of a row in step with a delta that is stored as a merge operand.
    #[inline]
    pub(crate) fn follow(&self, batch: &mut WriteBatch, key: &[u8], delta: &Delta) {
        let Some(tree) = &*self.tree.load() else { return };
        if !is_addition(delta) {
            self.discard(batch, key);
        } else if !broken(Mutation::SummarySkipsAddition) {
            let mut operand = Vec::new();
            put_bytes(&mut operand, &delta.to_bytes());
            batch.merge(tree, key, operand);
        }
    }

    #[inline]
    pub(super) fn discard(&self, batch: &mut WriteBatch, key: &[u8]) {
        if let Some(tree) = &*self.tree.load()
            && !broken(Mutation::KeepStaleSummary)
        {
            batch.delete(tree, key);
        }
    }

    /// Stores the outline of the row as it is now. The caller holds the vnode lock.
    pub(crate) fn put(&self, batch: &mut WriteBatch, key: &[u8], outline: &Row) {
        let (Some(tree), Some(summary)) = (self.tree(), outline.summary()) else { return };
        let mut record = Vec::new();
        put_bytes(&mut record, &summary.to_bytes());
        for entry in outline.entries() {
            let delta = Delta { entry: entry.clone(), context: Context::default() };
            put_bytes(&mut record, &delta.to_bytes());
        }
        batch.put(&tree, key, record);
    }

    /// Keeps the summary that a row had at `before`, if a join has only added to it. The row must be
    /// in the batch already.
    pub(crate) fn carry_over(
        &self,
        batch: &mut WriteBatch,
        (key, row): (&[u8], &Row),
        before: &Snapshot,
    ) -> Result<(), StoreError> {
        let earlier = self.outline_at(key, before)?;
        if let Some(outline) = earlier.and_then(|it| row.under(it.summary()?.clone())) {
            self.put(batch, key, &outline);
        }
        Ok(())
    }

    /// The outline of a row, if it has one that can be read.
    pub(crate) fn outline_at(&self, key: &[u8], at: &Snapshot) -> Result<Option<Row>, StoreError> {
        let Some(tree) = self.tree() else { return Ok(None) };
        match tree.get(key, at).map_err(StoreError::from) {
            Ok(record) => Ok(record.and_then(|record| decode(&record).ok())),
            Err(error) if error.would_wait() => Err(error),
            // The row itself is the truth, and the next summary replaces a damaged one.
            Err(_) => Ok(None),
        }
    }

    /// Brings a row's record into the caches, and returns whether there is one.
    pub(crate) fn load(&self, key: &[u8]) -> Result<bool, StoreError> {
        let Some(tree) = self.tree() else { return Ok(false) };
        Ok(tree.get_latest(key)?.is_some())
    }

    /// Deletes the records of a vnode that has left, and so gets no new ones.
    pub(crate) fn clear(&self, db: &Db, range: &(Bound<Bytes>, Bound<Bytes>)) -> Result<(), Error> {
        let Some(tree) = self.tree() else { return Ok(()) };
        db.drop_files(&tree, range)?;
        let snapshot = db.snapshot().uncached();
        let (mut keys, mut batch) = (tree.changed(range.clone(), 0, &snapshot), WriteBatch::new());
        let mut count = 0;
        while let Looked::Changed(key) = keys.look(&mut { usize::MAX })? {
            batch.delete(&tree, &key);
            count += 1;
            if count % CLEARED_TOGETHER == 0 {
                db.write(std::mem::take(&mut batch))?;
            }
        }
        if batch.is_empty() { Ok(()) } else { db.write(batch).map(drop) }
    }
}

fn decode(record: &Bytes) -> Result<Row, DecodeError> {
    const WHAT: &str = "summary record";
    let (mut reader, mut additions) = (Reader::new(record), Vec::<Entry>::new());
    let summary = Summary::from_bytes(&reader.shared_bytes(record, WHAT)?)?;
    while reader.remaining() > 0 {
        additions.push(Delta::from_bytes(&reader.shared_bytes(record, WHAT)?)?.entry);
    }
    Ok(Row::outline(summary, additions))
}

/// Gives a table summaries exactly while it has a merge function.
pub(super) fn open(db: &Db, table: &Table, memtable_bytes: usize) -> Result<(), StoreError> {
    let is_wanted = table.def.options.merge.is_some();
    match (is_wanted, table.summaries.tree()) {
        (true, None) => {
            let defaults = TreeConfig::new(format!("{TREE_PREFIX}{}", table.def.id.0));
            let config =
                TreeConfig { memtable_bytes, ..defaults.with_merge(Arc::new(SummaryMerge)) };
            table.summaries.tree.store(Some(Arc::new(db.create_tree(config)?)));
        }
        (false, Some(_)) => {
            table.summaries.tree.store(None);
            // No write may still use the tree when it is dropped.
            table.vnodes.drain();
        }
        _ => {}
    }
    Ok(())
}

/// Drops all summaries after the loss of a block, which may have held a change of a record or its row.
pub(crate) fn drop_damaged(db: &Db, recovery: &Recovery) -> Result<(), Error> {
    let is_damaged =
        |name: &String| !recovery.lost_tables.is_empty() && name.starts_with(TREE_PREFIX);
    db.trees().into_iter().filter(is_damaged).try_for_each(|name| db.drop_tree(&name))
}
