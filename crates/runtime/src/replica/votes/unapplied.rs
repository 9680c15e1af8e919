//! The parts of transactions across slots whose writes this replica may still apply.
//!
//! A majority records each part before any part is applied. A quorum read that waits for the parts on
//! its keys therefore sees the whole of every transaction of which an earlier read has seen something.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::{Either, select};
use meridian_coordinator::leadership::{DotRange, SlotHold, VnodeVote};
use meridian_types::{Millis, Partitioner, ReadClass, TableId};

use super::Place;
use super::voter::groups_of;
use crate::env::{Env, Striped};
use crate::replica::evaluate::Release;

pub(crate) struct UnappliedParts {
    env: Arc<Env>,
    partitioner: Partitioner,
    parts: Striped<BTreeMap<Place, Vec<(SlotHold, Release)>>>,
    /// The number of vnodes in `parts`. It is usually zero, and then no read or vote needs a lock.
    vnodes: AtomicUsize,
}

/// The parts that a read found on its keys when it arrived. Later ones do not delay it.
pub(crate) struct EarlierParts(Arc<Env>, Vec<Release>);

impl EarlierParts {
    /// Returns whether all were applied or aborted in time.
    pub(crate) async fn wait(self, until: Millis) -> bool {
        for release in &self.1 {
            if let Either::Right(_) = select(Box::pin(release.wait()), self.0.sleep(until)).await {
                return false;
            }
        }
        true
    }
}

impl UnappliedParts {
    pub(crate) fn new(env: Arc<Env>, partitioner: Partitioner) -> Self {
        Self { env, partitioner, parts: Striped::default(), vnodes: AtomicUsize::new(0) }
    }

    pub(crate) fn has_any(&self) -> bool {
        self.vnodes.load(Ordering::Acquire) > 0
    }

    /// Follows a vnode's vote. The caller holds the vnode's voting lock.
    pub(super) fn update(&self, place: Place, vote: &VnodeVote) {
        let holds = &vote.state.holds;
        if holds.is_empty() && !self.has_any() {
            return;
        }
        // The proposal that applies a part has already dropped its hold.
        let is_open = |hold: &SlotHold| {
            holds.iter().any(|it| it.ticket == hold.ticket)
                || groups_of(vote).iter().any(|group| DotRange::of(&group.writes) == hold.dots)
        };
        let mut all = self.parts.lock(place.1.0);
        let mut parts = all.remove(&place).unwrap_or_default();
        let had_any = !parts.is_empty();
        parts.extract_if(.., |(hold, _)| !is_open(hold)).for_each(|(_, release)| release.end());
        for hold in holds.iter().filter(|hold| hold.dots.is_some()) {
            if parts.iter().all(|(known, _)| known.ticket != hold.ticket) {
                parts.push((hold.clone(), Release::new()));
            }
        }
        if parts.is_empty() {
            self.vnodes.fetch_sub(had_any.into(), Ordering::Release);
        } else {
            self.vnodes.fetch_add((!had_any).into(), Ordering::Release);
            all.insert(place, parts);
        }
    }

    /// What a read of a key must wait for, if anything.
    pub(crate) fn before_read(
        &self,
        place: Place,
        (table, key): (TableId, &[u8]),
        class: ReadClass,
    ) -> Option<EarlierParts> {
        let covers =
            |hold: &SlotHold| hold.covers(self.partitioner, table, self.partitioner.token(key));
        self.among(place..=place, class, covers)
    }

    /// The parts in some vnodes that a read must wait for, if any.
    pub(crate) fn among(
        &self,
        places: RangeInclusive<Place>,
        class: ReadClass,
        is_read: impl Fn(&SlotHold) -> bool,
    ) -> Option<EarlierParts> {
        if !self.has_any() || class == ReadClass::One || places.is_empty() {
            return None;
        }
        let mut releases = Vec::new();
        let mut find = |all: &BTreeMap<Place, Vec<(SlotHold, Release)>>| {
            let parts = all.range(places.clone()).flat_map(|(_, parts)| parts);
            releases.extend(parts.filter(|it| is_read(&it.0)).map(|it| it.1.clone()));
        };
        if places.start() == places.end() {
            find(&self.parts.lock(places.start().1.0));
        } else {
            self.parts.each().for_each(|all| find(&all));
        }
        (!releases.is_empty()).then(|| EarlierParts(Arc::clone(&self.env), releases))
    }
}
