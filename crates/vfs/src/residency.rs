//! Guesses whether a file is in the page cache, where the kernel cannot say.
//!
//! overlayfs and some other file systems refuse `RWF_NOWAIT`. There a file counts as cached until
//! one read is slow, and again after a series of fast ones. So a thread that must not wait meets
//! at most one disk read for each such series.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

/// A cached read takes a few microseconds. One that takes less than this is not worth another thread.
const SLOW: Duration = Duration::from_micros(200);
/// The fast reads in a row after which a file counts as cached again.
const FAST_SERIES: u32 = 32;

/// What the reads of one file have shown.
#[derive(Debug, Default)]
pub(crate) struct Residency {
    is_guessed: AtomicBool,
    fast_reads_needed: AtomicU32,
}

impl Residency {
    /// Records that the file system refuses `RWF_NOWAIT`.
    pub(crate) fn start_guessing(&self) {
        self.is_guessed.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_guessed(&self) -> bool {
        self.is_guessed.load(Ordering::Relaxed)
    }

    pub(crate) fn seems_cached(&self) -> bool {
        self.is_guessed() && self.fast_reads_needed.load(Ordering::Relaxed) == 0
    }

    /// Records the duration of a read. Copying is allowed one nanosecond per byte.
    pub(crate) fn observe(&self, bytes: usize, took: Duration) {
        let needed = &self.fast_reads_needed;
        if took > SLOW + Duration::from_nanos(bytes as u64) {
            needed.store(FAST_SERIES, Ordering::Relaxed);
        } else if let Some(fewer) = needed.load(Ordering::Relaxed).checked_sub(1) {
            // A lost update only changes the length of the series.
            needed.store(fewer, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_read_is_forgotten_after_a_series_of_fast_ones() {
        let (residency, fast) = (Residency::default(), Duration::from_micros(5));
        assert!(!residency.seems_cached());
        residency.start_guessing();
        residency.observe(1 << 20, Duration::from_millis(1));
        assert!(residency.seems_cached());
        residency.observe(8 << 10, Duration::from_millis(1));
        (1..FAST_SERIES).for_each(|_| residency.observe(8 << 10, fast));
        assert!(!residency.seems_cached());
        residency.observe(8 << 10, fast);
        assert!(residency.seems_cached());
    }

    /// procfs refuses `RWF_NOWAIT` as overlayfs does, and needs no privilege to mount.
    #[cfg(target_os = "linux")]
    #[test]
    fn a_file_system_without_nowait_is_read_at_once() {
        use crate::{Fs, StdFs, at_once};
        let (file, mut start) = (StdFs::new().open("/proc/version".as_ref()).unwrap(), [0; 5]);
        assert_eq!(at_once(|| file.read_at(0, &mut start).unwrap()), Some(5));
        assert_eq!(&start, b"Linux");
    }
}
