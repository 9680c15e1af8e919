//! Writes that this replica counts as received, without their entries, on the word of one peer.
//!
//! A pull ends by joining the peer's clock. Normally the dots that no row brought were overwritten
//! or deleted, but the peer may also have lost them. Until verification has checked such a *gap*
//! against another replica, this replica is no independent witness that those entries are gone.

use std::collections::{BTreeMap, BTreeSet};

use meridian_crdt::{CounterSet, Dot, DotSet, VnodeClock};
use meridian_types::{KeyspaceId, Millis, NodeId, VnodeId};
use parking_lot::Mutex;

/// The encoded size beyond which a gap is widened to the dots between its first and last.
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
        let gap = places.entry(place).or_default().entry(origin).or_default();
        gap.dots.union_with(&dots);
        if gap.dots.to_bytes().len() > MAX_GAP_BYTES {
            let span = span_of(&gap.dots);
            for clock in [own, theirs] {
                gap.dots.union_with(&span.intersection(&clock.dots().counted()));
            }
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

    /// The vnodes that must be verified whole.
    pub(super) fn whole(&self) -> BTreeSet<Place> {
        let places = self.0.lock();
        let whole = places.iter().filter(|(_, gaps)| gaps.contains_key(&Origin::Anywhere));
        whole.map(|(place, _)| *place).collect()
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

/// Each actor's counters from its lowest in `dots` to its highest.
fn span_of(dots: &DotSet) -> DotSet {
    let mut span = DotSet::default();
    for (actor, counters) in dots.actors() {
        let below = counters.ranges().next().map_or(0, |(first, _)| first.saturating_sub(1));
        span.insert_counters(actor, &CounterSet::up_to(counters.highest()).above(below));
    }
    span
}

#[cfg(test)]
mod tests {
    use meridian_crdt::Actor;
    use meridian_types::Incarnation;

    use super::*;

    #[test]
    fn a_fragmented_gap_grows_to_its_span_and_not_to_the_vnode() {
        let (gaps, place, peer) = (Gaps::default(), (KeyspaceId(1), VnodeId(0)), NodeId(2));
        let dot = |counter| Dot::new(Actor { node: peer, incarnation: Incarnation(1) }, counter);
        let own = (1..=20_000).filter(|it| *it <= 10_000 || it % 2 == 0);
        let theirs = DotSet::from_iter((1..=20_000).map(dot));
        gaps.note(place, (peer, &theirs.into()), &DotSet::from_iter(own.map(dot)).into());
        assert_eq!(gaps.dots(place, Origin::Peer(peer)), (10_001..20_000).map(dot).collect());
        assert!(gaps.whole().is_empty());
    }
}
