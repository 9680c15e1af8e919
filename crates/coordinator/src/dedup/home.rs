//! Chooses the datacenter that orders every attempt of a write at QUORUM.
//!
//! Each ordering recognises a repeat only within one datacenter, and QUORUM can run in any. So before
//! an attempt runs, its coordinator proposes a *home* to all replicas. Each keeps the first proposal
//! that it gets, and answers with that.

use meridian_types::{DcId, NodeId, WriteId};
use smallvec::SmallVec;

/// The answers of a key's replicas for one write.
#[derive(Clone, Debug)]
pub struct HomeVotes {
    replicas: usize,
    votes: SmallVec<(NodeId, DcId), 9>,
}

impl HomeVotes {
    /// No answers yet, of so many replicas in all datacenters.
    #[must_use]
    pub fn new(replicas: usize) -> Self {
        Self { replicas, votes: SmallVec::new() }
    }

    /// The ID of the receipt in which a replica keeps its vote. It has the time of the write's own.
    #[must_use]
    pub fn receipt_id(write: WriteId) -> WriteId {
        const MARK: u128 = 0x686f_6d65_6463;
        WriteId::from_bytes((u128::from_be_bytes(write.to_bytes()) ^ MARK).to_be_bytes())
    }

    /// Adds a replica's answer.
    pub fn record(&mut self, replica: NodeId, home: DcId) {
        debug_assert!(self.votes.iter().all(|it| it.0 != replica), "a replica has one vote");
        self.votes.push((replica, home));
        debug_assert!(self.votes.len() <= self.replicas, "only replicas vote");
    }

    /// The home, once a majority has named it. If the replicas are split, no attempt ever runs.
    #[must_use]
    pub fn decided(&self) -> Option<DcId> {
        let homes = || self.votes.iter().map(|it| it.1);
        homes().find(|home| 2 * homes().filter(|it| it == home).count() > self.replicas)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_subsets_of_the_replicas_decide_differently() {
        for (replicas, kept) in (1..=6).flat_map(|n| (0..1_u32 << n).map(move |it| (n, it))) {
            let decide = |heard: u32| {
                let mut votes = HomeVotes::new(replicas as usize);
                for node in (0..replicas).filter(|it| heard >> it & 1 == 1) {
                    votes.record(NodeId(node), DcId(u16::from(kept >> node & 1 == 1)));
                }
                votes.decided()
            };
            let whole = decide(u32::MAX);
            assert_eq!(whole.is_none(), 2 * kept.count_ones() == replicas);
            assert!((0..1 << replicas).filter_map(decide).all(|it| Some(it) == whole));
        }
    }
}
