//! The counters of `INFO`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use procfs_core::FromRead;
use procfs_core::process::Status;

/// The shortest interval over which the command rate is measured.
const RATE_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(crate) struct Stats {
    pub(crate) began: Instant,
    pub(crate) commands: AtomicU64,
    rate: Mutex<Rate>,
}

#[derive(Debug)]
struct Rate {
    at: Instant,
    commands: u64,
    per_second: u64,
}

impl Default for Stats {
    fn default() -> Self {
        let began = Instant::now();
        let rate = Rate { at: began, commands: 0, per_second: 0 };
        Self { began, commands: AtomicU64::new(0), rate: Mutex::new(rate) }
    }
}

impl Stats {
    pub(crate) fn add(&self, commands: usize) {
        self.commands.fetch_add(commands as u64, Ordering::Relaxed);
    }

    /// The command rate since the previous measurement.
    pub(crate) fn per_second(&self, commands: u64) -> u64 {
        let mut rate = self.rate.lock();
        let took = rate.at.elapsed();
        if took >= RATE_INTERVAL {
            let came = u128::from(commands.saturating_sub(rate.commands)) * 1_000;
            let per_second = u64::try_from(came / took.as_millis().max(1)).unwrap_or(u64::MAX);
            *rate = Rate { at: Instant::now(), commands, per_second };
        }
        rate.per_second
    }
}

/// The current and peak resident memory in bytes, if the system reports them.
pub(crate) fn process_memory() -> Option<(u64, u64)> {
    let status = Status::from_file("/proc/self/status").ok()?;
    Some((status.vmrss? * 1024, status.vmhwm? * 1024))
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn the_rate_covers_the_time_since_the_last_measurement() {
        let stats = Stats::default();
        stats.add(3);
        assert_eq!(stats.commands.load(Ordering::Relaxed), 3);
        assert_eq!(stats.per_second(3), 0, "just begun");
        stats.rate.lock().at -= Duration::from_secs(2);
        let rates = (stats.per_second(3_000), stats.per_second(9_000));
        assert!(rates.0 > 1_000 && rates.0 <= 1_500 && rates.1 == rates.0, "{rates:?}");
    }
}
