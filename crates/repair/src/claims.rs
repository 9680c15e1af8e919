//! Lets one replica of a datacenter at a time pull a vnode from another datacenter.
//!
//! A replica claims the vnode, and then asks its neighbours for their claims. Of two that ask at once,
//! the lower ID wins. Claims only save traffic, so a neighbour that does not answer has none.

use std::collections::BTreeMap;

use meridian_types::{KeyspaceId, Millis, VnodeId};

/// The claims of a node that has received no page for this long do not count.
const STALLED_MS: u64 = 60_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Claim {
    Asking,
    Pulling { since: Millis },
}

/// One node's claims.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Claims {
    own: BTreeMap<(KeyspaceId, VnodeId), Claim>,
    last_page: Millis,
}

impl Claims {
    /// Claims vnodes, before the neighbours are asked.
    pub fn claim(&mut self, keyspace: KeyspaceId, vnodes: &[VnodeId]) {
        self.own.extend(vnodes.iter().map(|vnode| ((keyspace, *vnode), Claim::Asking)));
    }

    /// Answers a neighbour: whether it must leave a vnode to this node.
    pub fn defend(&mut self, place: (KeyspaceId, VnodeId), is_lower: bool, now: Millis) -> bool {
        match self.own.get(&place) {
            None => false,
            Some(Claim::Asking) if is_lower => {
                self.own.remove(&place);
                false
            }
            Some(Claim::Asking) => true,
            Some(Claim::Pulling { since }) => now.since(self.last_page.max(*since)) < STALLED_MS,
        }
    }

    /// Once all neighbours have answered, returns whether this node pulls a vnode.
    pub fn confirm(&mut self, place: (KeyspaceId, VnodeId), now: Millis) -> bool {
        self.own.get_mut(&place).map(|it| *it = Claim::Pulling { since: now }).is_some()
    }

    /// Gives up vnodes that were pulled, or that a neighbour has defended.
    pub fn release(&mut self, keyspace: KeyspaceId, vnodes: &[VnodeId]) {
        for vnode in vnodes {
            self.own.remove(&(keyspace, *vnode));
        }
    }

    /// Notes that a page has come from another datacenter.
    pub fn page_arrived(&mut self, now: Millis) {
        self.last_page = now;
    }
}

#[cfg(test)]
mod tests {
    use meridian_base::random::SplitMix64;

    use super::*;

    const PLACE: (KeyspaceId, VnodeId) = (KeyspaceId(1), VnodeId(2));

    #[test]
    fn exactly_one_replica_pulls_in_whatever_order_they_ask() {
        for (seed, count) in (0..400).zip([2, 3].into_iter().cycle()) {
            let (mut random, mut nodes) = (SplitMix64::new(seed), <[Claims; 3]>::default());
            let (mut steps, mut has_lost, mut pullers) = ([0; 3], [false; 3], 0);
            while steps[..count].iter().any(|step| *step <= count) {
                let node = random.index(count);
                let (step, other) = (steps[node], (node + steps[node]) % count);
                if step == 0 {
                    nodes[node].claim(PLACE.0, &[PLACE.1]);
                } else if step < count {
                    has_lost[node] |= nodes[other].defend(PLACE, node < other, Millis(0));
                } else if step == count && has_lost[node] {
                    nodes[node].release(PLACE.0, &[PLACE.1]);
                } else if step == count {
                    pullers += usize::from(nodes[node].confirm(PLACE, Millis(0)));
                }
                steps[node] += 1;
            }
            assert_eq!(pullers, 1, "seed {seed}");
        }
    }

    #[test]
    fn a_claim_lasts_only_while_pages_arrive() {
        let mut claims = Claims::default();
        claims.claim(PLACE.0, &[PLACE.1]);
        assert!(claims.confirm(PLACE, Millis(0)));
        claims.page_arrived(Millis(5));
        assert!(claims.defend(PLACE, true, Millis(STALLED_MS)));
        assert!(!claims.defend(PLACE, true, Millis(STALLED_MS + 5)));
    }
}
