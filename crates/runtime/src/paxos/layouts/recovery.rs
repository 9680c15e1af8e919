//! Who decides where most of those who did are lost: gone for good, or back without what they had voted.
//!
//! Nobody can decide that in the usual way, so one node names others:
//!
//! 1. Every node of the cluster that is not gone says what it knows. Whoever acted by a decree, or was told one, remembers it; of
//!    one that nobody remembers nothing has come.
//! 2. The acceptors that are left say what they voted for. That may have been decided, so it is the next decree.
//! 3. Where they voted for nothing the next decree says the same as the latest, and names nodes that are there.
//!
//! INVARIANT: nobody makes two such decrees of one version. Only the first node of the datacenter that is not gone makes them, one
//! after the other, and only with the answers of all others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use meridian_register::{
    Ballot, ChainReply, ChainRequest, Decree, Group, GroupError, Proposal, RegisterReply,
    RegisterRequest, Reply, Request, Vote,
};
use meridian_types::{Epoch, Incarnation, NodeId, WriteId};

use super::LayoutChain;
use super::acceptors::{Candidate, Presence, choose};
use super::spread::AskError;
use crate::cluster::chain_of;
use crate::paxos::learner::LearnError;

/// How long a node may take to answer as an acceptor, in milliseconds: some round trips inside a datacenter, and a sync.
const ANSWER_MS: u64 = 1_000;

/// Most decrees that one recovery makes: what was voted for may name nodes that are gone as well.
const MOST_DECREES: usize = 4;

/// Nobody else was named. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecoveryError {
    /// Every node that is not gone must answer once.
    #[error(
        "a majority of the layout acceptors is lost, and `{0}` is not responding; recovery needs \
         a response from every node that is not listed in --dead"
    )]
    Silent(String),
    /// A node that is called gone is there, and could decide.
    #[error(
        "node `{0}` is listed in --dead but is still reachable; stop it or remove it from --dead"
    )]
    NotGone(String),
    /// It is another node's to do, or somebody decides after all. Try again.
    #[error("a majority of the layout acceptors was lost and is being replaced; retry shortly")]
    Busy,
    /// Nobody is left.
    #[error(transparent)]
    Nobody(#[from] GroupError),
    /// What was heard could not be learned.
    #[error(transparent)]
    Learn(#[from] LearnError),
}

impl LayoutChain {
    /// Whether enough of those who decide on this datacenter's layouts answer and remember what they voted for, besides
    /// those that are gone. Also where nobody has begun to decide.
    pub(crate) async fn can_decide_without(self: &Arc<Self>, gone: &BTreeSet<NodeId>) -> bool {
        let Some(acceptors) = self.acceptors() else { return true };
        let deadline = self.env.now().plus(ANSWER_MS);
        let members = acceptors.members().filter(|(node, _)| !gone.contains(node));
        let remember = members
            .map(|(node, life)| async move { self.life_of(node, deadline).await == Some(life) });
        let left = join_all(remember).await.into_iter().filter(|remembers| *remembers).count();
        left >= acceptors.quorum()
    }

    /// The only node that may name others.
    pub(crate) fn who_recovers(&self, gone: &BTreeSet<NodeId>) -> Option<NodeId> {
        let nodes = self.cluster.topology().nodes_in(self.env.dc()).map(|node| node.id);
        nodes.filter(|node| !gone.contains(node)).min()
    }

    /// Names others who decide on this datacenter's layouts, if too few are left without those that are gone.
    pub(crate) async fn recover_layouts(
        self: &Arc<Self>,
        gone: &BTreeSet<NodeId>,
    ) -> Result<(), RecoveryError> {
        let _one_at_a_time = self.recovering.lock().await;
        if let Some(node) = gone.iter().find(|node| self.cluster.is_alive(**node)) {
            return Err(RecoveryError::NotGone(self.cluster.name_of(*node).to_owned()));
        }
        for _ in 0..MOST_DECREES {
            self.hear_from_all(gone).await?;
            let Some(base) = self.learner.latest_decree(self.env.dc()).await? else {
                return Ok(());
            };
            if self.who_recovers(gone) != Some(self.env.id()) {
                return Err(RecoveryError::Busy);
            }
            let Some(next) = self.next_without(&base, gone).await? else { return Ok(()) };
            let (version, acceptors) = (next.version(), next.acceptors.clone());
            self.learner.learn_off_thread(self.env.dc(), next).await?;
            tracing::warn!(
                version,
                ?acceptors,
                "replaced the layout acceptors after a majority of them was lost"
            );
        }
        Err(RecoveryError::Busy)
    }

    /// Learns the latest decree that anybody knows.
    async fn hear_from_all(self: &Arc<Self>, gone: &BTreeSet<NodeId>) -> Result<(), RecoveryError> {
        let others = self.cluster.topology().nodes().iter().map(|node| node.id);
        let others = others.filter(|node| *node != self.env.id() && !gone.contains(node));
        let asked = others
            .map(|node| async move { (node, self.learn_layouts_from(node, self.env.dc()).await) });
        for (node, heard) in join_all(asked).await {
            match heard {
                Ok(_) => {}
                Err(AskError::Silent) => return Err(self.silent(node)),
                Err(AskError::Learn(error)) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn silent(&self, node: NodeId) -> RecoveryError {
        RecoveryError::Silent(self.cluster.name_of(node).to_owned())
    }

    /// The decree after this one; `None` if enough are left to decide that.
    async fn next_without(
        self: &Arc<Self>,
        base: &Decree,
        gone: &BTreeSet<NodeId>,
    ) -> Result<Option<Decree>, RecoveryError> {
        let layouts = self.known_by(base)?.layouts;
        let there = || layouts.nodes().values().filter(|node| !gone.contains(&node.id));
        let deadline = self.env.now().plus(ANSWER_MS);
        let asked = there().map(|node| async { (node.id, self.life_of(node.id, deadline).await) });
        let mut lives = BTreeMap::<NodeId, Incarnation>::new();
        for (node, life) in join_all(asked).await {
            lives.insert(node, life.ok_or_else(|| self.silent(node))?);
        }
        let remembers = |(node, life): &(NodeId, Incarnation)| lives.get(node) == Some(life);
        let left: Vec<_> = base.acceptors.members().filter(remembers).map(|it| it.0).collect();
        if left.len() >= base.acceptors.quorum() {
            return Ok(None);
        }
        if let Some(vote) = self.last_vote(&left, base).await? {
            return Ok(Some(vote.value));
        }
        let candidates = there().map(|node| Candidate {
            node: node.id,
            life: lives.get(&node.id).copied().unwrap_or_default(),
            rack: node.rack.clone(),
            presence: Presence::Answered,
            stays: left.contains(&node.id),
        });
        let chosen = choose(candidates.collect()).into_iter();
        let acceptors = Group::new(chosen.map(|one| (one.node, one.life)))?;
        let (id, value) = (WriteId(self.env.fresh_uuid()), base.value.clone());
        Ok(Some(base.followed_by(&Proposal { id, acceptors, value })))
    }

    /// What these acceptors voted for last. From then on they take part in nothing that was begun before.
    async fn last_vote(
        self: &Arc<Self>,
        acceptors: &[NodeId],
        base: &Decree,
    ) -> Result<Option<Vote<Decree>>, RecoveryError> {
        let deadline = self.env.now().plus(ANSWER_MS);
        let attempt = self.proposer.new_attempt(ANSWER_MS, deadline);
        let epoch = Epoch(base.version() + 1);
        let ballot = Ballot { epoch, counter: attempt.first_counter, proposer: attempt.proposer };
        let request = ChainRequest::Vote(Request::Prepare { ballot });
        let asked = acceptors.iter().map(|node| {
            let (chain, request) = (chain_of(self.env.dc()), request.clone());
            self.acceptor.ask_acceptor(
                None,
                *node,
                RegisterRequest::Chain { chain, request },
                deadline,
            )
        });
        let mut last: Option<Vote<Decree>> = None;
        for (node, answer) in join_all(asked).await {
            match answer {
                Some(RegisterReply::Chain(ChainReply::Vote(Reply::Promised { vote, .. }))) => {
                    last = last.into_iter().chain(vote).max_by_key(|vote| vote.ballot);
                }
                Some(_) => return Err(RecoveryError::Busy),
                None => return Err(self.silent(node)),
            }
        }
        Ok(last)
    }
}
