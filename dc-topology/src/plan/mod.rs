//! What a change of the cluster would move, from whom to whom, and what it would risk: before anybody
//! commits to it.
//!
//! [`Edit`]s say what is wanted. A [`Plan`] has the cluster as it will be, the layouts that lead there one
//! after the other, and what each node copies. Nothing is decided here: a plan is a value, and the next
//! question makes another one.

mod cool;
mod edit;
mod movement;
mod risk;
#[cfg(test)]
mod tests;
mod unreachable;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_types::{DcId, Epoch, KeyspaceId, NodeId, VnodeId};

use crate::layout::{Layout, LayoutError, Member};
use crate::placement::{KeyspaceMap, KeyspaceMapError};
use crate::topology::{Topology, TopologyError};
pub use edit::Edit;
pub use movement::{Flow, Movement};
pub use risk::Risk;
pub(crate) use unreachable::resized_without;

/// A keyspace and its cluster as they are.
#[derive(Clone, Copy, Debug)]
pub struct Present<'a> {
    /// The cluster.
    pub topology: &'a Topology,
    /// The keyspace's replication map.
    pub map: &'a KeyspaceMap,
    /// The layouts of the datacenters in the map, by datacenter.
    pub layouts: &'a BTreeMap<DcId, Layout>,
    /// How many bytes a vnode has on each of its replicas, on average.
    pub vnode_bytes: u64,
}

/// What is known of the cluster beside that.
#[derive(Clone, Debug, Default)]
pub struct Knowledge {
    /// How many bytes a vnode of each keyspace has on each of its replicas, on average. One that is not in it
    /// has none.
    pub vnode_bytes: BTreeMap<KeyspaceId, u64>,
    /// How many bytes are free on nodes, where that is known.
    pub free: BTreeMap<NodeId, u64>,
    /// Nodes that cannot be reached now.
    pub down: BTreeSet<NodeId>,
    /// Nodes that never come back.
    pub gone: BTreeSet<NodeId>,
    /// How much one replica of each vnode of a keyspace is asked for in the datacenter that changes. A
    /// rebalancing goes by it.
    pub loads: BTreeMap<KeyspaceId, BTreeMap<VnodeId, u64>>,
    /// How fast a node copies.
    pub pace: Pace,
}

/// How fast nodes copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// From one node of the same datacenter, in bytes a second.
    pub near: u64,
    /// From one of another datacenter.
    pub far: u64,
    /// From how many nodes at once.
    pub at_once: u32,
    /// How many vnodes in a second, however small they are.
    pub vnodes: u32,
}

impl Default for Pace {
    fn default() -> Self {
        Self { near: 8 << 20, far: 2 << 20, at_once: 8, vnodes: 32 }
    }
}

/// A change, thought through.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The cluster as it will be.
    pub topology: Topology,
    /// The keyspace's replication map as it will be.
    pub map: KeyspaceMap,
    /// For each datacenter that changes the layouts to go through, one after the other: more than one
    /// where the number of replicas changes by more than one. The last one of a datacenter that is left has
    /// one replica; taking the datacenter out of the map takes that, too.
    pub layouts: BTreeMap<DcId, Vec<Layout>>,
    /// What is copied, from whom to whom.
    pub movement: Movement,
    /// What is to be known before it is committed.
    pub risks: Vec<Risk>,
}

/// A change that cannot be. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    /// A node that is not there.
    #[error("node {0} does not exist")]
    UnknownNode(NodeId),
    /// A datacenter that is not there.
    #[error("datacenter {0} does not exist")]
    UnknownDc(DcId),
    /// The cluster would contradict itself.
    #[error(transparent)]
    Topology(#[from] TopologyError),
    /// The replication map would not fit the cluster.
    #[error(transparent)]
    Map(#[from] KeyspaceMapError),
    /// A layout could not be computed.
    #[error(transparent)]
    Layout(#[from] LayoutError),
}

impl Plan {
    /// Thinks a change through.
    ///
    /// # Errors
    /// The edits contradict the cluster or one another: see [`PlanError`].
    pub fn new(present: Present<'_>, edits: &[Edit], known: &Knowledge) -> Result<Self, PlanError> {
        let after = edit::apply(present, edits)?;
        let mut layouts = BTreeMap::new();
        let dcs: BTreeSet<DcId> =
            present.map.iter().chain(after.map.iter()).map(|(dc, _)| dc).collect();
        for dc in dcs {
            let steps = after.layouts_of(dc, present, &known.down)?;
            if !steps.is_empty() {
                layouts.insert(dc, steps);
            }
        }
        let movement = Movement::of(present, &after.topology, &layouts, known);
        let mut plan =
            Self { topology: after.topology, map: after.map, layouts, movement, risks: vec![] };
        plan.risks = risk::of(&plan, present, known);
        Ok(plan)
    }

    /// Whether it changes no layout.
    #[must_use]
    pub fn is_nothing(&self) -> bool {
        self.layouts.is_empty()
    }

    /// How long the copying takes at the pace of [`Knowledge::pace`], while nothing else holds it up.
    #[must_use]
    pub fn takes(&self) -> Duration {
        self.movement.takes
    }
}

impl edit::After {
    /// The layouts that a datacenter goes through; none where nothing changes.
    fn layouts_of(
        &self,
        dc: DcId,
        present: Present<'_>,
        down: &BTreeSet<NodeId>,
    ) -> Result<Vec<Layout>, PlanError> {
        // Nodes of a datacenter that goes hold what it has until it is out of the map.
        let goes = self.map.replicas_in(dc) == 0;
        let topology = if goes { present.topology } else { &self.topology };
        let members: Vec<Member> = topology.nodes_in(dc).map(Member::from).collect();
        let before = present.layouts.get(&dc).filter(|layout| layout.width() > 0);
        let width = before.map_or(0, Layout::width);
        let wanted = usize::from(self.map.replicas_in(dc)).min(members.len());
        let mut now = before.map(|layout| self.replaced(dc, layout));
        let mut steps: Vec<Layout> = Vec::new();
        if let Some(replaced) =
            now.as_ref().filter(|_| self.is_replaced_only(dc) && width == wanted)
        {
            steps.extend(
                before.is_some_and(|it| it.gained_since(replaced) > 0).then(|| replaced.clone()),
            );
            return Ok(steps);
        }
        // A datacenter that is left keeps one replica until it is out of the map.
        let (mut replicas, last) = (width, wanted.max(1));
        loop {
            replicas = match replicas.cmp(&last) {
                std::cmp::Ordering::Less => replicas + 1,
                std::cmp::Ordering::Equal => replicas,
                std::cmp::Ordering::Greater => replicas - 1,
            };
            let epoch = steps.last().or(before).map_or(Epoch(0), Layout::epoch);
            let (next, count) = (Epoch(epoch.0 + 1), u8::try_from(replicas).unwrap_or(u8::MAX));
            let vnodes = self.topology.vnode_count();
            let layout = Layout::compute(next, dc, &members, vnodes, count, now.as_ref())?;
            let resized = now.as_ref().filter(|it| it.width() != replicas && !down.is_empty());
            let spared = resized.and_then(|it| resized_without(down, it, &layout, &members));
            let layout = spared.unwrap_or(layout);
            let is_same = steps.last().or(before).is_some_and(|it| it.has_same_nodes(&layout));
            now = Some(layout.clone());
            if !is_same {
                steps.push(layout);
            }
            if replicas == last {
                return Ok(steps);
            }
        }
    }
}
