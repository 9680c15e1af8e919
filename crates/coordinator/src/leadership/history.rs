//! Orders acknowledged transactions during an upgrade from internode protocol 3, whose leaders apply
//! a group before they send it.

use meridian_crdt::{Actor, Dot, DotSet, VnodeClock};
use meridian_types::NodeId;

/// The groups that one replica has accepted for a vnode, and the writes that they depended on.
///
/// A replica accepts a group only if the group's leader had everything that the replica accepted
/// from other leaders. Two acknowledged groups share a replica, so one of them was computed from a
/// state that included the other.
///
/// Nothing here is stored: after a restart, everything in the replica's clock counts as accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History {
    /// The first dot that was accepted from the latest leader.
    since: Option<Dot>,
    /// What had been accepted before that. A leader's own groups may arrive in any order, so they
    /// are compared with this and not with each other.
    before: DotSet,
    accepted: DotSet,
}

impl History {
    /// Starts with the dots that the replica has from its datacenter.
    #[must_use]
    pub fn new(local: DotSet) -> Self {
        Self { since: None, before: DotSet::default(), accepted: local }
    }

    /// Checks a group that this replica has just applied, and records it if it is accepted.
    ///
    /// `group` holds its dots, `basis` is its leader's clock, `local` is the part of that clock
    /// that nodes of this datacenter minted, and `own` is this replica's clock.
    pub fn accept(
        &mut self,
        group: &[Dot],
        (basis, local): (&VnodeClock, &DotSet),
        own: &VnodeClock,
    ) -> bool {
        let Some(first) = group.first() else { return true };
        let required = if self.is_led_by(first.actor) { &self.before } else { &self.accepted };
        if !required.is_subset(basis.dots()) {
            let missed = required.difference(basis.dots());
            let missed = dots_of(&missed, |actor| actor != first.actor);
            // A dot that this replica no longer has, or never got, was not acknowledged here.
            if missed.difference(own.dots()) != missed {
                return false;
            }
        }
        self.record(group, local);
        true
    }

    /// Records a group without a check, because this replica computed it from its own rows.
    pub fn record(&mut self, group: &[Dot], local: &DotSet) {
        let Some(first) = group.first() else { return };
        match &mut self.since {
            Some(since) if since.actor == first.actor => *since = (*since).min(*first),
            _ => (self.since, self.before) = (Some(*first), self.accepted.clone()),
        }
        self.accepted.union_with(local);
        for dot in group {
            self.accepted.insert(*dot);
        }
    }

    /// Whether a group whose basis is unknown is still valid: no other replica has led since its
    /// leader computed it.
    #[must_use]
    pub fn accepts_retry(&self, first: Dot) -> bool {
        self.since.is_none_or(|since| since.actor == first.actor && since.counter <= first.counter)
    }

    fn is_led_by(&self, actor: Actor) -> bool {
        self.since.is_some_and(|since| since.actor == actor)
    }
}

/// The dots of a clock that the chosen nodes minted, without retired incarnations.
#[must_use]
pub fn dots_of_nodes(clock: &VnodeClock, is_chosen: impl Fn(NodeId) -> bool) -> DotSet {
    dots_of(clock.dots(), |actor| is_chosen(actor.node))
}

fn dots_of(dots: &DotSet, is_chosen: impl Fn(Actor) -> bool) -> DotSet {
    let mut chosen = DotSet::default();
    for (actor, counters) in dots.actors() {
        if is_chosen(actor) && !counters.is_empty() {
            chosen.insert_counters(actor, counters);
        }
    }
    chosen
}
