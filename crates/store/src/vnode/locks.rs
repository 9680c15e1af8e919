//! A keyspace's vnodes: for each its lock, and under the lock its clock and what the replica can
//! prove of it.
//!
//! INVARIANT: whoever changes a row or the clock of a vnode holds its lock from before it looks at
//! either until the storage engine shows the change. So whoever takes a snapshot under the lock has
//! rows and clock of one moment. The standing, which readers look at without the lock, changes
//! only under it.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use meridian_crdt::typed::Expired;
use meridian_crdt::{Dot, VnodeClock};
use meridian_lsm::Commit;
use meridian_topology::{Admission, Gate, VnodeCount};
use meridian_types::{Epoch, Hlc, Incarnation, KeyspaceId, TableId, VnodeId};
use meridian_vfs::Fs;
use parking_lot::{Mutex, MutexGuard};

use super::agenda::{Agenda, Times};
use super::cardinality_cache::Tallies;
use super::clock_history::Past;
use super::feed::Feed;
use super::full_sync_progress::Passing;
use super::gc_state::GcState;
use super::heat::VnodeLoad;
use super::overwritten::OverwrittenExpiries;
use super::retirement_fences::Closings;
use super::schedule::NEVER;
use super::session_waiters::Waiters;
use super::watches::Watches;
use crate::error::StoreError;
use crate::format::key::StoredKey;
use crate::replica_state::{Goods, PeerStanding, Standing, VnodeKind, VnodeState};

/// Dots added one by one to the stored clock, after which it is stored whole: fewer than the engine
/// lets operands pile up before it reads and merges them on the writer's thread.
const MAX_CLOCK_OPERANDS: u32 = meridian_lsm::MAX_OPERAND_CHAIN - 2;

/// A vnode that is locked for longer than this is probably waiting for the disk or a write stall.
const SHORT_WAIT: Duration = Duration::from_millis(1);

/// What is known of one vnode.
#[derive(Debug)]
pub(crate) struct Vnode {
    id: (KeyspaceId, VnodeId),
    /// This node's incarnation.
    life: Incarnation,
    clock: Arc<VnodeClock>,
    /// `None` until the first change: see [`Self::state`].
    state: Option<Box<VnodeState>>,
    is_recorded: bool,
    may_have_orphans: bool,
    /// Of the clock as it is.
    digest: Option<u128>,
    /// No entry of its rows has a higher stamp.
    top: Hlc,
    /// Dots added to the stored clock since it was stored whole.
    operands: u32,
    /// The last write of this life.
    last: Commit,
    /// What those who forget must know.
    pub(crate) gc: GcState,
    agenda: Arc<Agenda>,
    /// The times under which the agenda has it.
    listed: Times,
    /// What it knows of the closing of ended lives.
    pub(crate) closings: Closings,
    /// Readers that wait for the clock.
    waiters: Waiters,
    /// Tells the keyspace's watchers when the clock changes. Its writer must also name the changed rows.
    pub(crate) feed: Arc<Feed>,
    /// Full pulls of it that are under way.
    pub(crate) passing: Passing,
    /// What its clock was.
    pub(crate) past: Past,
    /// How many elements keys of typed tables have.
    pub(crate) tallies: Tallies,
    /// Whether the members of any key were ever asked for in their order.
    pub(crate) has_orders: bool,
    /// What the cached counts and indexes of a key leave out as expired, by its head row.
    pub(crate) expired: BTreeMap<(TableId, Bytes), Expired>,
    /// A recently live row of a collection. It proves the key's type without a scan of tombstones.
    pub(crate) witness: Option<(TableId, StoredKey)>,
    /// The versions of watched keys.
    pub(crate) watches: Watches,
    pub(crate) overwritten: OverwrittenExpiries,
    /// What was asked of it since somebody looked.
    pub(crate) load: VnodeLoad,
    /// The highest counter that this life's actor had used here when the vnode was dropped: its clock does
    /// not say so any more.
    pub(crate) minted: u64,
}

impl Vnode {
    /// Its keyspace, and its number there.
    pub(crate) fn id(&self) -> (KeyspaceId, VnodeId) {
        self.id
    }

    /// What the replica can prove of it. Without a record and without a clock nothing was ever
    /// here, as far as anybody knows. With a clock alone it
    /// is from before there were such records.
    pub(crate) fn state(&self) -> Cow<'_, VnodeState> {
        match &self.state {
            Some(state) => Cow::Borrowed(state),
            None if self.clock.is_empty() => {
                Cow::Owned(VnodeState::begun(VnodeKind::Fresh, self.life))
            }
            None => Cow::Owned(VnodeState::sound()),
        }
    }

    /// Whether the clock accounts for all rows: the replica is neither fresh nor rebuilding.
    pub(crate) fn is_proven(&self) -> bool {
        !self.state().kind.is_unproven()
    }

    /// Whether any key may have a cached count or a member index.
    pub(crate) fn has_caches(&self) -> bool {
        !self.tallies.is_empty() || self.has_orders
    }

    /// What the caches of the key with this head row leave out.
    pub(crate) fn expired_in_caches(&self, table: TableId, head: &[u8]) -> Expired {
        if self.expired.is_empty() {
            return Expired::default();
        }
        self.expired.get(&(table, Bytes::copy_from_slice(head))).cloned().unwrap_or_default()
    }

    /// Forgets everything, but for the counters that were used and what is known of closed lives.
    pub(crate) fn dropped(&mut self, minted: u64) {
        (self.clock, self.digest, self.operands) = (Arc::default(), None, 0);
        (self.state, self.is_recorded, self.may_have_orphans) = (None, false, false);
        (self.gc, self.passing) = (GcState::default(), Passing::default());
        self.past.clear();
        self.closings.forget_fences();
        self.minted = minted;
        self.reschedule();
    }

    /// Brings the agenda up to date with its schedule.
    pub(super) fn reschedule(&mut self) {
        let times = match self.is_unrecorded() {
            true => [NEVER; 4],
            false => self.gc.schedule.times(!self.clock.is_empty()),
        };
        if times != self.listed {
            self.agenda.relist(self.id.1, std::mem::replace(&mut self.listed, times), times);
        }
    }

    /// Whether its first change must be recorded with what the replica can prove of it: later a
    /// clock without a record would pass for a sound one.
    pub(crate) fn is_unrecorded(&self) -> bool {
        !self.is_recorded && self.clock.is_empty()
    }

    /// Whether its rows may hold entries whose dots the clock does not have.
    pub(crate) fn may_have_orphans(&self) -> bool {
        self.may_have_orphans
    }

    /// Notes what was recorded; the standing is the caller's ([`Vnodes::publish`]).
    pub(crate) fn recorded(&mut self, state: VnodeState) {
        self.may_have_orphans = state.kind == VnodeKind::Rebuilding;
        self.state = Some(Box::new(state));
        self.is_recorded = true;
        self.reschedule();
    }

    /// The state, to note in it what a start may find out again: it finds the state that was recorded
    /// last.
    pub(crate) fn heard(&mut self) -> &mut VnodeState {
        if self.state.is_none() {
            self.state = Some(Box::new(self.state().into_owned()));
        }
        self.state.get_or_insert_with(|| Box::new(VnodeState::sound()))
    }

    pub(crate) fn clock(&self) -> &Arc<VnodeClock> {
        &self.clock
    }

    /// Whether a stamp is higher than that of every entry of the vnode's rows.
    pub(crate) fn is_above_all(&self, stamp: Hlc) -> bool {
        stamp > self.top
    }

    /// Notes the stamp of an entry.
    pub(crate) fn raise(&mut self, stamp: Hlc) {
        self.top = self.top.max(stamp);
    }

    /// Settled when everything is that readers of the vnode see: its rows and its clock.
    pub(crate) fn commit(&self) -> Commit {
        self.last
    }

    /// Notes a write of a row or of the clock.
    pub(crate) fn written(&mut self, commit: Commit) {
        self.last = commit;
    }

    /// Whether the clock should be stored whole with the next dot.
    pub(crate) fn is_clock_due(&self) -> bool {
        self.operands >= MAX_CLOCK_OPERANDS
    }

    /// Notes that the clock was stored whole, or that dots were added to it.
    pub(crate) fn clock_stored(&mut self, whole: bool) {
        self.operands = if whole { 0 } else { self.operands + 1 };
    }

    /// Notes one dot, once the storage engine shows it. Copies the clock if a reader still holds it.
    pub(crate) fn insert(&mut self, dot: Dot) {
        Arc::make_mut(&mut self.clock).insert(dot);
        self.digest = None;
        self.reschedule();
        self.waiters.wake(&self.clock);
        self.feed.clock_changed(self.id.1);
    }

    /// As [`Self::insert`], of many.
    pub(crate) fn replace(&mut self, clock: VnodeClock) {
        if !self.closings.is_open() {
            clock.dots().closings().for_each(|(node, last)| self.closings.closed(node, last));
        }
        self.clock = Arc::new(clock);
        self.digest = None;
        self.reschedule();
        self.waiters.wake(&self.clock);
        self.feed.clock_changed(self.id.1);
    }

    /// Its past clocks, to be searched after the lock is released; `None` while they prove nothing.
    pub(crate) fn proven_past(&self) -> Option<Past> {
        (!self.may_have_orphans).then(|| self.past.clone())
    }

    pub(crate) fn waiters(&mut self) -> &mut Waiters {
        &mut self.waiters
    }

    pub(crate) fn digest(&mut self) -> u128 {
        let Self { clock, digest, .. } = self;
        *digest.get_or_insert_with(|| clock.digest())
    }
}

#[derive(Debug)]
struct Slot {
    /// [`Gate::fence`].
    fence: AtomicU64,
    /// [`Gate::complete`], or [`NOTHING_PROMISED`].
    complete: AtomicU64,
    /// How often it was dropped since the start.
    drops: AtomicU64,
    vnode: Mutex<Vnode>,
}

/// Of a vnode that has never changed its owners, as far as this replica knows.
const NOTHING_PROMISED: u64 = u64::MAX;

/// The vnodes of a keyspace.
#[derive(Debug)]
pub(crate) struct Vnodes {
    pub(crate) keyspace: KeyspaceId,
    count: VnodeCount,
    /// Allocated one by one: a node of a large cluster owns few of all vnodes, and these lie apart.
    slots: Box<[OnceLock<Box<Slot>>]>,
    /// [`Standing::to_byte`] of each vnode. Together they stay in the CPU's cache, which slots do not.
    standings: Box<[AtomicU8]>,
    empty: Arc<VnodeClock>,
    published: AtomicU64,
    /// No entry that was there when the store was opened has a higher stamp.
    floor: Hlc,
    life: Incarnation,
    /// Rows that a replica may have lost, until verification takes them.
    pub(crate) suspected: Mutex<BTreeSet<(VnodeId, TableId, Bytes)>>,
    /// Announces long waits for a lock.
    fs: Arc<dyn Fs>,
    /// The vnodes that changed lately.
    pub(crate) feed: Arc<Feed>,
    pub(crate) agenda: Arc<Agenda>,
}

impl Vnodes {
    pub(crate) fn new(
        keyspace: KeyspaceId,
        count: VnodeCount,
        floor: Hlc,
        life: Incarnation,
        fs: Arc<dyn Fs>,
    ) -> Self {
        let slots = count.vnodes().map(|_| OnceLock::new()).collect();
        let unknown = Self::nothing_known().to_byte();
        let standings = count.vnodes().map(|_| AtomicU8::new(unknown)).collect();
        let (published, suspected) = (AtomicU64::new(0), Mutex::default());
        let (empty, feed, agenda) = (Arc::default(), Arc::new(Feed::new(count)), Arc::default());
        Self {
            keyspace,
            count,
            slots,
            standings,
            empty,
            published,
            floor,
            life,
            suspected,
            fs,
            feed,
            agenda,
        }
    }

    pub(crate) const fn count(&self) -> VnodeCount {
        self.count
    }

    pub(crate) fn check(&self, vnode: VnodeId) -> Result<(), StoreError> {
        if self.count.contains(vnode) {
            return Ok(());
        }
        Err(StoreError::NoSuchVnode { vnode, count: self.count.get() })
    }

    fn slot(&self, vnode: VnodeId) -> &Slot {
        self.slots[vnode.0 as usize].get_or_init(|| Box::new(self.empty_slot(vnode)))
    }

    fn empty_slot(&self, vnode: VnodeId) -> Slot {
        let id = (self.keyspace, vnode);
        let (clock, last) = (self.empty.clone(), Commit::default());
        let vnode = Vnode {
            id,
            life: self.life,
            clock,
            state: None,
            is_recorded: false,
            may_have_orphans: false,
            digest: None,
            top: self.floor,
            operands: 0,
            last,
            gc: GcState::default(),
            agenda: Arc::clone(&self.agenda),
            listed: [NEVER; 4],
            closings: Closings::default(),
            waiters: Waiters::default(),
            feed: Arc::clone(&self.feed),
            passing: Passing::default(),
            past: Past::new(id.0, id.1, self.count),
            tallies: Tallies::default(),
            has_orders: false,
            expired: BTreeMap::new(),
            witness: None,
            watches: Watches::default(),
            overwritten: OverwrittenExpiries::default(),
            load: VnodeLoad::default(),
            minted: 0,
        };
        Slot {
            fence: AtomicU64::new(0),
            complete: AtomicU64::new(NOTHING_PROMISED),
            drops: AtomicU64::new(0),
            vnode: Mutex::new(vnode),
        }
    }

    /// The slot of a vnode, if anything was ever asked of it.
    fn known_slot(&self, vnode: VnodeId) -> Option<&Slot> {
        self.slots.get(vnode.0 as usize)?.get().map(|slot| &**slot)
    }

    /// Locks a vnode; it must be one of the ring's.
    pub(crate) fn lock(&self, vnode: VnodeId) -> MutexGuard<'_, Vnode> {
        self.lock_slot(self.slot(vnode))
    }

    /// Takes a lock without letting a slow holder block the other tasks of this thread.
    fn lock_slot<'a>(&self, slot: &'a Slot) -> MutexGuard<'a, Vnode> {
        let mut locked = slot.vnode.try_lock_for(SHORT_WAIT);
        if locked.is_none() {
            self.fs.blocking(&mut || locked = Some(slot.vnode.lock()));
        }
        locked.unwrap_or_else(|| slot.vnode.lock())
    }

    /// Runs long work without blocking the other tasks of this thread.
    pub(crate) fn blocking(&self, work: &mut dyn FnMut()) {
        self.fs.blocking(work);
    }

    /// Locks a vnode, if anything was ever asked of it.
    fn lock_known(&self, vnode: VnodeId) -> Option<MutexGuard<'_, Vnode>> {
        self.known_slot(vnode).map(|slot| self.lock_slot(slot))
    }

    /// What a vnode is good for: for readers, without its lock.
    pub(crate) fn standing(&self, vnode: VnodeId) -> Standing {
        let byte = self.standings.get(vnode.0 as usize).map(|it| it.load(Ordering::Acquire));
        byte.map_or_else(Self::nothing_known, Standing::from_byte)
    }

    /// Shows readers what a vnode is good for. To be called under its lock.
    pub(crate) fn publish(&self, vnode: VnodeId, standing: Standing) {
        self.standings[vnode.0 as usize].store(standing.to_byte(), Ordering::Release);
        self.published.fetch_add(1, Ordering::Release);
        self.feed.vnode_changed(vnode);
    }

    /// How often anything was published of any vnode.
    pub(crate) fn published(&self) -> u64 {
        self.published.load(Ordering::Acquire)
    }

    /// What was promised of a vnode: for whoever answers, without its lock.
    ///
    /// Whoever has applied a write looks here *after* that. If the write is too late for those who pull
    /// since the gate was closed, the vnode's lock has been theirs in between, and this shows the gate.
    pub(crate) fn gate(&self, vnode: VnodeId) -> Option<Gate> {
        let slot = self.known_slot(vnode)?;
        let complete = slot.complete.load(Ordering::Acquire);
        let fence = Epoch(slot.fence.load(Ordering::Acquire));
        (complete != NOTHING_PROMISED).then_some(Gate { fence, complete: Epoch(complete) })
    }

    /// Refuses a write of this replica's own that was planned without lists that others rely on. To be
    /// called under the vnode's lock.
    pub(crate) fn admit(&self, vnode: VnodeId, epoch: Option<Epoch>) -> Result<(), StoreError> {
        let gate = epoch.and_then(|epoch| Some((epoch, self.gate(vnode)?)));
        match gate.map(|(epoch, gate)| (epoch, gate.admit(epoch))) {
            Some((asked, Admission::StaleEpoch { needs })) => {
                Err(StoreError::StaleEpoch { keyspace: self.keyspace, vnode, asked, needs })
            }
            Some((_, Admission::Accept | Admission::Incomplete)) | None => Ok(()),
        }
    }

    /// Refuses to change a vnode that has left. To be called under its lock.
    pub(crate) fn check_here(&self, vnode: VnodeId) -> Result<(), StoreError> {
        match self.gate(vnode) {
            Some(gate) if gate.fence == Gate::CLOSED.fence => {
                Err(StoreError::Left { keyspace: self.keyspace, vnode })
            }
            _ => Ok(()),
        }
    }

    /// How often a vnode was dropped since the start.
    pub(crate) fn drops(&self, vnode: VnodeId) -> u64 {
        self.known_slot(vnode).map_or(0, |slot| slot.drops.load(Ordering::Acquire))
    }

    /// Counts a vnode that is dropped. Nothing may come to it until something is promised of it again.
    pub(crate) fn dropped(&self, vnode: VnodeId) {
        self.slot(vnode).drops.fetch_add(1, Ordering::AcqRel);
        self.promise(vnode, Some(Gate::CLOSED));
    }

    /// Puts what was promised of a vnode in force.
    pub(crate) fn promise(&self, vnode: VnodeId, gate: Option<Gate>) {
        let slot = self.slot(vnode);
        let (fence, complete) =
            gate.map_or((0, NOTHING_PROMISED), |gate| (gate.fence.0, gate.complete.0));
        slot.fence.store(fence, Ordering::Release);
        slot.complete.store(complete, Ordering::Release);
        self.feed.vnode_changed(vnode);
    }

    pub(crate) fn clock(&self, vnode: VnodeId) -> Arc<VnodeClock> {
        self.lock_known(vnode).map_or_else(|| self.empty.clone(), |vnode| vnode.clock.clone())
    }

    pub(crate) fn digest(&self, vnode: VnodeId) -> u128 {
        self.lock_known(vnode).map_or_else(|| self.empty.digest(), |mut vnode| vnode.digest())
    }

    /// Each vnode that anything is known of, under its lock.
    pub(crate) fn each(&self) -> impl Iterator<Item = MutexGuard<'_, Vnode>> {
        self.slots.iter().filter_map(OnceLock::get).map(|slot| self.lock_slot(slot))
    }

    /// Vnodes with a number above `after` of which something holds, at most `limit`.
    pub(crate) fn find(
        &self,
        after: Option<VnodeId>,
        limit: usize,
        is: impl Fn(&Vnode) -> bool,
    ) -> Vec<VnodeId> {
        let found = self.each().filter_map(|vnode| is(&vnode).then_some(vnode.id.1));
        found.filter(|vnode| after.is_none_or(|after| *vnode > after)).take(limit).collect()
    }

    /// What was asked of each vnode since this was last asked.
    pub(crate) fn take_loads(&self) -> impl Iterator<Item = (VnodeId, VnodeLoad)> {
        let loads = self.each().map(|mut vnode| (vnode.id.1, std::mem::take(&mut vnode.load)));
        loads.filter(|(_, load)| !load.is_idle())
    }

    /// Waits until nobody holds a lock that was taken before.
    pub(crate) fn drain(&self) {
        self.each().for_each(drop);
    }

    /// Of a vnode that nothing was ever asked of: it is fresh.
    pub(crate) fn nothing_known() -> Standing {
        Standing::new(&VnodeState::begun(VnodeKind::Fresh, Incarnation(0)), Goods::NONE)
    }

    /// What is said of a vnode to other replicas; `locked` is its vnode.
    pub(crate) fn peer_standing(&self, locked: &Vnode) -> PeerStanding {
        let state = locked.state();
        let goods = self.standing(locked.id.1).goods();
        PeerStanding { kind: state.kind, goods, loss: state.loss }
    }
}
