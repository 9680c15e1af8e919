//! A value that is rarely replaced and is read by reference.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Segment `n` holds the versions from 2^n on, so that no version ever moves.
type Segment<T> = OnceLock<Box<[OnceLock<T>]>>;

/// A series of versions of a value. Old versions are never freed, so references to them stay valid.
/// Use it only for small values that change rarely. Their number does not slow a read.
#[derive(Debug)]
pub(crate) struct AppendOnly<T> {
    first: T,
    later: Box<[Segment<T>]>,
    /// The numbers of the last version that was begun, and of the last that is complete.
    begun: AtomicUsize,
    latest: AtomicUsize,
}

impl<T> AppendOnly<T> {
    pub(crate) fn new(first: T) -> Self {
        let later = (0..usize::BITS).map(|_| OnceLock::new()).collect();
        Self { first, later, begun: AtomicUsize::new(0), latest: AtomicUsize::new(0) }
    }

    fn get(&self, version: usize) -> Option<&T> {
        let Some(segment) = version.checked_ilog2() else { return Some(&self.first) };
        self.later[segment as usize].get()?[version - (1 << segment)].get()
    }

    /// All values, the latest last.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        (0..=self.latest.load(Ordering::Acquire)).filter_map(|version| self.get(version))
    }

    pub(crate) fn latest(&self) -> &T {
        self.get(self.latest.load(Ordering::Acquire)).unwrap_or(&self.first)
    }

    /// Appends a new latest value.
    pub(crate) fn push(&self, value: T) {
        let version = self.begun.fetch_add(1, Ordering::Relaxed) + 1;
        let segment = version.ilog2();
        let start = 1_usize << segment;
        let empty = || (0..start).map(|_| OnceLock::new()).collect();
        self.later[segment as usize].get_or_init(empty)[version - start].get_or_init(|| value);
        self.latest.fetch_max(version, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_is_shown_and_earlier_ones_stay() {
        let grown = AppendOnly::new(1);
        let first = grown.latest();
        (2..=20).for_each(|value| grown.push(value));
        assert_eq!((*first, *grown.latest()), (1, 20));
        assert_eq!(grown.iter().copied().collect::<Vec<_>>(), Vec::from_iter(1..=20));
    }
}
