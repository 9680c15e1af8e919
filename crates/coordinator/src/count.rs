//! How many elements a key has, as several replicas say together: without its rows.
//!
//! Replicas that count the same elements agree. Where writes are on their way, one of them may have all
//! that the others have; its count is the answer once the others have what it has, so that a later reader
//! at the level is not shown less. Otherwise all are asked again for what they have together.

use meridian_crdt::Context;
use meridian_types::{Epoch, NodeId};

use crate::message::KeyCount;
use crate::plan::ReadPlan;
use crate::read_set::{Asks, ReadSet};
use crate::tally::Verdict;

/// Collects one count from as many replicas as a level requires.
#[derive(Clone, Debug)]
pub struct CountRound {
    readers: ReadSet,
    /// Requests that the caller has not taken yet. A count has no digest, so their kind is ignored.
    asks: Asks,
    counts: Vec<KeyCount>,
}

impl CountRound {
    /// Starts a round with the plan's contacts.
    #[must_use]
    pub fn start(plan: &ReadPlan) -> Self {
        let mut asks = Asks::new();
        let readers = ReadSet::start(plan, &mut asks);
        Self { readers, asks, counts: Vec::new() }
    }

    /// Takes the requests to send now: each replica, with the epoch that its request carries.
    pub fn take_requests(&mut self) -> impl Iterator<Item = (NodeId, Epoch)> + '_ {
        self.asks.drain(..).map(|(node, _)| (node, self.readers.epoch_for(node)))
    }

    /// Records a replica's count, or with `None` its failure, after which a spare replaces it.
    pub fn answered(&mut self, from: NodeId, count: Option<KeyCount>) {
        let Some(kind) = self.readers.asked_for(from) else { return };
        if let Some(count) = count {
            self.readers.answered(from, kind);
            self.counts.push(count);
        } else {
            self.readers.failed(from);
            self.readers.top_up(&mut self.asks);
        }
    }

    /// Asks one spare in addition to the replicas that have not answered.
    pub fn hedge(&mut self) {
        self.readers.hedge(&mut self.asks);
    }

    /// The replicas that were asked and have not answered.
    pub fn awaited(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.readers.awaited()
    }

    /// Whether more answers are needed and can still arrive.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        self.readers.tally.verdict() == Verdict::Pending
    }

    /// The counts, if they satisfy the level.
    #[must_use]
    pub fn finish(self) -> Option<Vec<KeyCount>> {
        (self.readers.tally.verdict() == Verdict::Met).then_some(self.counts)
    }
}

/// What counts of one moment say.
#[derive(Debug, PartialEq)]
pub enum Together<'a> {
    /// All have the same elements.
    Same(&'a KeyCount),
    /// This one has all that the others have.
    Newest(&'a KeyCount),
    /// Nobody has all of this.
    Apart(Context),
}

/// Compares what replicas counted; `None` where there are none, or where replicas with the same
/// writes count differently: one may have lost a row, so the rows must be read.
#[must_use]
pub fn together(counts: &[KeyCount]) -> Option<Together<'_>> {
    let first = counts.first()?;
    let shown = |count: &KeyCount| (count.kind, count.expires, count.elements);
    if counts.iter().all(|count| shown(count) == shown(first)) {
        return Some(Together::Same(first));
    }
    let conflict = |a: &KeyCount, b: &KeyCount| a.clock == b.clock && shown(a) != shown(b);
    if counts.iter().any(|a| counts.iter().any(|b| conflict(a, b))) {
        return None;
    }
    let covers = |one: &&KeyCount| counts.iter().all(|it| it.clock.is_covered_by(&one.clock));
    Some(match counts.iter().find(covers) {
        Some(newest) => Together::Newest(newest),
        None => {
            let mut all = Context::default();
            counts.iter().for_each(|count| all.union_with(&count.clock.to_context()));
            Together::Apart(all)
        }
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use meridian_crdt::typed::{Kind, Tally};
    use meridian_crdt::{Actor, Dot, VnodeClock};
    use meridian_types::{ConsistencyLevel, Incarnation};

    use super::*;
    use crate::testing::{Cluster, HOME};

    fn count(rows: u64, dots: &[u64]) -> KeyCount {
        let actor = Actor { node: NodeId(1), incarnation: Incarnation(1) };
        let mut clock = VnodeClock::default();
        dots.iter().for_each(|dot| _ = clock.insert(Dot::new(actor, *dot)));
        let elements = Tally { rows, nested: 0, digest: rows.into() };
        let (kind, clock) = (Some(Kind::Set), Arc::new(clock));
        KeyCount { kind, elements, clock, ..KeyCount::default() }
    }

    /// A round at QUORUM of three replicas, and the two that it asks first.
    fn round() -> (CountRound, Vec<NodeId>) {
        let cluster = Cluster::new(&[3]);
        let (level, me, replicas) =
            (ConsistencyLevel::Quorum, cluster.leader(), cluster.replicas());
        let plan = ReadPlan::new(level, HOME, me, replicas, |_| true, |_| false, &cluster.topology);
        let mut round = CountRound::start(&plan.unwrap());
        let first = requests(&mut round);
        assert_eq!(first.len(), 2);
        (round, first)
    }

    fn requests(round: &mut CountRound) -> Vec<NodeId> {
        round.take_requests().map(|(node, _)| node).collect()
    }

    #[test]
    fn a_hedge_completes_a_round_without_the_silent_replica() {
        let (mut round, first) = round();
        round.answered(first[0], Some(count(1, &[1])));
        round.answered(first[0], Some(count(1, &[1])));
        assert!(round.is_pending(), "a duplicate does not count");
        assert_eq!(round.awaited().collect::<Vec<_>>(), [first[1]]);
        round.hedge();
        let spare = requests(&mut round)[0];
        round.answered(spare, Some(count(2, &[1, 2])));
        assert_eq!(round.finish(), Some(vec![count(1, &[1]), count(2, &[1, 2])]));
    }

    #[test]
    fn a_round_replaces_failed_replicas_until_none_is_left() {
        let (mut round, first) = round();
        round.answered(first[0], Some(count(1, &[1])));
        round.answered(first[1], None);
        let spare = requests(&mut round)[0];
        round.answered(spare, None);
        assert!(!round.is_pending());
        assert_eq!(round.finish(), None);
    }

    #[test]
    fn the_one_who_has_all_counts() {
        let (old, new, other) = (count(1, &[1]), count(2, &[1, 2]), count(2, &[1, 3]));
        assert_eq!(together(&[]), None);
        assert_eq!(together(&[old.clone(), old.clone()]), Some(Together::Same(&old)));
        // Something was written that is about another key.
        assert_eq!(together(&[new.clone(), count(2, &[1])]), Some(Together::Same(&new)));
        assert_eq!(together(&[old.clone(), new.clone()]), Some(Together::Newest(&new)));
        let apart = [old, count(3, &[1, 2]), other];
        let all = count(0, &[1, 2, 3]).clock.to_context();
        assert_eq!(together(&apart), Some(Together::Apart(all)));
    }
}
