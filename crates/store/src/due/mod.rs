//! The durable index of the rows that need attention (ADR 0113). Collection, pulls, folds and expiry
//! events read it instead of the tables.
//!
//! INVARIANT: once a table's index is built, a snapshot that has a row has the entries that the row
//! needs. An entry may outlive its reason, so every reader judges the row itself.

pub(crate) mod history;
pub(crate) mod needs;
pub(crate) mod read;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use meridian_lsm::{Db, Tree, TreeConfig, WriteBatch};
use meridian_topology::VnodeCount;
use meridian_types::{Millis, TableId, VnodeId};
use parking_lot::Mutex;

use crate::error::StoreError;
use crate::format::due::{
    Due, ROWS_TREE, START_KEY, Section, Slot, TIMES_TREE, folded_key, unbuilt_key,
};
use crate::format::{key, records};
use crate::options::StoreOptions;
use crate::tables::Tables;
use crate::tables::table::Table;
use crate::vnode::locks::Vnode;

const MEMTABLE_BYTES: usize = 8 << 20;

pub(crate) const TREES: [&str; 2] = [ROWS_TREE, TIMES_TREE];

/// The trees are only scanned, so they need no filters.
pub(crate) fn tree_configs(options: &StoreOptions) -> [TreeConfig; 2] {
    TREES.map(|name| TreeConfig {
        memtable_bytes: MEMTABLE_BYTES.min(options.memtable_bytes),
        bloom_bits_per_key: 0,
        ..TreeConfig::new(name)
    })
}

pub(crate) struct DueIndex {
    db: Db,
    rows: Tree,
    times: Tree,
    /// The ring before any split. Entries name its vnodes, so a split moves none of them.
    groups: VnodeCount,
    count: VnodeCount,
    /// For each table whose index is being built, the first stored key that the build has not read.
    unbuilt: Mutex<BTreeMap<TableId, Bytes>>,
    /// The writes that have left work for the collector.
    pub(crate) added: AtomicU64,
}

impl DueIndex {
    pub(crate) fn open(db: &Db, groups: VnodeCount, count: VnodeCount) -> Result<Self, StoreError> {
        let tree = |name: &str| {
            db.tree(name).ok_or_else(|| StoreError::CorruptRecord {
                record: "list of trees".to_owned(),
                cause: format!("the tree {name} is missing"),
            })
        };
        let (rows, times, mut unbuilt) = (tree(ROWS_TREE)?, tree(TIMES_TREE)?, BTreeMap::new());
        for table in stored_tables(db) {
            unbuilt.extend(rows.get_latest(&unbuilt_key(table))?.map(|from| (table, from)));
        }
        let unbuilt = Mutex::new(unbuilt);
        Ok(Self { db: db.clone(), rows, times, groups, count, unbuilt, added: AtomicU64::new(0) })
    }

    /// Whether the start with this number maintained the index. A release without it did not.
    pub(crate) fn was_maintained_by(&self, start: Option<u64>) -> Result<bool, StoreError> {
        let expected = start.map(records::number_to_bytes);
        Ok(self.rows.get_latest(&START_KEY)?.as_deref() == expected.as_ref().map(|it| &it[..]))
    }

    /// What must be stored together with the number of a start.
    pub(crate) fn start_record(&self, start: u64) -> WriteBatch {
        let mut batch = WriteBatch::new();
        batch.put(&self.rows, START_KEY, records::number_to_bytes(start));
        batch
    }

    /// Starts the builds of all tables anew, while the store takes no requests. The entries that
    /// are there stay, because a needless one is harmless.
    pub(crate) fn rebuild(&self) -> Result<(), StoreError> {
        stored_tables(&self.db).try_for_each(|table| self.restart_build(table, WriteBatch::new()))
    }

    /// Starts the build of one table anew, and writes `batch` with that. No step of it may be running.
    fn restart_build(&self, table: TableId, mut batch: WriteBatch) -> Result<(), StoreError> {
        self.put_progress(&mut batch, table, Some(&Bytes::new()));
        self.db.write(batch)?;
        self.note_progress(table, Some(Bytes::new()));
        Ok(())
    }

    /// Spares a new table with a merge function the build of [`Self::set_folded`].
    pub(crate) fn note_if_empty(&self, table: &Table) -> Result<(), StoreError> {
        let (key, all) = (folded_key(table.def.id), (Bound::Unbounded, Bound::Unbounded));
        if table.def.options.merge.is_some()
            && self.rows.get_latest(&key)?.is_none()
            && table.tree.scan(all, &self.db.snapshot()).next().is_none()
        {
            let mut batch = WriteBatch::new();
            batch.put(&self.rows, key, b"");
            self.db.write(batch)?;
        }
        Ok(())
    }

    /// Notes whether a table's writes are folded. The history entries of one that is not are
    /// discarded, so its rows are read again when that changes. No step of a build may be running.
    pub(crate) fn set_folded(&self, table: TableId, is_folded: bool) -> Result<(), StoreError> {
        let (key, mut batch) = (folded_key(table), WriteBatch::new());
        match (is_folded, self.rows.get_latest(&key)?.is_some()) {
            (true, false) => {
                batch.put(&self.rows, key, b"");
                self.restart_build(table, batch)
            }
            (false, true) => {
                batch.delete(&self.rows, key);
                Ok(self.db.write(batch).map(drop)?)
            }
            _ => Ok(()),
        }
    }

    /// The tables whose index is being built, and where each build continues.
    pub(crate) fn unbuilt(&self) -> BTreeMap<TableId, Bytes> {
        self.unbuilt.lock().clone()
    }

    /// Stores where a build continues; `None` at its end.
    pub(crate) fn put_progress(
        &self,
        batch: &mut WriteBatch,
        table: TableId,
        next: Option<&Bytes>,
    ) {
        match next {
            Some(next) => batch.put(&self.rows, unbuilt_key(table), next),
            None => batch.delete(&self.rows, unbuilt_key(table)),
        }
    }

    /// Call it once the batch of [`Self::put_progress`] is written.
    pub(crate) fn note_progress(&self, table: TableId, next: Option<Bytes>) {
        let mut unbuilt = self.unbuilt.lock();
        match next {
            Some(next) => unbuilt.insert(table, next),
            None => unbuilt.remove(&table),
        };
    }

    /// Whether a table that has entries is gone for good.
    pub(crate) fn is_dropped(&self, tables: &Tables, table: TableId) -> bool {
        tables.view().dropped.contains(&table) || self.db.tree(&records::tree_name(table)).is_none()
    }

    /// Whether the index has all entries of a vnode. Ask before taking a snapshot.
    pub(crate) fn is_complete(&self, table: TableId, vnode: VnodeId) -> bool {
        self.unbuilt.lock().get(&table).is_none_or(|next| {
            matches!(key::stored_range(self.count, vnode).1, Bound::Excluded(end) if end <= *next)
        })
    }

    pub(crate) fn put(
        &self,
        batch: &mut WriteBatch,
        (table, stored): (TableId, &[u8]),
        slot: Slot,
    ) {
        batch.put(self.tree(slot.section()), slot.key(table, self.group_of(stored), stored), b"");
    }

    pub(crate) fn delete(&self, batch: &mut WriteBatch, due: &Due) {
        batch.delete(self.tree(due.slot.section()), &due.key);
    }

    pub(crate) fn delete_context(&self, batch: &mut WriteBatch, table: TableId, stored: &[u8]) {
        batch.delete(&self.rows, Slot::Context.key(table, 0, stored));
    }

    /// Whether an earlier write has left the same entry in the memtable. It reads no file.
    pub(crate) fn has_recent(&self, (table, stored): (TableId, &[u8]), slot: Slot) -> bool {
        self.tree(slot.section()).has_recent_put(&slot.key(table, self.group_of(stored), stored))
    }

    const fn tree(&self, section: Section) -> &Tree {
        if section.is_by_row() { &self.rows } else { &self.times }
    }

    fn group_of(&self, stored: &[u8]) -> u32 {
        self.groups.vnode_of(key::token_of(stored).unwrap_or_default()).0
    }
}

/// Makes an entry known to its vnode's schedule. `written` is the time of its row's last write.
pub(crate) fn schedule(vnode: &mut Vnode, slot: Slot, written: Option<Millis>) {
    let is_retired = matches!(slot, Slot::Counter(it) if vnode.clock().dots().is_closed(it));
    vnode.change_schedule(|schedule| match slot {
        Slot::Far { opens, .. } => schedule.far.note(opens),
        Slot::Near(second) => schedule.near.note(second),
        Slot::Counter(_) if is_retired => schedule.ask_for_pass(),
        Slot::Counter(_) | Slot::History(_) => {}
        Slot::Sweep | Slot::Context | Slot::Waiting => schedule.note_waiting(written),
    });
}

/// The tables that have a tree, even if the catalog does not know them.
fn stored_tables(db: &Db) -> impl Iterator<Item = TableId> {
    db.trees().into_iter().filter_map(|name| records::table_of_tree(&name))
}
