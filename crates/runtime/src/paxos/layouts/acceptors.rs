//! Chooses the acceptors of a datacenter's next layout version: few, spread over racks, and mostly
//! reachable.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use meridian_register::{Group, GroupError};
use meridian_topology::DcLayouts;
use meridian_types::{Incarnation, NodeId};

use super::LayoutChain;
use crate::cluster::KnownLayouts;

/// The maximum number of acceptors, which tolerates two failures. An even number tolerates no more
/// than the odd number below it.
const MOST: usize = 5;

/// The maximum number of candidates that are asked.
const ASKED: usize = 2 * MOST;

/// How long they may take to answer: some round trips inside a datacenter.
const ANSWER_MS: u64 = 500;

/// A candidate's availability, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Presence {
    /// It answered.
    Answered,
    /// It is reachable but did not answer. The caller may have stalled, or all nodes may be slow,
    /// so a briefly silent acceptor still counts.
    Silent,
    /// It cannot be reached.
    Away,
}

/// A node that could be an acceptor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Candidate {
    pub(super) node: NodeId,
    /// The incarnation of its Paxos state.
    pub(super) life: Incarnation,
    pub(super) rack: String,
    pub(super) presence: Presence,
    /// Whether it is an acceptor already.
    pub(super) stays: bool,
}

/// Chooses the best candidates, such that a majority of them is available.
pub(super) fn choose(candidates: Vec<Candidate>) -> Vec<Candidate> {
    let mut chosen = spread(candidates, MOST);
    let there = chosen.iter().filter(|one| one.presence != Presence::Away).count();
    let mut size = chosen.len().saturating_sub(1) / 2 * 2 + 1;
    while size > 1 && there.min(size) <= size / 2 {
        size -= 2;
    }
    chosen.truncate(size);
    chosen
}

/// Up to `most` candidates, best first: available ones, then those from the least used racks, then
/// current acceptors.
fn spread(mut candidates: Vec<Candidate>, most: usize) -> Vec<Candidate> {
    let (mut chosen, mut on_rack) = (Vec::new(), BTreeMap::<String, usize>::new());
    while chosen.len() < most {
        let rank = |one: &Candidate| {
            let beside = on_rack.get(&one.rack).copied().unwrap_or(0);
            (one.presence, beside, !one.stays, one.node)
        };
        let best = (0..candidates.len()).min_by_key(|at| rank(&candidates[*at]));
        let Some(best) = best.map(|at| candidates.swap_remove(at)) else { break };
        *on_rack.entry(best.rack.clone()).or_default() += 1;
        chosen.push(best);
    }
    chosen
}

/// How many more acceptors can fail before the group loses its majority.
fn spare(group: &Group, is_alive: impl Fn(NodeId) -> bool) -> usize {
    let alive = group.nodes().filter(|node| is_alive(*node)).count();
    alive.saturating_sub(group.quorum())
}

impl LayoutChain {
    /// Whether this node should replace acceptors now: the group cannot tolerate another failure,
    /// and other nodes can take the silent ones' places.
    pub(super) async fn may_spare_more(self: &Arc<Self>, known: &KnownLayouts) -> bool {
        let is_alive = |node| self.cluster.is_alive(node);
        let acceptors = &known.acceptors;
        let is_first = acceptors.nodes().find(|node| is_alive(*node)) == Some(self.env.id());
        let others = known.layouts.nodes().keys().filter(|node| !acceptors.contains(**node));
        let has_others = others.copied().any(is_alive);
        if !is_first || !has_others || spare(acceptors, is_alive) > 0 {
            return false;
        }
        let next = self.next_acceptors(&known.layouts, acceptors).await;
        next.is_ok_and(|next| spare(&next, is_alive) > 0)
    }

    /// The acceptors that follow the version that `before` decides. Each is asked for its
    /// incarnation, because even a current acceptor may have lost its disk.
    pub(super) async fn next_acceptors(
        self: &Arc<Self>,
        layouts: &DcLayouts,
        before: &Group,
    ) -> Result<Group, GroupError> {
        let named: BTreeMap<NodeId, Incarnation> = before.members().collect();
        let candidates = layouts.nodes().values().map(|node| Candidate {
            node: node.id,
            life: named.get(&node.id).copied().unwrap_or_default(),
            rack: node.rack.clone(),
            presence: if self.cluster.is_alive(node.id) {
                Presence::Silent
            } else {
                Presence::Away
            },
            stays: named.contains_key(&node.id),
        });
        let deadline = self.env.now().plus(ANSWER_MS);
        let asked = spread(candidates.collect(), ASKED).into_iter().map(|candidate| async move {
            match self.acceptor.life_of(candidate.node, deadline).await {
                Some(life) => {
                    let stays = candidate.stays && candidate.life == life;
                    Candidate { life, presence: Presence::Answered, stays, ..candidate }
                }
                None => candidate,
            }
        });
        // The incarnation of a silent node is known only if it is an acceptor.
        let known = join_all(asked)
            .await
            .into_iter()
            .filter(|one| one.presence == Presence::Answered || one.stays);
        Group::new(choose(known.collect()).into_iter().map(|one| (one.node, one.life)))
    }

    /// The known acceptors of this datacenter's layouts; `None` before the chain is bootstrapped.
    pub(crate) fn acceptors(&self) -> Option<Group> {
        self.cluster.layouts().of(self.env.dc()).map(|known| known.acceptors.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each node is given by ID, rack, whether it answered, and whether it is an acceptor. A silent
    /// node counts as unreachable.
    fn chosen(of: &[(u32, &str, bool, bool)]) -> Vec<u32> {
        chosen_with(of, |_| false)
    }

    fn chosen_with(of: &[(u32, &str, bool, bool)], is_there: impl Fn(u32) -> bool) -> Vec<u32> {
        let candidate = |&(node, rack, answered, stays): &(u32, &str, bool, bool)| {
            let presence = match answered {
                true => Presence::Answered,
                false if is_there(node) => Presence::Silent,
                false => Presence::Away,
            };
            let (node, rack, life) = (NodeId(node), rack.to_owned(), Incarnation(1));
            Candidate { node, life, rack, presence, stays }
        };
        let mut nodes: Vec<u32> =
            choose(of.iter().map(candidate).collect()).iter().map(|one| one.node.0).collect();
        nodes.sort_unstable();
        nodes
    }

    #[test]
    fn racks_are_spread_and_acceptors_stay() {
        let of = |stays: [u32; 3]| {
            let node = |node: u32| {
                let rack = ["a", "b", "c"][(node as usize - 1) / 3];
                (node, rack, true, stays.contains(&node))
            };
            chosen(&(1..=9).map(node).collect::<Vec<_>>())
        };
        assert_eq!(of([0, 0, 0]), [1, 2, 4, 5, 7]);
        assert_eq!(of([3, 6, 9]), [1, 3, 4, 6, 9]);
    }

    #[test]
    fn their_number_is_odd_and_most_are_there() {
        let there = |node| (node, "a", true, false);
        let silent = |node| (node, "a", false, true);
        assert_eq!(chosen(&[there(1)]), [1]);
        assert_eq!(chosen(&[there(1), there(2)]), [1]);
        assert_eq!(chosen(&[there(1), there(2), there(3), there(4)]), [1, 2, 3]);
        assert_eq!(chosen(&[silent(1), there(2), there(3)]), [1, 2, 3], "a silent one comes back");
        assert_eq!(chosen(&[silent(1), silent(2), there(3)]), [3]);
        let five = [silent(1), silent(2), silent(3), there(4), there(5)];
        assert_eq!(chosen(&five), [1, 4, 5]);
    }

    #[test]
    fn one_that_was_stalled_does_not_decide_alone_from_then_on() {
        let three = [(1, "a", true, true), (2, "b", false, true), (3, "c", false, true)];
        assert_eq!(chosen_with(&three, |_| true), [1, 2, 3]);
        assert_eq!(chosen(&three), [1], "the others are gone");
        let silent = |node| (node, "a", false, true);
        let five = [(1, "a", true, true), silent(2), silent(3), silent(4), silent(5)];
        assert_eq!(chosen_with(&five, |node| node == 5), [1, 2, 5], "a majority is there");
    }
}
