//! What replicas must have told each other before one of them may forget (rules 8 and 12).

use std::collections::BTreeMap;

use meridian_types::{Hlc, Millis};

use crate::{Actor, Dot, VnodeClock};

/// What a life of a node says of its writes to a vnode: every dot up to `counter` may have any
/// stamp, every later one has a stamp above `stamp`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Promise {
    /// The last dot that may have a stamp up to the promised one.
    pub counter: u64,
    /// The promised stamp.
    pub stamp: Hlc,
}

impl Promise {
    /// That of a life of which no more than the name is left, or whose last writes may be known to
    /// others alone: nobody ever has all its dots.
    pub const UNKNOWN: Self = Self { counter: u64::MAX, stamp: Hlc::ZERO };
}

/// What a replica told of a vnode, for others to forget by.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Evidence {
    /// What a crash cannot take back.
    pub clock: VnodeClock,
    /// What its lives promise that are not closed, the present one among them. None: it speaks for
    /// tables that keep siblings alone.
    pub promises: BTreeMap<Actor, Promise>,
}

impl Evidence {
    /// Whether all of these durably know a dot (rule 8).
    #[must_use]
    pub fn is_known<'a>(told: impl IntoIterator<Item = &'a Self>, dot: Dot) -> bool {
        told.into_iter().all(|evidence| evidence.clock.contains(dot))
    }

    /// Up to this stamp all of these durably know every write (rule 12). They must be all replicas
    /// of the vnode. `parted` is what nodes promise that hold it no more and have written to it.
    ///
    /// A life that somebody has a dot of and that nobody speaks for holds it at zero.
    #[must_use]
    pub fn stable_stamp<'a>(
        told: impl IntoIterator<Item = &'a Self> + Clone,
        parted: impl IntoIterator<Item = (Actor, Promise)>,
    ) -> Hlc {
        let mut promises: BTreeMap<Actor, Promise> = parted.into_iter().collect();
        for evidence in told.clone() {
            if evidence.promises.is_empty() {
                return Hlc::ZERO;
            }
            promises.extend(&evidence.promises);
        }
        let actors = told.clone().into_iter().flat_map(|evidence| evidence.clock.dots().actors());
        if actors.map(|(actor, _)| actor).any(|actor| !promises.contains_key(&actor)) {
            return Hlc::ZERO;
        }
        let up_to = |(actor, promise): (&Actor, &Promise)| {
            let mut bases = told.clone().into_iter().map(|evidence| evidence.clock.base(*actor));
            if bases.all(|base| base >= promise.counter) { promise.stamp } else { Hlc::ZERO }
        };
        promises.iter().map(up_to).min().unwrap_or_default()
    }

    /// A time that every replica's clock had reached when it reported, provided that `own` has all
    /// the writes that they had then; zero otherwise. A deadline before it is final: no renewal
    /// that was made in time can still arrive. `told` must be all replicas of the vnode.
    #[must_use]
    pub fn closed_until<'a>(told: impl IntoIterator<Item = &'a Self>, own: &VnodeClock) -> Millis {
        let reached = |evidence: &Self| {
            let promises = evidence.promises.iter();
            let kept = promises.filter(|(actor, promise)| own.base(**actor) >= promise.counter);
            let latest = kept.map(|(_, promise)| promise.stamp.millis()).max();
            latest.filter(|_| evidence.clock.is_covered_by(own)).unwrap_or_default()
        };
        told.into_iter().map(reached).min().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use meridian_types::{Incarnation, NodeId};

    use super::*;

    fn actor(node: u32) -> Actor {
        Actor { node: NodeId(node), incarnation: Incarnation(7) }
    }

    fn told(node: u32, promise: Promise, bases: &[(u32, u64)]) -> Evidence {
        let mut clock = VnodeClock::default();
        for (of, base) in bases {
            (1..=*base).for_each(|counter| _ = clock.insert(Dot::new(actor(*of), counter)));
        }
        Evidence { clock, promises: BTreeMap::from([(actor(node), promise)]) }
    }

    fn promise(counter: u64, stamp: u64) -> Promise {
        Promise { counter, stamp: Hlc(stamp) }
    }

    #[test]
    fn a_dot_is_known_when_everybody_has_it() {
        let one = told(1, Promise::default(), &[(1, 2)]);
        let other = told(2, Promise::default(), &[(1, 1)]);
        assert!(Evidence::is_known([&one, &other], Dot::new(actor(1), 1)));
        assert!(!Evidence::is_known([&one, &other], Dot::new(actor(1), 2)));
    }

    #[test]
    fn stable_is_the_least_that_all_have_everything_of() {
        let one = told(1, promise(2, 20), &[(1, 2), (2, 1)]);
        let two = told(2, promise(1, 30), &[(1, 2), (2, 1)]);
        assert_eq!(Evidence::stable_stamp([&one, &two], []), Hlc(20));
        let behind = told(2, promise(1, 30), &[(1, 1), (2, 1)]);
        assert_eq!(Evidence::stable_stamp([&one, &behind], []), Hlc::ZERO);
        let idle = told(2, promise(0, 10), &[(1, 2)]);
        assert_eq!(Evidence::stable_stamp([&one, &idle], []), Hlc(10));
    }

    #[test]
    fn a_time_is_closed_once_every_write_before_it_has_arrived() {
        let at = |counter, ms| Promise { counter, stamp: Hlc::new(Millis(ms), 0) };
        let one = told(1, at(1, 20), &[(1, 1)]);
        let two = told(2, at(1, 30), &[(1, 1), (2, 2)]);
        let closed = |own: &[(u32, u64)]| {
            Evidence::closed_until([&one, &two], &told(1, Promise::default(), own).clock)
        };
        assert_eq!(closed(&[(1, 1), (2, 2)]), Millis(20));
        assert_eq!(closed(&[(1, 1), (2, 1)]), Millis(0), "the missing write may be a renewal");
        assert_eq!(closed(&[(1, 1)]), Millis(0));
    }

    #[test]
    fn who_is_not_spoken_for_holds_all_back() {
        let one = told(1, promise(1, 20), &[(1, 1), (3, 1)]);
        let two = told(2, promise(0, 30), &[(1, 1)]);
        let stable = |parted: &[(Actor, Promise)]| {
            Evidence::stable_stamp([&one, &two], parted.iter().copied())
        };
        assert_eq!(stable(&[]), Hlc::ZERO, "life 3 may have written more");
        assert_eq!(stable(&[(actor(3), promise(1, 10))]), Hlc::ZERO, "the second lacks its write");
        assert_eq!(stable(&[(actor(3), promise(0, 10))]), Hlc(10));
        let mut ended = told(2, promise(0, 30), &[(1, 1)]);
        ended.promises.insert(actor(4), Promise::UNKNOWN);
        let one = told(1, promise(1, 20), &[(1, 1)]);
        assert_eq!(Evidence::stable_stamp([&one, &ended], []), Hlc::ZERO);
        let silent = Evidence { promises: BTreeMap::new(), ..ended };
        assert_eq!(Evidence::stable_stamp([&one, &silent], []), Hlc::ZERO);
        assert_eq!(Evidence::stable_stamp([], []), Hlc::ZERO);
    }
}
