//! This node as a proposer: one operation on one key, from its first message to its end.

mod catalog;
mod reconfigure;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use futures::future::{BoxFuture, Either, select};
use futures::stream::{FuturesUnordered, StreamExt};
use meridian_register::{
    Attempt, Change, Founder, Founding, FoundingAction, FoundingError, Group, KeyAction, KeyError,
    KeyEvent, KeyProposer, KeyReply, Operation, Outcome, ProposerId, RegisterReply,
    RegisterRequest, Scope,
};
use meridian_service::CallContext;
use meridian_store::Store;
use meridian_types::{Epoch, Incarnation, Millis, NodeId};
use parking_lot::Mutex;

use super::acceptor::{Acceptor, Answer, CATALOG_ROW};
use super::catalog_sync::CatalogSync;
use super::key::{RegisterGroup, SerialKey};
use crate::cluster::ClusterView;
use crate::env::{Env, Host, Spawner, millis};

pub(crate) use catalog::{CatalogProposer, Decision};

/// How long an acceptor of this datacenter, or of any, may be silent before it is asked again: some
/// round trips and syncs.
const RESEND_MS: (u64, u64) = (200, 1_000);

/// The first pause after a ballot that was lost, and the longest.
const PAUSE_MS: (u64, u64) = (10, 1_000);

/// How long after an attempt to have registers begin the next is made at the earliest.
const FOUND_AGAIN_MS: u64 = 50;

/// How often those are looked for who missed the beginning of registers that work without them.
const STRAGGLERS_EVERY_MS: u64 = 1_000;

/// Vnodes whose epochs are remembered. One that is not costs another round trip.
const KNOWN_EPOCHS: usize = 1 << 16;

/// What the proposers of this process have in common.
#[derive(Debug, Default)]
pub(crate) struct ProposerState {
    /// Drawn when it is needed first.
    incarnation: OnceLock<Incarnation>,
    calls: AtomicU64,
    /// Keeps this node's catalog changes from outbidding each other.
    catalog_turn: tokio::sync::Mutex<()>,
    stragglers_sought: AtomicU64,
    /// Of vnodes that something was decided for.
    epochs: Mutex<BTreeMap<RegisterGroup, Epoch>>,
}

impl ProposerState {
    fn note_epoch(&self, of: RegisterGroup, epoch: Epoch) {
        let mut epochs = self.epochs.lock();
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
}

/// How an attempt ended.
pub(super) enum Ended {
    Decided(Result<Outcome, KeyError>),
    /// So many acceptors have no part in the register yet that nothing can be proposed.
    NotBegun,
}

/// Proposes changes to the registers of keys and of the catalog.
pub(crate) struct Proposer {
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    catalog_sync: Arc<CatalogSync>,
    acceptor: Arc<Acceptor>,
    state: ProposerState,
}

impl Proposer {
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        catalog_sync: Arc<CatalogSync>,
        acceptor: Arc<Acceptor>,
    ) -> Self {
        Self { state: ProposerState::default(), env, store, cluster, catalog_sync, acceptor }
    }

    /// Runs an operation until it is decided, or its time is over.
    pub(crate) async fn decide<C: Change + Clone + Send + Sync>(
        self: &Arc<Self>,
        context: &CallContext,
        key: &SerialKey,
        operation: Operation<C>,
    ) -> Result<Outcome, SerialError> {
        let deadline = self.env.now().plus(millis(context.timeout));
        let of = RegisterGroup::of(key);
        let known = self.state.epochs.lock().get(&of).copied();
        let (mut key, mut operation) = (key.clone(), operation);
        let first = key.epoch;
        key.epoch = known.unwrap_or(first);
        let (mut unknown, mut settled) = (None, false);
        while self.env.now() < deadline {
            match self.attempt(context, &key, operation.clone(), deadline).await {
                Ended::Decided(Err(KeyError::StaleEpoch { needs })) => key.epoch = needs,
                Ended::Decided(Err(error @ KeyError::Unknown { tried, needs: Some(needs) })) => {
                    (key.epoch, unknown) = (needs, Some(error));
                    if let Operation::Write { tried: before, .. } = &mut operation {
                        *before = Some(tried);
                    }
                }
                Ended::Decided(Ok(outcome)) => {
                    self.state.note_epoch(of, key.epoch);
                    return Ok(outcome);
                }
                // What an earlier epoch may have decided is not known any better.
                Ended::Decided(Err(error)) => return Err(unknown.unwrap_or(error).into()),
                Ended::NotBegun => {
                    if settled {
                        self.env.pause(FOUND_AGAIN_MS).await;
                    }
                    let epoch = self.settle_registers(context, of, first, deadline).await;
                    key.epoch = epoch.map_err(|error| unknown.map_or(error, Into::into))?;
                    settled = true;
                }
            }
            key.acceptors = self.acceptors_of(of);
        }
        Err(unknown.unwrap_or(KeyError::Unavailable).into())
    }

    async fn attempt<C: Change + Send + Sync>(
        self: &Arc<Self>,
        context: &CallContext,
        key: &SerialKey,
        operation: Operation<C>,
        deadline: Millis,
    ) -> Ended {
        let among = key.acceptors.iter().map(|node| (*node, Incarnation(0)));
        let Ok(group) = Group::new(among) else {
            return Ended::Decided(Err(KeyError::Unavailable));
        };
        let (all, quorum) = (group.len(), group.quorum());
        let resend_ms = match key.scope {
            Scope::Datacenter => RESEND_MS.0,
            Scope::Cluster => RESEND_MS.1,
        };
        let (attempt, mut out) = (self.new_attempt(resend_ms, deadline), Vec::new());
        let now = self.env.now();
        let mut proposer =
            KeyProposer::start(operation, (key.epoch, group), attempt, now, &mut out);
        let mut asked: FuturesUnordered<BoxFuture<'static, Answer>> = FuturesUnordered::new();
        let mut not_ready = BTreeSet::new();
        loop {
            for action in out.drain(..) {
                match action {
                    KeyAction::Send { to, request } => {
                        let (row, scope, among) =
                            (key.row.clone(), key.scope, key.acceptors.clone());
                        let request = RegisterRequest::Key { row, scope, among, request };
                        asked.push(self.acceptor.ask_acceptor(
                            Some(context.id),
                            to,
                            request,
                            deadline,
                        ));
                    }
                    KeyAction::Finish(result) => {
                        if !not_ready.is_empty() && key.row != CATALOG_ROW {
                            self.seek_stragglers(context, key);
                        }
                        return Ended::Decided(result);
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
                None => KeyEvent::TimePassed,
                Some((from, Some(RegisterReply::Key(reply)))) => {
                    if reply == KeyReply::NotReady {
                        not_ready.insert(from);
                    }
                    KeyEvent::Answered { from, reply }
                }
                Some((node, _)) => KeyEvent::NodeDown { node },
            };
            // No quorum can have promised anything, so nothing was proposed.
            if all - not_ready.len() < quorum {
                return Ended::NotBegun;
            }
            proposer.step(event, self.env.now(), &mut out);
        }
    }

    /// An attempt that nobody else makes. `resend_ms`: how long an acceptor may be silent before it is
    /// asked again.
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

    /// Has the registers of a vnode begin among these, if they have not; what all have agreed to.
    async fn found(
        self: &Arc<Self>,
        context: &CallContext,
        of: RegisterGroup,
        (epoch, acceptors): (Epoch, Vec<NodeId>),
        deadline: Millis,
    ) -> Result<Option<Founding>, FoundingError> {
        let (mut out, mut asked) = (Vec::new(), FuturesUnordered::new());
        let mut founder = Founder::start(epoch, acceptors, &mut out);
        loop {
            for action in out.drain(..) {
                match action {
                    FoundingAction::Ask { to, request } => {
                        let RegisterGroup { keyspace, vnode, scope } = of;
                        let request = RegisterRequest::Vnode { keyspace, vnode, scope, request };
                        asked.push(self.acceptor.ask_acceptor(
                            Some(context.id),
                            to,
                            request,
                            deadline,
                        ));
                    }
                    FoundingAction::Finish(result) => {
                        return result.map(|()| founder.begun().cloned());
                    }
                }
            }
            let Some((from, reply)) = asked.next().await else { return Ok(None) };
            let reply = match reply {
                Some(RegisterReply::Founding(reply)) => Some(reply),
                _ => None,
            };
            founder.step(from, reply, &mut out);
        }
    }

    /// Lets those join who missed the beginning, or have lost what they remembered, beside everything else: the
    /// register works without them, but bears fewer failures.
    fn seek_stragglers(self: &Arc<Self>, context: &CallContext, key: &SerialKey) {
        let (now, last) = (self.env.now().0, &self.state.stragglers_sought);
        let seen = last.load(Ordering::Relaxed);
        let is_due = now >= seen.saturating_add(STRAGGLERS_EVERY_MS);
        let mine = is_due
            && last.compare_exchange(seen, now, Ordering::Relaxed, Ordering::Relaxed).is_ok();
        if mine {
            let (context, of, epoch) = (*context, RegisterGroup::of(key), key.epoch);
            let deadline = self.env.now().plus(millis(context.timeout));
            self.spawn(move |this| async move {
                if let Err(error) = this.settle_registers(&context, of, epoch, deadline).await {
                    tracing::debug!(%error, "cannot add a replica to its Paxos group");
                }
            });
        }
    }
}

impl Spawner for Proposer {
    fn host(&self) -> &dyn Host {
        self.env.host().as_ref()
    }
}
