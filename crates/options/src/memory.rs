//! The memory budget of a node, and its division among caches and memtables.

use std::path::Path;

use crate::validate::Validation;
use crate::{OptionsError, raw};

/// The default budget is one part in so many of the available memory. The rest is for the page
/// cache, requests and hints.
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

        let left = total.saturating_sub([rows, blocks, all].into_iter().flatten().sum());
        // Files that predate the budget often give the block cache all of it.
        let left = left.max(total / 4);
        let memtables = all.unwrap_or((left / 4).clamp(4, MAX_PART).max(one.unwrap_or(0)));
        let memtable = one.unwrap_or(MEMTABLE.min(memtables / 2));
        if memtables < memtable {
            let why =
                format!("`storage.memtable_mb` is {memtable}; the total must fit one memtable");
            return Err(self.conflict("storage.memtables_mb", memtables, why));
        }
        let row_cache = rows.unwrap_or((left / 2).min(MAX_PART));
        let merge_cache = row_cache.div_ceil(MERGE_SHARE);
        let rest = total.saturating_sub(memtables + row_cache + merge_cache);
        let block_cache = blocks.unwrap_or(rest.max(1));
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
        assert_eq!(sizes(&[("memory", 256)]), [128, 60, 64, 32]);
        assert_eq!(sizes(&[("memory", 8_192)]), [1_024, 6_112, 1_024, 64]);
        assert_eq!(sizes(&[("memory", 256), ("row_cache", 0)]), [0, 192, 64, 32]);
        assert_eq!(sizes(&[("memory", 256), ("block_cache", 128)]), [64, 128, 32, 16]);
        assert_eq!(sizes(&[("memory", 256), ("memtables", 128)]), [64, 62, 128, 64]);
        assert_eq!(sizes(&[("memory", 256), ("memtable", 100)]), [128, 24, 100, 100]);
        // A size that takes the whole budget leaves the others enough to work with.
        assert_eq!(sizes(&[("memory", 256), ("block_cache", 999)]), [32, 999, 16, 8]);
    }
}
