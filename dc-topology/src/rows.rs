//! Who holds each vnode of a keyspace, and whom it moves to: written once, one vnode after the other, and then read by
//! every request.
//!
//! Every node of a cluster writes this anew at each decision about owners, while requests wait for its processor. So
//! what is said of a vnode stands side by side with what is said of the next one, and nothing has a place of its own.

use std::collections::BTreeMap;

use meridian_types::{DcId, NodeId, VnodeId};
use smallvec::SmallVec;

use crate::change::Ownership;
use crate::replicas::{Group, Replicas, Target};
use crate::ring::VnodeCount;

/// Where the parts of a vnode begin. They end where the next one's do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Row {
    groups: u32,
    nodes: u32,
    targets: u32,
}

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rows {
    /// How many datacenters there are.
    dcs: usize,
    /// One for each datacenter, and that as often as vnodes differ in them: those that have moved together share theirs.
    groups: Vec<Group>,
    nodes: Vec<NodeId>,
    targets: Vec<Target>,
    /// One for each vnode, and one behind the last.
    rows: Vec<Row>,
}

impl Rows {
    /// The rows of these datacenters. `owner` says who owns a vnode in the datacenter at that place among them.
    pub(crate) fn new<'a>(
        vnodes: VnodeCount,
        dcs: &[DcId],
        owner: impl Fn(usize, VnodeId) -> Ownership<'a>,
    ) -> Self {
        let count = vnodes.get() as usize;
        let width: usize = (0..dcs.len()).map(|at| owner(at, VnodeId(0)).held.nodes.len()).sum();
        let mut all = Self {
            dcs: dcs.len(),
            groups: Vec::new(),
            nodes: Vec::with_capacity(width * count),
            targets: Vec::new(),
            rows: Vec::with_capacity(count + 1),
        };
        let mut known: BTreeMap<SmallVec<Group, 3>, u32> = BTreeMap::new();
        let mut groups = SmallVec::new();
        for vnode in vnodes.vnodes() {
            let start = all.nodes.len();
            let (nodes, targets) = (place(start), place(all.targets.len()));
            groups.clear();
            for (at, &dc) in dcs.iter().enumerate() {
                let Ownership { held, target, alone } = owner(at, vnode);
                let begin = all.nodes.len() - start;
                all.nodes.extend_from_slice(held.nodes);
                groups.push(Group::new(dc, held.since, alone, begin..all.nodes.len() - start));
                all.targets.extend(target.map(|it| Target {
                    dc,
                    since: it.since,
                    nodes: it.nodes.into(),
                }));
            }
            let groups = match known.get(&groups) {
                Some(same) => *same,
                None => {
                    let new = place(all.groups.len());
                    all.groups.extend_from_slice(&groups);
                    known.insert(groups.clone(), new);
                    new
                }
            };
            all.rows.push(Row { groups, nodes, targets });
        }
        let (nodes, targets) = (place(all.nodes.len()), place(all.targets.len()));
        all.rows.push(Row { groups: 0, nodes, targets });
        all
    }

    /// Those of a vnode; nobody for one that is not there.
    #[inline]
    pub(crate) fn replicas(&self, vnode: VnodeId) -> Replicas<'_> {
        let at = vnode.0 as usize;
        let (Some(row), Some(next)) = (self.rows.get(at), self.rows.get(at + 1)) else {
            return Replicas::default();
        };
        let groups = row.groups as usize;
        Replicas::new(
            self.groups.get(groups..groups + self.dcs).unwrap_or(&[]),
            self.nodes.get(row.nodes as usize..next.nodes as usize).unwrap_or(&[]),
            self.targets.get(row.targets as usize..next.targets as usize).unwrap_or(&[]),
        )
    }
}

/// `VnodeCount::MAX` lists of `KeyspaceMap::MAX_REPLICAS` nodes in each of a dozen datacenters are far less.
fn place(at: usize) -> u32 {
    u32::try_from(at).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use meridian_types::Epoch;

    use super::*;
    use crate::change::Owners;

    /// Vnodes of two datacenters: lists of other lengths and ages, with targets and without.
    fn owner(at: usize, vnode: VnodeId) -> Ownership<'static> {
        const NODES: &[NodeId] =
            &[NodeId(1), NodeId(2), NodeId(3), NodeId(4), NodeId(5), NodeId(6)];
        let number = vnode.0 as usize;
        let since = Epoch(number as u64 % 3 + 1);
        let held = Owners { nodes: &NODES[..(number + at) % 4], since };
        let target = Owners { nodes: &NODES[1..number % 5 + 1], since: Epoch(9) };
        let target = (!target.nodes.is_empty()).then_some(target);
        Ownership { held, target: target.filter(|_| at == 1), alone: since }
    }

    #[test]
    fn every_vnode_has_what_was_said_of_it() {
        let (vnodes, dcs) = (VnodeCount::new(64).unwrap(), [DcId(2), DcId(5)]);
        let rows = Rows::new(vnodes, &dcs, owner);
        for vnode in vnodes.vnodes() {
            let replicas = rows.replicas(vnode);
            for (at, dc) in dcs.into_iter().enumerate() {
                assert_eq!(replicas.ownership(dc), Some(owner(at, vnode)), "{vnode}");
            }
            assert_eq!(replicas.per_dc().len(), 2);
        }
        assert!(
            rows.replicas(VnodeId(64)).is_empty() && rows.replicas(VnodeId(u32::MAX)).is_empty()
        );
        // Three ages with four lengths each: whoever has the same shares them.
        assert_eq!(rows.groups.len(), 2 * 12);
    }
}
