//! What this replica reports on the attempts of a write ([`meridian_coordinator::dedup`]), and its
//! part as a witness of offered writes ([`meridian_coordinator::offer`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use meridian_coordinator::dedup::{Holders, Pledge, Report, Verdict, max_age_ms};
use meridian_coordinator::key_fence::{Obstacle, OrderCheck};
use meridian_coordinator::leadership::Electorate;
use meridian_coordinator::message::{Refusal, ReplicaReply, WriteDelta};
use meridian_coordinator::offer::{Fences, OfferedWrite, Withdrawal, Withdrawn, WriteAttempt};
use meridian_crdt::{Delta, Entry};
use meridian_service::RequestError;
use meridian_store::{Applied, Store, StoreError};
use meridian_types::{Millis, NodeId, ReadClass, RowKey, WriteId};
use parking_lot::{Mutex, RwLock};
use xxhash_rust::xxh3::xxh3_64;

use super::{Fences as KeyFences, OpenPut, Place, Replica};
use crate::env::Env;

/// Vnodes share this many locks. More would not stay in the CPU's cache.
const STRIPES: usize = 8;

/// The size of the unsettled offers above which a minter refuses further ones.
const MAX_CLAIMED_BYTES: usize = 256 << 20;

/// The most pledges in a stripe. One lasts until its write is stored, so only failed writes add up.
const MAX_PLEDGES: usize = 8_192;

impl Replica {
    /// Whether this replica would have the receipt of a write that it, or an owner before it, has
    /// acknowledged. Receipts arrive with the rows, so it has all while it counts in quorum reads.
    /// Otherwise it has those since its start. Its store may also know of a loss.
    pub(crate) fn can_deny(&self, (keyspace, vnode): Place, id: WriteId, wall: Millis) -> bool {
        // The node that chose an ID knows its age, and fences its own attempts.
        if id.is_internal() {
            return true;
        }
        let mut memory_ms = wall.since(self.store.receipts_lost_at());
        if !self.is_eligible(keyspace, vnode, ReadClass::Local) {
            memory_ms = memory_ms.min(self.env.now().since(self.env.started()));
        }
        let report = Report::<()>::absent(memory_ms, max_age_ms(id, wall));
        // A datacenter's only replica has no one to ask.
        report == Report::Absent || self.holders((keyspace, vnode)).nodes()[..] == [self.env.id()]
    }

    /// The local replicas of a vnode, as the holders of its acknowledged writes.
    pub(crate) fn holders(&self, (keyspace, vnode): Place) -> Holders {
        self.cluster.catalog().keyspace(keyspace).map_or_else(
            || Holders::any_of([]),
            |it| Holders::Majority(Electorate::of(it.placement.replicas(vnode), self.env.dc())),
        )
    }

    /// The reply to a `FindRival` that needs no pledge.
    pub(crate) fn find_rival(&self, write: &WriteDelta) -> ReplicaReply {
        let WriteDelta { row, delta, write_id, epoch, .. } = write;
        let (dot, value, now) = (delta.entry.dot, delta.entry.value.as_ref(), self.env.wall());
        let known = write_id.and_then(|id| self.store.earlier_stripped(row, (id, value), now));
        if let Some(rival) = known.filter(|it| it.entry.dot != dot) {
            return ReplicaReply::Named(rival);
        }
        let has_dot = self.store.clock(row.keyspace, row.vnode).contains(dot);
        if let Some(id) = write_id.filter(|id| !has_dot && !id.is_internal()) {
            if let Err(refusal) = self.check_epoch(row.keyspace, row.vnode, *epoch) {
                return ReplicaReply::Refused(refusal);
            }
            if !self.can_deny((row.keyspace, row.vnode), id, now) {
                return ReplicaReply::Refused(Refusal::Rebuilding);
            }
        }
        ReplicaReply::Held(vec![has_dot])
    }
}

/// The ID of a write and the hash of its key.
type Name = (WriteId, u64);

#[derive(Default)]
struct Stripe {
    fences: RwLock<Fences>,
    open: Mutex<OpenWrites>,
    /// Changes under that lock. A replica pledges before it looks for the write, so a write that
    /// misses the change is found, and its pledge ended there.
    has_pledges: AtomicBool,
}

#[derive(Default)]
struct OpenWrites {
    claims: BTreeSet<Name>,
    pledges: BTreeMap<Name, Pledge>,
    /// The last time at which a restart or the bound on `pledges` may have lost one.
    lost_at: Option<Millis>,
}

/// Excludes other attempts of a write from this replica until it is dropped. The store knows a write
/// ID only once it has stored the write.
///
/// INVARIANT: a minter and a witness each hold the claim when they give their word for a dot. Where
/// the two are a majority, no write is therefore stored under two dots. Elsewhere a [`Pledge`] helps.
pub(crate) struct WriteClaim {
    witness: Arc<Witness>,
    stripe: usize,
    name: Name,
    /// This replica's pledge for the write, which no other node can change meanwhile.
    pub(crate) pledge: Option<Pledge>,
    bytes: usize,
}

impl WriteClaim {
    pub(crate) const fn id(&self) -> WriteId {
        self.name.0
    }
}

impl Drop for WriteClaim {
    fn drop(&mut self) {
        let was_claimed = self.witness.stripes[self.stripe].open.lock().claims.remove(&self.name);
        debug_assert!(was_claimed, "a write has one claim at a time");
        if self.bytes > 0 {
            self.witness.claimed_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

/// What a witness has done with an offer.
pub(super) enum Admission {
    Applied(Result<Applied, StoreError>),
    /// It has stored another attempt of the write.
    Rival(Box<Delta>),
    Refused(Refusal),
}

/// Admits offers until they are withdrawn, and one attempt of a write at a time.
pub(crate) struct Witness {
    env: Arc<Env>,
    store: Store,
    replica: Arc<Replica>,
    key_fences: Arc<KeyFences>,
    stripes: [Stripe; STRIPES],
    claimed_bytes: AtomicUsize,
    started: Millis,
}

impl Witness {
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        replica: Arc<Replica>,
        key_fences: Arc<KeyFences>,
        is_first_start: bool,
    ) -> Self {
        let started = env.now();
        let stripes = std::array::from_fn(|_| {
            let lost_at = (!is_first_start).then_some(started);
            let open = Mutex::new(OpenWrites { lost_at, ..OpenWrites::default() });
            Stripe { open, ..Stripe::default() }
        });
        Self {
            env,
            store,
            replica,
            key_fences,
            stripes,
            claimed_bytes: AtomicUsize::new(0),
            started,
        }
    }

    fn try_claim(self: &Arc<Self>, row: &RowKey, id: WriteId) -> Option<WriteClaim> {
        let (stripe, name) = (stripe_of(row), (id, xxh3_64(&row.key)));
        let mut open = self.stripes[stripe].open.lock();
        let pledge = open.claims.insert(name).then(|| open.pledges.get(&name).copied())?;
        Some(WriteClaim { witness: Arc::clone(self), stripe, name, pledge, bytes: 0 })
    }

    /// The reply to `FindRival`. The pledge comes first, so no offer is stored unseen in between.
    pub(crate) fn find_rival(&self, write: &WriteDelta, needs_pledge: bool) -> ReplicaReply {
        let Some(id) = write.write_id.filter(|_| needs_pledge) else {
            return self.replica.find_rival(write);
        };
        let (pledge, reply) = (self.pledge(write, id), self.replica.find_rival(write));
        let is_denial = matches!(&reply, ReplicaReply::Held(held) if *held == [false]);
        if !is_denial && !matches!(reply, ReplicaReply::Refused(_)) {
            self.end_pledge(&write.row, write.write_id);
            return reply;
        }
        match pledge {
            Some(pledge) if !pledge.is_contested => reply,
            Some(_) if is_denial => ReplicaReply::Contested,
            Some(_) if matches!(reply, ReplicaReply::Refused(Refusal::StaleEpoch { .. })) => reply,
            _ => ReplicaReply::Refused(Refusal::GivenUp),
        }
    }

    fn pledge(&self, write: &WriteDelta, id: WriteId) -> Option<Pledge> {
        let (name, Entry { stamp, dot, .. }) = ((id, xxh3_64(&write.row.key)), &write.delta.entry);
        let stripe = &self.stripes[stripe_of(&write.row)];
        let mut open = stripe.open.lock();
        if open.claims.contains(&name) && write.reply_to != self.env.id() {
            return None;
        }
        let mut pledge = Pledge::after(open.pledges.get(&name).copied(), *stamp, *dot)?;
        let (now, age_ms) = (self.env.now(), max_age_ms(id, self.env.wall()));
        // A pledge that was lost may have gone to another attempt of this write.
        pledge.is_contested |= open
            .lost_at
            .is_some_and(|at| Report::<()>::absent(now.since(at), age_ms) == Report::Forgetful);
        if open.pledges.len() >= MAX_PLEDGES {
            open.pledges.pop_first();
            open.lost_at = Some(now);
        }
        open.pledges.insert(name, pledge);
        stripe.has_pledges.store(true, Ordering::SeqCst);
        Some(pledge)
    }

    /// Drops the pledge for a write that is stored here. Its receipt now stops other attempts.
    pub(crate) fn end_pledge(&self, row: &RowKey, id: Option<WriteId>) {
        let stripe = &self.stripes[stripe_of(row)];
        if let Some(id) = id.filter(|_| stripe.has_pledges.load(Ordering::SeqCst)) {
            let mut open = stripe.open.lock();
            open.pledges.remove(&(id, xxh3_64(&row.key)));
            stripe.has_pledges.store(!open.pledges.is_empty(), Ordering::SeqCst);
        }
    }

    /// Claims a write of this size for minting. `None` means that another attempt is unsettled here.
    pub(crate) fn claim(
        self: &Arc<Self>,
        row: &RowKey,
        id: WriteId,
        bytes: usize,
    ) -> Result<Option<WriteClaim>, RequestError> {
        let Some(mut claim) = self.try_claim(row, id) else { return Ok(None) };
        claim.bytes = bytes;
        if self.claimed_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes > MAX_CLAIMED_BYTES {
            let queue = "bytes in flight";
            return Err(RequestError::Overloaded { queue, limit: MAX_CLAIMED_BYTES });
        }
        Ok(Some(claim))
    }

    /// Runs `apply`, unless the write is an offer that must not be stored. A withdrawal waits for it.
    pub(super) fn admit(
        self: &Arc<Self>,
        write: &WriteDelta,
        offer: Option<&WriteAttempt>,
        now: Millis,
        apply: impl FnOnce() -> Result<Applied, StoreError>,
    ) -> Admission {
        let WriteDelta { row, delta, write_id, epoch, .. } = write;
        let apply = || Admission::Applied(apply().inspect(|_| self.end_pledge(row, *write_id)));
        let Some(attempt) = offer else { return apply() };
        let (place, claim) =
            ((row.keyspace, row.vnode), write_id.and_then(|id| self.try_claim(row, id)));
        if let Some(id) = *write_id {
            let is_forgetful = || {
                !self.replica.can_deny(place, id, now) && self.is_relied_on(place, attempt.minter)
            };
            let is_free = claim
                .as_ref()
                .is_some_and(|it| it.pledge.is_none_or(|it| it.dot == delta.entry.dot));
            let report = match self.store.rival_delta(row, delta, id, now) {
                Some(rival) => Report::Stored(rival),
                None if !is_free => Report::Open,
                None if is_forgetful() => Report::Forgetful,
                None => Report::Absent,
            };
            match report.verdict() {
                Verdict::Repeated(rival) => return Admission::Rival(Box::new(rival)),
                Verdict::Unknown if !is_free => return Admission::Refused(Refusal::GivenUp),
                Verdict::Unknown => return Admission::Refused(Refusal::Rebuilding),
                Verdict::New => {}
            }
            // Owners that the minter does not know may have acknowledged a repeat.
            if !id.is_internal()
                && let Err(refusal) = self.replica.check_epoch(row.keyspace, row.vnode, *epoch)
            {
                return Admission::Refused(refusal);
            }
        }
        let open =
            (attempt.check != OrderCheck::None).then(|| self.key_fences.open(row.table, &row.key));
        if let Some(obstacle) = open.as_ref().and_then(|it| self.obstacle(write, attempt.check, it))
        {
            return Admission::Refused(Refusal::Outranked(obstacle));
        }
        let fences = self.stripes[stripe_of(row)].fences.read();
        match fences.admit(self.store.actor(), attempt) {
            true => apply(),
            false => Admission::Refused(Refusal::GivenUp),
        }
    }

    /// What keeps this replica from storing a blind put. The minter relies on a refusal being final,
    /// so a second copy of an accepted offer has no obstacle.
    fn obstacle(&self, write: &WriteDelta, check: OrderCheck, open: &OpenPut) -> Option<Obstacle> {
        let (row, Entry { stamp, dot, .. }) = (&write.row, &write.delta.entry);
        // No value is later than the HLC, which therefore stands in for a row that is not cached.
        let unread = |_| Some(self.store.lowest_stamp(self.env.wall())).filter(|it| it >= stamp);
        let stored = || self.store.stamp_not_below(row, *stamp).unwrap_or_else(unread);
        let obstacle = check.obstacle(*stamp, &open.put, stored)?;
        // If the put goes to the leader, it must get a later timestamp than this attempt.
        drop(self.store.stamp_above(*stamp, self.env.wall()));
        (!self.store.clock(row.keyspace, row.vnode).contains(*dot)).then_some(obstacle)
    }

    /// Whether a minter takes this replica's acceptance for the last denial that it needs. Otherwise
    /// it had a verdict before it sent the offer.
    fn is_relied_on(&self, place: Place, minter: NodeId) -> bool {
        let holders = self.replica.holders(place);
        !holders.are_covered_by(|node| node == minter)
            && holders.are_covered_by(|node| node == minter || node == self.env.id())
    }

    pub(super) fn withdraw(&self, Withdrawal { attempt, row, write }: &Withdrawal) -> Withdrawn {
        let (&RowKey { keyspace, vnode, table, .. }, wall) = (row, self.env.wall());
        // The fence is not stored, so a restart must refuse the offer by its incarnation.
        self.store.note_unsaved_promise();
        self.stripes[stripe_of(row)].fences.write().withdraw(attempt);
        match *write {
            OfferedWrite::Id(id) => {
                let (known, forgotten) = self.store.recall_command((table, &row.key, id), wall);
                let memory_ms = self.env.now().since(self.started).min(wall.since(forgotten));
                Withdrawn { has_write: known.is_some(), memory_ms }
            }
            OfferedWrite::Dot(dot, epoch) => {
                let clock = self.store.clock_with_commit(keyspace, vnode);
                let is_intact = clock.is_some()
                    && attempt.witnesses.contains(&self.store.actor())
                    && self.replica.is_eligible(keyspace, vnode, ReadClass::Local)
                    && self.replica.has_held_since(keyspace, vnode, epoch);
                let has_write = clock.is_some_and(|(clock, _)| clock.contains(dot));
                Withdrawn { has_write, memory_ms: if is_intact { u64::MAX } else { 0 } }
            }
        }
    }
}

const fn stripe_of(row: &RowKey) -> usize {
    row.vnode.0 as usize % STRIPES
}
