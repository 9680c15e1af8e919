//! What an operator should know before a change is committed.

use std::collections::BTreeMap;

use meridian_types::{DcId, NodeId};

use super::{Knowledge, Plan, Present};
use crate::layout::Layout;
use crate::racks::{SmallRack, majority_rack, small_racks};
use crate::topology::Topology;

/// Something to know. The first kinds are worse than the last ones.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Risk {
    /// Nobody is left who has these vnodes: their data is lost.
    Lost {
        /// How many.
        vnodes: usize,
    },
    /// Too few of those that hold these vnodes are left to prove what was acknowledged. They wait for a
    /// node that comes back, or for an operator who accepts the loss.
    Unproven {
        /// Where.
        dc: DcId,
        /// How many.
        vnodes: usize,
    },
    /// A node has not enough room.
    Room {
        /// Which.
        node: NodeId,
        /// How many bytes come.
        comes: u64,
        /// How many are free.
        free: u64,
    },
    /// The change waits for a node that cannot be reached now.
    Waits {
        /// For whom.
        node: NodeId,
        /// With how many vnodes.
        vnodes: usize,
    },
    /// One rack that fails takes the majority of these vnodes.
    OneRack {
        /// Where.
        dc: DcId,
        /// How many.
        vnodes: usize,
    },
    /// A rack gets more data than its capacity warrants.
    UnevenRacks {
        /// Where.
        dc: DcId,
        /// Which.
        rack: SmallRack,
    },
    /// There will be one replica: one disk that fails takes its data in this datacenter.
    OneCopy {
        /// Where.
        dc: DcId,
    },
    /// The number of replicas changes one by one, and every node must have heard of a step before the next
    /// one.
    Steps {
        /// Where.
        dc: DcId,
        /// How many.
        steps: usize,
    },
}

impl Risk {
    /// What there is to know, with these names of datacenters and nodes.
    #[must_use]
    pub fn named(&self, dc: impl Fn(DcId) -> String, node: impl Fn(NodeId) -> String) -> String {
        match *self {
            Self::Lost { vnodes } => {
                format!("the data of {vnodes} vnodes will be lost: no replica remains")
            }
            Self::Unproven { dc: at, vnodes } => format!(
                "{vnodes} vnodes in datacenter {} have too few remaining replicas and will wait \
                 for `meridian repair accept-loss`",
                dc(at)
            ),
            Self::Room { node: of, comes, free } => {
                format!("{} will receive {comes} bytes but has only {free} free", node(of))
            }
            Self::Waits { node: of, vnodes } => {
                format!("{vnodes} vnodes will wait for {}, which is unreachable", node(of))
            }
            Self::OneRack { dc: at, vnodes } => {
                format!(
                    "{vnodes} vnodes in datacenter {} will have a majority of their replicas in \
                     one rack",
                    dc(at)
                )
            }
            Self::UnevenRacks { dc: at, ref rack } => {
                format!("datacenter {} will have uneven racks: {rack}", dc(at))
            }
            Self::OneCopy { dc: at } => format!("datacenter {} will have only one replica", dc(at)),
            Self::Steps { dc: at, steps } => {
                let at = dc(at);
                format!(
                    "datacenter {at} will change its replication factor in {steps} steps, one \
                     replica at a time"
                )
            }
        }
    }
}

pub(super) fn of(plan: &Plan, present: Present<'_>, known: &Knowledge) -> Vec<Risk> {
    let mut risks = Vec::new();
    if plan.movement.lost > 0 {
        risks.push(Risk::Lost { vnodes: plan.movement.lost });
    }
    for (dc, _) in plan.map.iter() {
        let before = present.layouts.get(&dc);
        let after = plan.layouts.get(&dc).and_then(|steps| steps.last()).or(before);
        let in_one_rack = |topology: &Topology, layout| {
            lists(layout).filter(|nodes| majority_rack(topology, nodes).is_some()).count()
        };
        let vnodes = in_one_rack(&plan.topology, after);
        let is_worse = vnodes > in_one_rack(present.topology, before);
        risks.extend(is_worse.then_some(Risk::OneRack { dc, vnodes }));
        let earlier = small_racks(present.topology, dc, lists(before));
        let mut small = small_racks(&plan.topology, dc, lists(after));
        small.retain(|rack| !earlier.iter().any(|it| rack.is_no_worse_than(it)));
        risks.extend(small.into_iter().map(|rack| Risk::UnevenRacks { dc, rack }));
    }
    let mut waits: BTreeMap<NodeId, usize> = BTreeMap::new();
    for (&dc, steps) in &plan.layouts {
        let Some(last) = steps.last() else { continue };
        let before = present.layouts.get(&dc);
        let mut unproven = 0;
        for (vnode, wanted) in last.lists() {
            let held = before.map_or(&[][..], |layout| layout.replicas(vnode));
            let gone = held.iter().filter(|node| known.gone.contains(node)).count();
            unproven += usize::from(held != wanted && 2 * gone > held.len());
            // A lower replication factor copies nothing.
            let changes = |node: &&NodeId| {
                wanted.len() >= held.len() && held.contains(node) != wanted.contains(node)
            };
            let down = |node: &&NodeId| known.down.contains(node) && !known.gone.contains(node);
            for node in held.iter().chain(wanted).filter(changes).filter(down) {
                *waits.entry(*node).or_default() += 1;
            }
        }
        let has_one = |layout: &Layout| layout.width() == 1;
        let is_alone = has_one(last) && !before.is_some_and(has_one);
        risks.extend((unproven > 0).then_some(Risk::Unproven { dc, vnodes: unproven }));
        risks.extend(is_alone.then_some(Risk::OneCopy { dc }));
        risks.extend((steps.len() > 1).then_some(Risk::Steps { dc, steps: steps.len() }));
    }
    risks.extend(waits.into_iter().map(|(node, vnodes)| Risk::Waits { node, vnodes }));
    risks.extend(without_room(plan, known));
    risks.sort();
    risks
}

fn without_room(plan: &Plan, known: &Knowledge) -> impl Iterator<Item = Risk> {
    let mut comes: BTreeMap<NodeId, u64> = BTreeMap::new();
    for ((_, taker), flow) in &plan.movement.flows {
        *comes.entry(*taker).or_default() += flow.bytes;
    }
    comes.into_iter().filter_map(|(node, comes)| {
        let free = known.free.get(&node).copied().filter(|free| *free < comes)?;
        Some(Risk::Room { node, comes, free })
    })
}

fn lists(layout: Option<&Layout>) -> impl Iterator<Item = &[NodeId]> {
    layout.into_iter().flat_map(Layout::lists).map(|(_, nodes)| nodes)
}
