//! What identifies a write: its dot, its timestamp and its write ID.

pub(crate) mod dots;
pub(crate) mod future_timestamps;
pub(crate) mod hlc;
pub(crate) mod receipts;
pub(crate) mod reservations;
mod values;
pub(crate) mod write_ids;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use meridian_crdt::{Actor, Delta, Dot, Renewal, VnodeClock};
use meridian_lsm::{Db, WriteBatch};
use meridian_types::{
    ConflictPolicy, Hlc, KeyspaceId, Millis, Mutation, TableDef, Token, VnodeId, WriteId, broken,
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::dots::Dots;
use self::future_timestamps::{PERIOD, SKEW_MS, is_future, stamp_not_below, successor};
use self::hlc::{HlcBounds, MARK_AHEAD_MS, NodeClock};
use self::receipts::{Receipt, Receipts};
use self::reservations::{MAX_RESERVED, Reservations};
use self::values::RecentValues;
use self::write_ids::{KnownWrite, Name, WriteIds};
use crate::engine::Engine;
use crate::engine::counters::Count;
use crate::error::StoreError;
use crate::format::records::{self, AHEAD_KEY, MARK_KEY, PROMISED_KEY};
use crate::options::StoreOptions;
use crate::tables::Tables;
use crate::tables::table::Place;
use crate::vnode::gc_state::PromisedStamp;
use crate::vnode::locks::Vnode;

pub(crate) struct Minter {
    db: Db,
    engine: Arc<Engine>,
    actor: Actor,
    hlc: NodeClock,
    /// The highest closed timestamp of earlier starts.
    promised_before: Hlc,
    reservations: Reservations,
    write_ids: WriteIds,
    receipts: Receipts,
    values: RecentValues,
    retries: Count,
    has_unsaved_promise: AtomicBool,
}

impl Minter {
    /// `mark` is the stored upper bound of all timestamps.
    pub(crate) fn new(
        (db, engine): (Db, Arc<Engine>),
        actor: Actor,
        (mark, promised_before): (Hlc, Hlc),
        options: &StoreOptions,
        now: Millis,
    ) -> Self {
        let hlc = NodeClock::new(mark.max(promised_before), options.max_clock_ahead_ms, now);
        let write_ids = WriteIds::new(options.write_id_table_bytes, options.write_id_ttl_ms);
        let (reservations, retries, has_unsaved_promise) = Default::default();
        Self {
            receipts: Receipts::new(db.clone(), options, now),
            values: RecentValues::new(options.write_id_table_bytes / 2),
            db,
            engine,
            actor,
            hlc,
            promised_before,
            reservations,
            write_ids,
            retries,
            has_unsaved_promise,
        }
    }

    pub(crate) const fn hlc(&self) -> &NodeClock {
        &self.hlc
    }

    pub(crate) const fn reservations(&self) -> &Reservations {
        &self.reservations
    }

    pub(crate) fn note_unsaved_promise(&self) {
        self.has_unsaved_promise.store(true, Ordering::SeqCst);
    }

    /// Whether peers rely on something that only this incarnation's memory has.
    pub(crate) fn ends_with_memory(&self) -> bool {
        !self.reservations.is_empty() || self.has_unsaved_promise.load(Ordering::SeqCst)
    }

    pub(crate) const fn write_ids(&self) -> &WriteIds {
        &self.write_ids
    }

    pub(crate) const fn receipts(&self) -> &Receipts {
        &self.receipts
    }

    pub(crate) fn retries(&self) -> u64 {
        self.retries.get()
    }

    /// The unused dots of a locked vnode.
    pub(crate) fn dots(&self, vnode: &Vnode) -> Dots {
        self.dots_after(vnode, vnode.clock())
    }

    /// As [`Self::dots`], given a clock that includes writes which are not stored yet.
    pub(crate) fn dots_after(&self, vnode: &Vnode, clock: &VnodeClock) -> Dots {
        let last = self.last_counter(vnode, clock).max(vnode.minted);
        Dots { vnode: vnode.id(), actor: self.actor, last }
    }

    /// This actor's highest counter that is in `clock` or reserved.
    pub(crate) fn last_counter(&self, vnode: &Vnode, clock: &VnodeClock) -> u64 {
        let (keyspace, id) = vnode.id();
        clock.highest(self.actor).max(self.reservations.highest(keyspace, id))
    }

    /// Reserves a minted dot for a proposal.
    pub(crate) fn hold(&self, vnode: &Vnode, dot: Dot) -> Result<(), StoreError> {
        let (keyspace, id) = vnode.id();
        match self.reservations.hold((keyspace, id, dot.counter)) {
            true => Ok(()),
            false => Err(StoreError::TooManyReserved { limit: MAX_RESERVED }),
        }
    }

    /// A number that stays the same until a row of the key changes, and that no other actor issues.
    pub(crate) fn key_version(
        &self,
        vnode: &mut Vnode,
        table: &TableDef,
        key: Token,
        now: Millis,
    ) -> u128 {
        let version = vnode.watches.watch((&table.name, table.id), key, self.hlc.tick(now).0);
        let issuer = xxh3_64_with_seed(&self.actor.node.0.to_be_bytes(), self.actor.incarnation.0);
        u128::from(issuer) << 64 | u128::from(version.0)
    }

    /// Ends the reservation of a dot, if it has one.
    pub(crate) fn release(&self, (keyspace, vnode): (KeyspaceId, VnodeId), dot: Dot) {
        if dot.actor == self.actor {
            self.reservations.remove((keyspace, vnode, dot.counter));
        }
    }

    /// The rule for write IDs: a write is a retry if a remembered one has the same ID, table and first
    /// key. The caller then returns that write instead of minting. It holds the vnode lock from this
    /// call until its own write is remembered.
    pub(crate) fn earlier_attempt(&self, name: Name, now: Millis) -> Option<KnownWrite> {
        self.recall(name, now).inspect(|_| self.retries.add())
    }

    /// What this replica knows of a write, from memory or from its receipt.
    pub(crate) fn recall(&self, name: Name, now: Millis) -> Option<KnownWrite> {
        if broken(Mutation::ForgetWriteIds) {
            return None;
        }
        let known = self.write_ids.find_any(name, now);
        if known.as_ref().is_some_and(|it| !it.is_empty()) || name.0.is_internal() {
            return known;
        }
        let stored = self.receipts.find(name, now).unwrap_or_else(|error| {
            // Like a lost disk, this leaves the ID to the other replicas.
            let restarts = self.engine.note_damage(&error).unwrap_or(false);
            tracing::error!(%error, restarts, "cannot read the receipt of a write");
            None
        });
        stored.map(|group| KnownWrite::Group(Arc::new(group))).or(known)
    }

    /// The delta of a known write of one row. An old or large one needs its `value`.
    pub(crate) fn delta_of(
        &self,
        known: &KnownWrite,
        id: WriteId,
        value: Option<&Bytes>,
    ) -> Option<Delta> {
        let restore = |value: Option<&Bytes>| known.clone().delta_of(value);
        let recent = || self.values.find(id).iter().map(Some).chain([None]).find_map(restore);
        restore(value).or_else(recent)
    }

    /// The receipt of a client's write, unless it would add nothing. `reply` may be empty.
    pub(crate) fn receipt(
        &self,
        name: Name,
        (delta, reply): (Option<&Delta>, &[u8]),
        now: Millis,
    ) -> Option<Receipt> {
        let is_complete = |known: KnownWrite| reply.is_empty() || known.reply().is_some();
        if name.0.is_internal() || self.write_ids.find_any(name, now).is_some_and(is_complete) {
            return None;
        }
        self.receipts.issue(name, delta, reply)
    }

    /// As [`Self::receipt`], for a write that starts with this row and has no reply.
    pub(crate) fn row_receipt(
        &self,
        id: Option<WriteId>,
        (place, delta): (&Place, &Delta),
        now: Millis,
    ) -> Option<Receipt> {
        let delta = (!place.table.is_typed()).then_some(delta);
        self.receipt((id?, place.table.def.id, place.token), (delta, &[]), now)
    }

    /// As [`Self::earlier_attempt`], for a write of one row. An old or large one needs its `value`.
    pub(crate) fn earlier_delta(
        &self,
        id: Option<WriteId>,
        place: &Place,
        value: Option<&Bytes>,
        now: Millis,
    ) -> Option<Delta> {
        let known = self.earlier_attempt((id?, place.table.def.id, place.token), now)?;
        self.delta_of(&known, id?, value)
    }

    /// Remembers a stored delta for [`Self::earlier_delta`].
    pub(crate) fn remember(&self, id: Option<WriteId>, place: &Place, delta: &Delta, now: Millis) {
        match (id, &delta.entry.value) {
            (Some(id), _) if id.is_internal() => {
                self.write_ids.note(id, place.table.def.id, place.token, delta, now);
            }
            (Some(id), Some(value)) => self.values.note(id, value),
            _ => {}
        }
    }

    pub(crate) fn tick(&self, now: Millis) -> Result<Hlc, StoreError> {
        let (stamp, bounds) = self.hlc.tick(now);
        if bounds != HlcBounds::default() {
            self.engine.check_open()?;
            let mut batch = WriteBatch::new();
            bounds.add_to(&mut batch, self.engine.records());
            self.db.write(batch)?;
            self.hlc.stored(bounds);
        }
        Ok(stamp)
    }

    /// Closes a timestamp: no later write of this node gets it. It may be reported once its record
    /// is durable, because the next start must begin above it.
    pub(crate) fn promise(&self, now: Millis) -> Result<PromisedStamp, StoreError> {
        let (stamp, due) = self.hlc.promise(now);
        if let Some(mark) = due {
            self.engine.check_open()?;
            let mut batch = WriteBatch::new();
            batch.merge(self.engine.records(), PROMISED_KEY, records::stamp_to_bytes(mark));
            let commit = self.db.write(batch)?;
            self.hlc.promise_stored(mark, commit);
        }
        Ok(PromisedStamp { stamp, now })
    }

    /// Lowers the stored bound to the last timestamp, so that a restart does not move the HLC ahead.
    /// No write may follow.
    pub(crate) fn save_last_stamp(&self) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        batch.put(self.engine.records(), MARK_KEY, records::stamp_to_bytes(self.hlc.last()));
        Ok(self.db.write(batch).map(drop)?)
    }

    pub(crate) fn rewind_hlc(
        &self,
        tables: &Tables,
        now: Millis,
    ) -> Result<Option<Hlc>, StoreError> {
        let Some(last) = self.hlc.beyond_limit(now, SKEW_MS) else { return Ok(None) };
        self.engine.check_open()?;
        let above = |at: Millis| records::stamp_to_bytes(Hlc::new(at.plus(MARK_AHEAD_MS), 0));
        let mut batch = WriteBatch::new();
        // Blind LWW writes rely on a stored bound above the timestamps of all rows.
        batch.merge(self.engine.records(), AHEAD_KEY, above(last.millis()));
        batch.put(self.engine.records(), MARK_KEY, above(now));
        batch.put(self.engine.records(), PROMISED_KEY, above(now));
        self.db.write(batch)?;
        self.hlc.rewind(now);
        for vnodes in tables.view().keyspaces.values() {
            vnodes.each().for_each(|mut vnode| vnode.gc.withdraw_promises());
        }
        Ok(Some(last))
    }

    /// A timestamp that wins over the stored LWW row. With `from_hlc`, the write is refused
    /// instead of getting a successor timestamp.
    pub(crate) fn winning_stamp(
        &self,
        place: &Place,
        vnode: &Vnode,
        from_hlc: bool,
        now: Millis,
    ) -> Result<(Hlc, HlcBounds), StoreError> {
        let (stamp, bounds) = self.hlc.tick(now);
        let Some(stored) = stamp_not_below(place, vnode, stamp)? else {
            return Ok((stamp, bounds));
        };
        if is_future(stored, now) && !from_hlc {
            let stamp = successor(stored, now);
            return Ok((stamp, HlcBounds { ahead: Some(stamp), ..bounds }));
        }
        self.hlc.observe(stored, now)?;
        Ok(self.hlc.tick(now))
    }

    /// Moves the HLC past the version that a renewal names, which this replica may not have yet.
    /// A write above every timestamp of the vnode then outranks that version too.
    pub(crate) fn follow_renewed(
        &self,
        renewal: Option<Renewal>,
        now: Millis,
    ) -> Result<(), StoreError> {
        if let Some((stamp, _)) = renewal.and_then(|it| it.newest())
            && !is_future(stamp, now)
        {
            self.hlc.observe(stamp, now)?;
        }
        Ok(())
    }

    /// The lowest timestamp with which a reserved write wins over a row from the future. The
    /// writes of a batch share one timestamp, so a batch is refused instead of spreading it.
    pub(crate) fn above_future_row(
        &self,
        place: &Place,
        vnode: &Vnode,
        is_batch: bool,
        now: Millis,
    ) -> Result<Hlc, StoreError> {
        match stamp_not_below(place, vnode, Hlc::new(now.plus(SKEW_MS), 0))? {
            None => Ok(Hlc::ZERO),
            Some(stored) if is_batch || stored <= self.hlc.last() => {
                self.hlc.observe(stored, now)?;
                Ok(stored.next())
            }
            Some(stored) => Ok(successor(stored, now)),
        }
    }

    /// Checks the timestamp of a replicated write. One from the future is accepted if it
    /// supersedes a row that is in the future already.
    pub(crate) fn admit_stamp(
        &self,
        place: &Place,
        vnode: &Vnode,
        stamp: Hlc,
        now: Millis,
    ) -> Result<HlcBounds, StoreError> {
        if is_future(stamp, now) {
            let followed = self.hlc.last().next().max(Hlc::new(now, 0));
            let lowest = Hlc(stamp.0.saturating_sub(PERIOD)).max(followed);
            if stamp_not_below(place, vnode, lowest)?.is_some() {
                return Ok(HlcBounds { mark: None, ahead: Some(stamp) });
            }
        }
        Ok(self.hlc.observe(stamp, now)?)
    }

    /// The lowest timestamp for a write that was accepted long ago: the first one that is not
    /// closed, so that it loses to as many writes as possible.
    pub(crate) fn above_promises(&self, place: &Place, vnode: &Vnode) -> Hlc {
        if place.table.policy() != ConflictPolicy::Lww || broken(Mutation::IntentBelowPromise) {
            return Hlc::ZERO;
        }
        let promised = vnode.gc.promised().max(self.promised_before);
        // A rewind of the HLC withdraws the promises above it.
        let promised = promised.min(self.hlc.last());
        if promised == Hlc::ZERO { promised } else { promised.next() }
    }
}
