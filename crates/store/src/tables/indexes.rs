//! The open secondary indexes of a table.
//!
//! INVARIANT: a built index has an entry for every value in the table's rows, visible or not, or a
//! mark by which a merge finds the row. So a tree that may have missed a write is dropped, never
//! used again.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use bytes::Bytes;
use meridian_crdt::typed::is_tombstone;
use meridian_crdt::typed::items::Position;
use meridian_crdt::{Dot, Entry, Renewal, Row, VnodeClock};
use meridian_lsm::{Db, Tree, TreeConfig, WriteBatch};
use meridian_types::catalog::{IndexColumn, IndexDefinition};
use parking_lot::Mutex;

use super::dead_entries::DeadEntries;
use super::merge_backlog::MergeBacklog;
use super::table::Table;
use crate::engine::spill::Spill;
use crate::error::StoreError;
use crate::format::index::{self, Entries, Indexed, PROGRESS_KEY, Progress, UNMERGED};
use crate::format::key;
use crate::format::term::NotJson;

/// Inserts into a small memtable are faster, and entries are short.
const MAX_MEMTABLE_BYTES: usize = 8 << 20;

/// The index on one field. Definitions with the same field share it.
pub(crate) struct Index {
    pub(crate) field: String,
    pub(crate) definition: IndexDefinition,
    pub(crate) tree: Tree,
    pub(crate) indexed: Indexed,
    /// Whether the table has sort keys.
    has_items: bool,
    pub(crate) backlog: Mutex<MergeBacklog>,
    /// As stored.
    pub(crate) progress: Mutex<Progress>,
    pub(crate) not_json: AtomicU64,
    /// The row writes that the cleanup has not yet accounted for.
    pub(crate) writes: AtomicU64,
    /// Stale entries that queries have met.
    pub(crate) stale: Mutex<BTreeSet<Bytes>>,
    pub(crate) dead: DeadEntries,
    /// Held during each step of background work, and taken before any other lock.
    pub(crate) pace: Mutex<Pace>,
}

/// How much cleanup is due.
#[derive(Default)]
pub(crate) struct Pace {
    /// How often the cleanup must still reach the end of the index.
    pub(crate) passes: u8,
    /// Writes that have not yet been paid for with checks.
    pub(crate) writes: u64,
    /// How many more current entries the cleanup may check.
    pub(crate) checks: u64,
}

impl Index {
    fn open(db: &Db, table: &Table, field: &str, memtable: usize) -> Result<Self, StoreError> {
        let indexed = indexed_in(table);
        let tree = db.create_tree(TreeConfig {
            memtable_bytes: memtable.min(MAX_MEMTABLE_BYTES),
            bloom_bits_per_key: 0,
            ..TreeConfig::new(index::tree_name(table.def.id, field, indexed))
        })?;
        let stored = tree.get_latest(PROGRESS_KEY)?;
        let progress = stored.and_then(|it| Progress::from_bytes(&it)).unwrap_or_default();
        Ok(Self {
            field: field.to_owned(),
            definition: IndexDefinition::parse(field).unwrap_or_default(),
            tree,
            indexed,
            has_items: table.is_typed(),
            backlog: Mutex::default(),
            not_json: AtomicU64::new(progress.not_json),
            progress: Mutex::new(progress),
            // The writes before this start may have left stale entries.
            writes: AtomicU64::new(1),
            stale: Mutex::default(),
            dead: DeadEntries::default(),
            pace: Mutex::default(),
        })
    }

    /// Whether the table has a merge function, so that writes mark their rows.
    pub(crate) fn is_merged(&self) -> bool {
        self.indexed != Indexed::Stored
    }

    /// Whether each stored value of a row has entries, and not only what a merge has found.
    pub(crate) fn lists_stored(&self, row: &Row) -> bool {
        self.indexed != Indexed::Shown || row.entries().len() == 1 && row.summary().is_none()
    }

    /// The key by which entries refer to a row. That of an item is the name of its row.
    fn key_of<'k>(&self, stored: &'k [u8]) -> Option<Cow<'k, [u8]>> {
        if !self.has_items {
            return key::plain_key(stored);
        }
        let position = Position::of_encoded(&stored[key::head_len(stored)?..])?;
        (position != Position::Deleted).then(|| stored[key::TOKEN_BYTES..].into())
    }

    pub(crate) fn has_arrays(&self) -> bool {
        self.definition.columns.iter().any(IndexColumn::has_elements)
    }

    /// The entries of a client's value. Renewals, fold records and the deletes of items have none.
    pub(crate) fn entries(&self, key: &[u8], entry: &Entry) -> Result<Entries, NotJson> {
        let value = entry.value.as_ref().filter(|_| entry.expires != Some(Renewal::EXPIRES));
        let value = value.filter(|_| !(self.has_items && is_tombstone(entry)));
        value.map_or(Ok(Entries::new()), |value| index::entries(&self.definition, key, value))
    }

    /// Adds the mark that has a row merged again.
    pub(crate) fn mark(&self, batch: &mut WriteBatch, key: &[u8]) {
        if self.is_merged() {
            let mark = index::mark(UNMERGED, key);
            batch.put(&self.tree, &mark, b"");
            self.backlog.lock().insert(mark);
        }
    }

    /// Has a row merged again, if the table has a merge function.
    pub(crate) fn mark_row(
        &self,
        spill: &mut Spill<'_>,
        stored_key: &[u8],
    ) -> Result<(), StoreError> {
        let Some(key) = self.is_merged().then(|| self.key_of(stored_key)).flatten() else {
            return Ok(());
        };
        spill.add(key.len(), |batch| self.mark(batch, &key))
    }

    /// Adds the entries of a row's values, and returns their size. Values that are not JSON count,
    /// unless `counted` has them.
    pub(crate) fn add(
        &self,
        spill: &mut Spill<'_>,
        row: IndexedRow<'_>,
        counted: &VnodeClock,
    ) -> Result<usize, StoreError> {
        let Some(key) = self.key_of(row.key) else { return Ok(0) };
        let is_listed = self.indexed != Indexed::Shown || row.is_only_value;
        let mut total = 0;
        for entry in row.entries {
            if !entry.is_renewal() && (row.is_stored)(entry) {
                self.revive(&key, entry);
                continue;
            }
            let found = match self.entries(&key, entry) {
                Ok(found) if !found.is_empty() && !is_listed => continue,
                Ok(found) if !found.is_empty() => found,
                Ok(_) if absent_versions(entry, row.entries).any(|dot| !counted.contains(dot)) => {
                    Entries::inline([index::early_renewal(&key)])
                }
                Err(NotJson) if !counted.contains(entry.dot) => {
                    self.not_json.fetch_add(1, Ordering::Relaxed);
                    continue;
                }
                Ok(_) | Err(NotJson) => continue,
            };
            let bytes = index::size_of_entries(&found);
            let is_ahead = !spill.has_room_for(bytes);
            spill.add(bytes, |batch| {
                if is_ahead {
                    // These entries may replace those of the merged value, even if the row never changes.
                    self.mark(batch, &key);
                }
                for entry in &found {
                    self.dead.revive(entry);
                    batch.put(&self.tree, entry, b"");
                }
            })?;
            total += bytes;
        }
        Ok(total)
    }

    /// Announces a write that may reveal a stored value again.
    fn revive(&self, key: &[u8], value: &Entry) {
        if self.dead.is_used() && self.indexed != Indexed::Shown {
            self.entries(key, value).iter().flatten().for_each(|entry| self.dead.revive(entry));
        }
    }
}

/// A row or delta that is about to be stored.
#[derive(Clone, Copy)]
pub(crate) struct IndexedRow<'a> {
    key: &'a [u8],
    entries: &'a [Entry],
    is_stored: &'a dyn Fn(&Entry) -> bool,
    /// Whether it is a whole row with one entry, which needs no merge.
    is_only_value: bool,
}

impl<'a> IndexedRow<'a> {
    pub(crate) fn new(stored_key: &'a [u8], entries: &'a [Entry]) -> Self {
        Self { key: stored_key, entries, is_stored: &|_| false, is_only_value: false }
    }

    /// A row that a build has found.
    pub(crate) fn whole(stored_key: &'a [u8], row: &'a Row) -> Self {
        Self { is_only_value: row.entries().len() == 1, ..Self::new(stored_key, row.entries()) }
    }

    /// Names the values that the stored row has too. The indexes have their entries already.
    pub(crate) fn except(self, is_stored: &'a dyn Fn(&Entry) -> bool) -> Self {
        Self { is_stored, ..self }
    }
}

/// If `entry` is a renewal, the dots of the values that it names and that `row` lacks.
pub(crate) fn absent_versions(entry: &Entry, row: &[Entry]) -> impl Iterator<Item = Dot> {
    let named = entry.renewal().map(|it| Vec::from_iter(it.dots())).unwrap_or_default();
    named.into_iter().filter(|dot| row.iter().all(|it| it.dot != *dot))
}

/// All versions of a [`Table`] share this, because a write finds its table before it locks its vnode.
#[derive(Default)]
pub(crate) struct Indexes {
    /// Spares the writes of other tables a look at the list.
    has_any: AtomicBool,
    list: ArcSwap<Vec<Arc<Index>>>,
}

impl Indexes {
    #[inline]
    pub(crate) fn has_any(&self) -> bool {
        self.has_any.load(Ordering::SeqCst)
    }

    pub(crate) fn all(&self) -> Arc<Vec<Arc<Index>>> {
        self.list.load_full()
    }

    pub(crate) fn on(&self, field: &str) -> Option<Arc<Index>> {
        self.list.load().iter().find(|index| index.field == field).cloned()
    }

    /// Indexes a row or delta. The caller holds the vnode lock until the batch is written, which
    /// keeps the cleanup from the entries that are written ahead.
    #[inline(never)]
    pub(crate) fn add(
        &self,
        spill: &mut Spill<'_>,
        row: IndexedRow<'_>,
        clock: &VnodeClock,
    ) -> Result<(), StoreError> {
        for index in self.list.load().iter() {
            index.writes.fetch_add(1, Ordering::Relaxed);
            index.add(spill, row, clock)?;
            index.mark_row(spill, row.key)?;
        }
        Ok(())
    }

    /// As [`Self::add`], for a change that brings no new value.
    pub(crate) fn note_change(&self, batch: &mut WriteBatch, stored_key: &[u8]) {
        for index in self.list.load().iter() {
            index.writes.fetch_add(1, Ordering::Relaxed);
            index.key_of(stored_key).inspect(|key| index.mark(batch, key));
        }
    }

    /// Has the cleanup look for the entries of rows that have left without a write.
    pub(crate) fn note_removed(&self, rows: u64) {
        for index in self.list.load().iter() {
            index.writes.fetch_add(rows, Ordering::Relaxed);
        }
    }

    /// Whether the entries of these keys and values exceed `limit` bytes.
    pub(crate) fn exceed(&self, values: &[(Bytes, Bytes)], limit: usize) -> bool {
        let (list, mut bytes) = (self.list.load(), 0);
        // This spares all but large writes a second parse.
        let most = |(key, value): &(Bytes, Bytes)| -> usize {
            list.iter().map(|it| index::max_size_of_entries(it.has_arrays(), key, value)).sum()
        };
        if values.iter().map(most).sum::<usize>() <= limit {
            return false;
        }
        for (key, value) in values {
            for index in list.iter() {
                let found = index::entries(&index.definition, key, value).unwrap_or_default();
                bytes += index::size_of_entries(&found);
            }
            if bytes > limit {
                return true;
            }
        }
        false
    }

    /// Announces a write that may extend the lifetime of a row's stored values without indexing them.
    pub(crate) fn revive_row(&self, table: &Table, stored_key: &[u8]) {
        for index in self.list.load().iter().filter(|index| index.dead.is_used()) {
            let (Some(key), Ok(row)) = (index.key_of(stored_key), table.row_now(stored_key)) else {
                index.dead.clear();
                continue;
            };
            row.entries().iter().for_each(|value| index.revive(&key, value));
        }
    }
}

fn indexed_in(table: &Table) -> Indexed {
    match table.def.options.merge {
        None => Indexed::Stored,
        Some(_) if table.is_typed() => Indexed::Both,
        Some(_) => Indexed::Shown,
    }
}

/// Makes a table's writes maintain exactly the indexes of its settings.
pub(super) fn open(db: &Db, table: &Table, memtable_bytes: usize) -> Result<(), StoreError> {
    let has_values = !table.is_typed() || table.settings.item_policy().is_some();
    let defined = table.settings.indexes().filter(|_| has_values);
    let fields = BTreeSet::from_iter(defined.map(|(_, field)| field));
    let indexed = indexed_in(table);
    let wanted = fields.iter().map(|field| (*field, indexed));
    if table.indexes.all().iter().map(|it| (it.field.as_str(), it.indexed)).eq(wanted) {
        return Ok(());
    }
    let (mut list, mut opened) = (Vec::new(), Vec::new());
    for field in fields {
        if let Some(index) = table.indexes.on(field).filter(|it| it.indexed == indexed) {
            list.push(index);
        } else {
            let index = Arc::new(Index::open(db, table, field, memtable_bytes)?);
            opened.push(index.clone());
            list.push(index);
        }
    }
    // A build must not start before the writes that lack its entries have ended.
    let _paused = Vec::from_iter(opened.iter().map(|index| index.pace.lock()));
    let has_any = !list.is_empty();
    table.indexes.list.store(Arc::new(list));
    table.indexes.has_any.store(has_any, Ordering::SeqCst);
    table.vnodes.drain();
    for index in opened.iter().filter(|index| !index.progress.lock().is_built) {
        if table.tree.scan((Bound::Unbounded, Bound::Unbounded), &db.snapshot()).next().is_none() {
            let (built, mut batch) =
                (Progress { is_built: true, ..Progress::default() }, WriteBatch::new());
            batch.put(&index.tree, PROGRESS_KEY, built.to_bytes());
            // After a failure, the ordinary build takes over.
            if db.write(batch).is_ok() {
                *index.progress.lock() = built;
            }
        }
    }
    Ok(())
}

/// Drops every tree of an index or of summaries that none of these tables maintains.
pub(crate) fn retain<'a>(
    db: &Db,
    tables: impl IntoIterator<Item = &'a Arc<Table>>,
) -> Result<(), StoreError> {
    let mut unused =
        BTreeSet::from_iter(db.trees().into_iter().filter(|it| index::is_index_tree(it)));
    for table in tables {
        for index in table.indexes.all().iter() {
            unused.remove(index.tree.name());
        }
        if let Some(tree) = table.summaries.tree() {
            unused.remove(tree.name());
        }
    }
    Ok(unused.iter().try_for_each(|name| db.drop_tree(name))?)
}
