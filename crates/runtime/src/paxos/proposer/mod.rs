//! This node as a proposer: runs one operation on one key.

mod attempt;
mod bid;
mod catalog;
mod collect;
mod early_commit;
mod reconfigure;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use futures::future::{BoxFuture, Either, select};
use futures::stream::{FuturesUnordered, StreamExt};
use meridian_register::{
    Attempt, Change, Founding, FoundingError, KeyError, KeyReply, KeyRequest, KeyState, Operation,
    Outcome, ProposerId, RegisterReply, RegisterRequest, Scope,
};
use meridian_service::CallContext;
use meridian_store::Store;
use meridian_types::{Epoch, Incarnation, Millis, NodeId};
use parking_lot::RwLock;

use super::acceptor::{Acceptor, Answer};
use super::catalog_sync::CatalogSync;
use super::key::{RegisterGroup, SerialKey};
use crate::cluster::ClusterView;
use crate::env::{Env, Spawner, millis, spawner};

pub(crate) use bid::Bid;
pub(crate) use catalog::{CatalogProposer, Decision};

/// How long a local acceptor, or any acceptor, may be silent before a resend: a few round trips and
/// syncs.
const RESEND_MS: (u64, u64) = (200, 1_000);

/// The first and the longest backoff after a lost ballot.
const PAUSE_MS: (u64, u64) = (10, 1_000);

/// The minimum time between two attempts to bootstrap a group.
const FOUND_AGAIN_MS: u64 = 50;

/// How often the proposer looks for acceptors that missed a group's bootstrap.
const STRAGGLERS_EVERY_MS: u64 = 1_000;

/// The number of vnodes whose epochs are cached. A miss costs a round trip.
const KNOWN_EPOCHS: usize = 1 << 16;

/// The state that all proposals of this process share.
#[derive(Debug, Default)]
pub(crate) struct ProposerState {
    /// Drawn on first use.
    incarnation: OnceLock<Incarnation>,
    calls: AtomicU64,
    /// Keeps this node's catalog changes from outbidding each other.
    catalog_turn: tokio::sync::Mutex<()>,
    stragglers_sought: AtomicU64,
    /// The epochs of the groups that have decided something.
    epochs: RwLock<BTreeMap<RegisterGroup, Epoch>>,
}

impl ProposerState {
    fn note_epoch(&self, of: RegisterGroup, epoch: Epoch) {
        let mut epochs = self.epochs.write();
        if epochs.insert(of, epoch).is_none() && epochs.len() > KNOWN_EPOCHS {
            epochs.pop_first();
        }
    }
}

/// Why an operation has no outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SerialError {
    #[error(transparent)]
    Key(#[from] KeyError),
    /// Nothing was changed.
    #[error(transparent)]
    Founding(#[from] FoundingError),
    /// A guest has met another ballot. Nothing was changed.
    #[error("another datacenter is writing the key; nothing was changed")]
    Contended,
}

/// Which replicas must answer before a vnode's group is started or changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Needs {
    /// For registers that hold the only copy of a value.
    All,
    Majority,
}

/// How an attempt ended.
pub(super) enum Ended {
    Decided(Result<Outcome, KeyError>),
    /// Too few acceptors have joined the group for a proposal.
    NotBegun,
    /// A guest has met another ballot before it proposed.
    Contended,
}

/// Proposes changes to the registers of keys and of the catalog.
pub(crate) struct Proposer {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) catalog_sync: Arc<CatalogSync>,
    pub(crate) acceptor: Arc<Acceptor>,
    pub(crate) state: ProposerState,
}

impl Proposer {
    /// Runs an operation until it is decided or times out.
    pub(crate) async fn decide<C: Change + Clone + Send + Sync>(
        self: &Arc<Self>,
        context: &CallContext,
        key: &SerialKey,
        operation: Operation<C>,
        needs: Needs,
    ) -> Result<Outcome, SerialError> {
        self.decide_with(context, key, operation, needs, &mut Bid::default()).await
    }

    /// As [`Self::decide`], for a round that has prepared its [`Bid`].
    pub(crate) async fn decide_with<C: Change + Clone + Send + Sync>(
        self: &Arc<Self>,
        context: &CallContext,
        key: &SerialKey,
        operation: Operation<C>,
        needs: Needs,
        bid: &mut Bid,
    ) -> Result<Outcome, SerialError> {
        let deadline = self.env.now().plus(millis(context.timeout));
        let of = RegisterGroup::of(key);
        let known = self.state.epochs.read().get(&of).copied();
        let (mut key, mut operation) = (key.clone(), operation);
        let first = key.epoch;
        key.epoch = known.or(bid.epoch).unwrap_or(first);
        if known.is_none() && bid.is_first_use {
            bid.first_ballot = Box::pin(self.first_ballot(context, &key, deadline)).await;
        }
        let (mut unknown, mut settled) = (None, false);
        while self.env.now() < deadline {
            match self.attempt(context, &key, operation.clone(), bid, deadline).await {
                Ended::Decided(Err(KeyError::StaleEpoch { needs: next })) => key.epoch = next,
                Ended::Decided(Err(error @ KeyError::Unknown { tried, needs: Some(next) })) => {
                    (key.epoch, unknown) = (next, Some(error));
                    if let Operation::Write { tried: before, .. } = &mut operation {
                        *before = Some(tried);
                    }
                }
                Ended::Decided(Ok(outcome)) => {
                    if known != Some(key.epoch) {
                        self.state.note_epoch(of, key.epoch);
                    }
                    return Ok(outcome);
                }
                // An unknown outcome from an earlier epoch stays unknown.
                Ended::Decided(Err(error)) => return Err(unknown.unwrap_or(error).into()),
                Ended::Contended => return Err(SerialError::Contended),
                Ended::NotBegun => {
                    if settled {
                        self.env.pause(FOUND_AGAIN_MS).await;
                    }
                    let epoch = self.settle_registers(context, of, (first, needs), deadline).await;
                    key.epoch = epoch.map_err(|error| unknown.map_or(error, Into::into))?;
                    settled = true;
                }
            }
            key.acceptors = self.acceptors_of(of);
        }
        Err(unknown.unwrap_or(KeyError::Unavailable).into())
    }

    /// Returns a register's state if a quorum agrees on it and no ballot has begun
    /// since. It writes nothing and disturbs no proposer.
    pub(crate) async fn read_at_rest(
        self: &Arc<Self>,
        context: &CallContext,
        key: &SerialKey,
    ) -> Option<KeyState> {
        let of = RegisterGroup::of(key);
        let mut epoch = self.state.epochs.read().get(&of).copied().unwrap_or(key.epoch);
        let patience = resend_ms(key.scope).min(millis(context.timeout) / 2);
        let (until, quorum) = (self.env.now().plus(patience), key.acceptors.len() / 2 + 1);
        let ask = |to: &NodeId| {
            let (row, among) = (key.row.clone(), key.acceptors.clone());
            let request = KeyRequest::Read { epoch };
            let request = RegisterRequest::Key { row, scope: key.scope, among, request };
            self.acceptor.ask_acceptor(Some(context.id), *to, request, until)
        };
        let mut asked: FuturesUnordered<_> =
            key.acceptors.iter().filter(|it| self.cluster.is_responsive(**it)).map(ask).collect();
        let mut seen = Vec::new();
        while seen.len() + asked.len() >= quorum {
            match next_answer(&mut asked, self.env.sleep(until)).await?.1 {
                Some(RegisterReply::Key(KeyReply::Seen { vote, at_rest: true })) => {
                    let ballot = vote.as_ref().map(|vote| vote.ballot);
                    seen.push(ballot);
                    if seen.iter().filter(|other| **other == ballot).count() >= quorum {
                        return Some(vote.map(|vote| vote.value).unwrap_or_default());
                    }
                }
                Some(RegisterReply::Key(KeyReply::StaleEpoch { needs })) if needs > epoch => {
                    epoch = needs;
                    self.state.note_epoch(of, epoch);
                }
                _ => {}
            }
            if asked.is_empty() {
                break;
            }
        }
        None
    }

    /// A unique attempt. `resend_ms` is how long an acceptor may be silent before a resend.
    pub(super) fn new_attempt(&self, resend_ms: u64, deadline: Millis) -> Attempt {
        let ProposerState { incarnation, calls, .. } = &self.state;
        let incarnation = *incarnation.get_or_init(|| Incarnation(self.env.random()));
        let call = calls.fetch_add(1, Ordering::Relaxed);
        Attempt {
            proposer: ProposerId { node: self.env.id(), incarnation, call },
            first_counter: self.env.wall().0,
            deadline,
            resend_ms,
            pause_ms: PAUSE_MS,
            seed: self.env.random(),
        }
    }

    /// Bootstraps a vnode's Paxos group if necessary, and returns what its acceptors agreed to.
    async fn found(
        self: &Arc<Self>,
        context: &CallContext,
        of: RegisterGroup,
        acceptors: (Epoch, Vec<NodeId>),
        deadline: Millis,
    ) -> Result<Option<Founding>, FoundingError> {
        let RegisterGroup { keyspace, vnode, scope } = of;
        let ask = |to, request| {
            let request = RegisterRequest::Vnode { keyspace, vnode, scope, request };
            let answer = self.acceptor.ask_acceptor(Some(context.id), to, request, deadline);
            self.acceptor.unless_silent(to, answer)
        };
        super::founding::found(acceptors, ask).await
    }

    /// Brings in, in the background, the acceptors that missed the bootstrap or lost their state.
    /// The group works without them but tolerates fewer failures.
    fn seek_stragglers(self: &Arc<Self>, context: &CallContext, key: &SerialKey) {
        let (now, last) = (self.env.now().0, &self.state.stragglers_sought);
        let seen = last.load(Ordering::Relaxed);
        let is_due = now >= seen.saturating_add(STRAGGLERS_EVERY_MS);
        let mine = is_due
            && last.compare_exchange(seen, now, Ordering::Relaxed, Ordering::Relaxed).is_ok();
        if mine {
            let (context, of, start) = (*context, RegisterGroup::of(key), (key.epoch, Needs::All));
            let deadline = self.env.now().plus(millis(context.timeout));
            self.spawn(move |this| async move {
                if let Err(error) = this.settle_registers(&context, of, start, deadline).await {
                    tracing::debug!(%error, "cannot add a replica to its Paxos group");
                }
            });
        }
    }
}

const fn resend_ms(scope: Scope) -> u64 {
    match scope {
        Scope::Datacenter => RESEND_MS.0,
        Scope::Cluster => RESEND_MS.1,
    }
}

/// The next answer, or `None` at the wakeup.
async fn next_answer(
    asked: &mut FuturesUnordered<BoxFuture<'static, Answer>>,
    wakeup: impl Future<Output = ()>,
) -> Option<Answer> {
    if asked.is_empty() {
        wakeup.await;
        return None;
    }
    match select(asked.next(), std::pin::pin!(wakeup)).await {
        Either::Left((answer, _)) => answer,
        Either::Right(_) => None,
    }
}

spawner!(Proposer);
