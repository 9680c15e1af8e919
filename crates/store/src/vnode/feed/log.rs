//! The order in which vnodes last changed.

use std::collections::BTreeMap;

use meridian_types::VnodeId;

/// Lists each vnode once, so its size does not depend on how far a reader lags.
#[derive(Debug, Default)]
pub(super) struct ChangeLog {
    latest: BTreeMap<VnodeId, u64>,
    order: BTreeMap<u64, VnodeId>,
}

impl ChangeLog {
    /// `position` must be higher than all earlier ones.
    pub(super) fn note(&mut self, vnode: VnodeId, position: u64) {
        if let Some(earlier) = self.latest.insert(vnode, position) {
            self.order.remove(&earlier);
        }
        self.order.insert(position, vnode);
    }

    /// The vnodes that changed after a position, or the `only` one if it did.
    pub(super) fn since(&self, position: u64, only: Option<VnodeId>) -> Vec<VnodeId> {
        let is_newer = |vnode: &VnodeId| self.latest.get(vnode).is_some_and(|at| *at > position);
        match only {
            Some(only) => Vec::from_iter(Some(only).filter(is_newer)),
            None => self.order.range(position + 1..).map(|(_, vnode)| *vnode).collect(),
        }
    }
}
