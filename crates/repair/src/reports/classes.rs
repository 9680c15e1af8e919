//! Groups the local vnodes whose coverage is the same unless one of them lacks a write. A survey
//! then looks at one vnode of each class, and at those with gaps.

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::{NodeId, VnodeId};

/// All that a vnode's coverage depends on, besides its gaps and the times of the last reports.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Traits {
    pub(super) quorum: u8,
    /// In ascending order, each with the size of the quorum that it has reported.
    pub(super) sources: Vec<(NodeId, Option<u8>)>,
}

/// The members of each class.
#[derive(Debug)]
pub(super) struct Classes(Vec<Vec<VnodeId>>);

impl Classes {
    pub(super) fn of(vnodes: impl Iterator<Item = (VnodeId, Traits)>) -> Self {
        let mut classes = BTreeMap::<Traits, Vec<VnodeId>>::new();
        vnodes.for_each(|(vnode, traits)| classes.entry(traits).or_default().push(vnode));
        Self(classes.into_values().collect())
    }

    /// For each class one member without gaps, and all such members.
    pub(super) fn without<'a>(
        &'a self,
        gaps: &'a BTreeSet<VnodeId>,
    ) -> impl Iterator<Item = (VnodeId, impl Iterator<Item = VnodeId>)> {
        self.0.iter().filter_map(move |class| {
            let members = class.iter().copied().filter(move |vnode| !gaps.contains(vnode));
            Some((members.clone().next()?, members))
        })
    }
}
