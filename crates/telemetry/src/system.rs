//! Reads the resource use and limits of this process from Linux's `/proc` and cgroup files.
//! Whatever is missing or unreadable, as on other systems, is `None`.

use std::path::{Path, PathBuf};

use procfs_core::FromRead;
use procfs_core::process::{Io, LimitValue, Limits, Stat, StatM};
use rustix::param::{clock_ticks_per_second, page_size};

/// The error number of "too many open files".
const EMFILE: i32 = 24;

/// One reading. Counters are totals.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct SystemSample {
    /// User and system CPU time of the process.
    pub cpu_seconds: Option<f64>,
    /// The cores that it may use, given its affinity and cgroup quota.
    pub cpu_cores: Option<f64>,
    /// Its resident memory.
    pub resident_bytes: Option<u64>,
    /// Its virtual memory.
    pub virtual_bytes: Option<u64>,
    /// Its threads.
    pub threads: Option<u64>,
    /// Its open file descriptors.
    pub open_files: Option<u64>,
    /// Its soft limit on file descriptors.
    pub open_files_limit: Option<u64>,
    /// Bytes that it read from storage devices.
    pub disk_read_bytes: Option<u64>,
    /// Bytes that it wrote to storage devices.
    pub disk_written_bytes: Option<u64>,
    /// IP bytes that its network namespace received.
    pub network_received_bytes: Option<u64>,
    /// IP bytes that its network namespace sent.
    pub network_sent_bytes: Option<u64>,
    /// Memory in use, without the page cache, where the limit applies.
    pub memory_used_bytes: Option<u64>,
    /// See [`memory_limit`].
    pub memory_limit_bytes: Option<u64>,
}

impl SystemSample {
    /// Reads the files under `root`, which is `/` outside tests. A process that has no file
    /// descriptor left cannot read them, and repeats the `previous` reading otherwise.
    #[must_use]
    pub fn read(root: &Path, previous: &Self) -> Self {
        let open_files = match root.join("proc/self/fd").read_dir() {
            Err(error) if error.raw_os_error() == Some(EMFILE) => {
                return Self { open_files: previous.open_files_limit, ..*previous };
            }
            listed => listed.ok().map(|descriptors| descriptors.count() as u64),
        };
        let (stat, sizes) = (own::<Stat>(root, "stat"), own::<StatM>(root, "statm"));
        let (io, limits) = (own::<Io>(root, "io"), own::<Limits>(root, "limits"));
        // `procfs` has no parser for `netstat`.
        let [netstat, snmp6] =
            ["netstat", "snmp6"].map(|name| text(root.join("proc/self/net").join(name)));
        let traffic = |v4, v6| Some(ip_counter(&netstat, v4)? + field(&snmp6, v6).unwrap_or(0));
        let cores = std::thread::available_parallelism().ok().map(|cores| cores.get() as f64);
        let memory = memory(root);
        Self {
            cpu_seconds: stat.as_ref().map(cpu_seconds),
            cpu_cores: cpu_quotas(root).chain(cores).reduce(f64::min),
            resident_bytes: sizes.map(|it| bytes_of(it.resident)),
            virtual_bytes: sizes.map(|it| bytes_of(it.size)),
            threads: stat.and_then(|it| it.num_threads.try_into().ok()),
            open_files,
            open_files_limit: limits.and_then(|it| match it.max_open_files.soft_limit {
                LimitValue::Value(limit) => Some(limit),
                LimitValue::Unlimited => None,
            }),
            disk_read_bytes: io.map(|it| it.read_bytes),
            disk_written_bytes: io.map(|it| it.write_bytes),
            network_received_bytes: traffic("InOctets", "Ip6InOctets"),
            network_sent_bytes: traffic("OutOctets", "Ip6OutOctets"),
            memory_used_bytes: memory.and_then(|(_, used)| used),
            memory_limit_bytes: memory.map(|(limit, _)| limit),
        }
    }
}

/// The machine's memory or the lowest limit of the process's cgroups, whichever is less.
#[must_use]
pub fn memory_limit(root: &Path) -> Option<u64> {
    memory(root).map(|(limit, _)| limit)
}

/// The lowest memory limit, and the use that counts towards it.
fn memory(root: &Path) -> Option<(u64, Option<u64>)> {
    // `procfs` refuses a `meminfo` that lacks any of the usual lines, as those of sandboxes do.
    let info = text(root.join("proc/meminfo"));
    let machine = kib(&info, "MemTotal:")
        .map(|all| (all, kib(&info, "MemAvailable:").map(|free| all.saturating_sub(free))));
    let limited = cgroups(root, "memory").into_iter().filter_map(|group| {
        // The word `max` means that there is no limit.
        let limits = ["memory.max", "memory.high", "memory.limit_in_bytes"];
        Some((limits.into_iter().filter_map(|file| number(&group, file)).min()?, group))
    });
    let lowest = limited.min().filter(|(limit, _)| machine.is_none_or(|(all, _)| *limit < all));
    lowest.map(|(limit, group)| (limit, cgroup_memory_use(&group))).or(machine)
}

/// The page cache is left out: it fills any limit, and the kernel reclaims it when needed.
fn cgroup_memory_use(group: &Path) -> Option<u64> {
    let (all, cache) = match number(group, "memory.current") {
        Some(all) => (all, ["active_file", "inactive_file"]),
        None => {
            (number(group, "memory.usage_in_bytes")?, ["total_active_file", "total_inactive_file"])
        }
    };
    let stat = text(group.join("memory.stat"));
    Some(all.saturating_sub(cache.into_iter().filter_map(|name| field(&stat, name)).sum()))
}

/// The quotas in cores. The standard library rounds them to whole cores, which would hide that a
/// container with half a core is saturated.
fn cpu_quotas(root: &Path) -> impl Iterator<Item = f64> {
    cgroups(root, "cpu").into_iter().filter_map(|group| {
        let files = ["cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"];
        let words = files.map(|file| text(group.join(file))).join(" ");
        // No quota is `max` in version 2 and -1 in version 1.
        let mut numbers = words.split_whitespace().map(|word| word.parse::<u64>().ok());
        let (quota, period) = (numbers.next()??, numbers.next()??);
        (quota > 0 && period > 0).then(|| quota as f64 / period as f64)
    })
}

/// The directories of the process's cgroup and its ancestors, in version 1 or 2. A container may
/// see its own cgroup at the root of the mount, which is an ancestor of every path.
fn cgroups(root: &Path, controller: &str) -> Vec<PathBuf> {
    let directories = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let mount = match controllers {
            "" => root.join("sys/fs/cgroup"),
            _ if controllers.split(',').any(|it| it == controller) => {
                root.join("sys/fs/cgroup").join(controller)
            }
            _ => return None,
        };
        let groups = Path::new(group.trim_start_matches('/')).ancestors();
        Some(groups.map(|group| mount.join(group)).collect::<Vec<_>>())
    };
    text(root.join("proc/self/cgroup")).lines().filter_map(directories).flatten().collect()
}

fn cpu_seconds(stat: &Stat) -> f64 {
    (stat.utime + stat.stime) as f64 / clock_ticks_per_second() as f64
}

/// A value of `netstat`, which has a line of names above each line of values.
fn ip_counter(netstat: &str, name: &str) -> Option<u64> {
    let mut lines =
        netstat.lines().filter(|it| it.starts_with("IpExt:")).map(str::split_whitespace);
    lines.next()?.zip(lines.next()?).find(|(it, _)| *it == name)?.1.parse().ok()
}

/// The resident memory of this process, if the system reports it.
#[must_use]
pub fn resident_bytes() -> Option<u64> {
    own::<StatM>(Path::new("/"), "statm").map(|it| bytes_of(it.resident))
}

fn own<T: FromRead>(root: &Path, name: &str) -> Option<T> {
    T::from_file(root.join("proc/self").join(name)).ok()
}

fn bytes_of(pages: u64) -> u64 {
    pages * page_size() as u64
}

fn text(path: PathBuf) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

fn number(directory: &Path, file: &str) -> Option<u64> {
    text(directory.join(file)).trim().parse().ok()
}

/// The number that follows `name` at the start of a line.
fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
}

fn kib(text: &str, name: &str) -> Option<u64> {
    field(text, name)?.checked_mul(1 << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(files: &[(&str, &str)]) -> SystemSample {
        let root = tempfile::tempdir().unwrap();
        let machine = ("proc/meminfo", "MemTotal:  1000 kB\nMemAvailable:  400 kB\n");
        for (path, text) in files.iter().chain([&machine]) {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        SystemSample::read(root.path(), &SystemSample::default())
    }

    fn memory_of(sample: &SystemSample) -> Option<(u64, u64)> {
        sample.memory_used_bytes.zip(sample.memory_limit_bytes)
    }

    #[test]
    fn the_tightest_cgroup_counts_without_its_page_cache() {
        assert_eq!(memory_of(&read(&[])), Some((600 << 10, 1_000 << 10)));
        let v2 = read(&[
            ("proc/self/cgroup", "0::/pod/app\n"),
            ("sys/fs/cgroup/pod/app/memory.max", "max\n"),
            ("sys/fs/cgroup/pod/app/cpu.max", "max 100000\n"),
            ("sys/fs/cgroup/pod/cpu.max", "50000 100000\n"),
            ("sys/fs/cgroup/pod/memory.max", "9000\n"),
            ("sys/fs/cgroup/pod/memory.current", "8900\n"),
            ("sys/fs/cgroup/pod/memory.stat", "inactive_file 5000\nactive_file 900\n"),
        ]);
        assert_eq!((memory_of(&v2), v2.cpu_cores), (Some((3_000, 9_000)), Some(0.5)));
        let v1 = read(&[
            ("proc/self/cgroup", "4:memory:/docker/1f\n3:cpu,cpuacct:/docker/1f\n"),
            ("sys/fs/cgroup/cpu/cpu.cfs_quota_us", "25000\n"),
            ("sys/fs/cgroup/cpu/cpu.cfs_period_us", "100000\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "7000\n"),
            ("sys/fs/cgroup/memory/memory.usage_in_bytes", "6000\n"),
            ("sys/fs/cgroup/memory/memory.stat", "active_file 1\ntotal_active_file 2000\n"),
        ]);
        assert_eq!((memory_of(&v1), v1.cpu_cores), (Some((4_000, 7_000)), Some(0.25)));
    }

    #[test]
    fn counters_are_parsed_and_damaged_files_give_nothing() {
        let stat = format!("7 (a) b) S 1 7 7 0 -1 0 9 0 0 0 120 30 5 5 20 0 4{}", " 0".repeat(17));
        let sample = read(&[
            ("proc/self/stat", &stat),
            ("proc/self/statm", "9 2 1 1 0 5 0\n"),
            ("proc/self/net/netstat", "IpExt: InOctets OutOctets\nIpExt: 10 20\n"),
            ("proc/self/net/snmp6", "Ip6InOctets \t 1\n"),
            ("proc/self/io", "read_bytes: many\nwrite_bytes:"),
        ]);
        assert_eq!((sample.cpu_seconds, sample.threads), (Some(1.5), Some(4)));
        let page = page_size() as u64;
        assert_eq!(sample.resident_bytes.zip(sample.virtual_bytes), Some((2 * page, 9 * page)));
        assert_eq!(sample.network_received_bytes.zip(sample.network_sent_bytes), Some((11, 20)));
        assert_eq!(sample.disk_read_bytes.or(sample.disk_written_bytes), None);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_files_of_this_process_are_understood() {
        let sample = SystemSample::read(Path::new("/"), &SystemSample::default());
        let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
        assert_eq!(sample.open_files_limit, limit.current);
        assert!(sample.threads > Some(0) && resident_bytes() > Some(0), "{sample:?}");
    }
}
