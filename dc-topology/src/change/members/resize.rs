//! One replica more or fewer of a keyspace.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_types::{Epoch, KeyspaceId, NodeId};

use super::{DcLayouts, SetOffError};
use crate::change::Transition;
use crate::layout::{Layout, Member};
use crate::plan::{PlanError, resized_without};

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
            let spared = resized_without(down, &before, &layout, &members);
            let nodes = members.iter().filter(|it| !down.contains(&it.node)).count();
            now.aim(&spared.ok_or(SetOffError::TooFewNodes { keyspace, replicas, nodes })?, &[])?
        };
        let mut after = self.clone();
        after.set_layout(keyspace, Arc::new(layout))?;
        Ok(after)
    }
}
