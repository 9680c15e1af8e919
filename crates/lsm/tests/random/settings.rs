//! Draws every setting of a database and its trees.
//!
//! No struct here is completed with `..`, so a new setting does not compile until it is drawn.

use std::sync::Arc;
use std::time::Duration;

use meridian_base::random::SplitMix64;
use meridian_lsm::{
    Blobs, Compaction, CompactionFilter, Compression, DbOptions, MergeOperator, OnDamage,
    RateLimit, SyncPolicy, Tiers, TreeConfig,
};

pub struct Random(SplitMix64);

impl Random {
    pub const fn new(seed: u64) -> Self {
        Self(SplitMix64::new(seed))
    }

    pub const fn number(&mut self) -> u64 {
        self.0.next_u64()
    }

    pub fn below(&mut self, bound: usize) -> usize {
        self.0.index(bound)
    }

    pub fn one_in(&mut self, cases: usize) -> bool {
        self.below(cases) == 0
    }

    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    /// A limit of any order of magnitude. Most are low, because a test reaches only those.
    pub fn limit<T: TryFrom<u64, Error: std::fmt::Debug>>(&mut self, least: u64, most: u64) -> T {
        let orders = u64::from((most / least.max(1)).ilog2()) + 1;
        let base = least.max(1) << self.0.below(orders).min(self.0.below(orders));
        let limit = if self.one_in(4) { least } else { most.min(base + self.0.below(base)) };
        limit.try_into().unwrap()
    }

    /// `least_file_bytes` bounds the number of files of a test that writes much.
    pub fn options(&mut self, least_file_bytes: u64) -> DbOptions {
        let every = SyncPolicy::Every {
            interval: Duration::from_millis(self.limit(0, 1_000)),
            writes: self.limit(0, 10_000),
        };
        let rate = RateLimit::BytesPerSecond(self.limit(1 << 20, 1 << 30));
        DbOptions {
            sync: self.pick(&[every, every, SyncPolicy::Always, SyncPolicy::Os]),
            block_cache_bytes: self.limit::<u64>(0, 32 << 10) << 10,
            memtable_total_bytes: match self.one_in(2) {
                true => 1 << 20,
                false => self.limit(1 << 20, 256 << 20),
            },
            wal_segment_bytes: self.limit(least_file_bytes, 1 << 30),
            wal_segment_age: Duration::from_millis(self.limit(1, 600_000)),
            table_bytes: self.limit(least_file_bytes, 64 << 20),
            on_damage: self.pick(&[
                OnDamage::Refuse,
                OnDamage::OpenAndReport,
                OnDamage::OpenWithoutTables,
            ]),
            subcompactions: self.below(9),
            rate_limit: self.pick(&[RateLimit::None, RateLimit::None, RateLimit::Auto, rate]),
            flush_on_close: self.one_in(2),
        }
    }

    /// The operator and the filter are the caller's, because its oracle must know them.
    pub fn tree(
        &mut self,
        name: &str,
        merge: Arc<dyn MergeOperator>,
        compaction_filter: Option<Arc<dyn CompactionFilter>>,
    ) -> TreeConfig {
        TreeConfig {
            name: name.to_owned(),
            merge: Some(merge),
            memtable_bytes: self.limit(64 << 10, 64 << 20),
            compression: self.compression(),
            bottom_compression: self.one_in(3).then(|| self.compression()),
            blobs: self.one_in(2).then(|| Blobs {
                threshold: self.limit(0, 64 << 10),
                garbage_percent: self.pick(&[0, 1, 25, 50, 100, 101]),
                oldest_percent: self.pick(&[0, 30, 100, 100]),
            }),
            block_bytes: self.limit(1 << 10, 64 << 10),
            bloom_bits_per_key: self.limit(0, u8::MAX.into()),
            bloom_by_run: self.one_in(2),
            partition_bytes: self.limit(0, 64 << 10),
            compaction: self.compaction(),
            compaction_filter,
        }
    }

    fn compression(&mut self) -> Compression {
        match self.below(12) {
            0 => Compression::ZstdTrained(self.limit(1, 6)),
            1 => Compression::Zstd(self.pick(&[-3, 0, 1, 3, 6])),
            2..4 => Compression::Snappy,
            4..8 => Compression::Lz4,
            _ => Compression::None,
        }
    }

    fn compaction(&mut self) -> Compaction {
        let min_runs = self.limit(2, 8);
        let tiers = Tiers {
            min_runs,
            max_runs: min_runs + self.limit::<usize>(0, 32),
            low_percent: self.pick(&[0, 50, 90, 100]),
            high_percent: self.limit(100, 1_000),
            small_bytes: self.limit(0, 50 << 20),
        };
        let (bytes, factor) = (self.limit(1, 64 << 20), self.limit(2, 20));
        match self.below(5) {
            0 => Compaction::SizeTiered(tiers),
            1 => Compaction::TimeWindow { window_ms: self.limit(1, 3_600_000), tiers },
            2 => Compaction::Hybrid { tiers, run_bytes: bytes, factor },
            _ => Compaction::Leveled { l0_files: self.limit(1, 8), l1_bytes: bytes, factor },
        }
    }
}
