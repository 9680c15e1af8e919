//! The layouts of a datacenter as its register keeps them: who holds each vnode, and who its target
//! is.

mod codec;

use std::collections::BTreeSet;

use meridian_types::{DcId, Epoch, NodeId, VnodeId};

use super::{Owners, Ownership};
use crate::layout::Layout;
use crate::ring::VnodeCount;

/// One epoch of a datacenter's layout, for one number of replicas.
///
/// Every value follows from the one before by [`Self::aim`], [`Self::moved`] or [`Self::stop`], and the
/// register decides which: so "the target has it" and "forget the target" cannot both be true. What two
/// epochs say of a vnode that the steps between them did not touch is the same, with the same
/// [`Owners::since`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transition {
    epoch: Epoch,
    dc: DcId,
    vnodes: VnodeCount,
    held: Lists,
    /// Empty lists for vnodes that stay.
    target: Lists,
    /// When a target was given up last.
    given_up: Epoch,
    /// When a vnode got another number of replicas last.
    resized: Epoch,
    /// How many vnodes were to move when the target was set.
    planned: u32,
    /// Nodes that hold vnodes and never come back, in their order.
    gone: Vec<NodeId>,
}

/// A step that does not follow. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransitionError {
    /// The layout is another datacenter's, or cuts the ring differently.
    #[error("a layout of datacenter {dc} with {vnodes} vnodes does not match the current layout")]
    OtherRing {
        /// Whose layout it is.
        dc: DcId,
        /// How many vnodes it has.
        vnodes: VnodeCount,
    },
    /// The layout has no nodes, so there is nobody to move to. A datacenter is left by way of the
    /// keyspaces' replication maps.
    #[error("the new layout has no nodes")]
    NoNodes,
    /// Majorities of lists that differ by two nodes and more need not have a node in common with those
    /// of other datacenters counted in. Go there one replica at a time.
    #[error("vnode {vnode} cannot go from {held} to {wanted} replicas in one step")]
    Replicas {
        /// The first such vnode.
        vnode: VnodeId,
        /// How many replicas it has.
        held: usize,
        /// How many it would have.
        wanted: usize,
    },
    /// The epoch is not the next one: somebody else was first. Read the newest layout and decide again.
    #[error("epoch {asked} cannot follow epoch {current}")]
    Epoch {
        /// The epoch asked for.
        asked: Epoch,
        /// The epoch there is.
        current: Epoch,
    },
}

impl Transition {
    /// The first layout of a datacenter: nothing moves.
    #[must_use]
    pub fn first(layout: &Layout) -> Self {
        let rows = layout.lists().map(|(_, nodes)| (nodes, layout.epoch()));
        let held = Lists::collect(rows);
        let target = Lists::collect(layout.lists().map(|_| (&[][..], Epoch(0))));
        let (epoch, dc, vnodes) = (layout.epoch(), layout.dc(), layout.vnode_count());
        let (given_up, resized, planned, gone) = (Epoch(0), Epoch(0), 0, Vec::new());
        Self { epoch, dc, vnodes, held, target, given_up, resized, planned, gone }
    }

    /// Sets a layout as the target, in the place of one that may be under way. Vnodes that have
    /// moved there move on, or back; those that have not are held by whom they were held. The layout
    /// that was there before takes a change back.
    ///
    /// `gone` are nodes that never come back, by the word of an operator: nobody waits for them. One
    /// that the layout names is not gone.
    ///
    /// # Errors
    /// The layout is of another ring, has no nodes or more than one replica more or less, or its epoch
    /// is not the next one.
    pub fn aim(&self, layout: &Layout, gone: &[NodeId]) -> Result<Self, TransitionError> {
        let (dc, vnodes) = (layout.dc(), layout.vnode_count());
        if (dc, vnodes) != (self.dc, self.vnodes) {
            return Err(TransitionError::OtherRing { dc, vnodes });
        }
        if layout.width() == 0 {
            return Err(TransitionError::NoNodes);
        }
        let epoch = self.next(layout.epoch())?;
        let (mut given_up, resized) = (self.given_up, self.resized);
        let mut held = Vec::with_capacity(self.held.len());
        let mut target = Vec::with_capacity(self.held.len());
        for (vnode, wanted) in layout.lists() {
            let Ownership { held: holds, target: before, .. } = self.ownership(vnode);
            if same_nodes(wanted, holds.nodes) {
                // Another order of preference moves nothing.
                held.push((wanted, holds.since));
                target.push((&[][..], Epoch(0)));
                given_up = before.map_or(given_up, |_| epoch);
                continue;
            }
            if wanted.len().abs_diff(holds.nodes.len()) > 1 {
                let (held, wanted) = (holds.nodes.len(), wanted.len());
                return Err(TransitionError::Replicas { vnode, held, wanted });
            }
            held.push((holds.nodes, holds.since));
            let same = before.filter(|before| same_nodes(wanted, before.nodes));
            target.push((wanted, same.map_or(epoch, |before| before.since)));
        }
        let planned = target.iter().filter(|(nodes, _)| !nodes.is_empty()).count();
        let (held, target) = (Lists::collect(held), Lists::collect(target));
        let mut gone = [&self.gone, gone].concat();
        gone.sort_unstable();
        gone.dedup();
        gone.retain(|node| held.nodes.contains(node) && !layout.nodes().contains(node));
        let planned = u32::try_from(planned).unwrap_or(u32::MAX);
        Ok(Self { epoch, dc, vnodes, held, target, given_up, resized, planned, gone })
    }

    /// Hands vnodes over to their targets, which have what was acknowledged. Each is named with the
    /// [`Owners::since`] of that target; what was aimed elsewhere since stays.
    ///
    /// # Errors
    /// The epoch is not the next one.
    pub fn moved(
        &self,
        epoch: Epoch,
        arrived: impl Fn(VnodeId, Owners<'_>) -> bool,
    ) -> Result<Self, TransitionError> {
        let epoch = self.next(epoch)?;
        let mut resized = self.resized;
        let after = self.vnodes.vnodes().map(|vnode| {
            let ownership = self.ownership(vnode);
            match ownership.target {
                Some(target) if arrived(vnode, target) => {
                    resized = if ownership.is_resized() { epoch } else { resized };
                    (target, None)
                }
                target => (ownership.held, target),
            }
        });
        let after: Vec<_> = after.collect();
        let held = Lists::collect(after.iter().map(|(held, _)| (held.nodes, held.since)));
        let target = Lists::collect(after.iter().map(|(_, target)| match target {
            Some(target) => (target.nodes, target.since),
            None => (&[][..], Epoch(0)),
        }));
        let mut gone = self.gone.clone();
        gone.retain(|node| held.nodes.contains(node));
        Ok(Self { epoch, held, target, resized, gone, ..*self })
    }

    /// Gives up the last replica of each vnode: the keyspace leaves the datacenter. Other datacenters hold it,
    /// and there nobody needs what is acknowledged here alone from now on.
    ///
    /// # Errors
    /// A vnode moves or has more than one replica, or the epoch is not the next one.
    pub fn left(&self, epoch: Epoch) -> Result<Self, TransitionError> {
        let epoch = self.next(epoch)?;
        for vnode in self.vnodes.vnodes() {
            let Ownership { held, target, .. } = self.ownership(vnode);
            if held.nodes.len() > 1 || target.is_some() {
                let (held, wanted) = (held.nodes.len(), 0);
                return Err(TransitionError::Replicas { vnode, held, wanted });
            }
        }
        let nobody = Lists::collect(self.vnodes.vnodes().map(|_| (&[][..], Epoch(0))));
        let (held, target, gone) = (nobody.clone(), nobody, Vec::new());
        Ok(Self { epoch, held, target, resized: epoch, planned: 0, gone, ..*self })
    }

    /// Gives up whatever is on its way: vnodes that have moved stay where they are, all others are held
    /// by whom they were held. No data move by it.
    ///
    /// # Errors
    /// The epoch is not the next one.
    pub fn stop(&self, epoch: Epoch) -> Result<Self, TransitionError> {
        let target = Lists::collect(self.vnodes.vnodes().map(|_| (&[][..], Epoch(0))));
        let (held, gone) = (self.held.clone(), self.gone.clone());
        Ok(Self {
            epoch: self.next(epoch)?,
            held,
            target,
            given_up: epoch,
            planned: 0,
            gone,
            ..*self
        })
    }

    /// The same epoch on a finer ring: each vnode has the owners and the target of its parent.
    pub(crate) fn split_to(&self, vnodes: VnodeCount) -> Self {
        let split = |lists: &Lists| {
            let owners = self.vnodes.parents(vnodes).map(|parent| lists.get(parent));
            Lists::collect(owners.map(|owners| (owners.nodes, owners.since)))
        };
        let (held, target, gone) = (split(&self.held), split(&self.target), self.gone.clone());
        let planned = self.planned.saturating_mul(vnodes.get() / self.vnodes.get());
        Self { vnodes, held, target, planned, gone, ..*self }
    }

    /// The epoch.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The datacenter.
    #[must_use]
    pub fn dc(&self) -> DcId {
        self.dc
    }

    /// How many vnodes there are.
    #[must_use]
    pub fn vnode_count(&self) -> VnodeCount {
        self.vnodes
    }

    /// Who owns a vnode; nobody one that is not there.
    #[must_use]
    pub fn ownership(&self, vnode: VnodeId) -> Ownership<'_> {
        let target = Some(self.target.get(vnode)).filter(|target| !target.nodes.is_empty());
        let held = self.held.get(vnode);
        let alone = if target.is_none() { held.since.max(self.given_up) } else { held.since };
        Ownership { held, target, alone }
    }

    /// The vnodes that move, in their order.
    pub fn moving(&self) -> impl Iterator<Item = (VnodeId, Owners<'_>, Owners<'_>)> {
        self.vnodes.vnodes().filter_map(|vnode| {
            let Ownership { held, target, .. } = self.ownership(vnode);
            target.map(|target| (vnode, held, target))
        })
    }

    /// The layout that it ends with; `None` if vnodes have different numbers of replicas then.
    #[must_use]
    pub fn aimed(&self) -> Option<Layout> {
        let list = |vnode| {
            let Ownership { held, target, .. } = self.ownership(vnode);
            target.unwrap_or(held).nodes
        };
        Layout::of_lists(self.epoch, self.dc, self.vnodes, self.vnodes.vnodes().map(list))
    }

    /// How many replicas each vnode has; `None` while some have another number than others, or are to have
    /// another.
    #[must_use]
    pub fn replicas(&self) -> Option<u8> {
        let wanted = |vnode| {
            let ownership = self.ownership(vnode);
            (!ownership.is_resized()).then_some(ownership.held.nodes.len())
        };
        let first = wanted(VnodeId(0))?;
        let is_even = self.vnodes.vnodes().all(|vnode| wanted(vnode) == Some(first));
        u8::try_from(first).ok().filter(|_| is_even)
    }

    /// Whether nothing moves.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.target.nodes.is_empty()
    }

    /// Whether a node holds a vnode or is in a target.
    #[must_use]
    pub fn names(&self, node: NodeId) -> bool {
        self.held.nodes.contains(&node) || self.target.nodes.contains(&node)
    }

    /// All nodes that it speaks of, in their order.
    #[must_use]
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        // One by one: few nodes stand in thousands of lists, and whoever collects a set sorts them all.
        let mut nodes = BTreeSet::new();
        nodes.extend([&self.held.nodes, &self.target.nodes, &self.gone].into_iter().flatten());
        nodes
    }

    /// Whether nobody holds anything, or is to.
    #[must_use]
    pub fn is_nowhere(&self) -> bool {
        self.held.nodes.is_empty() && self.target.nodes.is_empty()
    }

    /// How many vnodes were to move when the target was set.
    #[must_use]
    pub fn planned(&self) -> usize {
        self.planned as usize
    }

    /// When a vnode got another number of replicas last. In a keyspace of several datacenters a target with
    /// yet another number must not follow before every node that may coordinate knows this epoch, and the
    /// replicas have compared what they have since: majorities two such steps apart may miss each other.
    #[must_use]
    pub fn resized(&self) -> Epoch {
        self.resized
    }

    /// Nodes that hold vnodes and never come back: nobody waits for them.
    #[must_use]
    pub fn gone(&self) -> &[NodeId] {
        &self.gone
    }

    fn next(&self, asked: Epoch) -> Result<Epoch, TransitionError> {
        let is_next = asked.0.checked_sub(self.epoch.0) == Some(1);
        is_next.then_some(asked).ok_or(TransitionError::Epoch { asked, current: self.epoch })
    }
}

fn same_nodes(one: &[NodeId], other: &[NodeId]) -> bool {
    one.len() == other.len() && one.iter().all(|node| other.contains(node))
}

/// A list for each vnode. They may differ in length while the number of replicas changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Lists {
    /// Where each list ends, and since when it is so.
    rows: Vec<(u32, Epoch)>,
    nodes: Vec<NodeId>,
}

impl Lists {
    fn collect<'a>(lists: impl IntoIterator<Item = (&'a [NodeId], Epoch)>) -> Self {
        let mut all = Self::default();
        for (list, since) in lists {
            all.nodes.extend_from_slice(list);
            // Nobody has nothing since a time.
            let since = if list.is_empty() { Epoch(0) } else { since };
            // `VnodeCount::MAX` lists of `KeyspaceMap::MAX_REPLICAS` nodes are 2^24.
            all.rows.push((u32::try_from(all.nodes.len()).unwrap_or(u32::MAX), since));
        }
        all
    }

    fn len(&self) -> usize {
        self.rows.len()
    }

    fn get(&self, vnode: VnodeId) -> Owners<'_> {
        let at = vnode.0 as usize;
        let Some(&(end, since)) = self.rows.get(at) else {
            return Owners { nodes: &[], since: Epoch(0) };
        };
        let start = at.checked_sub(1).and_then(|before| self.rows.get(before));
        let start = start.map_or(0, |&(end, _)| end);
        Owners { nodes: self.nodes.get(start as usize..end as usize).unwrap_or(&[]), since }
    }
}

#[cfg(test)]
mod tests;
