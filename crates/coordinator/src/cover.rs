//! Chooses nodes whose answers meet a level in every vnode. Each node is asked at most once, about all
//! its vnodes, and may refuse some of them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use meridian_topology::{Placement, Reach};
use meridian_types::{Epoch, NodeId, VnodeId};
use smallvec::SmallVec;

use crate::failure::{Failure, Refusals};
use crate::message::Refusal;
use crate::plan::{PlannedReplica, ReadPlan};
use crate::tally::Verdict;

/// Vnodes with the same replicas and epochs, for which one plan suffices.
#[derive(Debug)]
pub struct VnodeGroup {
    first: VnodeId,
    runs: Vec<RangeInclusive<u32>>,
}

impl VnodeGroup {
    /// Groups all vnodes of a placement. A moving vnode stays alone.
    #[must_use]
    pub fn all_of(placement: &Placement) -> Vec<Self> {
        let mut groups = BTreeMap::new();
        for vnode in placement.vnode_count().vnodes() {
            let replicas = placement.replicas(vnode);
            let (mut nodes, epochs) = (replicas.all().to_vec(), replicas.epochs(Reach::Both));
            nodes.sort_unstable();
            let epochs = Vec::from_iter(replicas.per_dc().map(|(dc, _)| epochs.of(dc)));
            let moving = (!replicas.targets().is_empty()).then_some(vnode);
            let new = Self { first: vnode, runs: Vec::new() };
            let runs = &mut groups.entry((nodes, epochs, moving)).or_insert(new).runs;
            let adjacent = runs.pop_if(|run| run.end() + 1 == vnode.0);
            runs.push(adjacent.map_or(vnode.0, |run| *run.start())..=vnode.0);
        }
        groups.into_values().collect()
    }

    /// The vnode to plan for.
    #[must_use]
    pub const fn first(&self) -> VnodeId {
        self.first
    }
}

#[derive(Debug)]
enum State {
    Asked,
    /// It may still answer, but others are asked in its place.
    Slow,
    /// With the vnodes that it has refused.
    Answered(BTreeMap<VnodeId, Refusal>),
    Failed(Option<Refusal>),
}

/// One read of the whole ring.
#[derive(Debug)]
pub struct Cover<'a> {
    /// The groups that have not met their level yet.
    open: Vec<(&'a VnodeGroup, ReadPlan)>,
    nodes: BTreeMap<NodeId, State>,
}

impl<'a> Cover<'a> {
    /// Starts with a plan for each group. Call [`Self::advance`] now and after every event.
    #[must_use]
    pub const fn new(plans: Vec<(&'a VnodeGroup, ReadPlan)>) -> Self {
        Self { open: plans, nodes: BTreeMap::new() }
    }

    /// Returns the nodes to ask now.
    ///
    /// # Errors
    /// A vnode can no longer meet its level.
    pub fn advance(&mut self) -> Result<Vec<NodeId>, Box<Failure>> {
        let mut asks = Vec::new();
        for (group, plan) in std::mem::take(&mut self.open) {
            let has_refused = |it: &PlannedReplica| matches!(self.nodes.get(&it.node), Some(State::Answered(refused)) if !refused.is_empty());
            let distinct = if plan.replicas.iter().any(has_refused) { usize::MAX } else { 1 };
            let mut is_met = true;
            for vnode in group.runs.iter().cloned().flatten().take(distinct) {
                is_met &= self.advance_vnode(&plan, VnodeId(vnode), &mut asks)?;
            }
            if !is_met {
                self.open.push((group, plan));
            }
        }
        Ok(asks)
    }

    /// Returns whether the vnode has met its level. A replica that lags behind the session counts
    /// towards the level, but one that has caught up must answer too.
    fn advance_vnode(
        &mut self,
        plan: &ReadPlan,
        vnode: VnodeId,
        asks: &mut Vec<NodeId>,
    ) -> Result<bool, Box<Failure>> {
        let (mut tally, mut refusals) = (plan.tally.clone(), Refusals::default());
        let mut expected = SmallVec::<u16, 4>::from_iter(tally.dcs().iter().map(|_| 0));
        let (mut has_current, mut is_waiting, mut has_slow) = (false, false, false);
        for &PlannedReplica { node, dc, .. } in &plan.replicas {
            let dc = usize::from(dc);
            match self.nodes.get(&node) {
                None => {}
                Some(State::Asked) => (expected[dc], is_waiting) = (expected[dc] + 1, true),
                Some(State::Slow) => has_slow = true,
                Some(State::Answered(refused)) => {
                    match refused.get(&vnode) {
                        None => has_current = true,
                        Some(Refusal::Behind) => _ = refusals.note_behind(node),
                        Some(refusal) => {
                            refusals.note(node, refusal.clone());
                            tally.fail(dc);
                            continue;
                        }
                    }
                    tally.ack(dc);
                    expected[dc] += 1;
                }
                Some(State::Failed(refusal)) => {
                    refusal.iter().for_each(|refusal| refusals.note(node, refusal.clone()));
                    tally.fail(dc);
                }
            }
        }
        if has_current && tally.verdict() == Verdict::Met {
            return Ok(true);
        }
        while let Some(spare) = plan.replicas.iter().find(|it| {
            let helps = tally.lacks(it.dc.into(), &expected) || !(has_current || is_waiting);
            helps && !self.nodes.contains_key(&it.node)
        }) {
            self.nodes.insert(spare.node, State::Asked);
            asks.push(spare.node);
            expected[usize::from(spare.dc)] += 1;
            is_waiting = true;
        }
        if (is_waiting || has_slow) && tally.verdict() != Verdict::Unreachable {
            return Ok(false);
        }
        let cause = refusals.take_cause();
        Err(Box::new(Failure { level: plan.level, write: false, cause, tally }))
    }

    /// The vnodes in which a node's answer may count, with the epochs that they were planned at.
    pub fn vnodes_of(&self, node: NodeId) -> impl Iterator<Item = (RangeInclusive<u32>, Epoch)> {
        let groups = self.open.iter().filter_map(move |(group, plan)| {
            let replica = plan.replicas.iter().find(|it| it.node == node)?;
            let epoch = plan.epochs.of(plan.tally.dcs()[usize::from(replica.dc)].dc);
            Some(group.runs.iter().map(move |run| (run.clone(), epoch)))
        });
        groups.flatten()
    }

    /// A node has answered for all its vnodes but these.
    pub fn answered(&mut self, node: NodeId, refused: BTreeMap<VnodeId, Refusal>) {
        self.nodes.insert(node, State::Answered(refused));
    }

    /// A node has refused the whole request, or will not answer.
    pub fn failed(&mut self, node: NodeId, refusal: Option<Refusal>) {
        self.nodes.insert(node, State::Failed(refusal));
    }

    /// The nodes whose answers are still expected.
    pub fn awaited(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(|(_, state)| matches!(state, State::Asked)).map(|(node, _)| *node)
    }

    /// Stops relying on the awaited nodes.
    pub fn hedge(&mut self) {
        let awaited = self.nodes.values_mut().filter(|state| matches!(state, State::Asked));
        awaited.for_each(|state| *state = State::Slow);
    }

    /// Whether every vnode has met its level.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.open.is_empty()
    }
}
