//! Leaves the moves out of a plan that would wait for an unreachable node.

use std::collections::BTreeSet;

use meridian_types::{Epoch, NodeId, VnodeId};

use super::{Knowledge, Movement, Plan, Present, risk};
use crate::change::Transition;
use crate::layout::{Layout, Member};

impl Plan {
    /// Keeps each vnode on its holders in `now` if an unreachable one would give or take it, unless
    /// a holder leaves the cluster. A node that holds nothing may be new and not started yet.
    pub(crate) fn sparing_unreachable(
        mut self,
        present: Present<'_>,
        now: &Transition,
        known: &Knowledge,
    ) -> Self {
        let (dc, vnodes) = (now.dc(), now.vnode_count());
        let Some(aimed) = present.layouts.get(&dc) else { return self };
        let next = self.layouts.get(&dc).and_then(|steps| steps.first()).unwrap_or(aimed);
        let mut down = &known.down - &known.gone;
        down.retain(|node| vnodes.vnodes().any(|it| now.ownership(it).held.contains(*node)));
        let stays = |node: &NodeId| self.topology.node(*node).is_some();
        let list = |vnode: VnodeId| {
            let (held, wanted) = (now.ownership(vnode).held.nodes, next.replicas(vnode));
            let waits = down.iter().any(|node| held.contains(node) != wanted.contains(node));
            if waits && held.len() == wanted.len() && held.iter().all(stays) {
                held
            } else {
                wanted
            }
        };
        let spared =
            Layout::of_lists(Epoch(now.epoch().0 + 1), dc, vnodes, vnodes.vnodes().map(list));
        if let Some(spared) = spared.filter(|it| !it.has_same_nodes(next)) {
            self.layouts.insert(dc, vec![spared]);
            // A move that is given up copies nothing, so the plan starts from the present holders.
            let held = vnodes.vnodes().map(|vnode| now.ownership(vnode).held.nodes);
            let mut layouts = present.layouts.clone();
            layouts.extend(Layout::of_lists(now.epoch(), dc, vnodes, held).map(|it| (dc, it)));
            let present = Present { layouts: &layouts, ..present };
            self.movement = Movement::of(present, &self.topology, &self.layouts, known);
            self.risks = risk::of(&self, present, known);
        }
        self
    }
}

/// Adapts a step of the replication factor to nodes that are down. `None` if it needs them.
pub(crate) fn resized_without(
    down: &BTreeSet<NodeId>,
    before: &Layout,
    next: &Layout,
    members: &[Member],
) -> Option<Layout> {
    let lists =
        next.lists().map(|(it, wanted)| spare(it, (before.replicas(it), wanted), members, down));
    let lists = lists.collect::<Option<Vec<_>>>()?;
    Layout::of_lists(next.epoch(), next.dc(), next.vnode_count(), lists.iter().map(Vec::as_slice))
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
