//! Provisional groups, which a majority of a vnode's replicas starts while the others are away.
//!
//! An ordinary group names each acceptor's incarnation, so all replicas must answer once. A
//! provisional group names none. It depends only on the layout, so all proposers start the same
//! one and need no agreement. Its price is that it cannot tell a replica that was away from one
//! that lost its votes. The caller therefore admits only replicas whose rows count in quorum
//! reads, and replaces the group with a named one as soon as all replicas answer.

use std::collections::BTreeMap;

use meridian_types::{Epoch, Incarnation, NodeId};

use super::{Founding, FoundingReply, Membership, Seat};
use crate::group::{Group, GroupError};

/// Stands for the incarnation of an acceptor that did not answer.
pub(super) const UNNAMED: Incarnation = Incarnation(0);

impl Founding {
    /// The provisional group that a majority's replies allow. `None` means that the vnode has
    /// another group, or that too few replicas replied.
    ///
    /// # Errors
    /// The replicas are no group.
    pub fn provisional(
        first: Epoch,
        replicas: &[NodeId],
        heard: &BTreeMap<NodeId, FoundingReply>,
    ) -> Result<Option<Self>, GroupError> {
        let acceptors = Group::new(replicas.iter().map(|node| (*node, UNNAMED)))?;
        let replied = replicas.iter().filter(|node| heard.contains_key(node)).count();
        let memberships = || heard.values().map(|reply| &reply.membership);
        let known = memberships().filter_map(|it| Some(it.founding.as_ref()?.epoch)).max();
        let founding = Self { epoch: known.unwrap_or(first), acceptors };
        let fits = |it: &Membership| it.serves(&founding) || it.may_join(&founding);
        let is_allowed = replied >= founding.acceptors.quorum() && memberships().all(fits);
        Ok(is_allowed.then_some(founding))
    }

    /// Whether the group names no incarnation.
    #[must_use]
    pub fn is_provisional(&self) -> bool {
        self.acceptors.members().all(|(_, life)| life == UNNAMED)
    }

    /// Whether the group names the incarnation of every acceptor.
    #[must_use]
    pub fn is_fully_named(&self) -> bool {
        self.acceptors.members().all(|(_, life)| life != UNNAMED)
    }

    /// Whether both have the same epoch and nodes. A named and a provisional group that start
    /// concurrently do, and their members then vote as one group.
    pub(super) fn votes_with(&self, other: &Self) -> bool {
        self.epoch == other.epoch && self.acceptors.nodes().eq(other.acceptors.nodes())
    }
}

impl Membership {
    /// Whether the replica has never served and knows of no group other than this provisional one.
    pub(super) fn may_join(&self, founding: &Founding) -> bool {
        founding.is_provisional()
            && self.seat == Seat::default()
            && self.founding.as_ref().is_none_or(|known| known.votes_with(founding))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::{Course, FoundingRequest};

    const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    fn life(node: NodeId) -> Incarnation {
        Incarnation(u64::from(node.0) + 10)
    }

    fn named(epoch: u64, nodes: &[NodeId]) -> Founding {
        let acceptors = Group::new(nodes.iter().map(|node| (*node, life(*node)))).unwrap();
        Founding { epoch: Epoch(epoch), acceptors }
    }

    fn after(node: NodeId, requests: impl IntoIterator<Item = FoundingRequest>) -> Membership {
        let mut membership = Membership::default();
        for request in requests {
            membership.step((node, life(node)), request, &mut Vec::new());
        }
        membership
    }

    fn heard(memberships: &[Membership]) -> BTreeMap<NodeId, FoundingReply> {
        let reply = |(node, it): (&NodeId, &Membership)| {
            (*node, FoundingReply { life: life(*node), membership: it.clone() })
        };
        NODES.iter().zip(memberships).map(reply).collect()
    }

    fn allowed(memberships: &[Membership]) -> Option<Founding> {
        Founding::provisional(Epoch(1), &NODES, &heard(memberships)).unwrap()
    }

    #[test]
    fn a_majority_starts_a_group_only_where_none_serves() {
        let (free, full) = (Membership::default, named(1, &NODES));
        assert_eq!(allowed(&[free()]), None);
        let group = allowed(&[free(), free()]).unwrap();
        let agreed = after(NODES[0], [FoundingRequest::Agree(full.clone())]);
        assert_eq!(allowed(&[agreed, free()]).as_ref(), Some(&group));
        let joined = after(NODES[0], [FoundingRequest::Begin(group.clone())]);
        assert!(joined.serves(&group));
        assert_eq!(allowed(&[joined, free()]).as_ref(), Some(&group));

        let begin = [FoundingRequest::Agree(full.clone()), FoundingRequest::Begin(full)];
        assert_eq!(allowed(&[after(NODES[0], begin), free()]), None);
        let mut new_owner = free();
        new_owner.hear(&named(1, &[NodeId(1), NodeId(2), NodeId(4)]));
        assert_eq!(allowed(&[new_owner.clone(), free()]), None);
        assert!(!new_owner.may_join(&group));
        assert_eq!(after(NodeId(4), [FoundingRequest::Begin(group)]), free());
    }

    #[test]
    fn a_named_group_succeeds_a_provisional_one_and_its_concurrent_twin() {
        let full = named(1, &NODES);
        let group = allowed(&[Membership::default(), Membership::default()]).unwrap();
        let joined = after(NODES[0], [FoundingRequest::Begin(group.clone())]);
        let begin = [FoundingRequest::Agree(full.clone()), FoundingRequest::Begin(full.clone())];
        let mut twin = after(NODES[2], begin);
        let course = Course::of(&NODES, &heard(&[joined.clone(), joined, twin.clone()]));
        assert_eq!(course, Ok(Course::Change { from: group.clone(), to: full.acceptors }));
        assert!(twin.leave(&group, &named(2, &NODES)));
    }
}
