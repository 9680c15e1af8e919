//! Minting and applying deltas (rules 2, 4, 5, 11).
//!
//! A delta without a context is stored blind, as an operand of the merge operator (on an LWW table,
//! where its stamp is above every stamp of the vnode, as the row that it makes); one with a context
//! is applied to the row that is there, stripped, and stored whole. Either way row, dot and mark go
//! into one batch, so a power cut takes all of them or none.

use bytes::Bytes;
use meridian_crdt::typed::may_lose_boundary;
use meridian_crdt::{ConflictPolicy, Context, Delta, Dot, DotSet, Entry, Row, VnodeClock};
use meridian_lsm::{Commit, WriteBatch};
use meridian_types::{
    Epoch, Hlc, KeyspaceId, Limits, Millis, Mutation, RowKey, VnodeId, WriteId, broken,
};
use meridian_vfs::at_once;

use super::observer::ChangeSource;
use crate::error::StoreError;
use crate::format::records::{self, AHEAD_KEY, MARK_KEY};
use crate::recovery::orphans::{proven, put_stored};
use crate::store::{Inner, Store};
use crate::tables::dropped;
use crate::tables::hlc::Carried;
use crate::tables::view::Place;
use crate::vnode::locks::Vnode;
use crate::vnode::replica_state::{VnodeKind, VnodeState};

/// What a write replaces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum WriteContext {
    /// Nothing: it becomes a sibling of whatever is there.
    #[default]
    None,
    /// What its writer had seen, from a token.
    Seen(Context),
    /// What this replica has at the moment of the write: for writers that have not read.
    WhatIsHere,
}

/// A write that this replica is the leading one for. On LWW tables the context is of no use and is
/// left out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalWrite {
    /// The value; `None` deletes.
    pub value: Option<Bytes>,
    /// When the value stops being visible. A table's default TTL is up to the caller.
    pub expires: Option<Millis>,
    /// What the write replaces.
    pub context: WriteContext,
    /// The write's name, so that a retry gets the same dot.
    pub write_id: Option<WriteId>,
    /// On LWW tables, when the stored row's timestamp is too far ahead for the HLC: whether the
    /// write is refused. Otherwise it wins with a timestamp that is also in the future.
    pub must_win: bool,
    /// The layout that the write was planned with. `None`: it is nobody's acknowledgement.
    pub epoch: Option<Epoch>,
}

/// A minted write.
#[derive(Clone, Debug)]
pub struct Minted {
    /// The change, for the other replicas. Send it when the commit is settled: what the policy
    /// `Always` has not synced is not there yet.
    pub delta: Delta,
    /// Whether an earlier try had minted it, and nothing was written now.
    pub retried: bool,
    /// What to wait for before it is acknowledged.
    pub commit: Commit,
}

/// An applied delta.
#[derive(Clone, Copy, Debug)]
pub struct Applied {
    /// Whether the replica did not have its dot yet.
    pub new: bool,
    /// What to wait for before it is acknowledged.
    pub commit: Commit,
}

impl Store {
    /// Mints a dot for a write and stores it, as the leading replica. A retry gets the delta of the
    /// first try, whatever it asks for now.
    ///
    /// # Errors
    /// Nothing was changed, but for an error of the storage engine that says otherwise.
    pub fn mint(&self, row: &RowKey, write: LocalWrite, now: Millis) -> Result<Minted, StoreError> {
        self.inner.mint(row, write, now)
    }

    /// The delta that an earlier attempt with this write ID wrote to a row, if it is remembered.
    #[must_use]
    pub fn earlier_delta(&self, row: &RowKey, id: WriteId, now: Millis) -> Option<Delta> {
        let token = self.inner.locate(row).ok()?.token;
        self.inner.write_ids.find(id, row.table, token, now).map(|delta| Delta::clone(&delta))
    }

    /// Applies a delta that another replica minted, unless its dot is known (rule 4). Of a table that was dropped it is
    /// known from then on, and nothing else.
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
        if let Some(applied) = self.apply_at_once(row, delta, write_id, now) {
            return applied;
        }
        // Into memory without the vnode's lock: nobody else who wants the vnode waits for the disk.
        self.read(row)?;
        self.inner.apply(self.inner.locate_left(row)?, row, delta, write_id, now)
    }

    /// As [`Self::apply`]. `None`: it would have to wait for the disk, and nothing was changed.
    ///
    /// On typed tables it waits: what collections count is taken apart before a row is read.
    pub fn apply_at_once(
        &self,
        row: &RowKey,
        delta: &Delta,
        write_id: Option<WriteId>,
        now: Millis,
    ) -> Option<Result<Applied, StoreError>> {
        let place = self.inner.locate_left(row);
        let is_typed = matches!(&place, Ok(Some(place)) if place.table.is_typed());
        let apply = || self.inner.apply(place?, row, delta, write_id, now);
        if is_typed { Some(apply()) } else { at_once(apply) }
    }
}

impl Inner {
    /// `place`: that of the row, `None` where its table was dropped.
    fn apply(
        &self,
        place: Option<Place>,
        row: &RowKey,
        delta: &Delta,
        write_id: Option<WriteId>,
        now: Millis,
    ) -> Result<Applied, StoreError> {
        let Some(place) = place else {
            return self.know(row, delta.entry.dot);
        };
        let mut vnode = place.table.vnodes.lock(place.vnode);
        self.check_open()?;
        place.table.vnodes.check_here(place.vnode)?;
        if vnode.clock().contains(delta.entry.dot) {
            if !self.has_applied(&vnode, delta.entry.dot)? {
                let (keyspace, vnode, dot) = (row.keyspace, row.vnode, delta.entry.dot);
                return Err(StoreError::Void { keyspace, vnode, dot });
            }
            self.counters.duplicates.add();
            // It may have come without its name, with a pull.
            if let Some(id) = write_id {
                self.write_ids.note(id, row.table, place.token, delta, now);
            }
            return Ok(Applied { new: false, commit: vnode.commit() });
        }
        refuse_behind_pull(&vnode, &place, delta.entry.dot, None)?;
        if !vnode.closings.is_open() {
            self.refuse_fenced(&vnode, &[delta.entry.dot].into_iter().collect())?;
        }
        let carried = self.admit_stamp(&place, &vnode, delta.entry.stamp, now)?;
        let involves_boundaries = place.table.is_typed()
            && (may_lose_boundary(&delta.entry) || place.table.may_clear(&place.key)?);
        let commit = if involves_boundaries {
            self.apply_locked(&mut vnode, vec![(place.clone(), delta)], now)?.commit
        } else {
            self.store_delta(&place, &mut vnode, delta, None, carried)?
        };
        if delta.entry.dot.actor == self.actor {
            self.reservations.remove((row.keyspace, row.vnode, delta.entry.dot.counter));
        }
        if let Some(id) = write_id {
            self.write_ids.note(id, row.table, place.token, delta, now);
        }
        Ok(Applied { new: true, commit })
    }

    fn mint(&self, row: &RowKey, write: LocalWrite, now: Millis) -> Result<Minted, StoreError> {
        let place = self.locate(row)?;
        Limits::DEFAULT.check_value(write.value.as_ref().map_or(0, Bytes::len))?;
        let mut vnode = place.table.vnodes.lock(place.vnode);
        self.check_open()?;
        place.table.vnodes.admit(place.vnode, write.epoch)?;
        let known =
            write.write_id.and_then(|id| self.write_ids.find(id, row.table, place.token, now));
        if let Some(delta) = known {
            self.counters.retries.add();
            let (delta, commit) = (Delta::clone(&delta), vnode.commit());
            return Ok(Minted { delta, retried: true, commit });
        }
        let dot = self.next_dot(&vnode, vnode.clock())?;
        self.follow_renewed(&write, now)?;
        let (context, found) = self.context_of(&place, &vnode, write.context)?;
        if context.contains(dot) {
            let (keyspace, vnode) = (row.keyspace, row.vnode);
            return Err(StoreError::ForgottenDot { keyspace, vnode, dot });
        }
        // Under the vnode's lock, so that stamps rise with counters (rule 12).
        let (stamp, carried) = self.winning_stamp(&place, &vnode, write.must_win, now)?;
        let entry = Entry { dot, stamp, expires: write.expires, value: write.value };
        let delta = Delta { entry, context };
        let commit = self.store_delta(&place, &mut vnode, &delta, found, carried)?;
        if let Some(id) = write.write_id {
            self.write_ids.note(id, row.table, place.token, &delta, now);
        }
        Ok(Minted { delta, retried: false, commit })
    }

    /// The highest stamp of the row that is there, on an LWW table. To be called under the vnode's
    /// lock.
    pub(super) fn top_stamp(&self, place: &Place) -> Result<Option<Hlc>, StoreError> {
        if place.table.policy() != ConflictPolicy::Lww {
            return Ok(None);
        }
        let row = place.table.row_now(&place.key)?;
        Ok(row.entries().iter().map(|entry| entry.stamp).max())
    }

    /// The lowest stamp that a write which was accepted long ago may have: up to what was promised
    /// there are none to give any more. It gets the next one, which loses to as much as it can
    /// (rule 14).
    pub(super) fn above_promises(&self, place: &Place, vnode: &Vnode) -> Hlc {
        if place.table.policy() != ConflictPolicy::Lww || broken(Mutation::IntentBelowPromise) {
            return Hlc::ZERO;
        }
        let promised = vnode.forgetting.promised().max(self.promised_before);
        // A rewind of the HLC withdraws the promises above it.
        let promised = promised.min(self.stamps.last());
        if promised == Hlc::ZERO { promised } else { promised.next() }
    }

    /// The context that a delta gets; and the row, where it had to be read for that.
    pub(super) fn context_of(
        &self,
        place: &Place,
        vnode: &Vnode,
        context: WriteContext,
    ) -> Result<(Context, Option<Row>), StoreError> {
        match (place.table.policy(), context) {
            (ConflictPolicy::Lww, _) | (_, WriteContext::None) => Ok((Context::default(), None)),
            (_, WriteContext::Seen(context)) => Ok((context, None)),
            (_, WriteContext::WhatIsHere) => {
                let row = place.table.row_now(&place.key)?;
                let context = match vnode.may_have_loose() {
                    true => proven(row.clone(), vnode.clock()).reader_context(vnode.clock()),
                    false => row.reader_context(vnode.clock()),
                };
                Ok((context, Some(row)))
            }
        }
    }

    /// Stores a delta whose dot the clock does not have. `found` is the row, if it was read under
    /// this lock already.
    pub(crate) fn store_delta(
        &self,
        place: &Place,
        vnode: &mut Vnode,
        delta: &Delta,
        found: Option<Row>,
        carried: Carried,
    ) -> Result<Commit, StoreError> {
        let tallied = self.tally_before(place, vnode)?;
        let dot = delta.entry.dot;
        let value_bytes = delta.entry.value.as_ref().map_or(0, Bytes::len);
        let mut batch = WriteBatch::with_capacity(BATCH_BYTES + place.key.len() + value_bytes);
        let is_blind = place.table.policy() == ConflictPolicy::Lww || delta.context.is_empty();
        let whole_clock = vnode.is_clock_due();
        let after = (whole_clock || !is_blind).then(|| {
            let mut clock = VnodeClock::clone(vnode.clock());
            clock.insert(dot);
            clock
        });
        let mut has_context = None;
        match &after {
            Some(clock) if !is_blind => {
                self.counters.applied.add();
                let mut row = match found {
                    Some(row) => row,
                    None => place.table.row_now(&place.key)?,
                };
                let (policy, delta) = (place.table.policy(), delta.clone());
                match (self.all_upgraded(), place.table.is_typed()) {
                    (false, _) => row.apply(policy, delta),
                    (true, false) => row.apply_keeping_context(policy, delta),
                    (true, true) => row.apply_keeping_lineage(policy, delta),
                }
                row.strip(clock);
                vnode.forgetting.note(&row);
                has_context = Some(!row.context().is_empty());
                put_stored(&mut batch, &place.table.tree, &place.key, &row);
            }
            _ => {
                self.counters.blind.add();
                self.store_blind(&mut batch, place, vnode, delta);
                vnode.forgetting.note_entry(&delta.entry);
            }
        }
        let news = [dot].into_iter().collect();
        self.store_dots(&mut batch, vnode.id(), &news, after.as_ref().filter(|_| whole_clock));
        if place.table.may_clear(&place.key)? {
            vnode.forgetting.set_debris(true);
        }
        let commit = self.write_in(vnode, batch, carried)?;
        self.note_stored(vnode.id(), place, &news, has_context);
        self.report_change(place, ChangeSource::Write);
        vnode.clock_stored(whole_clock);
        vnode.raise(delta.entry.stamp);
        if vnode.load.wrote(value_bytes) {
            self.note_key(place);
        }
        match after {
            Some(clock) => vnode.replace(clock),
            None => vnode.insert(dot),
        }
        vnode.remember(commit.seqno(), self.clocks_apart);
        self.tally_after(place, vnode, tallied)?;
        Ok(commit)
    }

    /// Notes for those who pull that a row was stored: with new dots, and whole with a context or
    /// without one. To be called under the vnode's lock.
    pub(super) fn note_stored(
        &self,
        vnode: (KeyspaceId, VnodeId),
        place: &Place,
        dots: &DotSet,
        has_context: Option<bool>,
    ) {
        let table = place.table.def.id;
        if place.table.is_typed() {
            self.dead_ranges.row_written(vnode.1, table, &place.key);
        }
        self.recent.applied(vnode, dots, table, &place.key);
        if let Some(has_context) = has_context
            && place.table.policy() == ConflictPolicy::Siblings
        {
            self.recent.stored(vnode, table, &place.key, has_context);
        }
    }

    /// Stores a delta without looking at its row.
    fn store_blind(&self, batch: &mut WriteBatch, place: &Place, vnode: &Vnode, delta: &Delta) {
        let operand = if place.table.policy() != ConflictPolicy::Lww && self.all_upgraded() {
            let mut row = Row::default();
            row.apply_keeping_context(place.table.policy(), delta.clone());
            row.to_bytes()
        } else if delta.context.is_empty() {
            delta.to_bytes()
        } else {
            // Of an LWW table: what its writer had seen decides nothing.
            Row::new([delta.entry.clone()], Context::default()).to_bytes()
        };
        let table = &place.table;
        let replaces = table.policy() == ConflictPolicy::Lww && !delta.entry.is_renewal();
        if replaces && vnode.is_above_all(delta.entry.stamp) {
            // It wins over whatever is there, so that nobody need ever look at that again.
            batch.put(&table.tree, &place.key, operand);
        } else {
            batch.merge(&table.tree, &place.key, operand);
        }
    }

    /// Stores that a vnode has new dots: by its whole clock, where that is given.
    pub(super) fn store_dots(
        &self,
        batch: &mut WriteBatch,
        (keyspace, vnode): (KeyspaceId, VnodeId),
        news: &DotSet,
        whole: Option<&VnodeClock>,
    ) {
        match whole {
            Some(clock) => {
                batch.put(&self.clocks, records::clock_key(keyspace, vnode), clock.to_bytes());
            }
            None => self.add_dots(batch, keyspace, vnode, news),
        }
    }

    /// Adds dots to the stored clock of a vnode.
    pub(crate) fn add_dots(
        &self,
        batch: &mut WriteBatch,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        dots: &DotSet,
    ) {
        batch.merge(&self.clocks, records::clock_key(keyspace, vnode), dots.to_bytes());
    }

    /// Writes a batch that changes rows or the clock of a vnode, with what it must carry.
    ///
    /// Every change of a vnode passes here or [`Self::write_state`].
    pub(crate) fn write_in(
        &self,
        vnode: &mut Vnode,
        batch: WriteBatch,
        carried: Carried,
    ) -> Result<Commit, StoreError> {
        if vnode.is_unrecorded() {
            let state = vnode.state(self.actor.incarnation).into_owned();
            return self.write_state(vnode, batch, carried, state);
        }
        let commit = self.write(batch, carried)?;
        vnode.written(commit);
        Ok(commit)
    }

    /// As [`Self::write_in`], with what the replica can prove of the vnode from then on.
    pub(crate) fn write_state(
        &self,
        vnode: &mut Vnode,
        mut batch: WriteBatch,
        carried: Carried,
        state: VnodeState,
    ) -> Result<Commit, StoreError> {
        self.put_state(&mut batch, vnode, &state);
        let commit = self.write(batch, carried)?;
        self.state_written(vnode, commit, state);
        Ok(commit)
    }

    pub(crate) fn put_state(&self, batch: &mut WriteBatch, vnode: &Vnode, state: &VnodeState) {
        let (keyspace, id) = vnode.id();
        batch.put(&self.clocks, records::state_key(keyspace, id), state.to_bytes());
    }

    /// What [`Self::put_state`] put into a batch is written.
    pub(crate) fn state_written(&self, vnode: &mut Vnode, commit: Commit, state: VnodeState) {
        // Without a record and a clock only what is rebuilt may have rows.
        if vnode.is_unrecorded() && state.kind != VnodeKind::Rebuilding {
            self.recent.begun(vnode.id());
        }
        if state.kind.is_unproven() {
            vnode.forgetting.forget_sweeps();
        }
        vnode.written(commit);
        vnode.recorded(state);
    }

    /// Writes a batch that changes no vnode, with what it must carry.
    pub(crate) fn write(
        &self,
        mut batch: WriteBatch,
        carried: Carried,
    ) -> Result<Commit, StoreError> {
        for (key, stamp) in [(MARK_KEY, carried.mark), (AHEAD_KEY, carried.ahead)] {
            if let Some(stamp) = stamp {
                batch.merge(&self.clocks, key, records::stamp_to_bytes(stamp));
            }
        }
        let commit = self.db.write(batch).map_err(dropped::explained)?;
        self.stamps.stored(carried);
        Ok(commit)
    }
}

/// Refuses a write that may not come to its row now ([`crate::vnode::full_sync_progress`]).
pub(super) fn refuse_behind_pull(
    vnode: &Vnode,
    place: &Place,
    dot: Dot,
    by: Option<u64>,
) -> Result<(), StoreError> {
    let is_refused = vnode.passing.refuses(place.table.def.id, &place.key, dot, by);
    if is_refused && !broken(Mutation::ForgetWhatPullPassed) {
        let (keyspace, vnode) = vnode.id();
        return Err(StoreError::BehindPull { keyspace, vnode, dot });
    }
    Ok(())
}

/// What a batch needs beside key and value, in bytes: entry, dot, their keys and lengths.
const BATCH_BYTES: usize = 128;
