//! The catalog, its open tables and the vnodes of its keyspaces.

pub(crate) mod catalog;
mod catalog_copy;
mod conflicts;
pub(crate) mod dead_entries;
pub(crate) mod dead_ranges;
pub(crate) mod dropped;
pub(crate) mod expired;
pub(crate) mod hot_keys;
pub(crate) mod indexes;
pub(crate) mod masks;
mod merge_backlog;
pub(crate) mod outlines;
pub(crate) mod set_aside;
pub(crate) mod skip_cleared;
pub(crate) mod summaries;
pub(crate) mod table;
pub(crate) mod wanted;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use bytes::Bytes;
use meridian_crdt::{ConflictPolicy, VnodeClock};
use meridian_lsm::{Blobs, Compression, Db, TreeConfig, WriteBatch};
use meridian_topology::VnodeCount;
use meridian_types::{
    Catalog, Compression as TableCompression, Hlc, KeyspaceId, Limits, Partitioner, RowKey,
    RowName, TableDef, TableId, TableSettings, Token, VnodeId, crc16,
};
use meridian_vfs::Fs;
use parking_lot::{Mutex, MutexGuard};

use self::catalog::compaction_of;
use self::conflicts::TableConflicts;
use self::dropped::DroppedKeyspaces;
use self::set_aside::{ContainedMerge, SetAside};
use self::table::{Place, Table};
use crate::engine::Engine;
use crate::error::StoreError;
use crate::format::key::{self, PagePosition};
use crate::format::merge_operators::{RowMerge, SharedPolicy};
use crate::format::records;
use crate::node::LocalNode;
use crate::options::ZSTD_LEVEL;
use crate::vnode::locks::{Vnode, Vnodes};

/// An immutable snapshot of the catalog and its open tables.
#[derive(Default)]
pub(crate) struct View {
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) tables: BTreeMap<TableId, Arc<Table>>,
    /// Tables that are gone.
    pub(crate) dropped: BTreeSet<TableId>,
    pub(crate) keyspaces: BTreeMap<KeyspaceId, Arc<Vnodes>>,
    /// The keyspaces that have replicas in several datacenters.
    pub(crate) multi_dc: BTreeSet<KeyspaceId>,
    pub(crate) dropped_keyspaces: DroppedKeyspaces,
}

/// The settings of [`Tables`], which are fixed until a restart or split.
pub(crate) struct TablesConfig {
    pub(crate) fs: Arc<dyn Fs>,
    pub(crate) dir: PathBuf,
    pub(crate) partitioner: Partitioner,
    pub(crate) count: VnodeCount,
    pub(crate) memtable_bytes: usize,
    /// No entry from before the start has a higher timestamp.
    pub(crate) floor: Hlc,
}

pub(crate) struct Tables {
    db: Db,
    engine: Arc<Engine>,
    node: Arc<LocalNode>,
    config: TablesConfig,
    view: ArcSwap<View>,
    change: Mutex<()>,
}

impl Tables {
    /// Starts with the vnodes found on disk, and without a catalog.
    pub(crate) fn new(
        (db, engine): (Db, Arc<Engine>),
        node: Arc<LocalNode>,
        config: TablesConfig,
        keyspaces: BTreeMap<KeyspaceId, Arc<Vnodes>>,
    ) -> Self {
        let view = ArcSwap::from_pointee(View { keyspaces, ..View::default() });
        Self { db, engine, node, config, view, change: Mutex::new(()) }
    }

    pub(crate) const fn config(&self) -> &TablesConfig {
        &self.config
    }

    pub(crate) const fn count(&self) -> VnodeCount {
        self.config.count
    }

    pub(crate) fn view(&self) -> Guard<Arc<View>> {
        self.view.load()
    }

    /// As [`Self::view`], for long work.
    pub(crate) fn pinned_view(&self) -> Arc<View> {
        self.view.load_full()
    }

    pub(crate) fn get(&self, id: TableId) -> Result<Arc<Table>, StoreError> {
        self.view().tables.get(&id).cloned().ok_or(StoreError::UnknownTable(id))
    }

    /// The tables of a keyspace in the order of their IDs, from that of a position on.
    pub(crate) fn of_keyspace(
        &self,
        keyspace: KeyspaceId,
        from: Option<&PagePosition>,
    ) -> Vec<Arc<Table>> {
        let (view, from) = (self.view(), from.map_or(TableId(0), |(table, _)| *table));
        let tables = view.tables.range(from..).map(|(_, table)| table);
        tables.filter(|table| table.def.keyspace == keyspace).cloned().collect()
    }

    /// The vnodes of a keyspace, even if it was dropped recently.
    pub(crate) fn vnodes(&self, keyspace: KeyspaceId) -> Result<Arc<Vnodes>, StoreError> {
        let view = self.view();
        let known =
            view.keyspaces.get(&keyspace).or_else(|| view.dropped_keyspaces.get(keyspace)).cloned();
        known.ok_or(StoreError::UnknownKeyspace(keyspace))
    }

    /// The vnodes of a keyspace that has all of these.
    pub(crate) fn vnodes_with(
        &self,
        keyspace: KeyspaceId,
        some: &[VnodeId],
    ) -> Result<Arc<Vnodes>, StoreError> {
        let vnodes = self.vnodes(keyspace)?;
        some.iter().try_for_each(|vnode| vnodes.check(*vnode))?;
        Ok(vnodes)
    }

    /// The vnodes of a keyspace, if this one is among them.
    pub(crate) fn vnodes_of(&self, keyspace: KeyspaceId, vnode: VnodeId) -> Option<Arc<Vnodes>> {
        let vnodes = self.view().keyspaces.get(&keyspace).cloned()?;
        vnodes.check(vnode).is_ok().then_some(vnodes)
    }

    pub(crate) fn clock(&self, keyspace: KeyspaceId, vnode: VnodeId) -> Arc<VnodeClock> {
        let view = self.view();
        view.keyspaces.get(&keyspace).map_or_else(Arc::default, |vnodes| vnodes.clock(vnode))
    }

    /// Up to `limit` vnodes after `after` that satisfy a condition.
    pub(crate) fn find_vnodes(
        &self,
        after: Option<(KeyspaceId, VnodeId)>,
        limit: usize,
        is_wanted: impl Fn(&Vnode) -> bool,
    ) -> Vec<(KeyspaceId, VnodeId)> {
        let from = after.map_or(KeyspaceId(0), |(keyspace, _)| keyspace);
        let mut found = Vec::new();
        for (keyspace, vnodes) in self.pinned_view().keyspaces.range(from..) {
            let after = after.filter(|(last, _)| last == keyspace).map(|(_, vnode)| vnode);
            let some = vnodes.find(after, limit - found.len(), &is_wanted);
            found.extend(some.into_iter().map(|vnode| (*keyspace, vnode)));
        }
        found
    }

    pub(crate) fn stored_range(&self, vnode: VnodeId) -> (Bound<Bytes>, Bound<Bytes>) {
        key::stored_range(self.count(), vnode)
    }

    pub(crate) fn token(&self, key: &[u8]) -> Token {
        self.config.partitioner.token(key)
    }

    pub(crate) fn vnode_of(&self, key: &[u8]) -> VnodeId {
        // The slot is the top of the token, so the rest of the hash matters only on a finer ring.
        let is_by_slot = self.config.partitioner == Partitioner::SlotMurmur3
            && self.count().get() <= crc16::SLOTS.into();
        self.count().vnode_of(if is_by_slot {
            Token::of_slot(crc16::slot(key))
        } else {
            self.token(key)
        })
    }

    /// Where a key lies on the ring. In a typed table all rows of a key lie together.
    pub(crate) fn token_of(&self, table: &TableDef, key: &Bytes) -> Result<Token, StoreError> {
        if table.options.policy == ConflictPolicy::Typed {
            let (key, _) = RowName::parts(key).ok_or(StoreError::NoRowName(table.id))?;
            return Ok(self.token(&key));
        }
        Ok(self.token(key))
    }

    pub(crate) fn row_key(&self, table: &TableDef, key: Bytes) -> RowKey {
        let token = self.token_of(table, &key).unwrap_or_default();
        let vnode = self.count().vnode_of(token);
        RowKey { keyspace: table.keyspace, table: table.id, vnode, key }
    }

    pub(crate) fn locate(&self, row: &RowKey) -> Result<Place, StoreError> {
        let table = self.get(row.table)?;
        let token = self.checked_token(&table, row)?;
        let key = table.stored_key(token.high(), &row.key);
        Ok(Place { table, vnode: row.vnode, token, key })
    }

    /// The token of a row, unless the row's address is wrong.
    pub(crate) fn checked_token(&self, table: &Table, row: &RowKey) -> Result<Token, StoreError> {
        if table.def.keyspace != row.keyspace {
            let (given, actual) = (row.keyspace, table.def.keyspace);
            return Err(StoreError::WrongKeyspace { table: row.table, given, actual });
        }
        let is_typed = table.def.options.policy == ConflictPolicy::Typed;
        let limits = if is_typed { Limits::TYPED_ROW } else { Limits::DEFAULT };
        limits.check_key(&row.key)?;
        let token = self.token_of(&table.def, &row.key)?;
        let vnode = self.count().vnode_of(token);
        if vnode != row.vnode {
            return Err(StoreError::WrongVnode { given: row.vnode, actual: vnode });
        }
        Ok(token)
    }

    /// As [`Self::locate`], but returns `None` for a dropped table.
    pub(crate) fn locate_unless_dropped(&self, row: &RowKey) -> Result<Option<Place>, StoreError> {
        match self.locate(row) {
            Err(StoreError::UnknownTable(table)) if self.view().dropped.contains(&table) => {
                Ok(None)
            }
            found => found.map(Some),
        }
    }

    /// Locates the head row of a typed key.
    pub(crate) fn locate_head(&self, table: &TableDef, key: &[u8]) -> Result<Place, StoreError> {
        self.locate(&self.row_key(table, RowName::join(key, b"")))
    }

    /// Excludes other changes of the catalog or ring, and the closing of the store.
    pub(crate) fn lock_catalog(&self) -> Result<MutexGuard<'_, ()>, StoreError> {
        let lock = self.change.lock();
        self.engine.check_open().map(|()| lock)
    }

    /// Waits for the writes that began before [`Engine::refuse_writes`].
    pub(crate) fn drain(&self) {
        drop(self.change.lock());
        let view = self.pinned_view();
        view.keyspaces.values().chain(view.dropped_keyspaces.values()).for_each(|it| it.drain());
    }

    pub(crate) fn join_catalog(&self, other: &Catalog) -> Result<bool, StoreError> {
        let _change = self.lock_catalog()?;
        let mut catalog = Catalog::clone(&self.view().catalog);
        if !catalog.join(other) {
            return Ok(false);
        }
        // A tree that an earlier change failed to drop must not serve a new index.
        indexes::retain(&self.db, self.pinned_view().tables.values())?;
        let first = dropped::before_reuse(&self.view().catalog, &catalog);
        for catalog in first.into_iter().chain([catalog]) {
            catalog::save(&**self.node.metadata(), &catalog)?;
            catalog_copy::save(&*self.config.fs, &self.config.dir, &catalog)?;
            self.install(Arc::new(catalog))?;
        }
        Ok(true)
    }

    /// Opens the catalog's tables and publishes it. Only one thread may call this at a time.
    pub(crate) fn install(&self, catalog: Arc<Catalog>) -> Result<(), StoreError> {
        let before = self.pinned_view();
        let mut keyspaces = before.keyspaces.clone();
        let mut dropped_keyspaces = before.dropped_keyspaces.clone();
        let released = dropped_keyspaces
            .extend(keyspaces.extract_if(.., |id, _| catalog.is_dropped_keyspace(*id)));
        for def in catalog.keyspaces_in_use().into_values() {
            let (TablesConfig { count, floor, fs, .. }, life) = (&self.config, self.node.life());
            let new =
                || Arc::new(Vnodes::new(def.id, *count, *floor, life.incarnation, fs.clone()));
            keyspaces.entry(def.id).or_insert_with(new);
        }
        let mut tables = BTreeMap::new();
        for def in catalog.tables_in_use().into_values() {
            // The keyspace of a table may arrive after it.
            let Some(vnodes) = keyspaces.get(&def.keyspace) else { continue };
            let (known, settings) = (before.tables.get(&def.id), catalog.table_settings(&def.name));
            let table = match known.filter(|it| *it.def == *def && it.settings == settings) {
                Some(table) => table.clone(),
                None => Arc::new(self.table(def, settings, known, vnodes.clone())?),
            };
            indexes::open(&self.db, &table, self.config.memtable_bytes)?;
            summaries::open(&self.db, &table, self.config.memtable_bytes)?;
            tables.insert(def.id, table);
        }
        let dropped = catalog.dropped_tables().filter(|id| !tables.contains_key(id)).collect();
        let multi_dc = (catalog.keyspaces())
            .filter(|it| it.replicas().values().filter(|n| **n > 0).count() > 1)
            .map(|it| it.id)
            .collect();
        let view = View {
            catalog: catalog.clone(),
            tables,
            dropped,
            keyspaces,
            multi_dc,
            dropped_keyspaces,
        };
        self.view.store(Arc::new(view));
        // New requests can no longer reach these trees.
        dropped::remove(&self.db, &catalog)?;
        self.remove_records(released)?;
        indexes::retain(&self.db, self.pinned_view().tables.values())
    }

    /// Writes a batch of an index's build or progress, which belongs to no vnode.
    pub(crate) fn write_index(&self, batch: WriteBatch) -> Result<(), StoreError> {
        let _open = self.lock_catalog()?;
        Ok(self.db.write(batch).map(drop)?)
    }

    fn table(
        &self,
        def: &TableDef,
        settings: TableSettings,
        before: Option<&Arc<Table>>,
        vnodes: Arc<Vnodes>,
    ) -> Result<Table, StoreError> {
        let policy = match before {
            Some(table) => table.policy.clone(),
            None => SharedPolicy::new(def.options.policy),
        };
        let new = || Arc::new(SetAside::new(def.name.clone()));
        let set_aside = before.map_or_else(new, |table| Arc::clone(&table.set_aside));
        let operator = RowMerge::new(policy.clone());
        let merge = ContainedMerge { operator, set_aside: Arc::clone(&set_aside) };
        let defaults = TreeConfig::new(records::tree_name(def.id));
        let blobs = |threshold| Blobs { threshold, ..Blobs::default() };
        let config = TreeConfig {
            memtable_bytes: settings
                .bytes(TableSettings::MEMTABLE_SIZE)
                .unwrap_or(self.config.memtable_bytes),
            block_bytes: settings.bytes(TableSettings::BLOCK_SIZE).unwrap_or(defaults.block_bytes),
            blobs: settings.bytes(TableSettings::BLOB_THRESHOLD).map(blobs),
            compression: match def.options.compression {
                TableCompression::None => Compression::None,
                TableCompression::Lz4 => Compression::Lz4,
                TableCompression::Snappy => Compression::Snappy,
                TableCompression::Zstd => Compression::Zstd(ZSTD_LEVEL),
            },
            compaction: compaction_of(def),
            ..defaults.with_merge(Arc::new(merge))
        };
        let tree = self.db.create_tree(config)?;
        self.db.cache_rows(&tree, key::head_len)?;
        if def.options.policy == ConflictPolicy::Typed {
            self.db.filter_prefixes(&tree, key::KEY_PREFIX)?;
        }
        tree.set_partition_bits(self.count().get().ilog2());
        policy.set(def.options.policy);
        let indexes = before.map(|table| table.indexes.clone()).unwrap_or_default();
        let summaries = before.map(|table| table.summaries.clone()).unwrap_or_default();
        let conflicts = TableConflicts::new(def, &settings, before.map(|it| &it.conflicts));
        let (def, memtable) = (Arc::new(def.clone()), Default::default());
        Ok(Table {
            def,
            settings,
            conflicts,
            tree,
            memtable,
            indexes,
            summaries,
            set_aside,
            policy,
            vnodes,
        })
    }

    /// Deletes the vnode records of dropped keyspaces. This runs at startup, when no background
    /// work can be updating them.
    pub(crate) fn remove_dropped_keyspaces(&self) -> Result<(), StoreError> {
        self.remove_records(self.pinned_view().dropped_keyspaces.ids())
    }

    fn remove_records(&self, keyspaces: Vec<KeyspaceId>) -> Result<(), StoreError> {
        for prefix in keyspaces.into_iter().flat_map(records::keyspace_prefixes) {
            let range = (Bound::Included(Bytes::from(prefix.clone())), Bound::Unbounded);
            let (snapshot, mut batch) = (self.engine.snapshot(), WriteBatch::new());
            for record in self.engine.records().scan(range, &snapshot) {
                let (key, _) = record?;
                if !key.starts_with(&prefix) {
                    break;
                }
                batch.delete(self.engine.records(), key);
            }
            if !batch.is_empty() {
                self.db.write(batch)?;
            }
        }
        Ok(())
    }
}
