//! Local writes, replica writes and reserved dots.

use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::{Delta, Dot, Fold};
use meridian_lsm::Commit;
use meridian_types::{Epoch, Hlc, KeyspaceId, Millis, RowKey, VnodeId, WriteId};

use super::Store;
use crate::collections::slot::StagedFor;
use crate::error::StoreError;
use crate::rows::apply::Applied;
use crate::rows::reserve_dots::{Reserved, ReservedDot, Reserving};
use crate::rows::write::{LocalWrite, Minted, NewValue};
use crate::write::RowObserver;

impl Store {
    /// A timestamp above all earlier ones, for a write that this node accepts but cannot mint.
    /// After an error it must not be used.
    ///
    /// # Errors
    /// The storage engine refuses writes; the stamp must not be used.
    pub fn tick(&self, now: Millis) -> Result<Hlc, StoreError> {
        self.owners.minter.tick(now)
    }

    /// No later write of this node gets a lower timestamp.
    #[must_use]
    pub fn lowest_stamp(&self, now: Millis) -> Hlc {
        self.owners.minter.hlc().last().max(Hlc::new(now, 0))
    }

    /// Moves the HLC past a timestamp of another replica, and returns a later one.
    ///
    /// # Errors
    /// It is too far ahead.
    pub fn stamp_above(&self, other: Hlc, now: Millis) -> Result<Hlc, StoreError> {
        self.owners.minter.hlc().observe(other, now)?;
        Ok(self.owners.minter.hlc().tick(now).0)
    }

    /// The timestamp of an LWW row, if it is at least `lowest`. The row is read only if its vnode has
    /// such a timestamp.
    ///
    /// # Errors
    /// The row cannot be read.
    pub fn stamp_not_below(&self, row: &RowKey, lowest: Hlc) -> Result<Option<Hlc>, StoreError> {
        self.local_writes().stamp_not_below(row, lowest)
    }

    /// Gives timestamps a resolution of microseconds. `micros_since` tells how much wall-clock time
    /// has passed since the start of a millisecond. Only the first call has an effect.
    #[doc(hidden)]
    pub fn set_fine_clock(&self, micros_since: impl Fn(Millis) -> u64 + Send + Sync + 'static) {
        self.owners.minter.hlc().set_fine_clock(Box::new(micros_since));
    }

    /// Resets the HLC to `now` if it is further ahead than other replicas accept, and returns its
    /// previous value. Other nodes must have confirmed `now`.
    ///
    /// # Errors
    /// The storage engine refused the write. The HLC is unchanged.
    pub fn rewind_hlc(&self, now: Millis) -> Result<Option<Hlc>, StoreError> {
        self.owners.minter.rewind_hlc(&self.owners.tables, now)
    }

    /// Installs the observer of the tables with the setting `l2`. Only the first call has an effect.
    pub fn observe_cached_rows(&self, observer: Arc<dyn RowObserver>) {
        self.owners.writer.observe_cached_rows(observer)
    }

    /// Applies another replica's delta, unless its dot is known. For a dropped table only the dot
    /// is recorded.
    ///
    /// # Errors
    /// Nothing was changed, but for an error of the storage engine that says otherwise.
    pub fn apply(
        &self,
        row: &RowKey,
        delta: &Delta,
        write_id: Option<WriteId>,
        now: Millis,
    ) -> Result<Applied, StoreError> {
        self.replica_writes().apply(row, delta, write_id, now)
    }

    /// As [`Self::apply`], but returns `None` and changes nothing if it would wait for the disk. On
    /// typed tables it waits.
    pub fn apply_at_once(
        &self,
        row: &RowKey,
        delta: &Delta,
        write_id: Option<WriteId>,
        now: Millis,
    ) -> Option<Result<Applied, StoreError>> {
        self.replica_writes().apply_at_once(row, delta, write_id, now)
    }

    /// Applies the deltas that another replica minted in one transaction, in one WAL batch. Deltas
    /// with known dots are skipped. All rows must lie in one vnode.
    ///
    /// # Errors
    /// Nothing was changed, unless an error of the storage engine says otherwise.
    pub fn apply_group(
        &self,
        group: &[(RowKey, Delta)],
        write_id: Option<WriteId>,
        now: Millis,
    ) -> Result<Applied, StoreError> {
        self.replica_writes().apply_group(group, write_id, now)
    }

    /// Gives a write its dot and stores it, as the leading replica. A retry returns the delta of
    /// the first attempt.
    ///
    /// # Errors
    /// Nothing was changed, but for an error of the storage engine that says otherwise.
    pub fn mint(&self, row: &RowKey, write: LocalWrite, now: Millis) -> Result<Minted, StoreError> {
        self.local_writes().mint(row, write, true, now)
    }

    /// As [`Self::mint`], but only holds the dot of a new delta, as [`Self::propose`] does.
    ///
    /// # Errors
    /// No dot is held.
    pub fn offer(
        &self,
        row: &RowKey,
        write: LocalWrite,
        now: Millis,
    ) -> Result<Minted, StoreError> {
        self.local_writes().mint(row, write, false, now)
    }

    /// Returns the delta that [`Self::mint`] would store, with a timestamp above `above`, and holds
    /// its dot. The caller must either apply the delta or call [`Self::release_dot`].
    ///
    /// # Errors
    /// No dot is held.
    pub fn propose(
        &self,
        row: &RowKey,
        write: LocalWrite,
        above: Hlc,
        now: Millis,
    ) -> Result<Delta, StoreError> {
        self.local_writes().propose(row, write, above, now)
    }

    /// Stores each value without a context, in order, as the leading replica. All rows must lie in
    /// one vnode of one table. With `skip_stored`, a value that its row already has with the same
    /// deadline is left out. `epoch` is as in [`crate::LocalWrite::epoch`].
    ///
    /// Returns the deltas, and the commit that must settle before they are sent.
    ///
    /// # Errors
    /// Nothing was changed, unless an error of the storage engine says otherwise.
    pub fn mint_group(
        &self,
        values: Vec<NewValue>,
        (epoch, skip_stored): (Option<Epoch>, bool),
        now: Millis,
    ) -> Result<(Vec<(RowKey, Delta)>, Commit), StoreError> {
        self.local_writes().mint_group(values, (epoch, skip_stored), now)
    }

    /// Stores the merged value of a fold, and returns the group to replicate. The group is empty if
    /// an input has been replaced or has expired since the fold was planned.
    ///
    /// # Errors
    /// As [`Self::mint`].
    pub fn mint_fold(
        &self,
        row: &RowKey,
        (fold, merged): (&Fold, Bytes),
        epoch: Epoch,
        now: Millis,
    ) -> Result<(Vec<Delta>, Commit), StoreError> {
        self.local_writes().mint_fold(row, (fold, merged), epoch, now)
    }

    /// As [`Self::reserve_as_of`], for a write without an earlier timestamp.
    ///
    /// # Errors
    /// [`StoreError::TooManyReserved`]: ask another replica, or later. Nothing was reserved.
    pub fn reserve(&self, asked: Reserving<'_>, now: Millis) -> Result<Reserved, StoreError> {
        self.reserve_as_of(asked, None, now)
    }

    /// Makes a restart or a split begin a new incarnation, as a reserved dot does.
    pub fn note_unsaved_promise(&self) {
        self.owners.minter.note_unsaved_promise();
    }

    /// Whether any reserved dot may still lack its delta.
    #[must_use]
    pub fn has_reservations(&self) -> bool {
        !self.owners.minter.reservations().is_empty()
    }

    /// Reserves a dot for a pending write. A repeated call returns the same dot, until a restart or
    /// until [`Self::unused_reservations`] lists it. A write that was `accepted` earlier keeps that
    /// timestamp and replaces no later write; its holder must have kept garbage collection below it
    /// ([`crate::Reclaiming::pending_since`]).
    ///
    /// # Errors
    /// As [`Self::reserve`].
    pub fn reserve_as_of(
        &self,
        asked: Reserving<'_>,
        accepted: Option<Hlc>,
        now: Millis,
    ) -> Result<Reserved, StoreError> {
        self.reserver().reserve_as_of(asked, accepted, now)
    }

    /// Whether each dot is durably applied here. It syncs the WAL if necessary.
    ///
    /// # Errors
    /// The disk refuses; the node must stop.
    pub fn holds(&self, dots: &[(KeyspaceId, VnodeId, Dot)]) -> Result<Vec<bool>, StoreError> {
        self.reserver().holds(dots)
    }

    /// Up to `limit` dots after `after` that have been reserved for at least `age_ms` without a
    /// delta. They are not handed out again, because the batchlog node's answer could then refer to
    /// another write.
    #[must_use]
    pub fn unused_reservations(
        &self,
        after: Option<&ReservedDot>,
        limit: usize,
        age_ms: u64,
        now: Millis,
    ) -> Vec<ReservedDot> {
        self.reserver().unused_reservations(after, limit, age_ms, now)
    }

    /// As [`Self::unused_reservations`], for the dots of any age in one vnode.
    #[must_use]
    pub fn unused_reservations_in(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        limit: usize,
    ) -> Vec<ReservedDot> {
        self.reserver().unused_reservations_in(keyspace, vnode, limit)
    }

    /// Adds a reserved dot to the clock, because no delta will ever use it. A dot of another
    /// incarnation is ignored.
    ///
    /// # Errors
    /// Nothing was changed, but for an error of the storage engine that says otherwise.
    pub fn give_up_reserved(&self, reserved: &ReservedDot) -> Result<(), StoreError> {
        self.reserver().give_up_reserved(reserved)
    }

    /// Counts a held dot as seen, because its delta will never be applied or has been superseded.
    ///
    /// # Errors
    /// The dot is still held.
    pub fn release_dot(
        &self,
        keyspace: KeyspaceId,
        id: VnodeId,
        dot: Dot,
    ) -> Result<(), StoreError> {
        self.reserver().release_dot(keyspace, id, dot)
    }

    /// Releases the consecutive dots of a staged group that was never logged or sent to a replica.
    /// If they are the vnode's last dots, they are minted again and leave no gap in any clock.
    ///
    /// # Errors
    /// As [`Self::give_up_reserved`].
    pub fn unreserve(
        &self,
        (keyspace, vnode): (KeyspaceId, VnodeId),
        dots: &[Dot],
        _staged: StagedFor<'_>,
    ) -> Result<(), StoreError> {
        self.reserver().unreserve((keyspace, vnode), dots)
    }
}
