//! Decides one change of this datacenter's layouts.

use std::sync::Arc;

use futures::future::{BoxFuture, Either, join_all, select};
use futures::stream::{FuturesUnordered, StreamExt};
use meridian_register::{
    ChainAction, ChainError, ChainEvent, ChainProposer, Decided, Decree, Group, GroupError,
    Proposal, RegisterReply, RegisterRequest,
};
use meridian_service::Effect;
use meridian_store::RegisterError;
use meridian_topology::DcLayouts;
use meridian_types::{Millis, WriteId};

use super::bootstrap::{BeginError, Confirmation};
use super::{LayoutChain, MAX_BYTES};
use crate::cluster::{KnownLayouts, chain_of};
use crate::env::Spawner;
use crate::paxos::acceptor::Answer;
use crate::paxos::learner::LearnError;

/// The time limit of a decision, including retries after competing proposals.
const DECIDE_MS: u64 = 10_000;

/// How long an acceptor may be silent before it is asked again.
const RESEND_MS: u64 = 200;

/// Why a layout change did not succeed.
#[derive(Debug, thiserror::Error)]
pub enum DecideError<E> {
    /// The change does not fit the latest layouts. Nothing was changed.
    #[error("{0}")]
    Refused(E),
    /// The layouts would exceed the message size limit. Nothing was changed.
    #[error("the layouts would take {bytes} bytes; the limit is {MAX_BYTES}")]
    TooLarge {
        /// Their size.
        bytes: usize,
    },
    /// The datacenter's chain is not bootstrapped. Nothing was changed.
    #[error(transparent)]
    NotBegun(#[from] BeginError),
    /// No node would be left to decide the next version. Nothing was changed.
    #[error(transparent)]
    Nobody(#[from] GroupError),
    /// Too few acceptors answered, or competing proposals kept winning. The change has not taken
    /// effect and will not.
    #[error("too few layout acceptors responded; nothing was changed")]
    Unavailable,
    /// The change may have been decided, or may still be. Retry with the same ID.
    #[error("the outcome of the layout change is unknown; retry it with the same id")]
    Unknown,
    /// This node could not store a decree, or nodes contradict each other. The outcome is unknown,
    /// and an operator must investigate first.
    #[error(transparent)]
    Learn(#[from] LearnError),
}

impl<E> DecideError<E> {
    /// Whether anything may have been changed.
    #[must_use]
    pub fn effect(&self) -> Effect {
        match self {
            Self::Unknown | Self::Learn(_) => Effect::Unknown,
            Self::Refused(_)
            | Self::TooLarge { .. }
            | Self::NotBegun(_)
            | Self::Nobody(_)
            | Self::Unavailable => Effect::NotApplied,
        }
    }
}

impl LayoutChain {
    /// See [`Node::decide_layouts`](crate::Node::decide_layouts).
    pub(crate) async fn decide_layouts<E>(
        self: &Arc<Self>,
        id: WriteId,
        change: impl Fn(&DcLayouts) -> Result<DcLayouts, E>,
    ) -> Result<KnownLayouts, DecideError<E>> {
        let deadline = self.env.now().plus(DECIDE_MS);
        let mut base = match self.learner.latest_decree(self.env.dc()).await? {
            Some(latest) => latest,
            None => self.begin_layouts(Confirmation::Local, deadline).await?,
        };
        while self.env.now() < deadline {
            let now = self.known_by(&base)?;
            // An earlier request for the same change.
            if base.lineage.find(id).is_some() {
                return Ok(now);
            }
            let next = match change(&self.without_dropped(&now.layouts)) {
                Ok(next) => next,
                Err(refused) => match self.later_than(&base).await? {
                    Some(later) => {
                        base = later;
                        continue;
                    }
                    None => return Err(DecideError::Refused(refused)),
                },
            };
            let value = next.to_bytes();
            if value.len() > MAX_BYTES {
                return Err(DecideError::TooLarge { bytes: value.len() });
            }
            let acceptors: Group = self.next_acceptors(&next, &base.acceptors).await?;
            let proposal = Proposal { id, acceptors, value: value.into() };
            base = match self.propose_layouts(base, proposal, deadline).await {
                Ok(Decided { latest, .. }) => {
                    self.learner.learn_off_thread(self.env.dc(), latest.clone()).await?;
                    return Ok(self.known_by(&latest)?);
                }
                Err(ChainError::Superseded { latest }) => latest,
                Err(ChainError::Unavailable | ChainError::TooManyAcceptors) => {
                    return Err(DecideError::Unavailable);
                }
                Err(ChainError::Unknown) => return Err(DecideError::Unknown),
                Err(ChainError::Contradiction) => return Err(LearnError::Contradiction.into()),
            };
            self.learner.learn_off_thread(self.env.dc(), base.clone()).await?;
        }
        Err(DecideError::Unavailable)
    }

    /// The layout of a dropped keyspace would keep its owners from ever being removed.
    fn without_dropped(&self, layouts: &DcLayouts) -> DcLayouts {
        let mut live = layouts.clone();
        for keyspace in layouts.keyspaces().keys().filter(|id| self.cluster.is_dropped(**id)) {
            live.forget_keyspace(*keyspace);
        }
        live
    }

    /// A later decree, if the next acceptors know one. A change that does not fit `base` may fit
    /// that.
    async fn later_than(self: &Arc<Self>, base: &Decree) -> Result<Option<Decree>, LearnError> {
        let ask = |node| self.learn_layouts_from(node, self.env.dc());
        // A silent acceptor may know one. The change is then refused for a reason that held a
        // moment ago.
        join_all(base.acceptors.nodes().map(ask)).await;
        let latest = self.learner.latest_decree(self.env.dc()).await?;
        Ok(latest.filter(|latest| latest.version() > base.version()))
    }

    pub(super) fn known_by(&self, decree: &Decree) -> Result<KnownLayouts, LearnError> {
        let known = KnownLayouts::read(self.cluster.initial_topology(), self.env.dc(), decree);
        Ok(known.map_err(RegisterError::from)?)
    }

    async fn propose_layouts(
        self: &Arc<Self>,
        base: Decree,
        proposal: Proposal,
        deadline: Millis,
    ) -> Result<Decided, ChainError> {
        let (attempt, mut out) = (self.proposer.new_attempt(RESEND_MS, deadline), Vec::new());
        let mut proposer = ChainProposer::start(base, proposal, attempt, self.env.now(), &mut out);
        let mut asked: FuturesUnordered<BoxFuture<'static, Answer>> = FuturesUnordered::new();
        loop {
            for action in out.drain(..) {
                match action {
                    ChainAction::Send { to, request } => {
                        let request =
                            RegisterRequest::Chain { chain: chain_of(self.env.dc()), request };
                        asked.push(self.acceptor.ask_acceptor(None, to, request, deadline));
                    }
                    ChainAction::Finish(result) => {
                        // The old and new acceptors are notified in the background.
                        self.spawn(move |_| async move { while asked.next().await.is_some() {} });
                        return result;
                    }
                }
            }
            let wakeup = self.env.sleep(proposer.next_wakeup().unwrap_or(deadline));
            let answer = match asked.is_empty() {
                true => {
                    wakeup.await;
                    None
                }
                false => match select(asked.next(), wakeup).await {
                    Either::Left((answer, _)) => answer,
                    Either::Right(_) => None,
                },
            };
            let event = match answer {
                None => ChainEvent::TimePassed,
                Some((from, Some(RegisterReply::Chain(reply)))) => {
                    ChainEvent::Answered { from, reply }
                }
                Some((node, _)) => ChainEvent::NodeDown { node },
            };
            proposer.step(event, self.env.now(), &mut out);
        }
    }
}
