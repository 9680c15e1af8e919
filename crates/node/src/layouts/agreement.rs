//! The two conditions for the next step of a replication factor change, in this order:
//!
//! 1. Every node of the cluster knows the keyspace's current layouts and has no request in flight
//!    under older ones. No coordinator then counts the quorums of two steps ago.
//! 2. Every replica has synced with the others since then. A write that an earlier quorum
//!    acknowledged is then on all replicas.
//!
//! An unreachable node may hold older layouts. Unless [`Agreement::is_needed`] says that those are
//! harmless, all other nodes fence it before they sync. It then reaches no quorum, and a write that
//! only it lacks is still in every majority after the step.

use meridian_topology::{Placement, Transition};
use meridian_types::{DcId, Epoch, KeyspaceId, NodeId};

use super::message::MovesRequest;

/// Collects the confirmations of both conditions for one step.
#[derive(Clone, Debug)]
pub struct Agreement {
    keyspace: KeyspaceId,
    request: MovesRequest,
    nodes: Vec<NodeId>,
    pending: Vec<NodeId>,
    /// The nodes that did not confirm the first condition, and how many of their fences have begun.
    absent: Vec<NodeId>,
    fences: usize,
}

impl Agreement {
    /// Starts with the first condition, which all `nodes` of the cluster must confirm.
    #[must_use]
    pub fn new(keyspace: KeyspaceId, layouts: Vec<(DcId, Epoch)>, nodes: Vec<NodeId>) -> Self {
        let request = MovesRequest::Knows { keyspace, layouts };
        Self { keyspace, request, pending: nodes.clone(), nodes, absent: Vec::new(), fences: 0 }
    }

    /// Whether a step of `own` could leave two majorities that do not meet. Seals order the steps
    /// within a datacenter, and majorities across datacenters meet if they are one step apart.
    #[must_use]
    pub fn is_needed<'a>(
        own: &Transition,
        mut others: impl Iterator<Item = &'a Transition>,
    ) -> bool {
        let has_stepped = |layout: &Transition| layout.resized() > Epoch(0);
        others.any(|other| has_stepped(other) || has_stepped(own) && other.replicas() != Some(0))
    }

    /// The request to send to the pending nodes.
    #[must_use]
    pub fn request(&self) -> &MovesRequest {
        &self.request
    }

    /// The nodes that have not confirmed the current condition.
    #[must_use]
    pub fn pending(&self) -> &[NodeId] {
        &self.pending
    }

    /// Records that a node answered `request` with yes.
    pub fn confirm(&mut self, node: NodeId, request: &MovesRequest) {
        if *request == self.request {
            self.pending.retain(|pending| *pending != node);
        }
    }

    /// Asks the others to fence the next node that has not confirmed the first condition, and returns
    /// whether it did. Those nodes must hold fewer than half of each vnode's replicas.
    pub fn begin_fence(&mut self) -> bool {
        if matches!(self.request, MovesRequest::Knows { .. }) {
            self.absent = std::mem::take(&mut self.pending);
        }
        let Some(&node) = self.absent.get(self.fences).filter(|_| self.pending.is_empty()) else {
            return false;
        };
        self.fences += 1;
        self.request = MovesRequest::Fence { keyspace: self.keyspace, node };
        self.pending = self.nodes.iter().copied().filter(|it| !self.absent.contains(it)).collect();
        true
    }

    /// Moves on to the second condition if the first holds, and returns whether it did. The caller
    /// must read `replicas` after the first condition holds, when its own layouts are current.
    pub fn begin_sync(&mut self, replicas: Vec<NodeId>) -> bool {
        let begins =
            self.pending.is_empty() && self.fences == self.absent.len() && !self.is_syncing();
        if begins {
            let without = self.absent.clone();
            self.request = MovesRequest::Compare { keyspace: self.keyspace, without };
            self.pending =
                replicas.into_iter().filter(|node| !self.absent.contains(node)).collect();
        }
        begins
    }

    /// Whether both conditions hold, so that the replication factor may change by one.
    #[must_use]
    pub fn is_reached(&self) -> bool {
        self.is_syncing() && self.pending.is_empty()
    }

    fn is_syncing(&self) -> bool {
        matches!(self.request, MovesRequest::Compare { .. })
    }
}

/// What a node knows about a keyspace when it answers [`MovesRequest::Knows`].
#[derive(Clone, Debug)]
pub struct LayoutKnowledge {
    /// Whether the node's catalog announces the change. Only then do its requests retry when they
    /// meet other owners.
    pub expects_change: bool,
    /// Whether a request may still be running under an older placement.
    pub has_older_requests: bool,
    /// The epochs of the decided layouts. Any other datacenter has its initial layout.
    pub epochs: Vec<(DcId, Epoch)>,
}

impl LayoutKnowledge {
    /// Whether the node meets the first condition for these layouts.
    #[must_use]
    pub fn covers(&self, layouts: &[(DcId, Epoch)]) -> bool {
        let epoch = |dc: DcId| {
            let decided = self.epochs.iter().find(|(known, _)| *known == dc);
            decided.map_or(Placement::INITIAL_EPOCH, |(_, epoch)| *epoch)
        };
        self.expects_change
            && !self.has_older_requests
            && layouts.iter().all(|(dc, wanted)| epoch(*dc) >= *wanted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYSPACE: KeyspaceId = KeyspaceId(1);
    const NODES: [NodeId; 3] = [NodeId(0), NodeId(1), NodeId(2)];

    /// Tries every sequence of `depth` events. `known` and `synced` are bit sets of the nodes that
    /// confirmed; a sync counts only if it was requested after all nodes knew the layouts. Returns
    /// how many sequences reach agreement.
    fn explore(agreement: &Agreement, known: u8, synced: Option<u8>, depth: u8) -> usize {
        assert_eq!(agreement.is_reached(), synced.is_some_and(|nodes| nodes & 0b011 == 0b011));
        let Some(depth) = depth.checked_sub(1) else { return agreement.is_reached().into() };
        let knows = MovesRequest::Knows { keyspace: KEYSPACE, layouts: Vec::new() };
        let compare = MovesRequest::Compare { keyspace: KEYSPACE, without: Vec::new() };
        assert_eq!(agreement.request(), if synced.is_some() { &compare } else { &knows });

        let mut next = agreement.clone();
        let begins = known == 0b111 && synced.is_none();
        assert_eq!(next.begin_sync(NODES[..2].to_vec()), begins);
        let mut reached = explore(&next, known, if begins { Some(0) } else { synced }, depth);
        for node in NODES {
            let (mut next, bit) = (agreement.clone(), 1 << node.0);
            next.confirm(node, &knows);
            reached += explore(&next, known | bit, synced, depth);
            let mut next = agreement.clone();
            next.confirm(node, &compare);
            reached += explore(&next, known, synced.map(|nodes| nodes | bit), depth);
        }
        reached
    }

    #[test]
    fn all_nodes_know_the_layouts_before_all_replicas_sync() {
        let agreement = Agreement::new(KEYSPACE, Vec::new(), NODES.to_vec());
        // Three nodes confirm in any order, the sync begins, and two replicas confirm in any order.
        assert_eq!(explore(&agreement, 0, None, 6), 6 * 2);
    }

    #[test]
    fn a_node_confirms_only_layouts_that_all_its_requests_use() {
        // The epochs of two datacenters. 0 means no entry, which equals the initial epoch, 1.
        let cases = || (0..16).map(|case: u64| [case / 4, case % 4]);
        let listed = |epochs: [u64; 2]| -> Vec<_> {
            let all = [DcId(0), DcId(1)].into_iter().zip(epochs.map(Epoch));
            all.filter(|(_, epoch)| epoch.0 > 0).collect()
        };
        for (known, wanted) in cases().flat_map(|known| cases().map(move |wanted| (known, wanted)))
        {
            let is_current = known[0].max(1) >= wanted[0] && known[1].max(1) >= wanted[1];
            for flags in [(false, false), (false, true), (true, false), (true, true)] {
                let (expects_change, has_older_requests) = flags;
                let node =
                    LayoutKnowledge { expects_change, has_older_requests, epochs: listed(known) };
                let expected = is_current && flags == (true, false);
                assert_eq!(node.covers(&listed(wanted)), expected, "{node:?} for {wanted:?}");
            }
        }
    }
}
