//! Measures how long replicas take to answer a coordinator.

use std::time::Duration;

use meridian_types::NodeId;
use smallvec::SmallVec;

use super::Rpc;

/// The replicas that owe a request a reply, and when each was asked, in nanoseconds.
#[derive(Default)]
pub(crate) struct Awaited(SmallVec<(NodeId, u64), 2>);

impl Awaited {
    /// Starts to measure a message to `node`.
    pub(crate) fn asked(&mut self, rpc: &Rpc, node: NodeId) {
        self.forget(node);
        self.0.push((node, rpc.env.nanos()));
    }

    /// Stops measuring `node`, and returns when it was asked.
    pub(crate) fn forget(&mut self, node: NodeId) -> Option<u64> {
        let at = self.0.iter().position(|(asked, _)| *asked == node)?;
        Some(self.0.swap_remove(at).1)
    }

    /// Records the latency of a reply.
    pub(crate) fn replied(&mut self, rpc: &Rpc, from: NodeId) {
        if let Some(asked) = self.forget(from)
            && let Some(peer) = rpc.cluster.peers().get(from)
        {
            let nanos = rpc.env.nanos().saturating_sub(asked);
            peer.metrics.duration.observe(Duration::from_nanos(nanos));
        }
    }

    /// Counts a timeout for each replica that has not replied.
    pub(super) fn timed_out(&mut self, rpc: &Rpc) {
        for (node, _) in self.0.drain(..) {
            if let Some(peer) = rpc.cluster.peers().get(node) {
                peer.metrics.silences.inc();
            }
        }
    }
}
