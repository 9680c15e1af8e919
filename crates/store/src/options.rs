//! Every setting of a store: unit, default, and why.
//!
//! Worst-case memory: `total_memtable_bytes` and a memtable more, `block_cache_bytes`, the row cache,
//! 2.5 times `write_id_table_bytes`, filters and indexes of the tables (about 1.7 bytes a key), and for each
//! vnode of a keyspace that was ever written about 100 bytes and 50 for each actor of its clock.

use meridian_lsm::{DbOptions, OnDamage, SyncPolicy};
use meridian_topology::VnodeCount;
use meridian_types::{HlcClock, Partitioner};

use crate::error::StoreError;

/// Who writes the log of a store's writes to its file and syncs it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogMode {
    /// A thread of its own. A store without workers has none: as [`Self::Inline`] then.
    #[default]
    Threads,
    /// Whoever writes, within the call; and whoever asks when a commit is settled. Without workers.
    Inline,
    /// Whoever has [`crate::Store::log_driver`], when it is called. Without workers.
    Driven,
}

/// The settings of a store.
#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// When a write is durable. Default: every 100 ms or 1000 writes, whichever is first.
    pub sync: SyncPolicy,
    /// Bytes of blocks kept in memory, all tables together. Default 32 MiB; give a server a third
    /// of its memory.
    pub block_cache_bytes: u64,
    /// Bytes at which a table's memtable is sealed and flushed. Default 64 MiB.
    pub memtable_bytes: usize,
    /// Bytes of all memtables together; beyond it the largest is flushed. Default 256 MiB.
    pub total_memtable_bytes: usize,
    /// Size in bytes at which a new WAL segment starts. Default 1 GiB.
    pub wal_segment_bytes: u64,
    /// How far ahead of this node's wall clock a stamp may be before it is refused, in
    /// milliseconds. Default one minute: more than any synchronised clock is off, and less than
    /// anybody would take for a time of day.
    pub max_clock_ahead_ms: u64,
    /// Bytes of recent writes remembered by their names, so that a retry gets the dot of the first
    /// try. Default 16 MiB.
    pub write_id_table_bytes: usize,
    /// How long a write stays in that table, in milliseconds. Default five minutes. The stored
    /// receipt of a client's write lasts longer.
    pub write_id_ttl_ms: u64,
    /// Writes whose rows are remembered: a replica that lacks some of them is served without a look through
    /// their vnodes. Default 65,536.
    pub recent_dots: usize,
    /// Elements of a key up to which they are counted anew whenever somebody asks how many they are: that
    /// costs less than what every write to a key pays whose number is kept. Default 128.
    pub counted_anew: u64,
    /// Threads that flush and compact, beside one that writes the log. 0 starts none at all: then
    /// the log is written by whoever writes, and [`crate::Store::poll_job`] does the rest, so that
    /// a simulation is deterministic. Default 2.
    pub workers: usize,
    /// Who writes the log. Default [`LogMode::Threads`].
    pub log: LogMode,
    /// How keys become tokens; fixed for the life of the data directory.
    pub partitioner: Partitioner,
    /// The base-2 logarithm of the number of vnodes; fixed for the life of the data directory.
    /// Default 8.
    pub vnode_bits: u32,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            sync: SyncPolicy::default(),
            block_cache_bytes: 32 << 20,
            memtable_bytes: 64 << 20,
            total_memtable_bytes: 256 << 20,
            wal_segment_bytes: 1 << 30,
            max_clock_ahead_ms: HlcClock::DEFAULT_MAX_AHEAD_MS,
            write_id_table_bytes: 16 << 20,
            write_id_ttl_ms: 5 * 60 * 1000,
            recent_dots: 65_536,
            counted_anew: 128,
            workers: 2,
            log: LogMode::default(),
            partitioner: Partitioner::default(),
            vnode_bits: 8,
        }
    }
}

/// The bytes of clocks and votes after which their memtable is flushed, which releases the WAL. It
/// keeps only the latest of each vnode, but a replay inserts them all.
pub(crate) const CLOCKS_MEMTABLE_BYTES: usize = 32 << 20;

/// How many past clocks a vnode keeps, at least, during as many of its writes as `recent_dots`.
pub(crate) const CLOCKS_PER_RECENT: u64 = 8;

/// zstd's own default: the next levels cost more time than they save space.
pub(crate) const ZSTD_LEVEL: i32 = 3;

impl StoreOptions {
    pub(crate) fn vnode_count(&self) -> Result<VnodeCount, StoreError> {
        let count = 1u32.checked_shl(self.vnode_bits).map(VnodeCount::new);
        count.and_then(Result::ok).ok_or_else(|| StoreError::InvalidOption {
            option: "vnode_bits",
            given: u64::from(self.vnode_bits),
            allowed: format!("use 0 to {}", VnodeCount::MAX.ilog2()),
        })
    }

    pub(crate) fn check_log(&self) -> Result<(), StoreError> {
        if self.log == LogMode::Threads || self.workers == 0 {
            return Ok(());
        }
        let allowed = format!("use 0 with WAL mode {:?}", self.log);
        Err(StoreError::InvalidOption { option: "workers", given: self.workers as u64, allowed })
    }

    pub(crate) fn db(&self) -> DbOptions {
        DbOptions {
            sync: self.sync,
            block_cache_bytes: self.block_cache_bytes,
            memtable_total_bytes: self.total_memtable_bytes,
            wal_segment_bytes: self.wal_segment_bytes,
            on_damage: OnDamage::OpenWithoutTables,
            ..DbOptions::default()
        }
    }
}
