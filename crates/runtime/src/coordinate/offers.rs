//! The coordinator's and the minter's side of a plain write that can be retried
//! ([`meridian_coordinator::offer`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use meridian_coordinator::message::{
    NamedWrite, Refusal, ReplicaReply, ReplicaRequest, WriteDelta,
};
use meridian_coordinator::offer::{Fate, OfferedWrite, Withdrawal, Withdrawn, WriteAttempt};
use meridian_coordinator::{Cause, Failure, WritePlan};
use meridian_service::{CallContext, RequestError};
use meridian_store::{Commit, LocalWrite, Store};
use meridian_types::{ConsistencyLevel, Epoch, Millis, NodeId, RowKey, WriteId};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::leadership::undecided;
use super::put::{PutAnswer, WriteCoordinator, event_of};
use super::running::Waiting;
use super::{Candidates, Group};
use crate::cluster::{ClusterView, TableRef};
use crate::env::{Env, Host, Spawner};
use crate::load::{Budget, Load};
use crate::net::Rpc;
use crate::replica::Replica;

/// The pause between two attempts to settle an offer, in milliseconds.
const SETTLE_PAUSE_MS: u64 = 500;

/// How often a write checks whether an earlier copy of it is settled, in milliseconds.
const COPY_PAUSE_MS: u64 = 5;

/// The size of the unsettled offers above which a minter refuses further ones.
const MAX_OPEN_BYTES: usize = 256 << 20;

/// The unsettled offers of this minter, by write ID and key, and the size of their values.
#[derive(Default)]
struct OpenOffers {
    names: BTreeSet<(WriteId, Bytes)>,
    bytes: usize,
}

impl OpenOffers {
    /// Returns whether the name was free.
    fn insert(&mut self, name: &(WriteId, Bytes), bytes: usize) -> Result<bool, RequestError> {
        if self.names.contains(name) {
            return Ok(false);
        }
        if self.bytes + bytes > MAX_OPEN_BYTES {
            return Err(RequestError::Overloaded {
                queue: "bytes in flight",
                limit: MAX_OPEN_BYTES,
            });
        }
        self.bytes += bytes;
        Ok(self.names.insert(name.clone()))
    }
}

/// An entry of [`OpenOffers`], which ends when this is dropped.
pub(crate) struct WriteClaim {
    offers: Arc<Offers>,
    name: (WriteId, Bytes),
    bytes: usize,
}

impl Drop for WriteClaim {
    fn drop(&mut self) {
        let mut open = self.offers.open.lock();
        open.names.remove(&self.name);
        open.bytes -= self.bytes;
    }
}

/// A delta whose dot this replica holds without having stored it.
struct Offer {
    write: NamedWrite,
    attempt: WriteAttempt,
    epoch: Epoch,
    call: CallContext,
    claim: Option<WriteClaim>,
}

/// Offers writes to their witnesses, and withdraws them.
pub(crate) struct Offers {
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    rpc: Arc<Rpc>,
    load: Arc<Load>,
    replica: Arc<Replica>,
    writes: Arc<WriteCoordinator>,
    open: Mutex<OpenOffers>,
}

impl Offers {
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        rpc: Arc<Rpc>,
        load: Arc<Load>,
        replica: Arc<Replica>,
        writes: Arc<WriteCoordinator>,
    ) -> Self {
        Self { env, store, cluster, rpc, load, replica, writes, open: Mutex::default() }
    }

    /// Withdraws an attempt that began at `since`.
    pub(crate) async fn withdraw(
        &self,
        call: &CallContext,
        asked: Withdrawal,
        since: Millis,
    ) -> Fate {
        let (mut answers, mut replies) = (BTreeMap::new(), FuturesUnordered::new());
        for node in asked.attempt.witnesses.iter().map(|it| it.node) {
            if self.cluster.topology().node(node).is_none() {
                answers.insert(node, Withdrawn::default());
            } else {
                let request = ReplicaRequest::Withdraw(Box::new(asked.clone()));
                replies.push(self.rpc.ask_replica(call, node, request));
            }
        }
        loop {
            let fate = asked.attempt.fate(&answers, self.env.now().since(since));
            if fate != Fate::Open || replies.is_empty() {
                return fate;
            }
            if let Some((node, Some(ReplicaReply::Withdrawn(answer)))) = replies.next().await {
                answers.insert(node, answer);
            }
        }
    }

    /// Waits until no other attempt of a write is unsettled here, and excludes further ones. The
    /// store knows a write ID only once it has stored the write.
    pub(crate) async fn claim(
        self: &Arc<Self>,
        (budget, level): (&Budget, ConsistencyLevel),
        name: (WriteId, Bytes),
        bytes: usize,
    ) -> Result<WriteClaim, RequestError> {
        while !self.open.lock().insert(&name, bytes)? {
            if self.env.now() >= budget.deadline() {
                return Err(undecided(level, "an earlier attempt of the write is undecided"));
            }
            self.env.pause(COPY_PAUSE_MS).await;
        }
        Ok(WriteClaim { offers: Arc::clone(self), name, bytes })
    }

    /// As [`WriteCoordinator::put_row`], but stores the write here only once a witness has it.
    pub(crate) async fn put_row(
        self: &Arc<Self>,
        budget: &Budget,
        (table, row): (&TableRef, RowKey),
        (write, level): (LocalWrite, ConsistencyLevel),
        (attempt, claim): (&WriteAttempt, WriteClaim),
    ) -> Result<Waiting<PutAnswer>, RequestError> {
        self.replica.check_writable()?;
        let call = budget.left(self.env.now());
        let plan = self.writes.plan(&call, table, row.vnode, level)?;
        let epoch = plan.epochs.of(self.env.dc());
        let minted =
            self.store.offer(&row, LocalWrite { epoch: Some(epoch), ..write }, self.env.wall());
        let minted = minted.map_err(|error| self.replica.request_error(&error, level))?;
        self.load.note_stored(table);
        let write = NamedWrite { row, delta: minted.delta, write_id: Some(claim.name.0) };
        if minted.retried {
            return Ok(self.writes.start_row(&call, plan, (write, minted.commit), &[]).1);
        }
        let offer = Offer { write, attempt: attempt.clone(), epoch, call, claim: Some(claim) };
        // The held dot must be settled even if the request ends first.
        let (budget, (reply, answer)) = (*budget, oneshot::channel());
        self.spawn(move |this| async move { this.run(budget, plan, offer, reply).await });
        answer.await.unwrap_or_else(|_ended| Err(undecided(level, "the node stopped")))
    }

    /// Sends an offer, and starts its replication when the first witness has stored it. If that one
    /// has another attempt of the write, its delta is replicated instead.
    async fn run(
        &self,
        budget: Budget,
        plan: WritePlan,
        mut offer: Offer,
        reply: oneshot::Sender<Result<Waiting<PutAnswer>, RequestError>>,
    ) {
        let NamedWrite { row, delta, write_id } = offer.write.clone();
        let (reply_to, epoch, forward_to) = (self.env.id(), offer.epoch, Vec::new());
        let copy = WriteDelta { row, delta, write_id, forward_to, reply_to, hinted: false, epoch };
        let witnesses = offer.attempt.witnesses.iter().map(|it| it.node);
        let asked: Candidates =
            witnesses.filter(|node| plan.replicas.iter().any(|it| it.node == *node)).collect();
        let ask = |node: &NodeId| {
            let request = ReplicaRequest::Offer(Box::new((copy.clone(), offer.attempt.clone())));
            self.rpc.ask_replica(&offer.call, *node, request)
        };
        let mut replies = FuturesUnordered::from_iter(asked.iter().map(ask));
        let (mut events, mut stored) = (Vec::new(), Err(Cause::Silence));
        let mut write = offer.write.clone();
        while let Some((from, reply)) = replies.next().await {
            events.push(event_of(from, reply.clone()));
            match reply {
                Some(ReplicaReply::Written(_)) => {}
                Some(ReplicaReply::Named(rival)) => write.delta = rival,
                Some(ReplicaReply::Refused(refusal)) => {
                    stored = Err(Cause::Refused { node: from, refusal });
                    continue;
                }
                _ => continue,
            }
            let commit = self.store_here(&write, epoch).await;
            stored = commit.map_err(|refusal| Cause::Refused { node: reply_to, refusal });
            break;
        }
        let commit = match stored {
            Ok(commit) => commit,
            Err(cause) => {
                let failure = Failure { level: plan.level, write: true, cause, tally: plan.tally };
                drop(reply.send(Err(self.writes.error_of(&copy.row, failure))));
                return Box::pin(self.settle(&offer)).await;
            }
        };
        let call = budget.left(self.env.now());
        drop(offer.claim.take());
        if write.dot() != offer.write.dot() {
            drop(reply.send(Ok(self.writes.start_row(&call, plan, (write, commit), &[]).1)));
            return Box::pin(self.settle(&offer)).await;
        }
        let (put, waiting) = self.writes.start_row(&call, plan, (write, commit), &asked);
        drop(reply.send(Ok(waiting)));
        let mut events =
            futures::stream::iter(events).chain(replies.map(|(from, it)| event_of(from, it)));
        while let Some(event) = events.next().await {
            self.writes.step_put(put, event);
        }
    }

    /// Waits for the commit, because a put counts no answer before that.
    async fn store_here(&self, write: &NamedWrite, epoch: Epoch) -> Result<Commit, Refusal> {
        let (NamedWrite { row, delta, write_id }, now) = (write, self.env.wall());
        let applied = self.replica.timed(row, |store| store.apply(row, delta, *write_id, now));
        let commit = applied.map_err(|error| self.replica.refusal(&error))?.commit;
        self.replica.committed(&commit).await?;
        self.replica.check_epoch(row.keyspace, row.vnode, epoch).map(|()| commit)
    }

    /// Stores an unanswered offer if any replica has, and otherwise counts its dot as unused. The dot
    /// leaves a gap in the vnode's clock until then.
    async fn settle(&self, offer: &Offer) {
        let NamedWrite { row, delta, write_id } = offer.write.clone();
        let (place @ (keyspace, vnode), dot) = ((row.keyspace, row.vnode), delta.entry.dot);
        let call = CallContext { timeout: self.env.options().request_timeout, ..offer.call };
        let group = Group { writes: vec![(row, delta)], write_id };
        let is_owner = || {
            self.cluster
                .catalog()
                .keyspace(keyspace)
                .is_some_and(|it| it.is_owner(vnode, self.env.id()))
        };
        while is_owner() {
            let is_seen = || self.store.clock(keyspace, vnode).contains(dot);
            let is_used =
                if is_seen() { Some(true) } else { self.is_stored_elsewhere(&call, offer).await };
            if is_used == Some(true) {
                // If this fails here, repair or the next turn brings the write.
                drop(self.writes.put_group(&call, &group, ConsistencyLevel::One).await);
            }
            if (is_used == Some(false) || is_seen())
                && self.store.release_dot(keyspace, vnode, dot).is_ok()
            {
                return;
            }
            self.env.pause(SETTLE_PAUSE_MS).await;
        }
        self.store.abandon_dot(place, dot);
    }

    /// Withdraws an offer, and says whether another replica has it; `None` if that is unknown.
    async fn is_stored_elsewhere(&self, call: &CallContext, offer: &Offer) -> Option<bool> {
        let (dot, row) = (offer.write.dot(), offer.write.row.clone());
        let (attempt, write) = (offer.attempt.clone(), OfferedWrite::Dot(dot.dot, offer.epoch));
        match self.withdraw(call, Withdrawal { attempt, row, write }, self.env.now()).await {
            Fate::Stored(_) => return Some(true),
            Fate::Void => return Some(false),
            Fate::Open => return None,
            Fate::Forgotten => {}
        }
        // A witness may have passed the write on before it lost it.
        let others = self.cluster.reachable_others((dot.keyspace, dot.vnode))?;
        let ask = |node| self.rpc.ask_replica(call, node, ReplicaRequest::Holds(vec![dot]));
        let replies = join_all(others.into_iter().map(ask)).await;
        replies.into_iter().try_fold(false, |found, (_, reply)| match reply {
            Some(ReplicaReply::Held(held)) => Some(found || held == [true]),
            _ => None,
        })
    }
}

impl Spawner for Offers {
    fn host(&self) -> &dyn Host {
        self.env.host().as_ref()
    }
}
