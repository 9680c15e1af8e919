//! What a watcher has seen of one vnode, and what can outdate that without a write.

use std::collections::BTreeMap;

use meridian_crdt::{DotSet, VnodeClock};
use meridian_types::Millis;

/// What a watcher has seen of one vnode.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Seen {
    /// The writes that were all delivered.
    pub(super) clock: VnodeClock,
    /// Whether the keys that existed at the start are still to be delivered.
    pub(super) initial: bool,
    /// Writes that delivered states may show, and that `clock` does not count.
    pub(super) uncounted: DotSet,
    /// Since when, by the wall clock, the followed replica lacks some of [`Self::shown`].
    pub(super) missing_since: Option<Millis>,
    /// When a part of a delivered key expires next.
    pub(super) next_expiry: Option<Millis>,
}

impl Seen {
    /// The writes whose loss makes the watcher's copy wrong.
    pub(super) fn shown(&self) -> DotSet {
        let mut shown = self.clock.dots().counted();
        shown.union_with(&self.uncounted);
        shown
    }

    /// Adopts a later clock whose further writes are all to other keys, and returns whether that was
    /// a change. `None` if only a fetch can tell whether the replica has every shown write.
    pub(super) fn skip_to(&mut self, clock: VnodeClock) -> Option<bool> {
        if self.missing_since.is_some()
            || !self.clock.is_covered_by(&clock)
            || self.clock.dots().closings().ne(clock.dots().closings())
        {
            return None;
        }
        let (shown, has_moved) = (self.shown(), self.clock != clock);
        self.clock = clock;
        self.set_shown(&shown);
        Some(has_moved)
    }

    pub(super) fn set_shown(&mut self, shown: &DotSet) {
        self.uncounted = shown.difference(&self.clock.dots().counted());
    }
}

/// The part of a replica's applied writes that a cursor keeps. Data that goes back in time loses
/// its latest writes, so a node's last incarnation stands for its retired ones.
pub(super) fn latest_writes(applied: &DotSet, clock: &VnodeClock) -> DotSet {
    let last: BTreeMap<_, _> = applied.actors().map(|(actor, _)| (actor.node, actor)).collect();
    let mut latest = DotSet::default();
    for (actor, counters) in applied.actors() {
        if !clock.dots().is_closed(actor) || last.get(&actor.node) == Some(&actor) {
            latest.insert_counters(actor, counters);
        }
    }
    latest
}

/// The writes that two clocks have in common.
pub(crate) fn common(one: &VnodeClock, other: &VnodeClock) -> VnodeClock {
    // Each order loses the incarnations that only its first operand has retired.
    let mut common = one.dots().intersection(other.dots());
    common.union_with(&other.dots().intersection(one.dots()));
    common.into()
}
