//! Forced reconfiguration: replaces a group that can never have a quorum again.
//!
//! Such a group cannot decide its successor, so unanimity takes the place of that decision. The
//! *participants* are the vnode's replicas and all surviving acceptors. Each durably stops voting
//! and binds itself to one successor, and a new acceptor serves only once it has the votes of every
//! participant that way. Competing successors share a participant, so at most one of an epoch serves.
//!
//! The messages are those of an ordinary hand-over, with the participants as a predecessor of the
//! successor's own epoch. Release 0.1.1 refuses that.
//!
//! INVARIANT: silence never counts as loss. An acceptor is lost if an operator has declared it dead,
//! or if it answers with another incarnation.

use std::collections::BTreeMap;

use meridian_types::{Epoch, Incarnation, NodeId};

use super::{Course, Founding, FoundingReply, Membership};
use crate::group::Group;

/// A forced group skips one epoch, for which the lost acceptors may have decided a successor.
const EPOCH_STEP: u64 = 2;

impl Founding {
    /// Whether this predecessor of `to` lists the participants of a forced reconfiguration.
    #[must_use]
    pub fn forces(&self, to: &Self) -> bool {
        self.epoch == to.epoch
    }
}

impl Membership {
    /// Binds a participant to a forced group, unless it knows a group that the proposer did not.
    pub(super) fn bind(&mut self, participants: &Founding, to: &Founding) -> bool {
        let binds = self.may_bind(to);
        if binds {
            let _sealed = self.seat.leave_for(to.epoch);
            debug_assert!(self.seat.epoch().is_none() || self.seat.is_sealed());
            (self.founding, self.before) = (Some(to.clone()), Some(participants.clone()));
        }
        binds
    }

    fn may_bind(&self, to: &Founding) -> bool {
        self.founding.as_ref().is_none_or(|it| it.epoch.0.saturating_add(EPOCH_STEP) <= to.epoch.0)
    }
}

/// What a proposer has found out about a vnode's acceptors.
struct Survey<'a> {
    replicas: &'a [NodeId],
    heard: &'a BTreeMap<NodeId, FoundingReply>,
    is_dead: &'a dyn Fn(NodeId) -> bool,
}

impl Survey<'_> {
    /// How many members survive and either meet a condition or did not answer.
    fn count(&self, group: &Founding, meets: impl Fn(&Membership) -> bool) -> usize {
        let counts = |(node, life): &(NodeId, Incarnation)| {
            let Some(reply) = self.heard.get(node) else { return !(self.is_dead)(*node) };
            let survives = match group.is_provisional() {
                true => self.replicas.contains(node) || is_seated(&reply.membership, group),
                false => reply.life == *life,
            };
            survives && meets(&reply.membership)
        };
        group.acceptors.members().filter(counts).count()
    }

    /// Whether a member of `to` can still get its seat without the help of a seated one.
    fn can_seat(&self, from: Option<&Founding>, to: &Founding) -> bool {
        match from {
            Some(from) if from.forces(to) => {
                let agrees = |it: &Membership| it.founding.as_ref() == Some(to) || it.may_bind(to);
                self.count(from, agrees) == from.acceptors.len()
            }
            Some(from) => self.count(from, |it| is_seated(it, from)) >= from.acceptors.quorum(),
            None => to.is_provisional() || self.count(to, |_| true) == to.acceptors.len(),
        }
    }

    fn group_of(&self, nodes: impl Iterator<Item = NodeId>) -> Option<Group> {
        let named = nodes.map(|node| Some((node, self.heard.get(&node)?.life)));
        Group::new(named.collect::<Option<BTreeMap<_, _>>>()?).ok()
    }
}

fn is_seated(member: &Membership, group: &Founding) -> bool {
    member.seat.epoch() >= Some(group.epoch)
}

impl Course {
    /// The next step if lost acceptors block that of [`Self::of`]. `None` also while a participant
    /// does not answer.
    #[must_use]
    pub fn after_loss(
        replicas: &[NodeId],
        heard: &BTreeMap<NodeId, FoundingReply>,
        is_dead: &dyn Fn(NodeId) -> bool,
    ) -> Option<Self> {
        let survey = Survey { replicas, heard, is_dead };
        let memberships = || heard.values().map(|reply| &reply.membership);
        let known = memberships().filter_map(|it| it.founding.as_ref());
        let latest = known.max_by_key(|it| (it.epoch, it.is_provisional()))?;
        let informed = || memberships().filter(|it| it.founding.as_ref() == Some(latest));
        let before = informed().find_map(|it| it.before.as_ref());
        let survivors = survey.count(latest, |_| true);
        if survivors >= latest.acceptors.quorum() {
            if survey.can_seat(before, latest) {
                return None;
            }
            if informed().any(|it| it.serves(latest)) {
                let has_late = survey.count(latest, |it| it.serves(latest)) < survivors;
                let step = Self::GoOn { from: None, to: latest.clone() };
                return (has_late && before.is_some()).then_some(step);
            }
        }
        let is_recent =
            |it: &&Membership| it.founding.as_ref().is_some_and(|it| it.epoch == latest.epoch);
        let groups =
            memberships().filter(is_recent).flat_map(|it| it.founding.iter().chain(&it.before));
        let acceptors = groups.flat_map(|it| it.acceptors.nodes());
        let surviving = acceptors.filter(|node| heard.contains_key(node) || !is_dead(*node));
        let participants = survey.group_of(surviving.chain(replicas.iter().copied()))?;
        let epoch = Epoch(latest.epoch.0.checked_add(EPOCH_STEP)?);
        Some(Self::GoOn {
            from: Some(Founding { epoch, acceptors: participants }),
            to: Founding { epoch, acceptors: survey.group_of(replicas.iter().copied())? },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{HandOver, Seat};

    const LIFE: Incarnation = Incarnation(7);

    fn group(epoch: u64, nodes: &[u32]) -> Founding {
        let acceptors = Group::new(nodes.iter().map(|node| (NodeId(*node), LIFE))).unwrap();
        Founding { epoch: Epoch(epoch), acceptors }
    }

    fn serving(group: &Founding) -> FoundingReply {
        let (founding, seat) = (Some(group.clone()), Seat::stored(group.epoch, false));
        FoundingReply { life: LIFE, membership: Membership { founding, before: None, seat } }
    }

    #[test]
    fn a_group_is_forced_only_without_a_possible_quorum_and_with_every_survivor() {
        let [intact, wiped, silent, dead] = [0, 1, 2, 3];
        for size in 1..=5 {
            let old = group(1, &Vec::from_iter(0..size));
            for case in 0..4_u32.pow(size) {
                let fate = |node: NodeId| case >> (2 * node.0) & 3;
                let with = |wanted| old.acceptors.nodes().filter(move |it| fate(*it) == wanted);
                let empty = FoundingReply { life: Incarnation(8), membership: <_>::default() };
                let mut heard = BTreeMap::from_iter(with(intact).map(|it| (it, serving(&old))));
                heard.extend(with(wiped).map(|it| (it, empty.clone())));
                let replicas = Vec::from_iter(heard.keys().copied());
                let course = Course::after_loss(&replicas, &heard, &|it| fate(it) == dead);
                let is_minority = (1..old.acceptors.quorum()).contains(&with(intact).count());
                assert_eq!(course.is_some(), is_minority && with(silent).count() == 0, "{case:b}");
            }
        }
    }

    #[test]
    fn of_two_forced_groups_at_most_one_serves_and_a_tie_is_forced_again() {
        let (old, from) = (group(1, &[0, 1, 2, 3]), group(3, &[0, 1]));
        let rivals = [group(3, &[0]), group(3, &[1])];
        for firsts in [[0, 0], [0, 1], [1, 0], [1, 1]] {
            let mut heard = BTreeMap::new();
            for (node, first) in from.acceptors.nodes().zip(firsts) {
                let mut reply = serving(&old);
                assert!(reply.membership.leave(&from, &rivals[first]));
                assert!(!reply.membership.leave(&from, &rivals[1 - first]));
                assert!(!reply.membership.sit(&group(2, &[0, 1]), Seat::stored(Epoch(2), false)));
                assert!(reply.membership.seat.is_sealed());
                heard.insert(node, reply);
            }
            let serves = |(node, to): &(NodeId, &Founding)| {
                let mut pulls = HandOver::between(Some(&from), to, *node, LIFE).unwrap();
                heard.iter().any(|(node, it)| pulls.pulled_from(*node, &it.membership).is_some())
            };
            let is_tie = firsts[0] != firsts[1];
            assert_eq!(
                from.acceptors.nodes().zip(&rivals).filter(serves).count(),
                usize::from(!is_tie)
            );
            let again = Course::GoOn { from: Some(group(5, &[0, 1])), to: group(5, &[0]) };
            assert_eq!(
                Course::after_loss(&[NodeId(0)], &heard, &|it| it.0 > 1),
                is_tie.then_some(again)
            );
        }
    }

    #[test]
    fn a_hand_over_ends_although_its_sources_are_lost() {
        let (old, next) = (group(1, &[0, 2, 3]), group(2, &[0, 1, 2]));
        let mut left = serving(&old);
        assert!(left.membership.leave(&old, &next));
        let course = |newcomer| {
            let heard = BTreeMap::from([(NodeId(0), left.clone()), (NodeId(1), newcomer)]);
            Course::after_loss(&[NodeId(0), NodeId(1)], &heard, &|it| it.0 > 1)
        };
        assert_eq!(course(serving(&next)), Some(Course::GoOn { from: None, to: next.clone() }));
        let forced = Course::GoOn { from: Some(group(4, &[0, 1])), to: group(4, &[0, 1]) };
        assert_eq!(course(FoundingReply { life: LIFE, membership: <_>::default() }), Some(forced));
    }
}
