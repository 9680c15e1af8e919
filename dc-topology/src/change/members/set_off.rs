//! From what an operator wants to the layouts that lead there.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_types::{DcId, Epoch, KeyspaceId, NodeId};

use super::{DcLayouts, DcLayoutsError, DcNode};
use crate::change::{Transition, TransitionError};
use crate::layout::{Layout, Member};
use crate::placement::{KeyspaceMap, Placement};
use crate::plan::{Edit, Knowledge, Plan, PlanError, Present};
use crate::topology::{NodeInfo, Topology, TopologyError};

/// A keyspace as it is.
#[derive(Clone, Debug)]
pub struct KeyspaceNow {
    /// Which.
    pub id: KeyspaceId,
    /// Its replication map.
    pub map: KeyspaceMap,
    /// The present layouts of its datacenters: those that were decided, or those that it began with.
    pub layouts: BTreeMap<DcId, Arc<Transition>>,
}

/// A change that cannot be set off. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SetOffError {
    /// It contradicts the cluster, or itself.
    #[error(transparent)]
    Plan(#[from] PlanError),
    /// The datacenter's nodes do not allow it.
    #[error(transparent)]
    Layouts(#[from] DcLayoutsError),
    /// The cluster would contradict itself.
    #[error(transparent)]
    Topology(#[from] TopologyError),
    /// The layout does not follow the one there is.
    #[error(transparent)]
    Transition(#[from] TransitionError),
    /// Each datacenter decides about its own nodes.
    #[error("node {node} is in datacenter {dc}; send the change to a node of that datacenter")]
    Elsewhere {
        /// The node.
        node: NodeId,
        /// Its datacenter.
        dc: DcId,
    },
    /// The datacenter has fewer nodes than a keyspace is to have replicas.
    #[error(
        "keyspace {keyspace} has replication factor {replicas}, but the datacenter would have \
         only {nodes} nodes"
    )]
    TooFewNodes {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// How many replicas.
        replicas: u8,
        /// How many nodes there are that do not leave.
        nodes: usize,
    },
    /// A change of the number of replicas was stopped half way.
    #[error("keyspace {0} has an unfinished replication factor change; complete it first")]
    Uneven(KeyspaceId),
}

impl DcLayouts {
    /// The cluster with those of this datacenter's nodes that take part: not with those that leave.
    ///
    /// # Errors
    /// The datacenter's nodes contradict those of others.
    pub fn cluster(&self, of: &Topology) -> Result<Topology, TopologyError> {
        let others = of.nodes().iter().filter(|node| node.dc != self.dc).cloned();
        let own = self.nodes.values().filter(|node| !node.leaves).map(|node| node.info(self.dc));
        let links = of.links().map(|(one, other, link)| (one, other, *link));
        let (dcs, nodes) = (of.dcs().to_vec(), others.chain(own).collect());
        Topology::new(of.partitioner(), of.vnode_count(), dcs, nodes, links)
    }

    /// The layouts in which these edits are under way, and what they move of each keyspace. An edit that
    /// is repeated moves nothing more.
    ///
    /// # Errors
    /// See [`SetOffError`].
    pub fn set_off(
        &self,
        cluster: &Topology,
        keyspaces: &[KeyspaceNow],
        edits: &[Edit],
        known: &Knowledge,
    ) -> Result<(Self, Vec<(KeyspaceId, Plan)>), SetOffError> {
        let topology = self.cluster(cluster)?;
        let (mut after, mut plans) = (self.clone(), Vec::new());
        edits.iter().try_for_each(|edit| after.take_note(edit, cluster))?;
        let gone: Vec<NodeId> = known.gone.iter().copied().collect();
        for keyspace in keyspaces {
            let Some(now) = keyspace.layouts.get(&self.dc) else { continue };
            let uneven = || SetOffError::Uneven(keyspace.id);
            let aimed = |(dc, layout): (&DcId, &Arc<Transition>)| Some((*dc, layout.aimed()?));
            let layouts: Option<BTreeMap<DcId, Layout>> =
                keyspace.layouts.iter().map(aimed).collect();
            let layouts = layouts.ok_or_else(uneven)?;
            let vnode_bytes = known.vnode_bytes.get(&keyspace.id).copied().unwrap_or(0);
            let (map, layouts) = (&keyspace.map, &layouts);
            let present = Present { topology: &topology, map, layouts, vnode_bytes };
            let mut plan = Plan::new(present, edits, known)?;
            let load = known.loads.get(&keyspace.id).filter(|_| edits.contains(&Edit::Rebalance));
            if let Some(load) = load {
                plan = plan.cooled(present, self.dc, load, known);
            }
            if edits.iter().any(Edit::spares_unreachable) {
                plan = plan.sparing_unreachable(present, now, known);
            }
            if let Some(next) = plan.layouts.get(&self.dc).and_then(|steps| steps.first()) {
                after.set_layout(keyspace.id, Arc::new(now.aim(next, &gone)?))?;
            }
            plans.push((keyspace.id, plan));
        }
        Ok((after, plans))
    }

    /// The layouts in which nothing moves any more: what has moved stays, nodes that were leaving stay
    /// with what they have. Keyspaces that are on their way to another number of replicas go on: half of them
    /// would have another number than the rest.
    ///
    /// # Errors
    /// See [`SetOffError`].
    pub fn stopped(&self) -> Result<Self, SetOffError> {
        let mut after = self.clone();
        for node in after.nodes.values_mut() {
            node.leaves = false;
        }
        let moves = |layout: &Transition| !layout.is_settled() && layout.replicas().is_some();
        for (keyspace, layout) in self.keyspaces.iter().filter(|(_, it)| moves(it)) {
            let next = Epoch(layout.epoch().0 + 1);
            after.set_layout(*keyspace, Arc::new(layout.stop(next)?))?;
        }
        Ok(after)
    }

    /// The layouts with that of a keyspace that nobody has written to yet; `None` if it begins with the nodes
    /// that the cluster began with, or has a layout already.
    ///
    /// # Errors
    /// See [`SetOffError`].
    pub fn begun(
        &self,
        cluster: &Topology,
        keyspace: KeyspaceId,
        replicas: u8,
    ) -> Result<Option<Self>, SetOffError> {
        let members: Vec<Member> =
            self.nodes.values().filter(|node| !node.leaves).map(Member::from).collect();
        let founders: Vec<Member> = cluster.nodes_in(self.dc).map(Member::from).collect();
        if self.keyspaces.contains_key(&keyspace) || members == founders {
            return Ok(None);
        }
        let epoch = Epoch(Placement::INITIAL_EPOCH.0 + 1);
        let vnodes = cluster.vnode_count();
        let layout = Layout::compute(epoch, self.dc, &members, vnodes, replicas, None);
        let layout = Transition::first(&layout.map_err(PlanError::from)?);
        let mut after = self.clone();
        after.set_layout(keyspace, Arc::new(layout))?;
        Ok(Some(after))
    }

    /// These layouts without the nodes that were to leave and have nothing any more; `None` if there are
    /// none.
    #[must_use]
    pub fn without_left(&self) -> Option<Self> {
        let named = |node: &DcNode| self.keyspaces.values().any(|layout| layout.names(node.id));
        let mut after = self.clone();
        after.nodes.retain(|_, node| !node.leaves || named(node));
        (after.nodes.len() < self.nodes.len()).then_some(after)
    }

    /// Changes the nodes as an edit says.
    fn take_note(&mut self, edit: &Edit, cluster: &Topology) -> Result<(), SetOffError> {
        let come = |now: &mut Self, node: &NodeInfo| {
            now.check_here(node.id, node.dc)?;
            Ok::<_, SetOffError>(now.set_node(DcNode::from(node))?)
        };
        match edit {
            Edit::Join(node) => come(self, node),
            Edit::Leave(node) => {
                self.member(*node, cluster)?.leaves = true;
                Ok(())
            }
            Edit::Replace { node, by } => {
                self.member(*node, cluster)?.leaves = true;
                come(self, by)
            }
            Edit::Weigh { node, capacity } => {
                self.member(*node, cluster)?.capacity = *capacity;
                Ok(())
            }
            Edit::MoveRack { node, rack } => {
                let mut moved = self.member(*node, cluster)?.clone();
                moved.rack.clone_from(rack);
                Ok(self.set_node(moved)?)
            }
            Edit::AddDc { .. } | Edit::RemoveDc(_) | Edit::Replicate { .. } | Edit::Rebalance => {
                Ok(())
            }
        }
    }

    fn member(&mut self, node: NodeId, cluster: &Topology) -> Result<&mut DcNode, SetOffError> {
        if let Some(dc) = cluster.dc_of(node).filter(|_| !self.nodes.contains_key(&node)) {
            self.check_here(node, dc)?;
        }
        Ok(self.nodes.get_mut(&node).ok_or(DcLayoutsError::NoSuchNode(node))?)
    }

    fn check_here(&self, node: NodeId, dc: DcId) -> Result<(), SetOffError> {
        if dc == self.dc { Ok(()) } else { Err(SetOffError::Elsewhere { node, dc }) }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use meridian_types::VnodeId;

    use super::*;
    use crate::shape::Shape;

    const DC: DcId = DcId(0);

    fn three_of_four() -> (Topology, KeyspaceNow, DcLayouts) {
        let topology = Shape::named("three-dc").unwrap().topology().clone();
        let map = KeyspaceMap::new([(DC, 2)]);
        let layout = topology.layout(Epoch(1), DC, 2, None).unwrap();
        let layouts = BTreeMap::from([(DC, Arc::new(Transition::first(&layout)))]);
        let initial = DcLayouts::initial(&topology, DC);
        (topology, KeyspaceNow { id: KeyspaceId(1), map, layouts }, initial)
    }

    fn now(layouts: &DcLayouts, keyspace: &KeyspaceNow) -> KeyspaceNow {
        let layout = Arc::clone(&layouts.keyspaces()[&keyspace.id]);
        KeyspaceNow { layouts: BTreeMap::from([(DC, layout)]), ..keyspace.clone() }
    }

    /// Everything arrives.
    fn arrive(layouts: &DcLayouts, keyspace: KeyspaceId) -> DcLayouts {
        let layout = &layouts.keyspaces()[&keyspace];
        let moved = layout.moved(Epoch(layout.epoch().0 + 1), |_, _| true).unwrap();
        let mut after = layouts.clone();
        after.set_layout(keyspace, Arc::new(moved)).unwrap();
        after
    }

    fn owners(layouts: &DcLayouts, keyspace: KeyspaceId) -> BTreeSet<NodeId> {
        let layout = &layouts.keyspaces()[&keyspace];
        let of = |vnode: VnodeId| layout.ownership(vnode).held.nodes.to_vec();
        layout.vnode_count().vnodes().flat_map(of).collect()
    }

    #[test]
    fn a_node_leaves_and_comes_back() {
        let (topology, keyspace, initial) = three_of_four();
        let leaver = topology.nodes_in(DC).next().unwrap().clone();
        let known = Knowledge::default();
        let leave = [Edit::Leave(leaver.id)];
        let (leaving, plans) =
            initial.set_off(&topology, std::slice::from_ref(&keyspace), &leave, &known).unwrap();
        assert!(plans[0].1.movement.total().vnodes > 0 && leaving.nodes()[&leaver.id].leaves);
        assert!(owners(&leaving, keyspace.id).contains(&leaver.id), "until it has moved");
        assert_eq!(leaving.without_left(), None);
        let again = leaving.set_off(&topology, &[now(&leaving, &keyspace)], &leave, &known);
        assert!(matches!(again, Err(SetOffError::Plan(PlanError::UnknownNode(_)))), "{again:?}");
        let left = arrive(&leaving, keyspace.id).without_left().unwrap();
        assert!(!owners(&left, keyspace.id).contains(&leaver.id));
        assert!(!left.nodes().contains_key(&leaver.id));
        let join = [Edit::Join(leaver.clone())];
        let (joining, _) =
            left.set_off(&topology, &[now(&left, &keyspace)], &join, &known).unwrap();
        assert!(owners(&arrive(&joining, keyspace.id), keyspace.id).contains(&leaver.id));
    }

    #[test]
    fn a_join_or_rebalance_does_not_wait_for_an_unreachable_node() {
        let (topology, keyspace, initial) = three_of_four();
        let down = topology.nodes_in(DC).next().unwrap();
        let new =
            NodeInfo { id: NodeId(99), name: "new".into(), rack: "new".into(), ..down.clone() };
        let run = |from: &DcLayouts, keyspace, edit, down: &[NodeId]| {
            let known = Knowledge { down: down.iter().copied().collect(), ..Knowledge::default() };
            from.set_off(&topology, &[keyspace], &[edit], &known).unwrap().0
        };
        let waits = |layouts: &DcLayouts| {
            let layout = &layouts.keyspaces()[&keyspace.id];
            assert!(!layout.is_settled());
            layout.moving().any(|(_, held, to)| held.contains(down.id) != to.contains(down.id))
        };
        let spared = run(&initial, keyspace.clone(), Edit::Join(new.clone()), &[down.id, new.id]);
        assert!(!waits(&spared));
        let joined = arrive(&spared, keyspace.id);
        assert!(waits(&run(&joined, now(&joined, &keyspace), Edit::Rebalance, &[])));
        // The node fails during the join.
        let stuck = run(&initial, keyspace.clone(), Edit::Join(new), &[]);
        assert!(waits(&stuck));
        assert!(!waits(&run(&stuck, now(&stuck, &keyspace), Edit::Rebalance, &[down.id])));
        // Its own decommission is not given up.
        let leaving = run(&initial, keyspace.clone(), Edit::Leave(down.id), &[down.id]);
        assert!(waits(&run(&leaving, now(&leaving, &keyspace), Edit::Rebalance, &[down.id])));
    }

    #[test]
    fn what_is_stopped_stays_where_it_is() {
        let (topology, keyspace, initial) = three_of_four();
        let leaver = topology.nodes_in(DC).next().unwrap().id;
        let (leaving, _) = initial
            .set_off(
                &topology,
                std::slice::from_ref(&keyspace),
                &[Edit::Leave(leaver)],
                &Knowledge::default(),
            )
            .unwrap();
        let stopped = leaving.stopped().unwrap();
        assert!(stopped.keyspaces()[&keyspace.id].is_settled() && !stopped.nodes()[&leaver].leaves);
        assert!(owners(&stopped, keyspace.id).contains(&leaver));
    }

    #[test]
    fn a_keyspace_that_is_created_later_begins_with_those_that_are_there() {
        let (topology, keyspace, initial) = three_of_four();
        let later = KeyspaceId(2);
        assert_eq!(initial.begun(&topology, later, 2), Ok(None));
        let leaver = topology.nodes_in(DC).next().unwrap().id;
        let (leaving, _) = initial
            .set_off(&topology, &[keyspace], &[Edit::Leave(leaver)], &Knowledge::default())
            .unwrap();
        let begun = leaving.begun(&topology, later, 2).unwrap().unwrap();
        assert!(begun.keyspaces()[&later].is_settled() && !owners(&begun, later).contains(&leaver));
        assert_eq!(begun.begun(&topology, later, 2), Ok(None), "once");
    }

    #[test]
    fn a_datacenter_decides_about_its_own_nodes() {
        let (topology, keyspace, initial) = three_of_four();
        let far = topology.nodes_in(DcId(1)).next().unwrap().id;
        let known = Knowledge::default();
        let refused = initial.set_off(&topology, &[keyspace], &[Edit::Leave(far)], &known);
        assert_eq!(refused.unwrap_err(), SetOffError::Elsewhere { node: far, dc: DcId(1) });
    }
}
