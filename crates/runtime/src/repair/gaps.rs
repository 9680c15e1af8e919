//! Writes that this replica counts as received, without their entries, on the word of one peer.
//!
//! A pull ends by joining the peer's clock. Normally the dots that no row brought were overwritten
//! or deleted, but the peer may also have lost them. Until verification has checked such a *gap*
//! against another replica, this replica is no independent witness that those entries are gone.

use std::collections::BTreeMap;

use meridian_crdt::{Dot, DotSet, VnodeClock};
use meridian_types::{KeyspaceId, Millis, NodeId, VnodeId};
use parking_lot::Mutex;

/// The encoded size beyond which a gap is widened to its whole vnode.
const MAX_GAP_BYTES: usize = 4 << 10;

/// The pause after the first inconclusive check of a gap. It doubles each time.
const FIRST_PAUSE_MS: u64 = 1_000;

/// A gap whose pause exceeds this is left to the daily verification.
const MAX_PAUSE_MS: u64 = 600_000;

type Place = (KeyspaceId, VnodeId);

/// Where the dots of a gap come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Origin {
    /// The clock of this peer.
    Peer(NodeId),
    /// Anywhere in the vnode, as after a full pull, which also removes local entries.
    Anywhere,
}

#[derive(Debug, Default)]
struct Gap {
    dots: DotSet,
    due: Millis,
    pause_ms: u64,
}

/// The unchecked gaps: at most one for each vnode and origin.
#[derive(Debug, Default)]
pub(crate) struct Gaps(Mutex<BTreeMap<Place, BTreeMap<Origin, Gap>>>);

impl Gaps {
    /// Notes that the clock of `peer` is about to be joined into `own`.
    pub(super) fn note(
        &self,
        place: Place,
        (peer, theirs): (NodeId, &VnodeClock),
        own: &VnodeClock,
    ) {
        let (origin, dots) = (Origin::Peer(peer), theirs.beyond(own).counted());
        if dots.is_empty() {
            return;
        }
        let mut places = self.0.lock();
        let gaps = places.entry(place).or_default();
        let gap = gaps.entry(origin).or_default();
        gap.dots.union_with(&dots);
        if gap.dots.to_bytes().len() > MAX_GAP_BYTES {
            gaps.remove(&origin);
            let whole = &mut gaps.entry(Origin::Anywhere).or_default().dots;
            whole.union_with(own.dots());
            whole.union_with(theirs.dots());
        }
    }

    /// Notes that any entry with one of these dots may be missing because a peer lost it.
    pub(super) fn note_whole(&self, place: Place, clock: &VnodeClock) {
        if !clock.is_empty() {
            let mut places = self.0.lock();
            let gap = places.entry(place).or_default().entry(Origin::Anywhere).or_default();
            gap.dots.union_with(clock.dots());
        }
    }

    pub(super) fn contains(&self, place: Place, dot: Dot) -> bool {
        let places = self.0.lock();
        places.get(&place).is_some_and(|gaps| gaps.values().any(|gap| gap.dots.contains(dot)))
    }

    /// The gaps to check now.
    pub(super) fn due(&self, now: Millis) -> Vec<(Place, Origin)> {
        let mut due = Vec::new();
        for (place, gaps) in self.0.lock().iter() {
            let gaps = gaps.iter().filter(|(_, gap)| gap.due <= now);
            due.extend(gaps.map(|(origin, _)| (*place, *origin)));
        }
        due
    }

    pub(super) fn dots(&self, place: Place, origin: Origin) -> DotSet {
        let places = self.0.lock();
        let gap = places.get(&place).and_then(|gaps| gaps.get(&origin));
        gap.map(|gap| gap.dots.clone()).unwrap_or_default()
    }

    /// Ends a check of the dots `taken`, of which `open` remain unchecked.
    pub(super) fn checked(
        &self,
        (place, origin): (Place, Origin),
        (taken, open): (&DotSet, &DotSet),
        now: Millis,
    ) {
        let mut places = self.0.lock();
        let Some(gaps) = places.get_mut(&place) else { return };
        let Some(gap) = gaps.get_mut(&origin) else { return };
        gap.dots = gap.dots.difference(taken);
        gap.dots.union_with(open);
        gap.pause_ms = match open == taken {
            true => (2 * gap.pause_ms).max(FIRST_PAUSE_MS),
            false => 0,
        };
        gap.due = now.plus(gap.pause_ms);
        gaps.retain(|_, gap| !gap.dots.is_empty() && gap.pause_ms <= MAX_PAUSE_MS);
        if gaps.is_empty() {
            places.remove(&place);
        }
    }
}
