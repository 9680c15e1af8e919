//! Who decides the registers of a vnode next.
//!
//! Those who decide them now also decide who comes after them, in a register that every vnode has besides those
//! of its keys. So each group has one that follows it, whoever proposes what and whenever, and whoever knows any
//! group finds the latest one. Layouts say whom to propose; they need not agree on it.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_types::{Epoch, Incarnation, NodeId};

use super::provisional::UNNAMED;
use super::{Change, Founding, FoundingReply, Membership, Next, Seat};
use crate::codec::Encoded;
use crate::group::{Group, GroupError};

/// Makes a group the one after that of an epoch, if none is yet. It is to be written to the vnode's own register,
/// among the acceptors of that epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Succession {
    /// The epoch of those who decide it.
    pub after: Epoch,
    /// Who comes then.
    pub next: Founding,
}

impl Change for Succession {
    fn next(&self, current: Option<&Bytes>, _revision: u64) -> Next {
        // What is there from before names those who decide now.
        match current.map(Founding::from_bytes) {
            Some(Ok(decided)) if decided.epoch > self.after => Next::Refuse,
            // It is nobody's to replace: whoever reads it is told.
            Some(Err(_)) => Next::Refuse,
            _ => Next::Write(Some(self.next.to_bytes().into())),
        }
    }
}

/// What is to be done for the registers of a vnode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Course {
    /// They have not begun: see [`super::Founder`].
    Begin,
    /// Those who decide them are the vnode's replicas.
    Settled {
        /// With this epoch.
        epoch: Epoch,
    },
    /// Others are to follow: let the present ones decide it.
    Change {
        /// The present ones.
        from: Founding,
        /// The vnode's replicas, with their lives.
        to: Group,
    },
    /// It is decided who follows, and some of those do not serve yet.
    GoOn {
        /// Those before; `None` where some that follow serve already, and have what the others lack.
        from: Option<Founding>,
        /// Those after.
        to: Founding,
    },
}

impl Course {
    /// The next step, from the replies of the vnode's replicas and of former acceptors. A replica
    /// that did not reply keeps the incarnation that the latest group gives it, if any.
    ///
    /// # Errors
    /// They are no group.
    pub fn of(
        replicas: &[NodeId],
        heard: &BTreeMap<NodeId, FoundingReply>,
    ) -> Result<Self, GroupError> {
        let known = heard.values().filter_map(|reply| reply.membership.founding.as_ref());
        let latest = known.max_by_key(|founding| (founding.epoch, founding.is_provisional()));
        let life = |node: NodeId| {
            let named = || latest?.acceptors.members().find(|it| it.0 == node).map(|it| it.1);
            heard.get(&node).map(|reply| reply.life).or_else(named).unwrap_or(UNNAMED)
        };
        let wanted = Group::new(replicas.iter().map(|node| (*node, life(*node))))?;
        let Some(latest) = latest else { return Ok(Self::Begin) };
        let is_late = |(node, life): &(NodeId, Incarnation)| {
            let reply = heard.get(node).filter(|reply| reply.life == *life);
            reply.is_some_and(|reply| !reply.membership.serves(latest))
        };
        let late: Vec<_> = latest.acceptors.members().filter(is_late).collect();
        if late.is_empty() {
            return Ok(match latest.acceptors == wanted {
                true => Self::Settled { epoch: latest.epoch },
                false => Self::Change { from: latest.clone(), to: wanted },
            });
        }
        let memberships = || heard.values().map(|reply| &reply.membership);
        let left =
            memberships().find(|it| it.founding.as_ref() == Some(latest) && it.before.is_some());
        let lacks = |(node, _): &(NodeId, Incarnation)| {
            heard.get(node).is_some_and(|it| it.membership.founding.as_ref() != Some(latest))
        };
        Ok(match left.and_then(|it| it.before.clone()) {
            Some(from) => Self::GoOn { from: Some(from), to: latest.clone() },
            None if memberships().any(|it| it.serves(latest)) && late.iter().any(lacks) => {
                Self::GoOn { from: None, to: latest.clone() }
            }
            None if latest.acceptors == wanted => Self::Begin,
            None => Self::Change { from: latest.clone(), to: wanted },
        })
    }
}

impl Membership {
    /// Whether the replica serves with this group.
    #[must_use]
    pub fn serves(&self, founding: &Founding) -> bool {
        self.founding.as_ref() == Some(founding) && self.seat == Seat::stored(founding.epoch, false)
    }

    /// Takes note of acceptors elsewhere, as a replica that had no part in the registers: it will not begin
    /// others. Whether that is new.
    pub fn hear(&mut self, founding: &Founding) -> bool {
        let is_news = self.seat == Seat::default()
            && self.founding.as_ref().is_none_or(|known| known.epoch < founding.epoch);
        if is_news {
            (self.founding, self.before) = (Some(founding.clone()), None);
        }
        is_news
    }

    /// Leaves the epoch before for those who follow, as was decided. Whether that is new: see
    /// [`Seat::leave_for`].
    pub fn leave(&mut self, from: &Founding, to: &Founding) -> bool {
        if from.forces(to) {
            return self.bind(from, to);
        }
        let is_member = self.founding.as_ref().is_some_and(|own| own.votes_with(from));
        let leaves = is_member && self.seat.leave_for(to.epoch);
        if leaves {
            (self.founding, self.before) = (Some(to.clone()), Some(from.clone()));
        }
        leaves
    }

    /// Takes its seat among those who follow, having what those before remembered. Whether that is new.
    pub fn sit(&mut self, to: &Founding, seat: Seat) -> bool {
        let is_bound_to_later = self.before.as_ref().is_some_and(|it| it.epoch > to.epoch);
        let sits = self.seat.epoch() < seat.epoch() && !is_bound_to_later;
        if sits {
            *self = Self { founding: Some(to.clone()), before: None, seat };
        }
        sits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(lives: &[(u32, u64)]) -> Group {
        Group::new(lives.iter().map(|(node, life)| (NodeId(*node), Incarnation(*life)))).unwrap()
    }

    fn founding(epoch: u64, lives: &[(u32, u64)]) -> Founding {
        Founding { epoch: Epoch(epoch), acceptors: group(lives) }
    }

    fn seated(founding: &Founding) -> Membership {
        let seat = Seat::stored(founding.epoch, false);
        Membership { founding: Some(founding.clone()), before: None, seat }
    }

    fn course(replicas: &[u32], heard: &[(u32, u64, &Membership)]) -> Course {
        let replicas: Vec<_> = replicas.iter().copied().map(NodeId).collect();
        let reply = |(node, life, membership): &(u32, u64, &Membership)| {
            let membership = (*membership).clone();
            (NodeId(*node), FoundingReply { life: Incarnation(*life), membership })
        };
        Course::of(&replicas, &heard.iter().map(reply).collect()).unwrap()
    }

    #[test]
    fn a_group_has_one_that_follows_it() {
        let (old, one, other) =
            (founding(1, &[(1, 1)]), founding(2, &[(2, 1)]), founding(2, &[(3, 1)]));
        let after = |after, next: &Founding| Succession { after: Epoch(after), next: next.clone() };
        let bytes = |founding: &Founding| Bytes::from(founding.to_bytes());
        let written = Next::Write(Some(bytes(&one)));
        assert_eq!(after(1, &one).next(None, 0), written);
        assert_eq!(after(1, &one).next(Some(&bytes(&old)), 1), written);
        assert_eq!(after(1, &other).next(Some(&bytes(&one)), 1), Next::Refuse);
        assert_eq!(after(1, &other).next(Some(&Bytes::from_static(b"?")), 1), Next::Refuse);
    }

    #[test]
    fn what_is_to_be_done_follows_from_what_replicas_say() {
        let none = Membership::default();
        let old = founding(1, &[(1, 1), (2, 1), (3, 1)]);
        let sits = seated(&old);
        assert_eq!(
            course(&[1, 2, 3], &[(1, 1, &none), (2, 1, &none), (3, 1, &none)]),
            Course::Begin
        );
        let all = [(1, 1, &sits), (2, 1, &sits), (3, 1, &sits)];
        assert_eq!(course(&[1, 2, 3], &all), Course::Settled { epoch: Epoch(1) });
        // Node 3 has left, or lost what it remembered.
        let to = group(&[(1, 1), (2, 1), (4, 1)]);
        let moved = course(&[1, 2, 4], &[(1, 1, &sits), (2, 1, &sits), (4, 1, &none)]);
        assert_eq!(moved, Course::Change { from: old.clone(), to });
        let to = group(&[(1, 1), (2, 1), (3, 2)]);
        let wiped = course(&[1, 2, 3], &[(1, 1, &sits), (2, 1, &sits), (3, 2, &none)]);
        assert_eq!(wiped, Course::Change { from: old.clone(), to });
        // All replicas are new, and have heard of those before.
        let mut heard = Membership::default();
        assert!(heard.hear(&old) && !heard.hear(&old));
        let to = group(&[(4, 1), (5, 1)]);
        let all_new = course(&[4, 5], &[(4, 1, &heard), (5, 1, &none)]);
        assert_eq!(all_new, Course::Change { from: old.clone(), to: to.clone() });
        // It is decided, and not done.
        let next = Founding { epoch: Epoch(2), acceptors: to };
        let mut left = sits.clone();
        assert!(left.leave(&old, &next) && !left.leave(&old, &next));
        let half = [(1, 1, &left), (4, 1, &none), (5, 1, &none)];
        assert_eq!(course(&[4, 5], &half), Course::GoOn { from: Some(old), to: next.clone() });
        let mut sits = none.clone();
        assert!(sits.sit(&next, Seat::stored(Epoch(2), false)));
        let late = [(4, 1, &sits), (5, 1, &none)];
        assert_eq!(course(&[4, 5], &late), Course::GoOn { from: None, to: next.clone() });
        let whole = [(1, 1, &left), (4, 1, &sits), (5, 1, &sits)];
        assert_eq!(course(&[4, 5], &whole), Course::Settled { epoch: Epoch(2) });
    }
}
