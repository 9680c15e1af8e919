//! What a start finds of each vnode, and what it makes of it (rule 10).
//!
//! INVARIANT: what is worse than before is recorded, and is durable with the start's life, before
//! anything of the vnode is shown. A start that is cut off before that finds the same again.

use std::collections::btree_map::Entry as MapEntry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::{DecodeError, VnodeClock};
use meridian_lsm::{Db, Snapshot, Tree, WriteBatch};
use meridian_topology::{Gate, VnodeCount};
use meridian_types::{Hlc, Incarnation, KeyspaceId, Mutation, NodeId, VnodeId, broken};
use meridian_vfs::Fs;

use crate::error::StoreError;
use crate::format::past_clock::PastClockKey;
use crate::format::records::{
    self, ALL_AGREED, ALL_MINTED, CLOCKS, CLOSINGS, FENCES, Fence, PAST_CLOCK, STATES, TENURES,
};
use crate::replica_state::{Standing, VnodeKind, VnodeState};
use crate::vnode::locks::Vnodes;

/// A vnode's keyspace, and its number there.
pub(crate) type VnodeName = (KeyspaceId, VnodeId);

/// States in one batch of a start, at most: some hundred kilobytes.
const STATES_A_BATCH: usize = 10_000;

/// The vnodes that have a clock or a state.
#[derive(Debug, Default)]
pub(crate) struct FoundVnodes {
    clocks: BTreeMap<VnodeName, VnodeClock>,
    states: BTreeMap<VnodeName, VnodeState>,
    /// Those whose state is another one than was recorded.
    changed: BTreeSet<VnodeName>,
    /// Those whose clock must go.
    cleared: BTreeSet<VnodeName>,
    /// What was promised to those who change the owners.
    tenures: BTreeMap<VnodeName, Gate>,
    /// Of which nothing that was promised can be known any more.
    broken_promises: BTreeSet<VnodeName>,
    /// The last counter that a life had used in a vnode that was dropped.
    minted: BTreeMap<VnodeName, (Incarnation, u64)>,
    /// Lives that are fenced, and that are closed (rule 13).
    fences: BTreeMap<(VnodeName, NodeId), Fence>,
    /// What all replicas had when something was forgotten.
    agreed: BTreeMap<VnodeName, VnodeClock>,
    closings: BTreeMap<(VnodeName, NodeId), Incarnation>,
    past_clocks: BTreeMap<VnodeName, Vec<PastClockKey>>,
}

impl FoundVnodes {
    pub(crate) fn load(
        clocks: &Tree,
        at: &Snapshot,
        count: VnodeCount,
    ) -> Result<Self, StoreError> {
        let mut found = Self::default();
        let source = (clocks, at, count);
        found
            .clocks
            .extend(read_all(source, CLOCKS, "clock", |key, it| records::read_clock(key, it))?);
        found
            .states
            .extend(read_all(source, STATES, "state", |key, it| records::read_state(key, it))?);
        let fences = read_all(source, FENCES, "fence", |key, value| {
            let (keyspace, vnode, node, fence) = records::read_fence(key, value)?;
            Ok((keyspace, vnode, (node, fence)))
        })?;
        found.fences.extend(fences.into_iter().map(|(name, (node, it))| ((name, node), it)));
        let closings =
            read_all(source, CLOSINGS, "closing", |key, it| records::read_closing(key, it))?;
        found.closings.extend(closings.into_iter().map(|(name, it)| ((name, it.node), it.last)));
        found.tenures.extend(read_all(source, TENURES, "tenure", |key, value| {
            let (keyspace, vnode, gate, _) = records::read_tenure(key, value)?;
            Ok((keyspace, vnode, gate))
        })?);
        found.minted.extend(read_all(source, ALL_MINTED, "counter", |key, value| {
            let (keyspace, vnode, life, last) = records::read_minted(key, value)?;
            Ok((keyspace, vnode, (life, last)))
        })?);
        found.agreed.extend(read_all(source, ALL_AGREED, "forgetting", |key, it| {
            records::read_agreed(key, it)
        })?);
        for stored in clocks.scan(range(([PAST_CLOCK], [PAST_CLOCK + 1])), at) {
            // Without one, a search only reads more.
            let Some(key) = PastClockKey::from_bytes(&stored?.0) else { continue };
            for vnode in key.vnodes_in(count.get()) {
                found.past_clocks.entry((key.keyspace, vnode)).or_default().push(key);
            }
        }
        Ok(found)
    }

    /// What the start means for each of them.
    pub(crate) fn judge(&mut self, opened: &Opened) {
        // A clock without a state is from before there were states: it proved itself then.
        for name in self.clocks.keys() {
            if let MapEntry::Vacant(vacant) = self.states.entry(*name) {
                vacant.insert(VnodeState::sound());
                self.changed.insert(*name);
            }
        }
        if opened.data_lost || opened.unproven {
            for (name, state) in &mut self.states {
                let has_nothing = self.clocks.get(name).is_none_or(VnodeClock::is_empty);
                // Rows without a clock are loose ones.
                let has_rows = !has_nothing || state.kind == VnodeKind::Rebuilding;
                let kind = if has_rows { VnodeKind::Rebuilding } else { VnodeKind::Fresh };
                let resetting = state.resetting;
                *state = VnodeState { resetting, ..VnodeState::begun(kind, opened.incarnation) };
                self.changed.insert(*name);
            }
            // It may have promised more since then.
            self.broken_promises.extend(std::mem::take(&mut self.tenures).into_keys());
        } else if opened.tail_lost {
            for (name, state) in &mut self.states {
                let before = state.clone();
                state.tail_lost();
                if *state != before {
                    self.changed.insert(*name);
                }
            }
        }
    }

    /// Those that have a clock or a state.
    pub(super) fn names(&self) -> BTreeSet<VnodeName> {
        self.clocks.keys().chain(self.states.keys()).copied().collect()
    }

    /// Those of which anything is known.
    fn all_names(&self) -> BTreeSet<VnodeName> {
        let mut names = self.names();
        names.extend(self.tenures.keys().chain(self.minted.keys()));
        names
    }

    /// Begins a vnode anew whose rows are not all there.
    pub(crate) fn reset(&mut self, name: VnodeName, life: Incarnation) {
        let begun = VnodeState::begun(VnodeKind::Rebuilding, life);
        self.states.insert(name, VnodeState { resetting: true, ..begun });
        self.changed.insert(name);
        if self.tenures.remove(&name).is_some() {
            self.broken_promises.insert(name);
        }
        if !broken(Mutation::KeepClockOfLostTables) {
            self.clocks.remove(&name);
            self.cleared.insert(name);
        }
    }

    /// Those whose reset has begun and not ended.
    pub(crate) fn resetting(&self) -> Vec<VnodeName> {
        let resetting = self.states.iter().filter(|(_, state)| state.resetting);
        resetting.map(|(name, _)| *name).collect()
    }

    /// The contexts of their rows are gone.
    pub(super) fn reset_ended(&mut self, names: &[VnodeName]) {
        for name in names {
            if let Some(state) = self.states.get_mut(name) {
                state.resetting = false;
                self.changed.insert(*name);
            }
        }
    }

    /// Writes what has changed. Durable with whatever is synced after it.
    pub(crate) fn record(&mut self, db: &Db, clocks: &Tree) -> Result<(), StoreError> {
        self.lift_fences(db, clocks)?;
        self.forget_promises(db, clocks)?;
        let changed: Vec<VnodeName> = std::mem::take(&mut self.changed).into_iter().collect();
        for names in changed.chunks(STATES_A_BATCH) {
            let mut batch = WriteBatch::new();
            for (keyspace, vnode) in names {
                if self.cleared.remove(&(*keyspace, *vnode)) {
                    batch.delete(clocks, records::clock_key(*keyspace, *vnode));
                }
                if let Some(state) = self.states.get(&(*keyspace, *vnode)) {
                    let key = records::state_key(*keyspace, *vnode);
                    batch.put(clocks, key, state.to_bytes());
                }
            }
            db.write(batch)?;
        }
        Ok(())
    }

    /// What a replica had reported that has lost something since is void, and its fences with it.
    fn lift_fences(&mut self, db: &Db, clocks: &Tree) -> Result<(), StoreError> {
        let states = &self.states;
        let is_void =
            |name: &VnodeName| states.get(name).is_some_and(|state| state.kind.is_unproven());
        let mut batch = WriteBatch::new();
        self.fences.retain(|(name, node), _| {
            if is_void(name) {
                batch.delete(clocks, records::fence_key(name.0, name.1, *node));
            }
            !is_void(name)
        });
        if !batch.is_empty() {
            db.write(batch)?;
        }
        Ok(())
    }

    fn forget_promises(&mut self, db: &Db, clocks: &Tree) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        for (keyspace, vnode) in std::mem::take(&mut self.broken_promises) {
            batch.delete(clocks, records::tenure_key(keyspace, vnode));
        }
        if !batch.is_empty() {
            db.write(batch)?;
        }
        Ok(())
    }

    /// As the store keeps them.
    pub(crate) fn into_keyspaces(
        mut self,
        count: VnodeCount,
        floor: Hlc,
        life: Incarnation,
        fs: &Arc<dyn Fs>,
    ) -> BTreeMap<KeyspaceId, Arc<Vnodes>> {
        let mut keyspaces: BTreeMap<KeyspaceId, Arc<Vnodes>> = BTreeMap::new();
        for name in self.all_names() {
            let (keyspace, vnode) = name;
            let new = || Arc::new(Vnodes::new(keyspace, count, floor, life, fs.clone()));
            let vnodes = keyspaces.entry(keyspace).or_insert_with(new);
            let mut locked = vnodes.lock(vnode);
            if let Some(clock) = self.clocks.remove(&name) {
                locked.replace(clock);
            }
            if let Some(state) = self.states.remove(&name) {
                locked.recorded(state);
            }
            if let Some((_, last)) = self.minted.get(&name).filter(|(of, _)| *of == life) {
                locked.minted = *last;
            }
            if let Some(agreed) = self.agreed.remove(&name) {
                locked.gc.set_agreed(agreed);
            }
            locked.past.found(self.past_clocks.remove(&name).unwrap_or_default());
            vnodes.promise(vnode, self.tenures.remove(&name));
            let nodes = (name, NodeId(0))..=(name, NodeId(u32::MAX));
            for ((_, node), fence) in self.fences.range(nodes.clone()) {
                locked.closings.found(*node, *fence);
            }
            for ((_, node), last) in self.closings.range(nodes) {
                locked.closings.heard(*node, *last);
            }
            let closed = locked.clock().clone();
            closed.dots().closings().for_each(|(node, last)| locked.closings.closed(node, last));
            let state = locked.state();
            vnodes.publish(vnode, Standing::new(&state, state.goods_unjudged()));
        }
        keyspaces
    }
}

pub(crate) fn range((first, end): ([u8; 1], [u8; 1])) -> (Bound<Bytes>, Bound<Bytes>) {
    let key = |key: [u8; 1]| Bytes::copy_from_slice(&key);
    (Bound::Included(key(first)), Bound::Excluded(key(end)))
}
/// What a start found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opened {
    /// The incarnation that dots are minted under from now on.
    pub incarnation: Incarnation,
    /// Whether it is a new one.
    pub new_incarnation: bool,
    /// Whether the directory is new: neither the data nor the metadata know of an earlier start.
    pub first: bool,
    /// Whether the last start was closed in order; true for the first one.
    pub clean: bool,
    /// Whether the metadata remember a start that the data directory knows nothing of: the data
    /// were wiped, or an older copy was put back. What other replicas hold must be pulled.
    pub data_lost: bool,
    /// Whether the data know of a start and the metadata do not: the metadata were wiped, or
    /// whoever put back a copy said so ([`crate::require_new_incarnation`]). Nothing says that the
    /// data are the newest that there were.
    pub unproven: bool,
    /// Whether acknowledged writes may be missing at the end of the WAL: the last process crashed,
    /// did not sync before acknowledging, and left no proof that the WAL is complete.
    pub tail_lost: bool,
    /// What the disk had and cannot be read any more, for the operator. Those vnodes are rebuilt.
    pub lost: Vec<String>,
    /// Vnodes that begin anew because of it.
    pub reset_vnodes: usize,
    /// Writes found in the log.
    pub recovered_records: u64,
    /// Bytes at the end of the log that no sync had covered and that were cut.
    pub torn_bytes: u64,
}

/// Decodes all vnode records of one kind.
fn read_all<T>(
    (clocks, at, count): (&Tree, &Snapshot, VnodeCount),
    kind: ([u8; 1], [u8; 1]),
    what: &str,
    decode: impl Fn(&[u8], &Bytes) -> Result<(KeyspaceId, VnodeId, T), DecodeError>,
) -> Result<Vec<(VnodeName, T)>, StoreError> {
    let all = clocks.scan(range(kind), at).map(|stored| {
        let (key, value) = stored?;
        let corrupt = |cause| StoreError::record(format!("{what} {:02x?}", &key[..]), &cause);
        let (keyspace, vnode, record) = decode(&key, &value).map_err(corrupt)?;
        match count.contains(vnode) {
            true => Ok(((keyspace, vnode), record)),
            false => Err(StoreError::NoSuchVnode { vnode, count: count.get() }),
        }
    });
    all.collect()
}
