//! The coordinator's and the minter's side of a plain write that can be retried
//! ([`meridian_coordinator::offer`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{FutureExt, join_all};
use futures::stream::{FuturesUnordered, StreamExt};
use meridian_coordinator::batch::Replay;
use meridian_coordinator::message::{NamedWrite, ReplicaReply, ReplicaRequest, WriteDelta};
use meridian_coordinator::offer::{Fate, OfferedWrite, Withdrawal, Withdrawn, WriteAttempt};
use meridian_coordinator::{Cause, Failure, PutEvent};
use meridian_crdt::{Delta, fingerprint};
use meridian_service::{CallContext, RequestError};
use meridian_store::{Applied, LocalWrite, Store, StoreError};
use meridian_types::{ConsistencyLevel, Epoch, Millis, Mutation, NodeId, RowKey, WriteId, broken};
use parking_lot::Mutex;

use super::rivals;
use super::vote::undecided;
use crate::cluster::{ClusterView, TableRef};
use crate::coordinate::{Candidates, Waiting};
use crate::env::{Env, Host, Spawner};
use crate::load::{Budget, Load};
use crate::net::{Call, Rpc};
use crate::replica::Replica;
use crate::write::group::{Deltas, Group};
use crate::write::replicate::{LocalState, PutAnswer, WriteCoordinator};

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

/// A delta whose dot this replica holds without having stored it. It ends accepted or abandoned.
pub(crate) struct Offer {
    offers: Arc<Offers>,
    write: NamedWrite,
    attempt: WriteAttempt,
    epoch: Epoch,
    call: CallContext,
    /// Those that may still accept it.
    witnesses: Candidates,
    /// What the client learns if none does.
    failure: Failure,
    claim: Option<WriteClaim>,
}

impl Offer {
    pub(in crate::write) fn witnesses(&self) -> &[NodeId] {
        &self.witnesses
    }

    fn copy(&self, delta: Delta) -> WriteDelta {
        let (row, write_id) = (self.write.row.clone(), self.write.write_id);
        let (reply_to, epoch, forward_to) = (self.offers.env.id(), self.epoch, Vec::new());
        WriteDelta { row, delta, write_id, forward_to, reply_to, hinted: false, epoch }
    }

    pub(crate) fn request(&self, delta: Delta) -> ReplicaRequest {
        debug_assert_eq!(delta.entry.dot, self.write.delta.entry.dot, "an offer has one dot");
        ReplicaRequest::Offer(Box::new((self.copy(delta), self.attempt.clone())))
    }

    /// Whether no witness is left.
    pub(in crate::write) fn is_refused_after(&mut self, event: &PutEvent) -> bool {
        let node = match event {
            PutEvent::ReplicaRefused { from, refusal } => {
                self.failure.cause = Cause::Refused { node: *from, refusal: refusal.clone() };
                from
            }
            PutEvent::NodeDown { node } | PutEvent::SendRefused { to: node } => node,
            _ => return false,
        };
        self.witnesses.retain(|it| it != node);
        self.witnesses.is_empty()
    }

    /// Leaves the held dot to a task that settles it.
    pub(in crate::write) fn abandon(self: Box<Self>) -> Failure {
        let (offers, failure) = (Arc::clone(&self.offers), self.failure.clone());
        offers.spawn(|this| async move { this.settle(&self).await });
        failure
    }

    /// Stores what a witness has: this delta, with which `put` continues, or that of another attempt.
    pub(in crate::write) fn accept(self: Box<Self>, put: Call, rival: Option<Delta>) {
        let (offers, NamedWrite { row, delta, write_id }) =
            (Arc::clone(&self.offers), self.write.clone());
        let (delta, now) = (rival.unwrap_or(delta), offers.env.wall());
        match offers.replica.timed(&row, |it| it.apply_at_once(&row, &delta, write_id, now)) {
            Some(applied) => self.stored(put, delta, applied),
            None => offers.block(move |this| {
                let applied = this.replica.timed(&row, |it| it.apply(&row, &delta, write_id, now));
                self.stored(put, delta, applied);
            }),
        }
    }

    fn stored(mut self: Box<Self>, put: Call, delta: Delta, applied: Result<Applied, StoreError>) {
        let (offers, RowKey { keyspace, vnode, .. }) = (Arc::clone(&self.offers), &self.write.row);
        let Offers { env, replica, writes, .. } = &*offers;
        let commit = applied
            .map_err(|error| replica.refusal(&error))
            .and_then(|it| replica.check_epoch(*keyspace, *vnode, self.epoch).map(|()| it.commit));
        match commit {
            Ok(_) if delta.entry.dot != self.write.delta.entry.dot => self.claim = None,
            Ok(_) if broken(Mutation::AckBeforeSettled) => {
                return writes.step_put(put, PutEvent::Minted(delta));
            }
            Ok(commit) => return writes.step_when_committed(put, PutEvent::Minted(delta), &commit),
            Err(refusal) => self.failure.cause = Cause::Refused { node: env.id(), refusal },
        }
        writes.end_offer(put, self.abandon());
    }
}

/// Abandons an offer whose request is dropped before it is sent.
struct Unsent(Option<Offer>);

impl Drop for Unsent {
    fn drop(&mut self) {
        if let Some(offer) = self.0.take() {
            Box::new(offer).abandon();
        }
    }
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

    /// Mints a write, but stores it here only once a witness has it.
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
        let id = claim.name.0;
        let write = NamedWrite { row, delta: minted.delta, write_id: Some(id) };
        if minted.retried {
            let stored = LocalState::Stored { plan, commit: minted.commit };
            return Ok(self.writes.replicate(&call, Deltas::of_row(write), stored).answer);
        }
        let witnesses = attempt.witnesses.iter().map(|it| it.node);
        let offer = Offer {
            offers: Arc::clone(self),
            write: write.clone(),
            attempt: attempt.clone(),
            epoch,
            call,
            witnesses: witnesses
                .filter(|node| plan.replicas.iter().any(|it| it.node == *node))
                .collect(),
            failure: Failure {
                level,
                write: true,
                cause: Cause::Silence,
                tally: plan.tally.clone(),
            },
            claim: Some(claim),
        };
        let local = table.keyspace.placement.replicas(write.row.vnode).in_dc(self.env.dc());
        let failure = offer.failure.clone();
        let offer = match self.without_rival(offer, local).await {
            Ok(offer) => offer,
            Err(Replay::Adopt(delta)) => {
                let rival = Deltas::of_row(NamedWrite { delta, ..write });
                return Ok(self
                    .writes
                    .replicate(&call, rival, LocalState::Decided { level })
                    .answer);
            }
            Err(_) => return Err(failure.into_error(self.cluster.topology())),
        };
        let call = budget.left(self.env.now());
        let offered = LocalState::Offered { plan, offer: Box::new(offer) };
        let answer = self.writes.replicate(&call, Deltas::of_row(write.clone()), offered).answer;
        let answer = answer.written(level).await;
        // If another attempt has been stored instead, its delta is brought to the level.
        let call = budget.left(self.env.now());
        if answer.is_err()
            && let Some(delta) =
                self.store.rival_delta(&write.row, &write.delta, id, self.env.wall())
            && let Ok(plan) = self.writes.plan(&call, table, write.row.vnode, level)
        {
            let rival = Deltas::of_row(NamedWrite { delta, ..write });
            let stored = LocalState::Stored { plan, commit: self.store.latest() };
            return Ok(self.writes.replicate(&call, rival, stored).answer);
        }
        Ok(Waiting::Answered(answer))
    }

    /// The first witness to answer decides an offer. If a client's repeat can have missed that one
    /// as well as this minter, half of the local `replicas` must first deny knowing the write.
    /// Any other verdict abandons the offer.
    async fn without_rival(&self, offer: Offer, replicas: &[NodeId]) -> Result<Offer, Replay> {
        let (mut unsent, outside_quorum) =
            (Unsent(Some(offer)), replicas.len().saturating_sub(1) / 2);
        let verdict = match unsent.0.as_ref().filter(|it| !it.witnesses.is_empty()) {
            None => Replay::Wait,
            Some(_) if outside_quorum < 2 => Replay::Send,
            Some(offer) => {
                let ask = |node| {
                    let request = ReplicaRequest::FindRival(
                        offer.copy(fingerprint::strip(&offer.write.delta)),
                    );
                    self.rpc.ask_replica(&offer.call, node, request).map(|(_, reply)| reply)
                };
                let verdict = rivals::find((&self.cluster, &self.rpc), &offer.write, replicas, ask);
                rivals::restore(Box::pin(verdict).await, &offer.write.delta)
            }
        };
        unsent.0.take_if(|_| verdict == Replay::Send).ok_or(verdict)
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
            if let Some(deltas) = group.deltas().filter(|_| is_used == Some(true)) {
                let decided = LocalState::Decided { level: ConsistencyLevel::One };
                // If this fails here, repair or the next turn brings the write.
                drop(self.writes.replicate(&call, deltas, decided).acknowledged().await);
            }
            if (is_used == Some(false) || is_seen())
                && self.store.release_dot(keyspace, vnode, dot).is_ok()
            {
                // No write brings the others an unused dot, so they would have a gap until repair.
                if is_used == Some(false) {
                    let replicas = self.cluster.live_replicas(&offer.write.row).into_iter();
                    for peer in replicas.filter(|it| *it != self.env.id()) {
                        self.writes.leave_to_repair(peer, keyspace);
                    }
                }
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
