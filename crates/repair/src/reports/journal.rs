//! A copy of the local clocks that knows when each part last changed. One copy serves all peers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_crdt::{Actor, DotSet, VnodeClock};
use meridian_types::VnodeId;

use super::{ClockChanges, OwnVnode};

/// INVARIANT: since version `floor`, the layout has been the same and no clock has lost a dot.
#[derive(Debug)]
pub(super) struct Journal {
    floor: u64,
    version: u64,
    entries: BTreeMap<VnodeId, Entry>,
    /// The entries that have changed since `floor`, by the version of their last change.
    order: BTreeSet<(u64, VnodeId)>,
}

#[derive(Debug)]
struct Entry {
    own: OwnVnode,
    /// The versions of the last change: of anything, of the retired incarnations, and of each actor.
    changed: u64,
    retired: u64,
    actors: Vec<(Actor, u64)>,
}

pub(super) struct Update {
    pub(super) changed: Vec<VnodeId>,
    pub(super) has_new_quorum: bool,
    /// Set if all cursors have ended, with the vnodes that have left or lost dots.
    pub(super) restart: Option<Vec<VnodeId>>,
}

impl Journal {
    pub(super) fn new(seed: u64) -> Self {
        let version = (seed >> 1) + 1;
        Self { floor: version, version, entries: BTreeMap::new(), order: BTreeSet::new() }
    }

    /// After a move, `vnodes` must be all local ones.
    pub(super) fn update(&mut self, has_moved: bool, vnodes: Vec<OwnVnode>) -> Update {
        assert!(vnodes.is_sorted_by_key(|it| it.vnode), "vnodes come in ascending order");
        let (version, mut changed, mut lost) = (self.version + 1, Vec::new(), Vec::new());
        if has_moved {
            let has_left = |vnode: &VnodeId, _: &mut Entry| {
                vnodes.binary_search_by_key(vnode, |it| it.vnode).is_err()
            };
            lost.extend(self.entries.extract_if(.., has_left).map(|(vnode, _)| vnode));
        }
        let mut has_new_quorum = false;
        for own in vnodes {
            assert!(has_moved || self.entries.contains_key(&own.vnode), "only a move adds a vnode");
            let new = || Entry { own: own.clone(), changed: 0, retired: 0, actors: Vec::new() };
            let entry = self.entries.entry(own.vnode).or_insert_with(new);
            has_new_quorum |= entry.own.quorum != own.quorum;
            let before = &entry.own.clock;
            if entry.own.quorum != own.quorum
                || !Arc::ptr_eq(before, &own.clock) && *before != own.clock
            {
                lost.extend((!before.is_covered_by(&own.clock)).then_some(own.vnode));
                changed.push(own.vnode);
                self.order.remove(&(entry.changed, own.vnode));
                self.order.insert((version, own.vnode));
                entry.note(&own.clock, version);
            }
            entry.own = own;
        }
        let restart = (has_moved || !lost.is_empty()).then_some(lost);
        if restart.is_some() {
            (self.floor, self.version) = (version, version);
            self.order.clear();
        } else if !changed.is_empty() {
            self.version = version;
        }
        Update { changed, has_new_quorum, restart }
    }

    pub(super) fn changes(&self, since: u64, shared: &[VnodeId]) -> ClockChanges {
        let is_full = !(self.floor..=self.version).contains(&since);
        let listed = if is_full { shared.to_vec() } else { self.changed_since(since, shared) };
        let vnodes = listed.iter().filter_map(|vnode| self.entries.get(vnode)).map(|it| {
            let dots = if is_full { it.own.clock.dots().clone() } else { it.dots_since(since) };
            (it.own.vnode, it.own.quorum, dots)
        });
        ClockChanges { cursor: self.version, is_full, vnodes: vnodes.collect() }
    }

    fn changed_since(&self, since: u64, shared: &[VnodeId]) -> Vec<VnodeId> {
        let changed = self.order.range((since + 1, VnodeId(0))..).map(|(_, vnode)| *vnode);
        let mut changed = Vec::from_iter(changed.filter(|it| shared.binary_search(it).is_ok()));
        changed.sort_unstable();
        changed
    }

    pub(super) fn vnodes(&self) -> impl Iterator<Item = &OwnVnode> {
        self.entries.values().map(|entry| &entry.own)
    }

    pub(super) fn quorum(&self, vnode: VnodeId) -> Option<u8> {
        Some(self.entries.get(&vnode)?.own.quorum)
    }

    pub(super) fn dots(&self, vnode: VnodeId) -> Option<&DotSet> {
        Some(self.entries.get(&vnode)?.own.clock.dots())
    }
}

impl Entry {
    fn note(&mut self, clock: &VnodeClock, version: u64) {
        let new = clock.beyond(&self.own.clock);
        self.changed = version;
        if new.closings().next().is_some() {
            self.retired = version;
        }
        self.actors
            .retain(|(it, _)| new.counters(*it).is_none() && clock.dots().counters(*it).is_some());
        self.actors.extend(new.actors().map(|(actor, _)| (actor, version)));
    }

    fn dots_since(&self, since: u64) -> DotSet {
        let all = self.own.clock.dots();
        if self.retired > since {
            return all.clone();
        }
        let mut dots = DotSet::default();
        for (actor, _) in self.actors.iter().filter(|(_, changed)| *changed > since) {
            if let Some(counters) = all.counters(*actor) {
                dots.insert_counters(*actor, counters);
            }
        }
        dots
    }
}
