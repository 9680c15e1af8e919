//! Recovery from timestamps that a wrong clock issued (ADR 0036).
//!
//! Two things outlast the wrong clock: the node's HLC, which [`crate::Store::rewind_hlc`] resets, and LWW
//! rows, which later writes supersede with a [`successor`] timestamp that no HLC follows.

use meridian_types::{ConflictPolicy, Hlc, Millis};

use crate::error::StoreError;
use crate::tables::table::Place;
use crate::vnode::locks::Vnode;

/// A timestamp that is at most this far ahead is ordinary skew, and the HLC follows it.
pub(super) const SKEW_MS: u64 = 5_000;

/// A successor is at most this many HLC ticks (65 s) above the timestamp that it supersedes.
pub(super) const PERIOD: u64 = 1 << 32;

/// The next timestamp above `stored` whose low 32 bits are the current time. Replicas that have
/// not seen each other's writes to the row therefore still order them by real time.
pub(super) fn successor(stored: Hlc, now: Millis) -> Hlc {
    match now.0.wrapping_sub(stored.0) % PERIOD {
        gap if (1..PERIOD - SKEW_MS).contains(&gap) => Hlc(stored.0.saturating_add(gap)),
        // `stored` is a successor from this millisecond or from a slightly faster clock.
        _ => stored.later(),
    }
}

pub(super) fn is_future(stamp: Hlc, now: Millis) -> bool {
    stamp.millis().since(now) > SKEW_MS
}

/// The timestamp of the stored LWW row, if it is at least `lowest`. Normally reads nothing.
pub(crate) fn stamp_not_below(
    place: &Place,
    vnode: &Vnode,
    lowest: Hlc,
) -> Result<Option<Hlc>, StoreError> {
    if place.table.policy() != ConflictPolicy::Lww || vnode.is_above_all(lowest) {
        return Ok(None);
    }
    Ok(top_stamp(place)?.filter(|stored| *stored >= lowest))
}

/// The highest timestamp of a stored LWW row. The caller holds the vnode lock.
pub(crate) fn top_stamp(place: &Place) -> Result<Option<Hlc>, StoreError> {
    if place.table.policy() != ConflictPolicy::Lww {
        return Ok(None);
    }
    let row = place.table.row_now(&place.key)?;
    Ok(row.entries().iter().map(|entry| entry.stamp).max())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successors_are_ordered_by_real_time_whatever_their_writer_has_seen() {
        let now = Millis(1_700_000_000_000);
        for lead_ms in [70_000, 86_400_000, 400_000_000_000] {
            let future = Hlc::new(now.plus(lead_ms), 3);
            let first = successor(future, now);
            let same_millisecond = successor(first, now);
            let unaware = successor(future, now.plus(10));
            assert!(future < first && first < same_millisecond && same_millisecond < unaware);
            assert_eq!(successor(same_millisecond, now.plus(10)), unaware);
            assert!(unaware.0 - future.0 <= PERIOD);
        }
    }
}
