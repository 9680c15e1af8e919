//! The coordinator's and the minter's side of a plain write that can be retried
//! ([`meridian_coordinator::offer`]).

mod outranked;

use std::sync::Arc;

use futures::stream::{FuturesUnordered, StreamExt};
use meridian_coordinator::dedup::{Holders, Lookup, Pledge, Report, Verdict};
use meridian_coordinator::key_fence::OrderCheck;
use meridian_coordinator::message::{
    NamedWrite, Refusal, ReplicaReply, ReplicaRequest, WriteDelta,
};
use meridian_coordinator::offer::{OfferedWrite, Withdrawal, WriteAttempt};
use meridian_coordinator::{Cause, Failure, PutEvent};
use meridian_crdt::{Delta, fingerprint};
use meridian_service::{CallContext, RequestError};
use meridian_store::{Applied, LocalWrite, Store, StoreError};
use meridian_types::{
    ConsistencyLevel, Epoch, Millis, Mutation, NodeId, ReadClass, RowKey, WriteId, broken, guarded,
};

pub(super) use self::outranked::OUTRANKED;
use self::outranked::Outranked;
use super::rivals::{self, Search};
use super::vote::undecided;
use crate::cluster::{ClusterView, TableRef};
use crate::coordinate::{Candidates, Waiting};
use crate::env::{Env, Spawner, spawner};
use crate::load::{Budget, Load};
use crate::net::{Call, Rpc};
use crate::paxos::LayoutChain;
use crate::replica::{Fences, OpenPut, Replica, Witness, WriteClaim};
use crate::write::group::{Deltas, Group};
use crate::write::replicate::{LocalState, PutAnswer, WriteCoordinator};

/// The pause between two attempts to settle an offer, in milliseconds.
const SETTLE_PAUSE_MS: u64 = 500;

/// How often a write checks whether an earlier copy of it is settled, in milliseconds.
const COPY_PAUSE_MS: u64 = 5;

/// A write to be offered.
pub(super) struct OfferedPut<'a> {
    pub(super) table: &'a TableRef,
    pub(super) row: RowKey,
    pub(super) write: LocalWrite,
    pub(super) level: ConsistencyLevel,
    pub(super) attempt: WriteAttempt,
    /// Set if the write has an ID.
    pub(super) claim: Option<WriteClaim>,
    /// Set if the witnesses must order it.
    pub(super) open: Option<OpenPut>,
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
    open: Option<OpenPut>,
    outranked: Outranked,
}

impl Offer {
    pub(in crate::write) fn witnesses(&self) -> &[NodeId] {
        &self.witnesses
    }

    pub(crate) fn request(&self) -> ReplicaRequest {
        let NamedWrite { row, delta, write_id } = self.write.clone();
        let (reply_to, epoch, forward_to) = (self.offers.env.id(), self.epoch, Vec::new());
        let write = WriteDelta { row, delta, write_id, forward_to, reply_to, hinted: false, epoch };
        ReplicaRequest::Offer(Box::new((write, self.attempt.clone())))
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
        self.outranked.is_final |= self.witnesses.contains(node);
        self.witnesses.retain(|it| it != node);
        self.witnesses.is_empty()
    }

    /// Leaves the held dot to a task that settles it.
    pub(in crate::write) fn abandon(mut self: Box<Self>) -> RequestError {
        let (offers, RowKey { keyspace, vnode, .. }) = (Arc::clone(&self.offers), &self.write.row);
        let refusers = std::mem::take(&mut self.outranked).by;
        let error = match refusers.is_empty() {
            true => offers.layout_chain.error_of((*keyspace, *vnode), self.failure.clone()),
            false => OUTRANKED,
        };
        // Their refusal is final, so they need not withdraw it.
        self.attempt.witnesses.retain(|it| !refusers.contains(&it.node));
        self.open = None;
        offers.spawn(|this| async move { this.settle(&self).await });
        error
    }

    /// Stores what a witness has: this delta, with which `put` continues, or that of another attempt.
    pub(in crate::write) fn accept(self: Box<Self>, put: Call, rival: Option<Delta>) {
        let (NamedWrite { row, delta, write_id }, now) = (&self.write, self.offers.env.wall());
        let (delta, id) = (rival.unwrap_or_else(|| delta.clone()), *write_id);
        match self.offers.replica.timed(row, |it| it.apply_at_once(row, &delta, id, now)) {
            Some(applied) => self.stored(put, delta, applied),
            None => Arc::clone(&self.offers).block(move |this| {
                let row = &self.write.row;
                let applied = this.replica.timed(row, |it| it.apply(row, &delta, id, now));
                self.stored(put, delta, applied);
            }),
        }
    }

    fn stored(mut self: Box<Self>, put: Call, delta: Delta, applied: Result<Applied, StoreError>) {
        let (offers, RowKey { keyspace, vnode, .. }) = (Arc::clone(&self.offers), &self.write.row);
        let Offers { env, replica, witness, writes, .. } = &*offers;
        let commit = applied
            .inspect(|_| witness.end_pledge(&self.write.row, self.write.write_id))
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
        // A witness has stored it, so the leader must not write it again.
        self.outranked.by.clear();
        writes.end_offer(put, self.abandon());
    }
}

/// Abandons an offer that is dropped before it is sent. No witness needs to withdraw it.
struct Unsent(Option<Box<Offer>>);

impl Drop for Unsent {
    fn drop(&mut self) {
        if let Some(mut offer) = self.0.take() {
            offer.claim = None;
            offer.witnesses.clear();
            offer.attempt.witnesses.clear();
            offer.abandon();
        }
    }
}

/// What became of an offer that its minter has abandoned.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// Some replica has stored it.
    Stored,
    /// Every witness has withdrawn it, and would remember it. No replica ever stores it.
    Void,
    /// No replica has it now, but a witness may have had it and lost it.
    Untraced,
}

/// The replicas that a minter asks before it sends an offer.
struct Inquiry {
    holders: Holders,
    needs_pledges: bool,
}

/// Offers writes to their witnesses, and withdraws them.
pub(crate) struct Offers {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) load: Arc<Load>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) witness: Arc<Witness>,
    pub(crate) fences: Arc<Fences>,
    pub(crate) layout_chain: Arc<LayoutChain>,
    pub(crate) writes: Arc<WriteCoordinator>,
}

impl Offers {
    /// Withdraws an attempt that began at `since`.
    pub(crate) async fn withdraw(
        &self,
        call: &CallContext,
        asked: Withdrawal,
        since: Millis,
    ) -> Lookup<NodeId> {
        let (mut lookup, mut replies) = (asked.attempt.lookup(), FuturesUnordered::new());
        for node in asked.attempt.witnesses.iter().map(|it| it.node) {
            if self.cluster.topology().node(node).is_none() {
                lookup.record(node, Report::Forgetful);
            } else {
                let request = ReplicaRequest::Withdraw(Box::new(asked.clone()));
                replies.push(self.rpc.ask_replica(call, node, request));
            }
        }
        while lookup.needs_reports()
            && let Some((node, reply)) = replies.next().await
        {
            if let Some(ReplicaReply::Withdrawn(answer)) = reply {
                lookup.record(node, answer.report(node, self.env.now().since(since)));
            }
        }
        lookup
    }

    /// Waits until no other attempt of a write is unsettled here, and excludes further ones.
    pub(crate) async fn claim(
        &self,
        (budget, level): (&Budget, ConsistencyLevel),
        row: &RowKey,
        id: WriteId,
        bytes: usize,
    ) -> Result<WriteClaim, RequestError> {
        loop {
            if let Some(claim) = self.witness.claim(row, id, bytes)? {
                return Ok(claim);
            }
            if self.env.now() >= budget.deadline() {
                return Err(undecided(level, "an earlier attempt of the write is undecided"));
            }
            self.env.pause(COPY_PAUSE_MS).await;
        }
    }

    /// Mints a write, but stores it here only once a witness has it.
    pub(super) async fn put_row(
        self: &Arc<Self>,
        budget: &Budget,
        OfferedPut { table, row, write, level, mut attempt, claim, open }: OfferedPut<'_>,
    ) -> Result<Waiting<PutAnswer>, RequestError> {
        self.replica.check_writable()?;
        let (mut call, now) = (budget.left(self.env.now()), self.env.wall());
        let plan = self.writes.plan(&call, table, row.vnode, level)?;
        let epoch = plan.epochs.of(self.env.dc());
        let minted = self.store.offer(&row, LocalWrite { epoch: Some(epoch), ..write }, now);
        let minted = minted.map_err(|error| self.replica.request_error(&error, level))?;
        self.load.note_stored(table);
        let id = claim.as_ref().map(WriteClaim::id);
        let write = NamedWrite { row, delta: minted.delta, write_id: id };
        if minted.retried {
            let stored = LocalState::Stored { plan, commit: minted.commit };
            return Ok(self.writes.replicate(&call, Deltas::of_row(write), stored).answer);
        }
        attempt.check = if open.is_some() { OrderCheck::FenceAndValue } else { OrderCheck::None };
        let named = attempt.witnesses.iter().map(|it| it.node);
        let witnesses =
            named.filter(|node| plan.replicas.iter().any(|it| it.node == *node)).collect();
        let mut offer = Box::new(Offer {
            offers: Arc::clone(self),
            write: write.clone(),
            attempt,
            epoch,
            call,
            witnesses,
            failure: Failure {
                level,
                write: true,
                cause: Cause::Silence,
                tally: plan.tally.clone(),
            },
            claim,
            open,
            outranked: Outranked::default(),
        });
        if let Some(inquiry) = self.choose_witnesses(&mut offer, id, now) {
            offer = match Box::pin(self.confirm_new(offer, &write, inquiry)).await? {
                Ok(offer) => offer,
                Err(delta) => {
                    let rival = Deltas::of_row(NamedWrite { delta, ..write });
                    let decided = LocalState::Decided { level };
                    return Ok(self.writes.replicate(&call, rival, decided).answer);
                }
            };
            call = budget.left(self.env.now());
        }
        let offered = LocalState::Offered { plan, offer };
        let answer = self.writes.replicate(&call, Deltas::of_row(write.clone()), offered).answer;
        let answer = answer.written(level).await;
        // If another attempt has been stored instead, its delta is brought to the level.
        if answer.is_err()
            && let Some(id) = id
            && let call = budget.left(self.env.now())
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

    /// The first witness to accept an offer decides it, so its denial and this replica's must make
    /// the write new. If they may not, it returns whom to ask first: among four or more replicas,
    /// while the vnode moves, or if this replica or every witness is rebuilding.
    fn choose_witnesses(
        &self,
        offer: &mut Offer,
        id: Option<WriteId>,
        now: Millis,
    ) -> Option<Inquiry> {
        let Some(id) = id.filter(|id| !id.is_internal()) else {
            let nobody = || Inquiry { holders: Holders::any_of([]), needs_pledges: false };
            return offer.witnesses.is_empty().then(nobody);
        };
        let (me, RowKey { keyspace, vnode, .. }) = (self.env.id(), &offer.write.row);
        let is_intact =
            |node| !self.cluster.peers().is_doubtful(node, *keyspace, *vnode, ReadClass::Local);
        let has_intact = offer.witnesses.iter().any(|node| is_intact(*node));
        if has_intact {
            // The others get the write once it is stored.
            offer.witnesses.retain(|node| is_intact(*node));
        }
        let holders = self.replica.holders((*keyspace, *vnode));
        // The pledges for an earlier attempt would make the witnesses refuse this one.
        let needs_pledges = offer.witnesses.iter().any(|it| Pledge::is_needed(&holders, me, *it))
            || offer.claim.as_ref().is_some_and(|it| it.pledge.is_some());
        let suffice =
            has_intact && !needs_pledges && self.replica.can_deny((*keyspace, *vnode), id, now);
        (!suffice).then_some(Inquiry { holders, needs_pledges })
    }

    /// Asks the holders for another attempt of a write, and returns the offer or that attempt's delta.
    /// The dot is minted by now, so its timestamp is below that of any write that follows a repeat
    /// which they have not seen yet.
    async fn confirm_new(
        &self,
        offer: Box<Offer>,
        write: &NamedWrite,
        Inquiry { holders, needs_pledges }: Inquiry,
    ) -> Result<Result<Box<Offer>, Delta>, RequestError> {
        let (call, epoch) = (offer.call, offer.epoch);
        let mut failure = Failure { write: false, ..offer.failure.clone() };
        // An offer without a witness is never sent.
        let needs_pledge = needs_pledges && !offer.witnesses.is_empty();
        let mut unsent = Unsent(Some(offer));
        let (me, delta) = (self.env.id(), fingerprint::strip(&write.delta));
        let (row, write_id, forward_to) = (write.row.clone(), write.write_id, Vec::new());
        let asked =
            &WriteDelta { row, delta, write_id, forward_to, reply_to: me, hinted: false, epoch };
        let ask = |node| async move {
            let request = ReplicaRequest::FindRival { write: asked.clone(), needs_pledge };
            self.rpc.ask_replica(&call, node, request).await.1
        };
        let others = holders.nodes().into_iter().filter(move |node| *node != me);
        let mut lookup =
            if needs_pledges { Lookup::with_pledges(holders) } else { Lookup::new(holders) };
        let own = self.witness.find_rival(asked, needs_pledge);
        // A minter keeps its pledge to a younger attempt.
        if matches!(own, ReplicaReply::Refused(Refusal::GivenUp)) {
            lookup.record(me, Report::Open);
        }
        let mut search = Search::new(lookup);
        search.record(me, Some(own));
        search = search.run(&self.cluster, &self.rpc, others, ask).await;
        if let Some((node, refusal)) = search.refusal.take() {
            failure.cause = Cause::Refused { node, refusal };
        }
        let sendable = match rivals::restore(search.into_verdict(), &write.delta) {
            Verdict::Repeated(rival) => return Ok(Err(rival)),
            Verdict::New => unsent.0.take_if(|it| !it.witnesses.is_empty()),
            Verdict::Unknown => None,
        };
        let place = (write.row.keyspace, write.row.vnode);
        sendable.map(Ok).ok_or_else(|| self.layout_chain.error_of(place, failure))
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
        let is_seen = || self.store.clock(keyspace, vnode).contains(dot);
        let is_named = |node: &NodeId| offer.attempt.witnesses.iter().any(|it| it.node == *node);
        assert!(
            offer.witnesses.iter().all(is_named),
            "every witness of an offer is asked to withdraw it"
        );
        while is_owner() {
            let fate =
                if is_seen() { Some(Fate::Stored) } else { self.fate_of(&call, offer).await };
            if fate == Some(Fate::Void) && guarded() {
                // The clock contains every dot of a retired incarnation.
                let clock = self.store.clock(keyspace, vnode);
                let has_arrived = clock.contains(dot) && !clock.dots().is_closed(dot.actor);
                debug_assert!(!has_arrived, "no replica has stored a void offer");
            }
            if let Some(deltas) = group.deltas().filter(|_| fate == Some(Fate::Stored)) {
                let decided = LocalState::Decided { level: ConsistencyLevel::One };
                // If this fails here, repair or the next turn brings the write.
                drop(self.writes.replicate(&call, deltas, decided).acknowledged().await);
            }
            let is_unused = matches!(fate, Some(Fate::Void | Fate::Untraced));
            if (is_unused || is_seen()) && self.store.release_dot(keyspace, vnode, dot).is_ok() {
                // No write brings the others an unused dot, so they would have a gap until repair.
                if is_unused {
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

    /// Withdraws an offer. Returns `None` if its fate is still unknown.
    async fn fate_of(&self, call: &CallContext, offer: &Offer) -> Option<Fate> {
        let (dot, row) = (offer.write.dot(), offer.write.row.clone());
        let (attempt, write) = (offer.attempt.clone(), OfferedWrite::Dot(dot.dot, offer.epoch));
        let lookup = self.withdraw(call, Withdrawal { attempt, row, write }, self.env.now()).await;
        let is_withdrawn = lookup.has_no_trace();
        match lookup.into_verdict() {
            Verdict::Repeated(_) => return Some(Fate::Stored),
            Verdict::New => return Some(Fate::Void),
            Verdict::Unknown if broken(Mutation::VoidUnansweredOffer) => return Some(Fate::Void),
            Verdict::Unknown if is_withdrawn => {}
            Verdict::Unknown => return None,
        }
        // A witness may have passed the write on before it lost it.
        let is_held = rivals::is_held_elsewhere(&self.cluster, &self.rpc, call, dot).await?;
        Some(if is_held { Fate::Stored } else { Fate::Untraced })
    }
}

spawner!(Offers);
