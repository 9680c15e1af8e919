//! Tells whether this data directory was replaced by an older copy of itself, or by an empty one.
//!
//! A copy of a cleanly stopped node continues its incarnation and mints the same dots again, so no
//! clock shows the loss. But the copy does not list the starts that followed it.
//! After a power loss, or in a copy of a running node, the store begins a new list.

use meridian_store::Store;
use meridian_types::Millis;

/// The number of starts that are listed. An older one counts as undone.
const MAX_STARTS: usize = 1_024;

/// A time at which the directory existed, and then the times of its starts, ascending.
pub(crate) struct Starts(Vec<u64>);

impl Starts {
    /// Adds this start. If that fails, as on a full disk, it counts as a part of the previous one.
    pub(crate) fn record(store: &Store, now: Millis) -> Self {
        let mut times = Vec::new();
        let recorded = store.starts().and_then(|stored| {
            times.extend(stored.as_chunks().0.iter().copied().map(u64::from_be_bytes));
            let first = times.first().copied().unwrap_or(store.actor().incarnation.began().0);
            let this = now.0.max(times.last().unwrap_or(&first).saturating_add(1));
            let kept = times.iter().copied().skip(1 + times.len().saturating_sub(MAX_STARTS));
            let next = Vec::from_iter([first].into_iter().chain(kept).chain([this]));
            store.record_starts(&Vec::from_iter(next.iter().flat_map(|it| it.to_be_bytes())))?;
            Ok(next)
        });
        Self(recorded.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot record this start; watches may miss a restored copy");
            times
        }))
    }

    /// The time of this start; 0 if unknown.
    pub(super) fn current(&self) -> u64 {
        self.0.last().copied().unwrap_or(0)
    }

    /// Whether a start of this node used an earlier directory, or may have lost writes.
    pub(super) fn began_after(&self, start: u64) -> bool {
        start != 0 && self.0.first().is_some_and(|first| start < *first)
    }

    /// Whether the directory is older than a start of this node, and yet does not list it.
    pub(super) fn has_undone(&self, start: u64) -> bool {
        self.0.binary_search(&start).is_err_and(|at| at > 0)
    }
}
