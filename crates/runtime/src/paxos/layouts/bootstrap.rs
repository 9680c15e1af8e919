//! How a datacenter's chain begins, once.
//!
//! Its first decree names the nodes that decide the second, with the lives of their memories, so they
//! must be asked once while they run. Whoever begins a chain
//!
//! 1. asks every node whether it knows a decree of it. All of the datacenter must answer; if one knows any,
//!    the chain has begun, and that is learned instead;
//! 2. has the *founders* agree on their lives, all of them, each once in its life (`Founder`). They
//!    follow from the cluster's shape, so everybody takes the same;
//! 3. makes the first decree of what they agreed to: nothing else is in it, so whoever comes this far
//!    makes the same.
//!
//! INVARIANT: no chain begins twice while anybody remembers it. Two beginnings at a time meet in the
//! founders, who agree to one. Later, all founders would have to agree again, so each must have lost its
//! disk; and they would still learn from step 1, or be told within seconds, since every node keeps the
//! latest decree, and who knows one agrees to nothing. So all nodes of the datacenter must have lost what
//! they knew, and no other may be in reach. If that happens, nodes elsewhere that remember refuse the new
//! chain, and say so.
//!
//! The price: all nodes of the datacenter must answer once. So a chain does not wait for its first change,
//! when one of them may be dead: the first founder begins it as soon as all are there (`upkeep`).
//! If a founder loses its disk between its agreement and that of the last, a matter of milliseconds, the
//! chain cannot begin.

use std::sync::Arc;

use futures::stream::{FuturesUnordered, StreamExt};
use meridian_register::{
    ChainReply, ChainRequest, Decree, Founder, FoundingAction, FoundingError, GroupError,
    RegisterReply, RegisterRequest,
};
use meridian_topology::Topology;
use meridian_types::{DcId, Epoch, Incarnation, Millis, NodeId};

use super::LayoutChain;
use super::acceptors::{Candidate, Presence, choose};
use crate::cluster::chain_of;
use crate::paxos::learner::LearnError;

/// How long a node may take to say what it knows: some round trips between datacenters.
const LOOK_MS: u64 = 2_000;

/// Why a chain has not begun. Nothing was changed.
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
    /// What was heard could not be learned.
    #[error(transparent)]
    Learn(#[from] LearnError),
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
    /// The decree that this node's datacenter began with, or a later one.
    pub(super) async fn begin_layouts(
        self: &Arc<Self>,
        deadline: Millis,
    ) -> Result<Decree, BeginError> {
        let decree = match self.look_for_decree().await? {
            Some(known) => known,
            None => self.found_chain(deadline).await?,
        };
        self.learner.learn_off_thread(self.env.dc(), decree.clone()).await?;
        Ok(decree)
    }

    /// Asks everybody for a decree of this datacenter. The first that is heard will do.
    async fn look_for_decree(self: &Arc<Self>) -> Result<Option<Decree>, BeginError> {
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
        let mut silent = None;
        while let Some((node, answer)) = asked.next().await {
            match answer {
                Some(RegisterReply::Chain(ChainReply::Superseded(decree))) => {
                    return Ok(Some(decree));
                }
                Some(RegisterReply::Chain(ChainReply::Knows { .. })) => {}
                _ if self.cluster.is_near(node) => silent = silent.or(Some(node)),
                _ => {}
            }
        }
        silent.map_or(Ok(None), |node| Err(BeginError::Silent(node)))
    }

    async fn found_chain(self: &Arc<Self>, deadline: Millis) -> Result<Decree, BeginError> {
        let nobody = FoundingError::Group(GroupError::Empty);
        let founders = founders(self.cluster.initial_topology(), self.env.dc());
        if founders.is_empty() {
            // A datacenter that the cluster does not know yet.
            return Err(nobody.into());
        }
        let (mut out, mut asked) = (Vec::new(), FuturesUnordered::new());
        let mut founder = Founder::start(Epoch(1), founders, &mut out);
        loop {
            for action in out.drain(..) {
                match action {
                    FoundingAction::Ask { to, request } => {
                        let request =
                            RegisterRequest::Beginning { chain: chain_of(self.env.dc()), request };
                        asked.push(self.acceptor.ask_acceptor(None, to, request, deadline));
                    }
                    FoundingAction::Finish(result) => {
                        result?;
                        return Ok(Decree::founded(founder.begun().ok_or(nobody)?));
                    }
                }
            }
            let (from, reply) = asked.next().await.ok_or(nobody)?;
            let reply = match reply {
                Some(RegisterReply::Founding(reply)) => Some(reply),
                _ => None,
            };
            founder.step(from, reply, &mut out);
        }
    }
}
