//! Which clocks a vnode has had. Whoever has seen all of one of them lacks only what was written later.
//!
//! INVARIANT: an entry of the vnode's rows whose dot a remembered clock lacks was written behind the write that it is
//! remembered with. So a vnode whose rows may hold what its clock does not prove remembers none.

use std::sync::Arc;

use meridian_crdt::VnodeClock;
use meridian_lsm::Seqno;

/// Volatile. About one clock for each doubling of their age.
#[derive(Debug, Default)]
pub(crate) struct Past {
    /// With the last write then, oldest first.
    clocks: Vec<(Seqno, Arc<VnodeClock>)>,
}

impl Past {
    /// Remembers what the clock is now, if the last one is at least so many writes old.
    pub(crate) fn remember(&mut self, now: Seqno, clock: &Arc<VnodeClock>, apart: u64) {
        if self.clocks.last().is_some_and(|(last, _)| now < last.saturating_add(apart)) {
            return;
        }
        self.clocks.push((now, Arc::clone(clock)));
        let mut before = None;
        self.clocks.retain(|(then, _)| {
            let age = Some(((now - then) / apart.max(1)).checked_ilog2());
            std::mem::replace(&mut before, age) != age
        });
    }

    /// The write behind which everything was written that somebody with this clock lacks, as far as is remembered.
    pub(crate) fn seen_by(&self, other: &VnodeClock) -> Option<Seqno> {
        let seen = self.clocks.iter().rev().find(|(_, clock)| clock.is_covered_by(other));
        seen.map(|(then, _)| *then)
    }
}

#[cfg(test)]
mod tests {
    use meridian_crdt::{Actor, Dot};
    use meridian_types::{Incarnation, NodeId};

    use super::*;

    /// The clock after so many writes.
    fn clock(writes: u64) -> VnodeClock {
        let actor = Actor { node: NodeId(1), incarnation: Incarnation(1) };
        let mut clock = VnodeClock::default();
        for counter in 1..=writes {
            clock.insert(Dot::new(actor, counter));
        }
        clock
    }

    #[test]
    fn what_was_missed_is_found_within_a_few_times_of_its_age() {
        let (mut past, now) = (Past::default(), 1_000);
        for write in 1..=now {
            past.remember(write, &Arc::new(clock(write)), 4);
        }
        assert!(past.clocks.len() <= 10, "{}", past.clocks.len());
        assert_eq!(past.seen_by(&clock(now)), Some(997));
        assert_eq!(past.seen_by(&VnodeClock::default()), None);
        for seen in 1..now {
            let found = past.seen_by(&clock(seen)).unwrap();
            assert!(found <= seen && now - found <= 4 * (now - seen) + 8, "{seen}: {found}");
        }
    }
}
