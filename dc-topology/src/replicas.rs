//! The replicas of one vnode, as the data path sees them.

use std::ops::Range;

use meridian_types::{DcId, Epoch, NodeId};
use smallvec::SmallVec;

use crate::change::{Owners, Ownership, Reach};

/// One datacenter's part of a vnode's nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Group {
    dc: DcId,
    /// Where it begins and ends among them: 64 datacenters have 1,024 at most.
    part: (u16, u16),
    since: Epoch,
    /// [`Ownership::alone`].
    alone: Epoch,
}

impl Group {
    pub(crate) fn new(dc: DcId, since: Epoch, alone: Epoch, part: Range<usize>) -> Self {
        let at = |node| u16::try_from(node).unwrap_or(u16::MAX);
        Self { dc, part: (at(part.start), at(part.end)), since, alone }
    }
}

/// Whom a vnode moves to in one datacenter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The datacenter.
    pub dc: DcId,
    /// Since when it does.
    pub since: Epoch,
    /// The nodes, preferred first.
    pub nodes: SmallVec<NodeId, 4>,
}

/// What a request carries to the replicas of each datacenter: [`Ownership::epoch`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Epochs(SmallVec<(DcId, Epoch), 3>);

impl Epochs {
    /// What it carries to those of one datacenter.
    #[inline]
    #[must_use]
    pub fn of(&self, dc: DcId) -> Epoch {
        let found = self.0.iter().find(|(of, _)| *of == dc);
        found.map_or(Epoch(0), |(_, epoch)| *epoch)
    }
}

/// The replicas of one vnode: by datacenter, and in each in order of preference. While the vnode
/// moves these are the nodes that hold it; whom it moves to, its targets, come beside them.
///
/// A view into a [`crate::Placement`]; copying it copies three pointers.
#[derive(Clone, Copy, Debug, Default)]
pub struct Replicas<'a> {
    groups: &'a [Group],
    nodes: &'a [NodeId],
    targets: &'a [Target],
}

impl<'a> Replicas<'a> {
    pub(crate) fn new(groups: &'a [Group], nodes: &'a [NodeId], targets: &'a [Target]) -> Self {
        Self { groups, nodes, targets }
    }

    /// All replicas, those of a datacenter side by side.
    #[inline]
    #[must_use]
    pub fn all(self) -> &'a [NodeId] {
        self.nodes
    }

    /// How many there are.
    #[must_use]
    pub fn len(self) -> usize {
        self.nodes.len()
    }

    /// Whether there are none: the vnode is not there.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.nodes.is_empty()
    }

    /// Whether a node is one of them.
    #[inline]
    #[must_use]
    pub fn contains(self, node: NodeId) -> bool {
        self.nodes.contains(&node)
    }

    /// Those of one datacenter, preferred first; none if the keyspace is not there.
    #[inline]
    #[must_use]
    pub fn in_dc(self, dc: DcId) -> &'a [NodeId] {
        let group = self.groups.iter().find(|group| group.dc == dc);
        group.map_or(&[], |group| self.part(group))
    }

    /// The datacenters by number, and the replicas in each.
    pub fn per_dc(self) -> impl ExactSizeIterator<Item = (DcId, &'a [NodeId])> {
        self.groups.iter().map(move |group| (group.dc, self.part(group)))
    }

    /// The datacenter that a replica stands in; `None` if the node is no replica.
    #[must_use]
    pub fn dc_of(self, node: NodeId) -> Option<DcId> {
        self.per_dc().find(|(_, nodes)| nodes.contains(&node)).map(|(dc, _)| dc)
    }

    /// Whom the vnode moves to: nobody, but while a layout changes. A write needs a quorum of these as
    /// well.
    #[inline]
    #[must_use]
    pub fn targets(self) -> &'a [Target] {
        self.targets
    }

    /// Those that hold the vnode alone, for reads that ask nobody else.
    #[must_use]
    pub fn held(self) -> Self {
        Self { targets: &[], ..self }
    }

    /// Who owns the vnode in one datacenter; `None` if the keyspace is not there.
    #[must_use]
    pub fn ownership(self, dc: DcId) -> Option<Ownership<'a>> {
        let group = self.groups.iter().find(|group| group.dc == dc)?;
        let target = self.targets.iter().find(|target| target.dc == dc);
        Some(Ownership {
            held: Owners { nodes: self.part(group), since: group.since },
            target: target.map(|target| Owners { nodes: &target.nodes, since: target.since }),
            alone: group.alone,
        })
    }

    /// What a request carries to each datacenter that needs these quorums.
    #[must_use]
    pub fn epochs(self, reach: Reach) -> Epochs {
        let epoch = |group: &Group| {
            let target = self.targets.iter().find(|target| target.dc == group.dc);
            match target.filter(|_| reach == Reach::Both) {
                Some(target) => (group.dc, target.since),
                None => (group.dc, group.alone),
            }
        };
        Epochs(self.groups.iter().map(epoch).collect())
    }

    fn part(self, group: &Group) -> &'a [NodeId] {
        let (start, end) = group.part;
        self.nodes.get(start.into()..end.into()).unwrap_or(&[])
    }
}
