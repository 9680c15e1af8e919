//! One replica more or fewer of a keyspace.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_types::{Epoch, KeyspaceId, NodeId, VnodeId};

use super::{DcLayouts, SetOffError};
use crate::change::Transition;
use crate::layout::{Layout, Member};
use crate::plan::PlanError;

impl DcLayouts {
    /// The layouts in which a keyspace is on its way from `now` to `replicas`, one more or fewer than it has.
    /// With 0 it has left the datacenter at once.
    ///
    /// Majorities of what was before and of what comes must meet: see [`turn`](crate::change::turn) for when it
    /// may be decided.
    ///
    /// # Errors
    /// There are too few nodes, something is on its way, or the step is longer than one.
    pub fn resized(
        &self,
        keyspace: KeyspaceId,
        now: &Transition,
        replicas: u8,
        down: &BTreeSet<NodeId>,
    ) -> Result<Self, SetOffError> {
        let next = Epoch(now.epoch().0 + 1);
        let layout = if replicas == 0 {
            now.left(next)?
        } else {
            let stay = self.nodes.values().filter(|node| !node.leaves);
            let members: Vec<Member> = stay.map(Member::from).collect();
            if members.len() < usize::from(replicas) {
                return Err(SetOffError::TooFewNodes { keyspace, replicas, nodes: members.len() });
            }
            let before = now.aimed().ok_or(SetOffError::Uneven(keyspace))?;
            let vnodes = now.vnode_count();
            let layout = Layout::compute(next, self.dc, &members, vnodes, replicas, Some(&before));
            let layout = layout.map_err(PlanError::from)?;
            let lists = vnodes
                .vnodes()
                .map(|it| spare(it, (before.replicas(it), layout.replicas(it)), &members, down));
            let lists: Option<Vec<_>> = lists.collect();
            let spared = lists.and_then(|lists| {
                Layout::of_lists(next, self.dc, vnodes, lists.iter().map(Vec::as_slice))
            });
            let nodes = members.iter().filter(|it| !down.contains(&it.node)).count();
            now.aim(&spared.ok_or(SetOffError::TooFewNodes { keyspace, replicas, nodes })?, &[])?
        };
        let mut after = self.clone();
        after.set_layout(keyspace, Arc::new(layout))?;
        Ok(after)
    }
}

/// A vnode's next replicas, such that no node that is down must give or take data, and a majority
/// stays up. `None` if no live node can join.
fn spare(
    vnode: VnodeId,
    (held, wanted): (&[NodeId], &[NodeId]),
    members: &[Member],
    down: &BTreeSet<NodeId>,
) -> Option<Vec<NodeId>> {
    if !held.iter().chain(wanted).any(|node| down.contains(node)) {
        return Some(wanted.to_vec());
    }
    let mut list = held.to_vec();
    if wanted.len() < held.len() {
        let breaks_majority =
            2 * held.iter().filter(|it| down.contains(it)).count() >= wanted.len();
        let leaver = held
            .iter()
            .max_by_key(|it| (breaks_majority && down.contains(it), !wanted.contains(it)))?;
        list.retain(|node| node != leaver);
    } else {
        let holders = Vec::from_iter(members.iter().filter(|it| held.contains(&it.node)));
        let in_rack = |member: &Member| holders.iter().filter(|it| it.rack == member.rack).count();
        let rotated =
            members.iter().cycle().skip(vnode.0 as usize % members.len()).take(members.len());
        let free = rotated.filter(|it| !held.contains(&it.node) && !down.contains(&it.node));
        list.push(free.min_by_key(|it| (!wanted.contains(&it.node), in_rack(it)))?.node);
    }
    Some(list)
}
