//! Replaces a datacenter's layout acceptors after a majority of them is lost.
//!
//! [`Recovery`] makes the decisions and documents the protocol; this module performs its actions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use meridian_register::chain::recovery::{
    self, Incarnations, Recovery, RecoveryAction, RecoveryEvent,
};
use meridian_register::{ChainRequest, Decree, Group, GroupError, RegisterRequest};
use meridian_types::{Incarnation, NodeId, WriteId};

use super::LayoutChain;
use super::acceptors::{Candidate, Presence, choose};
use super::spread::AskError;
use crate::cluster::chain_of;
use crate::paxos::learner::LearnError;

/// The timeout for an acceptor's reply: a few round trips within a datacenter, and a disk sync.
const ANSWER_MS: u64 = 1_000;

/// Why the acceptors were not replaced. The layouts are unchanged.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecoveryError {
    /// A node that is not declared dead did not respond.
    #[error(
        "a majority of the layout acceptors is lost, and `{0}` is not responding; recovery needs \
         a response from every node that is not listed in --dead"
    )]
    Silent(String),
    /// A node that is declared dead is reachable, so it could still vote.
    #[error(
        "node `{0}` is listed in --dead but is still reachable; stop it or remove it from --dead"
    )]
    NotGone(String),
    /// Another node must run the recovery, or the chain changed during it.
    #[error("a majority of the layout acceptors was lost and is being replaced; retry shortly")]
    Busy,
    /// No node is left to become an acceptor.
    #[error(transparent)]
    Nobody(#[from] GroupError),
    /// This node could not store a decree.
    #[error(transparent)]
    Learn(#[from] LearnError),
}

impl LayoutChain {
    /// Whether a quorum of this datacenter's acceptors responds with its votes intact, not counting
    /// the `dead` nodes. Also true before the chain has started.
    pub(crate) async fn can_decide_without(self: &Arc<Self>, dead: &BTreeSet<NodeId>) -> bool {
        let Some(acceptors) = self.acceptors() else { return true };
        let reported = self.incarnations(acceptors.nodes().collect(), dead).await;
        Recovery::quorum_survives(&acceptors, &reported)
    }

    /// Refuses to treat a node as dead if it answers. The failure detector cannot decide this,
    /// because it still lists a node that has just died.
    pub(crate) async fn check_dead(
        self: &Arc<Self>,
        dead: &BTreeSet<NodeId>,
    ) -> Result<(), RecoveryError> {
        let answers = self.incarnations(dead.iter().copied().collect(), &BTreeSet::new()).await;
        match answers.into_iter().find(|(_, incarnation)| incarnation.is_some()) {
            Some((node, _)) => Err(RecoveryError::NotGone(self.cluster.name_of(node).to_owned())),
            None => Ok(()),
        }
    }

    /// The only node of this datacenter that may replace the acceptors.
    pub(crate) fn who_recovers(&self, dead: &BTreeSet<NodeId>) -> Option<NodeId> {
        Recovery::leader(self.local_nodes(), dead)
    }

    /// Replaces this datacenter's acceptors if no quorum of them survives without the `dead` nodes.
    pub(crate) async fn recover_layouts(
        self: &Arc<Self>,
        dead: &BTreeSet<NodeId>,
    ) -> Result<(), RecoveryError> {
        let _one_at_a_time = self.recovering.lock().await;
        if let Some(node) = dead.iter().find(|node| self.cluster.is_alive(**node)) {
            return Err(RecoveryError::NotGone(self.cluster.name_of(*node).to_owned()));
        }
        let attempt = self.proposer.new_attempt(ANSWER_MS, self.env.now().plus(ANSWER_MS));
        let (mut recovery, mut action) = Recovery::start(attempt, dead.clone());
        loop {
            let event = match action {
                RecoveryAction::Gather => self.gather(dead).await?,
                RecoveryAction::Survey(base) => {
                    let nodes = self.known_by(&base)?.layouts.nodes().keys().copied().collect();
                    RecoveryEvent::Surveyed(self.incarnations(nodes, dead).await)
                }
                RecoveryAction::Fence { survivors, request } => {
                    self.fence(survivors, request).await
                }
                RecoveryAction::Nominate { base, candidates } => {
                    self.nominate(&base, &candidates)?
                }
                RecoveryAction::Force(decree) => self.force(decree).await?,
                RecoveryAction::Done => return Ok(()),
            };
            action = recovery.step(event).map_err(|error| match error {
                recovery::RecoveryError::Silent(node) => {
                    RecoveryError::Silent(self.cluster.name_of(node).to_owned())
                }
                recovery::RecoveryError::Busy => RecoveryError::Busy,
            })?;
        }
    }

    fn local_nodes(&self) -> Vec<NodeId> {
        self.cluster.topology().nodes_in(self.env.dc()).map(|node| node.id).collect()
    }

    async fn gather(
        self: &Arc<Self>,
        dead: &BTreeSet<NodeId>,
    ) -> Result<RecoveryEvent, LearnError> {
        let others = self.cluster.topology().nodes().iter().map(|node| node.id);
        let others = others.filter(|node| *node != self.env.id() && !dead.contains(node));
        let asked = others
            .map(|node| async move { (node, self.learn_layouts_from(node, self.env.dc()).await) });
        let mut silent = Vec::new();
        for (node, result) in join_all(asked).await {
            match result {
                Ok(_) => {}
                Err(AskError::Silent) => silent.push(node),
                Err(AskError::Learn(error)) => return Err(error),
            }
        }
        let latest = self.learner.latest_decree(self.env.dc()).await?;
        Ok(RecoveryEvent::Gathered { silent, latest, datacenter: self.local_nodes() })
    }

    async fn incarnations(
        self: &Arc<Self>,
        nodes: Vec<NodeId>,
        dead: &BTreeSet<NodeId>,
    ) -> Incarnations {
        let deadline = self.env.now().plus(ANSWER_MS);
        let live = nodes.into_iter().filter(|node| !dead.contains(node));
        let asked =
            live.map(|node| async move { (node, self.acceptor.life_of(node, deadline).await) });
        join_all(asked).await.into_iter().collect()
    }

    async fn fence(&self, survivors: Vec<NodeId>, request: ChainRequest) -> RecoveryEvent {
        let deadline = self.env.now().plus(ANSWER_MS);
        let request = RegisterRequest::Chain { chain: chain_of(self.env.dc()), request };
        let ask = |node| self.acceptor.ask_acceptor(None, node, request.clone(), deadline);
        let replies = join_all(survivors.into_iter().map(ask)).await.into_iter();
        RecoveryEvent::Fenced(replies.filter_map(|(node, reply)| Some((node, reply?))).collect())
    }

    fn nominate(
        &self,
        base: &Decree,
        candidates: &BTreeMap<NodeId, Incarnation>,
    ) -> Result<RecoveryEvent, RecoveryError> {
        let layouts = self.known_by(base)?.layouts;
        let candidates = layouts.nodes().values().filter_map(|node| {
            let life = *candidates.get(&node.id)?;
            let (rack, stays) = (node.rack.clone(), base.acceptors.names(node.id, life));
            Some(Candidate { node: node.id, life, rack, presence: Presence::Answered, stays })
        });
        let chosen = choose(candidates.collect()).into_iter();
        let acceptors = Group::new(chosen.map(|one| (one.node, one.life)))?;
        Ok(RecoveryEvent::Nominated { id: WriteId(self.env.fresh_uuid()), acceptors })
    }

    async fn force(&self, decree: Decree) -> Result<RecoveryEvent, LearnError> {
        let (version, acceptors) = (decree.version(), decree.acceptors.clone());
        self.learner.learn_off_thread(self.env.dc(), decree).await?;
        tracing::warn!(
            version,
            ?acceptors,
            "replaced the layout acceptors after a majority of them was lost"
        );
        Ok(RecoveryEvent::Forced)
    }
}
