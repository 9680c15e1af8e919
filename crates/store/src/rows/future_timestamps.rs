//! Recovery from timestamps that a wrong clock issued (ADR 0036).
//!
//! Two things outlast the wrong clock: the node's HLC, which [`Store::rewind_hlc`] resets, and LWW
//! rows, which later writes supersede with a [`successor`] timestamp that no HLC follows.

use meridian_crdt::Renewal;
use meridian_lsm::WriteBatch;
use meridian_types::{ConflictPolicy, Hlc, Millis};

use super::write::LocalWrite;
use crate::error::StoreError;
use crate::format::records::{self, AHEAD_KEY, MARK_KEY, PROMISED_KEY};
use crate::store::{Inner, Store};
use crate::tables::hlc::{Carried, MARK_AHEAD_MS};
use crate::tables::view::Place;
use crate::vnode::locks::Vnode;

/// A timestamp that is at most this far ahead is ordinary skew, and the HLC follows it.
const SKEW_MS: u64 = 5_000;

/// A successor is at most this many HLC ticks (65 s) above the timestamp that it supersedes.
const PERIOD: u64 = 1 << 32;

/// The next timestamp above `stored` whose low 32 bits are the current time. Replicas that have
/// not seen each other's writes to the row therefore still order them by real time.
fn successor(stored: Hlc, now: Millis) -> Hlc {
    match now.0.wrapping_sub(stored.0) % PERIOD {
        gap if (1..PERIOD - SKEW_MS).contains(&gap) => Hlc(stored.0.saturating_add(gap)),
        // `stored` is a successor from this millisecond or from a slightly faster clock.
        _ => stored.next(),
    }
}

fn is_future(stamp: Hlc, now: Millis) -> bool {
    stamp.millis().since(now) > SKEW_MS
}

impl Store {
    /// Resets the HLC to `now` if it is further ahead than other replicas accept, and returns its
    /// previous value. Other nodes must have confirmed `now`.
    ///
    /// # Errors
    /// The storage engine refused the write. The HLC is unchanged.
    pub fn rewind_hlc(&self, now: Millis) -> Result<Option<Hlc>, StoreError> {
        let inner = &*self.inner;
        let Some(last) = inner.stamps.beyond_limit(now, SKEW_MS) else { return Ok(None) };
        inner.check_open()?;
        let above = |at: Millis| records::stamp_to_bytes(Hlc::new(at.plus(MARK_AHEAD_MS), 0));
        let mut batch = WriteBatch::new();
        // Blind LWW writes rely on a stored bound above the timestamps of all rows.
        batch.merge(&inner.clocks, AHEAD_KEY, above(last.millis()));
        batch.put(&inner.clocks, MARK_KEY, above(now));
        batch.put(&inner.clocks, PROMISED_KEY, above(now));
        inner.write(batch, Carried::default())?;
        inner.stamps.rewind(now);
        for vnodes in inner.view().keyspaces.values() {
            vnodes.each().for_each(|mut vnode| vnode.forgetting.withdraw_promises());
        }
        Ok(Some(last))
    }
}

impl Inner {
    /// A timestamp that wins over the stored LWW row. With `from_hlc`, the write is refused
    /// instead of getting a [`successor`].
    pub(super) fn winning_stamp(
        &self,
        place: &Place,
        vnode: &Vnode,
        from_hlc: bool,
        now: Millis,
    ) -> Result<(Hlc, Carried), StoreError> {
        let (stamp, carried) = self.stamps.tick(now);
        let Some(stored) = self.stamp_not_below(place, vnode, stamp)? else {
            return Ok((stamp, carried));
        };
        if is_future(stored, now) && !from_hlc {
            let stamp = successor(stored, now);
            return Ok((stamp, Carried { ahead: Some(stamp), ..carried }));
        }
        self.stamps.observe(stored, now)?;
        Ok(self.stamps.tick(now))
    }

    /// Moves the HLC past the version that a renewal names, which this replica may not have yet.
    /// A write above every timestamp of the vnode then outranks that version too.
    pub(super) fn follow_renewed(&self, write: &LocalWrite, now: Millis) -> Result<(), StoreError> {
        let renewal = Renewal::from_write(write.value.as_ref(), write.expires);
        if let Some((stamp, _)) = renewal.and_then(|it| it.newest())
            && !is_future(stamp, now)
        {
            self.stamps.observe(stamp, now)?;
        }
        Ok(())
    }

    /// The lowest timestamp with which a reserved write wins over a row from the future. The
    /// writes of a batch share one timestamp, so a batch is refused instead of spreading it.
    pub(super) fn above_future_row(
        &self,
        place: &Place,
        vnode: &Vnode,
        is_batch: bool,
        now: Millis,
    ) -> Result<Hlc, StoreError> {
        match self.stamp_not_below(place, vnode, Hlc::new(now.plus(SKEW_MS), 0))? {
            None => Ok(Hlc::ZERO),
            Some(stored) if is_batch || stored <= self.stamps.last() => {
                self.stamps.observe(stored, now)?;
                Ok(stored.next())
            }
            Some(stored) => Ok(successor(stored, now)),
        }
    }

    /// Checks the timestamp of a replicated write. One from the future is accepted if it
    /// supersedes a row that is in the future already.
    pub(super) fn admit_stamp(
        &self,
        place: &Place,
        vnode: &Vnode,
        stamp: Hlc,
        now: Millis,
    ) -> Result<Carried, StoreError> {
        if is_future(stamp, now) {
            let followed = self.stamps.last().next().max(Hlc::new(now, 0));
            let lowest = Hlc(stamp.0.saturating_sub(PERIOD)).max(followed);
            if self.stamp_not_below(place, vnode, lowest)?.is_some() {
                return Ok(Carried { mark: None, ahead: Some(stamp) });
            }
        }
        Ok(self.stamps.observe(stamp, now)?)
    }

    /// The timestamp of the stored LWW row, if it is at least `lowest`. Normally reads nothing.
    fn stamp_not_below(
        &self,
        place: &Place,
        vnode: &Vnode,
        lowest: Hlc,
    ) -> Result<Option<Hlc>, StoreError> {
        if place.table.policy() != ConflictPolicy::Lww || vnode.is_above_all(lowest) {
            return Ok(None);
        }
        Ok(self.top_stamp(place)?.filter(|stored| *stored >= lowest))
    }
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
