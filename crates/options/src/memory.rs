//! The memory budget of a node, and its division among the parts of the process.

use std::path::Path;

use crate::validate::Validation;
use crate::{OptionsError, StorageOptions, raw};

/// The default budget is one part in so many of the available memory. The rest is for the page
/// cache.
const DEFAULT_SHARE: u64 = 3;
/// The smallest default budget, in MiB.
const MIN_BUDGET: u64 = 32;
/// The default budget where the system does not report its memory, in MiB.
const UNKNOWN_BUDGET: u64 = 512;
/// The most that the budget gives to the row cache, and to the memtables, in MiB.
const MAX_PART: u64 = 1_024;
/// The default size of one memtable, in MiB.
const MEMTABLE: u64 = 64;
/// The cache of merge results is one part in so many of the row cache.
const MERGE_SHARE: u64 = 32;

/// The executable, the threads and an empty store, in MiB.
const PROGRAM: u64 = 96;
/// The smallest budget that a busy node can keep, in MiB.
const BUSY_NODE: u64 = 256;
/// The working memory of a large budget is this many MiB plus an eighth.
const WORKING: u64 = 512;
/// The least memory for slow clients, in MiB: one request of the largest size.
const MIN_CLIENTS: u64 = 32;
/// More running requests than this would only time out.
const MAX_REQUEST_BYTES: usize = 256 << 20;

/// The MiB of a budget that are for caches and memtables, and its working memory: that for clients,
/// hints, scripts, repair, compaction and the allocator.
fn divide(total: u64) -> (u64, u64) {
    let rest = total - PROGRAM.min(total * 3 / 8);
    let working = (rest / 2).min(WORKING + rest / 8);
    (rest - working, working)
}

impl StorageOptions {
    /// The memory for incomplete requests and unsent replies.
    #[must_use]
    pub fn client_memory_bytes(&self) -> usize {
        let (_, working) = divide(self.memory_bytes >> 20);
        usize::try_from((working / 4).max(MIN_CLIENTS) << 20).unwrap_or(usize::MAX)
    }

    /// The size of running requests above which further ones are refused. Uploads pause long before.
    #[must_use]
    pub fn request_memory_bytes(&self) -> usize {
        2 * self.client_memory_bytes().min(MAX_REQUEST_BYTES / 2)
    }

    /// The resident memory that the caches make room for: the budget, unless it is too small for a
    /// busy node or for the sizes that are set.
    #[must_use]
    pub fn resident_limit_bytes(&self) -> u64 {
        let (storage, _) = divide(self.memory_bytes >> 20);
        let sizes = self.row_cache_bytes + self.block_cache_bytes + self.memtables_bytes as u64;
        self.memory_bytes.max(BUSY_NODE << 20) + sizes.saturating_sub(storage << 20)
    }

    /// The default of `replication.hint_memory_mb`.
    pub(crate) fn hint_memory_mb(&self) -> u64 {
        (self.memory_bytes >> 20).clamp(256, 512) / 4
    }
}

/// Sizes in MiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Budget {
    pub(crate) total: u64,
    pub(crate) row_cache: u64,
    pub(crate) merge_cache: u64,
    pub(crate) block_cache: u64,
    pub(crate) memtables: u64,
    pub(crate) memtable: u64,
}

impl Validation<'_> {
    /// Divides the budget. A size that is set is taken as it is, and the others share the rest.
    pub(crate) fn budget(&self, raw: &raw::Storage) -> Result<Budget, OptionsError> {
        let given = |key, value: Option<u64>| value.map(|_| self.number(key, value)).transpose();
        let rows = given("storage.row_cache_mb", raw.row_cache_mb)?;
        let blocks = given("storage.block_cache_mb", raw.block_cache_mb)?;
        let one = given("storage.memtable_mb", raw.memtable_mb)?;
        let all = given("storage.memtables_mb", raw.memtables_mb)?;
        let total = given("storage.memory_mb", raw.memory_mb)?
            .unwrap_or_else(|| default_budget(Path::new("/")));

        let (storage, _) = divide(total);
        let left = storage.saturating_sub([rows, blocks, all].into_iter().flatten().sum());
        // Files that predate the budget often give the block cache all of it.
        let left = left.max(storage / 2);
        let memtables = all.unwrap_or((left * 3 / 8).clamp(4, MAX_PART).max(one.unwrap_or(0)));
        let memtable = one.unwrap_or(MEMTABLE.min(memtables / 2));
        if memtables < memtable {
            let why =
                format!("`storage.memtable_mb` is {memtable}; the total must fit one memtable");
            return Err(self.conflict("storage.memtables_mb", memtables, why));
        }
        let row_cache = rows.unwrap_or((left * 3 / 8).min(MAX_PART));
        let merge_cache = row_cache.div_ceil(MERGE_SHARE);
        let rest = storage.saturating_sub(memtables + row_cache + merge_cache);
        let block_cache = blocks.unwrap_or(rest.max(storage.div_ceil(16)));
        Ok(Budget { total, row_cache, merge_cache, block_cache, memtables, memtable })
    }
}

/// The default budget in MiB, for the system whose files are under `root`.
fn default_budget(root: &Path) -> u64 {
    let available = meridian_telemetry::memory_limit(root);
    available.map_or(UNKNOWN_BUDGET, |bytes| ((bytes >> 20) / DEFAULT_SHARE).max(MIN_BUDGET))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Options, Sources};

    fn budget_with(files: &[(&str, &str)]) -> u64 {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in [("proc/meminfo", "MemTotal:  12582912 kB\n")].iter().chain(files) {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        default_budget(root.path())
    }

    #[test]
    fn the_default_budget_follows_the_lowest_limit() {
        assert_eq!(budget_with(&[]), 4_096);
        let v2 = ("proc/self/cgroup", "0::/slice/service\n");
        let unlimited = ("sys/fs/cgroup/slice/service/memory.max", "max\n");
        assert_eq!(budget_with(&[v2, unlimited]), 4_096);
        let parent = ("sys/fs/cgroup/slice/memory.max", "805306368\n");
        assert_eq!(budget_with(&[v2, unlimited, parent]), 256);

        let v1 = ("proc/self/cgroup", "5:cpu:/\n4:memory:/docker/1f\n0::/\n");
        let container = "sys/fs/cgroup/memory/memory.limit_in_bytes";
        assert_eq!(budget_with(&[v1, (container, "9223372036854771712\n")]), 4_096);
        assert_eq!(budget_with(&[v1, (container, "402653184\n")]), 128);
        assert_eq!(budget_with(&[v1, (container, "1048576\n")]), MIN_BUDGET);
    }

    /// The row cache, the block cache, all memtables and one memtable, in MiB.
    fn sizes(settings: &[(&str, u64)]) -> [u64; 4] {
        let flag = |(key, mb): &(&str, u64)| (format!("storage.{key}_mb"), mb.to_string());
        let environment = vec![("MERIDIAN_CLUSTER__SECRET".into(), "0123456789abcdef".into())];
        let sources =
            Sources { file: None, environment, flags: settings.iter().map(flag).collect() };
        let it = Options::load(&sources).unwrap().options.storage;
        let (all, one) = (it.memtables_bytes as u64, it.memtable_bytes as u64);
        [it.row_cache_bytes, it.block_cache_bytes, all, one].map(|bytes| bytes >> 20)
    }

    #[test]
    fn the_budget_is_divided_around_the_sizes_that_are_set() {
        assert_eq!(sizes(&[("memory", 256)]), [30, 19, 30, 15]);
        assert_eq!(sizes(&[("memory", 8_192)]), [1_024, 4_492, 1_024, 64]);
        assert_eq!(sizes(&[("memory", 256), ("row_cache", 0)]), [0, 50, 30, 15]);
        assert_eq!(sizes(&[("memory", 256), ("block_cache", 32)]), [18, 32, 18, 9]);
        assert_eq!(sizes(&[("memory", 256), ("memtables", 40)]), [15, 24, 40, 20]);
        assert_eq!(sizes(&[("memory", 256), ("memtable", 40)]), [30, 9, 40, 40]);
        // A size that takes the whole budget leaves the others enough to work with.
        assert_eq!(sizes(&[("memory", 256), ("block_cache", 999)]), [15, 999, 15, 7]);
        assert_eq!(sizes(&[("memory", 256), ("memtables", 128)]), [15, 5, 128, 64]);
    }
}
