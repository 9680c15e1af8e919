//! Tracks how a vnode that may have lost data becomes healthy again (rule 10).
//!
//! An improvement of the replica state shares a WAL batch with the rows that justify it. Only a start
//! or a stream makes the state worse.

use std::collections::{BTreeMap, BTreeSet};

use meridian_crdt::VnodeClock;
use meridian_lsm::WriteBatch;
use meridian_types::{KeyspaceId, NodeId, VnodeId};

use super::orphans::Orphans;
use super::stream;
use crate::cache::CollectionCaches;
use crate::engine::Engine;
use crate::error::StoreError;
use crate::node::LocalNode;
use crate::replica_state::{EndedPull, Goods, OtherReplicas, Standing, VnodeKind, VnodeState};
use crate::tables::Tables;
use crate::vnode::locks::Vnodes;
use crate::write::Writer;
use crate::write::guard::VnodeGuard;

/// What a vnode lacks until it is sound.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    /// Its state.
    pub kind: VnodeKind,
    /// The reads that it is good for.
    pub goods: Goods,
    /// Whom it must still be pulled from: in full where it is fresh or rebuilding.
    pub todo: Vec<NodeId>,
    /// Those among them that it heard nothing of yet.
    pub unheard: Vec<NodeId>,
    /// Whether it waits for nothing but [`crate::Store::end_rebuild`].
    pub through: bool,
}

/// A vnode as it was before a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Before {
    /// Its state.
    pub kind: VnodeKind,
    /// [`VnodeState::round`]: what is heard of later begins the sweeping anew.
    pub round: usize,
    /// Whether nobody is left to pull from, and that is not enough.
    pub is_stuck: bool,
}

/// Advances the replica states of vnodes.
pub(crate) struct Rebuilds<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) node: &'a LocalNode,
    pub(crate) tables: &'a Tables,
    pub(crate) caches: &'a CollectionCaches,
    pub(crate) writer: &'a Writer,
    pub(crate) orphans: Orphans<'a>,
}

impl Rebuilds<'_> {
    pub(crate) fn before(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        others: &OtherReplicas,
    ) -> Result<Before, StoreError> {
        let vnodes = self.tables.vnodes_with(keyspace, &[vnode])?;
        let locked = vnodes.lock(vnode);
        let state = locked.state();
        let is_stuck = state.kind.is_unproven()
            && state.todo(others).next().is_none()
            && !state.is_through(others);
        Ok(Before { kind: state.kind, round: state.round(), is_stuck })
    }

    pub(crate) fn progress(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        others: &OtherReplicas,
    ) -> Result<Progress, StoreError> {
        let vnodes = self.tables.vnodes_with(keyspace, &[vnode])?;
        let locked = vnodes.lock(vnode);
        Ok(progress(&locked.state(), others))
    }

    pub(crate) fn judge(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        others: &OtherReplicas,
    ) -> Result<Progress, StoreError> {
        let vnodes = self.tables.vnodes_with(keyspace, &[vnode])?;
        let locked = vnodes.lock(vnode);
        let mut state = locked.state().into_owned();
        if state.kind == VnodeKind::Suspect && state.is_through(others) {
            let mut locked = VnodeGuard::new(self.writer, locked)?;
            state.end(others);
            locked.write_with_state(WriteBatch::new(), state.clone())?;
            return Ok(show(&vnodes, vnode, &state, others));
        }
        Ok(show(&vnodes, vnode, &state, others))
    }

    pub(crate) fn pull_ended(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        pull: &EndedPull,
        peer: &VnodeClock,
        others: &OtherReplicas,
    ) -> Result<Progress, StoreError> {
        let vnodes = self.tables.vnodes_with(keyspace, &[vnode])?;
        let proven = match pull.full {
            true => self.orphans.orphaned_lww_dots(&vnodes, vnode)?,
            false => VnodeClock::default(),
        };
        let mut locked = self.writer.lock_owned(&vnodes, vnode)?;
        let mut state = locked.state().into_owned();
        let changed = state.pull_ended(pull);
        if state.kind == VnodeKind::Suspect && state.is_through(others) {
            state.end(others);
        }
        let mut clock = VnodeClock::clone(locked.clock());
        clock.join(peer);
        clock.join(&proven);
        locked.join_clock(WriteBatch::new(), clock, changed.then(|| state.clone()))?;
        Ok(show(&vnodes, vnode, &state, others))
    }

    pub(crate) fn accept_loss(
        &self,
        keyspace: KeyspaceId,
        accepted: &[VnodeId],
    ) -> Result<(), StoreError> {
        let vnodes = self.tables.vnodes_with(keyspace, accepted)?;
        for vnode in accepted {
            let proven = self.orphans.orphaned_lww_dots(&vnodes, *vnode)?;
            let mut locked = self.writer.lock(&vnodes, *vnode)?;
            let mut state = locked.state().into_owned();
            if state.kind == VnodeKind::Sound {
                continue;
            }
            state.accept();
            let nobody = OtherReplicas::default();
            if state.kind == VnodeKind::Suspect {
                state.end(&nobody);
            }
            let mut clock = VnodeClock::clone(locked.clock());
            clock.join(&proven);
            locked.join_clock(WriteBatch::new(), clock, Some(state.clone()))?;
            vnodes.publish(*vnode, Standing::new(&state, state.goods(&nobody)));
        }
        self.engine.sync()
    }

    pub(crate) fn end_rebuild(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        others: &OtherReplicas,
    ) -> Result<Progress, StoreError> {
        let vnodes = self.tables.vnodes_with(keyspace, &[vnode])?;
        let is_leftover = {
            let mut locked = vnodes.lock(vnode);
            locked.passing.stream = None;
            locked.may_have_orphans()
                && locked.state().found_sound
                && stream::has_only_streamed(self.engine, &locked)?
        };
        if is_leftover {
            self.discard_orphans(keyspace, vnode)?;
        }
        let proven = self.orphans.orphaned_lww_dots(&vnodes, vnode)?;
        let mut from = None;
        loop {
            let (rows, next) = self.orphans.orphaned_rows(&vnodes, vnode, from)?;
            let mut locked = self.writer.lock(&vnodes, vnode)?;
            let mut state = locked.state().into_owned();
            if !(state.kind.is_unproven() && state.is_through(others)) {
                return Ok(show(&vnodes, vnode, &state, others));
            }
            self.caches.drop_vnode_caches(&mut locked);
            // A new vnode has no orphans to reveal, so its watched keys are unchanged.
            if locked.may_have_orphans() || !rows.is_empty() {
                locked.watches.clear();
            }
            let is_last = next.is_none();
            if is_last {
                state.end(others);
            }
            let mut batch = WriteBatch::new();
            let mut clock = VnodeClock::clone(locked.clock());
            clock.join(&proven);
            for row in &rows {
                match others.all.is_empty() {
                    true => self.orphans.adopt(&mut batch, &mut clock, row)?,
                    false => self.orphans.reissue(&mut batch, &mut locked, &mut clock, row)?,
                }
            }
            locked.join_clock(batch, clock, is_last.then(|| state.clone()))?;
            if !rows.is_empty() {
                self.engine.sync()?;
            }
            if is_last {
                return Ok(show(&vnodes, vnode, &state, others));
            }
            from = next;
        }
    }

    pub(crate) fn compared(
        &self,
        keyspace: KeyspaceId,
        shown: &BTreeMap<VnodeId, EndedPull>,
        others: &dyn Fn(VnodeId) -> OtherReplicas,
    ) -> Result<(), StoreError> {
        let vnodes: Vec<VnodeId> = shown.keys().copied().collect();
        self.prove(keyspace, &vnodes, others, |vnode, others, state| {
            let can_tell = matches!(state.kind, VnodeKind::Suspect | VnodeKind::Fresh);
            let has_ended =
                can_tell && state.pull_ended(&shown[&vnode]) && state.is_through(others);
            has_ended.then(|| {
                let mut ended = state.clone();
                ended.end(others);
                ended
            })
        })
    }

    pub(crate) fn begin(&self, keyspace: KeyspaceId, begun: &[VnodeId]) -> Result<(), StoreError> {
        let life = self.node.actor().incarnation;
        let nobody = |_| OtherReplicas::default();
        let begun: BTreeSet<VnodeId> = begun.iter().copied().collect();
        let begun: Vec<VnodeId> = begun.into_iter().collect();
        self.prove(keyspace, &begun, &nobody, |_, _, state| {
            (state.kind == VnodeKind::Fresh && state.loss == life).then(VnodeState::sound)
        })
    }

    /// Updates and publishes the states of ascending `vnodes`. Several vnodes are only ever locked
    /// in that order. `note` may edit a state in memory, or return the next one, which is stored
    /// if it is healthy.
    fn prove(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
        others: &dyn Fn(VnodeId) -> OtherReplicas,
        note: impl Fn(VnodeId, &OtherReplicas, &mut VnodeState) -> Option<VnodeState>,
    ) -> Result<(), StoreError> {
        let known = self.tables.vnodes_with(keyspace, vnodes)?;
        for together in vnodes.chunks(TOGETHER) {
            let others: Vec<_> = together.iter().map(|vnode| others(*vnode)).collect();
            let locked = together.iter().map(|vnode| self.writer.lock(&known, *vnode));
            let (mut locked, mut sound) = (locked.collect::<Result<Vec<_>, _>>()?, Vec::new());
            for ((vnode, others), locked) in together.iter().zip(&others).zip(&mut locked) {
                match note(*vnode, others, locked.heard()) {
                    Some(state) if state.kind == VnodeKind::Sound => sound.push((locked, state)),
                    Some(state) => *locked.heard() = state,
                    None => {}
                }
            }
            VnodeGuard::write_states(sound)?;
            for ((vnode, others), locked) in together.iter().zip(&others).zip(&locked) {
                let state = locked.state();
                known.publish(*vnode, Standing::new(&state, state.goods(others)));
            }
        }
        Ok(())
    }

    /// Removes the orphans that a complete pull from an intact replica has not confirmed. Those of LWW
    /// tables need no context, and are kept.
    pub(crate) fn discard_orphans(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
    ) -> Result<(), StoreError> {
        let vnodes = self.tables.vnodes_with(keyspace, &[vnode])?;
        let may_have_orphans = {
            let mut locked = vnodes.lock(vnode);
            locked.passing.stream = None;
            locked.may_have_orphans()
        };
        if !may_have_orphans {
            return Ok(());
        }
        let (mut clock, mut from) = (self.orphans.orphaned_lww_dots(&vnodes, vnode)?, None);
        loop {
            let (rows, next) = self.orphans.orphaned_rows(&vnodes, vnode, from)?;
            let (mut locked, mut batch) = (self.writer.lock(&vnodes, vnode)?, WriteBatch::new());
            self.caches.invalidate_vnode(&mut locked);
            rows.iter().try_for_each(|row| self.orphans.discard(&mut batch, &mut locked, row))?;
            if next.is_none() {
                batch.delete(self.engine.records(), stream::key_of(&locked));
                clock.join(locked.clock());
                return locked.join_clock(batch, clock, None);
            }
            locked.write(batch)?;
            from = next;
        }
    }
}

/// Shows readers what a vnode is good for, and says what it lacks. To be called under its lock.
fn show(vnodes: &Vnodes, vnode: VnodeId, state: &VnodeState, others: &OtherReplicas) -> Progress {
    let progress = progress(state, others);
    vnodes.publish(vnode, Standing::new(state, progress.goods));
    progress
}

fn progress(state: &VnodeState, others: &OtherReplicas) -> Progress {
    let through = state.kind.is_unproven() && state.is_through(others);
    let todo: Vec<NodeId> = state.todo(others).collect();
    let unheard = todo.iter().filter(|peer| !state.pulled.contains_key(peer)).copied().collect();
    Progress { kind: state.kind, goods: state.goods(others), todo, unheard, through }
}

/// Vnodes that are locked and recorded together: their writers wait for one batch.
const TOGETHER: usize = 256;
