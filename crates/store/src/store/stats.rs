//! Statistics.

use std::sync::Arc;

use meridian_lsm::{DbStats, TreeStats};
use meridian_types::{Hlc, KeyspaceId, TableId, TableName, VnodeId};
use meridian_vfs::DiskRoom;

use super::Store;
use crate::tables::TablesConfig;
use crate::tables::table::Table;
use crate::vnode::heat::Heat;
use crate::vnode::locks::Vnodes;

impl Store {
    /// Adds to how long reads and writes of a vnode took, for [`Self::take_heat`]: the store has no clock.
    pub fn note_time(&self, keyspace: KeyspaceId, vnode: VnodeId, nanos: u64) {
        if let Some(vnodes) = self.owners.tables.vnodes_of(keyspace, vnode) {
            vnodes.lock(vnode).load.nanos += nanos;
        }
    }

    /// Returns and resets the load of each vnode and the hot keys.
    #[must_use]
    pub fn take_heat(&self) -> Heat {
        let view = self.owners.tables.pinned_view();
        let of = |(keyspace, vnodes): (&KeyspaceId, &Arc<Vnodes>)| {
            let keyspace = *keyspace;
            let loads = vnodes.take_loads().map(move |(vnode, load)| (keyspace, vnode, load));
            loads.collect::<Vec<_>>()
        };
        let vnodes = view.keyspaces.iter().flat_map(of).collect();
        Heat { vnodes, keys: self.owners.hot_keys.take() }
    }

    /// The disk's capacity and free space, if known.
    #[must_use]
    pub fn room(&self) -> Option<DiskRoom> {
        let TablesConfig { fs, dir, .. } = self.owners.tables.config();
        fs.room(dir)
    }

    /// How often a row with a long history was read whole since the store was opened.
    #[doc(hidden)]
    #[must_use]
    pub fn history_reads(&self) -> u64 {
        let view = self.owners.tables.pinned_view();
        view.tables.values().map(|table| table.summaries.long_reads.get()).sum()
    }

    /// What the store holds and has done.
    #[must_use]
    pub fn stats(&self) -> StoreStats {
        let view = self.owners.tables.pinned_view();
        let engine = self.owners.db.stats();
        let table = |table: &Arc<Table>| {
            let tree = engine.trees.iter().find(|tree| tree.name == table.tree.name());
            TableStats {
                table: table.def.id,
                name: table.def.name.clone(),
                estimated_rows: tree.map_or(0, |tree| tree.approximate_entries),
                disk_bytes: tree.map_or(0, disk_bytes),
                memtable_bytes: tree.map_or(0, |tree| tree.memtable_bytes + tree.sealed_bytes),
            }
        };
        StoreStats {
            tables: view.tables.values().map(table).collect(),
            blind_writes: self.owners.counters.blind.get(),
            reading_writes: self.owners.counters.applied.get(),
            duplicates: self.owners.counters.duplicates.get(),
            retries: self.owners.minter.retries(),
            joined_rows: self.owners.counters.joined.get(),
            reissued_values: self.owners.counters.reissued.get(),
            put_back_rows: self.owners.counters.put_back.get(),
            pull_rows_examined: self.owners.counters.pull_rows_examined.get(),
            counted_rows: self.owners.counters.counted_rows.get(),
            forgotten_entries: self.owners.counters.forgotten_entries.get(),
            forgotten_rows: self.owners.counters.forgotten_rows.get(),
            write_ids: self.owners.minter.write_ids().size(),
            highest_stamp: self.owners.minter.hlc().last(),
            disk_bytes: engine.trees.iter().map(disk_bytes).sum(),
            engine,
        }
    }
}

/// What a store holds, and what it has done since it was opened.
#[derive(Clone, Debug)]
pub struct StoreStats {
    /// The tables, by id.
    pub tables: Vec<TableStats>,
    /// Deltas stored without reading the row.
    pub blind_writes: u64,
    /// Deltas applied to a row that was read first.
    pub reading_writes: u64,
    /// Duplicate deltas.
    pub duplicates: u64,
    /// Retries recognised by their write ID.
    pub retries: u64,
    /// Rows that read repair or a pull changed.
    pub joined_rows: u64,
    /// Values that only this replica had when a rebuilding ended, and that were written anew.
    pub reissued_values: u64,
    /// Rows that got back what they had lost against their clock.
    pub put_back_rows: u64,
    /// Rows that were looked at for replicas that pull.
    pub pull_rows_examined: u64,
    /// Rows that were looked at to say how many elements a key has.
    pub counted_rows: u64,
    /// Collected tombstones and expired entries.
    pub forgotten_entries: u64,
    /// Rows that are gone with them.
    pub forgotten_rows: u64,
    /// Remembered write IDs, and their bytes.
    pub write_ids: (usize, usize),
    /// The highest stamp given or followed.
    pub highest_stamp: Hlc,
    /// Bytes of all tables on disk, those of the clocks among them, without the log.
    pub disk_bytes: u64,
    /// The storage engine's statistics.
    pub engine: DbStats,
}

/// What a table holds.
#[derive(Clone, Debug)]
pub struct TableStats {
    /// Its id.
    pub table: TableId,
    /// Its name.
    pub name: TableName,
    /// About how many rows it holds: at least so many as there are, because several versions of a
    /// row count until they are compacted, and tombstones count.
    pub estimated_rows: u64,
    /// Bytes of its files.
    pub disk_bytes: u64,
    /// Bytes of its memtables.
    pub memtable_bytes: u64,
}

fn disk_bytes(tree: &TreeStats) -> u64 {
    tree.levels.iter().map(|level| level.bytes).sum::<u64>() + tree.blob_bytes
}
