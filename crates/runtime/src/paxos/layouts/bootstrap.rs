//! Bootstraps a datacenter's layout chain, once.
//!
//! The first decree names the acceptors of the second with the incarnations of their Paxos state,
//! so they must be running. The bootstrapping node:
//!
//! 1. asks every node whether it knows a decree of the chain. All nodes of the datacenter must
//!    answer. If one knows a decree, the node learns it instead;
//! 2. has all *founders* agree on their incarnations, each once per incarnation (`Founder`). The
//!    founders follow from the topology file, so every node picks the same;
//! 3. builds the first decree from that agreement alone, so every node that gets this far builds
//!    the same.
//!
//! INVARIANT: a chain is never bootstrapped twice while any node remembers it. Concurrent attempts
//! meet at the founders, which agree to one. A later attempt needs all founders to agree again, so
//! each must have lost its disk. They would still learn the chain in step 1 or within seconds,
//! because every node stores the latest decree, and a node that knows one agrees to nothing. A
//! datacenter that has lost all its disks cannot tell that from being new, so without an operator it
//! also waits for an answer from another datacenter. If an operator changes its layout before then,
//! the remote nodes that remember refuse the new chain and log it.
//!
//! The cost is that all nodes of the datacenter must answer once. The first founder therefore
//! bootstraps as soon as it may (`upkeep`), and not at the first change, when one may be dead.
//! If a founder loses its disk in the milliseconds between its agreement and the last one, the
//! chain cannot be bootstrapped.

use std::sync::Arc;

use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use meridian_register::{
    ChainReply, ChainRequest, Decree, FoundingError, FoundingRequest, GroupError, RegisterReply,
    RegisterRequest,
};
use meridian_topology::Topology;
use meridian_types::{DcId, Epoch, Incarnation, Millis, NodeId};

use super::LayoutChain;
use super::acceptors::{Candidate, Presence, choose};
use crate::cluster::chain_of;
use crate::paxos::founding::found;
use crate::paxos::learner::LearnError;

/// How long a node may take to answer: a few round trips between datacenters.
const LOOK_MS: u64 = 2_000;

/// Why a layout chain was not bootstrapped. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum BeginError {
    /// A node of the datacenter does not answer. Try again when all do.
    #[error(
        "the first layout change in a datacenter needs all its nodes, but node id {0} is not \
         responding"
    )]
    Silent(NodeId),
    /// The founders did not agree.
    #[error(transparent)]
    Founding(#[from] FoundingError),
    /// A received decree could not be learned.
    #[error(transparent)]
    Learn(#[from] LearnError),
}

/// The nodes that must confirm that they know no chain, before one is bootstrapped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Confirmation {
    /// Every node of this datacenter.
    Local,
    /// Those, and one node of another datacenter if there is any.
    Remote,
}

/// The nodes that decide a datacenter's second version.
pub(super) fn founders(topology: &Topology, dc: DcId) -> Vec<NodeId> {
    let candidates = topology.nodes_in(dc).map(|node| Candidate {
        node: node.id,
        life: Incarnation(0),
        rack: node.rack.clone(),
        presence: Presence::Answered,
        stays: false,
    });
    choose(candidates.collect()).into_iter().map(|chosen| chosen.node).collect()
}

impl LayoutChain {
    /// Bootstraps this datacenter's chain, and returns its first decree or a later one.
    pub(super) async fn begin_layouts(
        self: &Arc<Self>,
        confirmation: Confirmation,
        deadline: Millis,
    ) -> Result<Decree, BeginError> {
        let decree = match self.look_for_decree(confirmation).await? {
            Some(known) => known,
            None => self.found_chain(deadline).await?,
        };
        self.learner.learn_off_thread(self.env.dc(), decree.clone()).await?;
        Ok(decree)
    }

    /// Asks all nodes for a decree of this datacenter, and returns the first one received.
    async fn look_for_decree(
        self: &Arc<Self>,
        confirmation: Confirmation,
    ) -> Result<Option<Decree>, BeginError> {
        let deadline = self.env.now().plus(LOOK_MS);
        let ask = |node: NodeId| {
            let (chain, request) = (chain_of(self.env.dc()), ChainRequest::Tell { above: 0 });
            self.acceptor.ask_acceptor(
                None,
                node,
                RegisterRequest::Chain { chain, request },
                deadline,
            )
        };
        let everybody = self.cluster.initial_topology().nodes().iter().map(|node| node.id);
        let mut asked: FuturesUnordered<_> = everybody.map(ask).collect();
        let (mut silent, mut silent_remote) = (None, None);
        let mut is_confirmed = confirmation == Confirmation::Local;
        while let Some((node, answer)) = asked.next().await {
            match answer {
                Some(RegisterReply::Chain(ChainReply::Superseded(decree))) => {
                    return Ok(Some(decree));
                }
                Some(RegisterReply::Chain(ChainReply::Knows { .. })) => {
                    is_confirmed |= !self.cluster.is_near(node);
                }
                _ if self.cluster.is_near(node) => silent = silent.or(Some(node)),
                // A removed datacenter will never answer.
                _ if self.cluster.topology().node(node).is_none() => {}
                _ => silent_remote = Some(node),
            }
        }
        let silent = silent.or(silent_remote.filter(|_| !is_confirmed));
        silent.map_or(Ok(None), |node| Err(BeginError::Silent(node)))
    }

    async fn found_chain(self: &Arc<Self>, deadline: Millis) -> Result<Decree, BeginError> {
        let nobody = FoundingError::Group(GroupError::Empty);
        let founders = founders(self.cluster.initial_topology(), self.env.dc());
        if founders.is_empty() {
            // A datacenter that the cluster does not know yet.
            return Err(nobody.into());
        }
        let ask = |to, request| {
            let request = RegisterRequest::Beginning { chain: chain_of(self.env.dc()), request };
            self.acceptor.ask_acceptor(None, to, request, deadline)
        };
        let founding = found((Epoch(1), founders), ask).await?.ok_or(nobody)?;
        // The other nodes wait for this too, before they start their initial keyspaces empty.
        let nodes = self.cluster.initial_topology().nodes_in(self.env.dc()).map(|node| node.id);
        let others = nodes.filter(|node| !founding.acceptors.contains(*node));
        join_all(others.map(|to| ask(to, FoundingRequest::Begin(founding.clone())))).await;
        Ok(Decree::founded(&founding))
    }
}
