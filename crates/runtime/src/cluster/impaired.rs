//! The impaired nodes, as requests see them.

use std::collections::{BTreeMap, BTreeSet};

use arc_swap::ArcSwap;
use meridian_types::NodeId;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Requests name the nodes that keep them waiting, and the progress checks answer with verdicts.
#[derive(Default)]
pub(crate) struct ImpairedNodes {
    /// With whether each is still slow.
    nodes: ArcSwap<BTreeMap<NodeId, bool>>,
    changed: Notify,
    doubted: Mutex<BTreeSet<NodeId>>,
    new_doubt: Notify,
}

impl ImpairedNodes {
    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.nodes.load().contains_key(&node)
    }

    /// Whether a node is impaired and was slow in its last probe. Requests give up only on such a
    /// node, because they may need one that is on probation.
    pub(crate) fn is_slow(&self, node: NodeId) -> bool {
        self.nodes.load().get(&node) == Some(&true)
    }

    /// Publishes a verdict, and returns whether `is_impaired` has changed. Calls must not overlap.
    pub(crate) fn set(&self, node: NodeId, is_impaired: bool, is_slow: bool) -> bool {
        let (old, new) = (self.nodes.load().get(&node).copied(), is_impaired.then_some(is_slow));
        if old != new {
            let mut nodes = BTreeMap::clone(&self.nodes.load());
            nodes.remove(&node);
            nodes.extend(new.map(|it| (node, it)));
            self.nodes.store(nodes.into());
            self.changed.notify_waiters();
        }
        old.is_some() != is_impaired
    }

    /// Waits until [`Self::is_slow`].
    pub(crate) async fn until_slow(&self, node: NodeId) {
        loop {
            let changed = self.changed.notified();
            if self.is_slow(node) {
                return;
            }
            changed.await;
        }
    }

    /// Asks for a check of a node.
    pub(crate) fn doubt(&self, node: NodeId) {
        if self.doubted.lock().insert(node) {
            self.new_doubt.notify_one();
        }
    }

    /// Waits for nodes to check.
    pub(crate) async fn next_doubts(&self) -> BTreeSet<NodeId> {
        self.new_doubt.notified().await;
        std::mem::take(&mut self.doubted.lock())
    }
}
