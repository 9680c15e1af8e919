//! The last step of every ordering: [`WriteCoordinator::replicate`] sends deltas to their replicas,
//! and answers once the consistency level is met.
//!
//! The pure [`PutMachine`] decides who gets a copy or a hint. This file performs its actions.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt};
use meridian_coordinator::key_fence::Obstacle;
use meridian_coordinator::message::{
    NamedWrite, Refusal, ReplicaReply, ReplicaRequest, WriteDelta,
};
use meridian_coordinator::{
    Cause, Failure, PutAction, PutActions, PutDone, PutEvent, PutMachine, PutTiming, PutWrite,
    WritePlan,
};
use meridian_crdt::{Context, Delta};
use meridian_service::{CallContext, RequestError};
use meridian_store::{Commit, Store, StoreError};
use meridian_transport::Class;
use meridian_types::{
    ConsistencyLevel, Epoch, KeyspaceId, Millis, Mutation, NodeId, RequestId, RowKey, VnodeId,
    broken,
};
use meridian_wire::replica::{PeerBody, PeerMessage};

use super::group::{Attachment, Deltas};
use super::order::Offer;
use crate::cluster::{ClusterView, TableRef};
use crate::coordinate::{Candidates, Running, Waiting};
use crate::env::{Env, millis};
use crate::hints::Hints;
use crate::load::{Budget, Load};
use crate::net::{Awaited, Call, Exchange, Rpc, UNHURRIED, encode};
use crate::paxos::LayoutChain;
use crate::repair::Replicate;
use crate::replica::Replica;

/// A row of this size would hold up the requests behind it, so other datacenters pull it. Several rows
/// are sent anyway, because a pull may split them.
const BULK_BYTES: usize = 2 << 20;

/// With more waiting requests frames fill by themselves, and beside more bytes an acknowledgement is cheap.
const UNHURRIED_CALLS: usize = 1_024;
const UNHURRIED_BYTES: usize = 8 << 10;

/// The first pause in which this node can learn of a vnode's new owners.
const FIRST_PAUSE_MS: u64 = 4;

/// How far an ordering has brought its deltas on this node.
pub(crate) enum LocalState<'a> {
    /// They are stored here, under the epoch of `plan`.
    Stored { plan: WritePlan, commit: Commit },
    /// They are stored here, and the `voters` have them from a proposal. The caller passes the
    /// voters' answers to [`WriteCoordinator::step_put`].
    Voted { plan: WritePlan, commit: Commit, voters: &'a [NodeId] },
    /// The dot is only held. The offer stores the delta here once a witness has it.
    Offered { plan: WritePlan, offer: Box<Offer> },
    /// The dots were reserved or decided earlier, perhaps under other owners. The deltas go to the
    /// current replicas, of which this node need not be one.
    Decided { level: ConsistencyLevel },
}

/// Deltas on their way to the replicas. They travel on if this is dropped.
pub(crate) struct Replicating {
    /// `None` if nothing was sent.
    pub(super) call: Option<Call>,
    pub(super) answer: Waiting<PutAnswer>,
    level: ConsistencyLevel,
}

impl Replicating {
    /// Waits until the consistency level is met.
    pub(crate) async fn acknowledged(self) -> Result<(), RequestError> {
        self.answer.written(self.level).await.map(drop)
    }
}

/// A write that has reached its consistency level.
#[derive(Debug)]
pub(crate) struct Written {
    pub(crate) done: PutDone,
    /// The writer's causal context after the write.
    pub(crate) context: Context,
}

pub(crate) type PutAnswer = Result<Written, RequestError>;

/// A put machine and the rest of its group, if it replicates one.
struct RunningPut {
    run: Running<PutMachine, PutAnswer>,
    group: Option<Attachment>,
    /// The replicas that were sent the write as a proposal or an offer.
    asked: Candidates,
    /// Set until a witness has stored the write. The machine meanwhile waits for its mint.
    offer: Option<Box<Offer>>,
    accepted: Option<Box<dyn FnOnce() + Send>>,
    /// The size of its keys and values.
    bytes: usize,
}

/// A put that waits for its replicas.
struct PutExchange {
    /// Dropping the node closes the table of requests, which ends this reference cycle.
    coordinator: Arc<WriteCoordinator>,
    put: RunningPut,
}

impl Exchange for PutExchange {
    fn replied(&mut self, rpc: &Rpc, call: Call, from: NodeId, reply: ReplicaReply) {
        let mut accept = |rival| {
            let offer = self.put.offer.take();
            self.put.accepted = offer.map(|it| Box::new(move || it.accept(call, rival)) as _);
        };
        let event = match reply {
            ReplicaReply::Written(_) => {
                accept(None);
                PutEvent::ReplicaAcked { from }
            }
            // The offer ends the put once the rival is stored. A failure would end one at ALL earlier.
            ReplicaReply::Named(rival) => return accept(Some(rival)),
            ReplicaReply::Refused(Refusal::Outranked(obstacle)) => {
                return self.coordinator.outranked(call, &mut self.put, from, obstacle);
            }
            ReplicaReply::Refused(refusal) => PutEvent::ReplicaRefused { from, refusal },
            _ => return rpc.note_mismatched_reply(from),
        };
        self.coordinator.step_put_locked(call, &mut self.put, event);
    }

    fn take_unlocked_work(&mut self) -> Option<Box<dyn FnOnce() + Send>> {
        self.put.accepted.take()
    }

    fn node_down(&mut self, _rpc: &Rpc, call: Call, node: NodeId) {
        self.coordinator.step_put_locked(call, &mut self.put, PutEvent::NodeDown { node });
    }

    fn awaited(&mut self) -> Option<&mut Awaited> {
        Some(&mut self.put.run.awaited)
    }

    fn time_passed(&mut self, _rpc: &Rpc, call: Call) {
        self.put.run.scheduled = None;
        self.coordinator.step_put_locked(call, &mut self.put, PutEvent::TimePassed);
    }

    fn hint_stored(&mut self, call: Call, target: NodeId) {
        self.coordinator.step_put_locked(call, &mut self.put, PutEvent::HintStored { target });
    }
}

/// Replicates a write and waits for the acknowledgements that its level requires.
pub(crate) struct WriteCoordinator {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) load: Arc<Load>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) hints: Arc<Hints>,
    pub(crate) layout_chain: Arc<LayoutChain>,
}

impl WriteCoordinator {
    /// Plans a write that this node will mint, unless it cannot succeed.
    pub(crate) fn plan(
        &self,
        call: &CallContext,
        table: &TableRef,
        vnode: VnodeId,
        level: ConsistencyLevel,
    ) -> Result<WritePlan, RequestError> {
        let (replicas, topology) =
            (table.keyspace.placement.replicas(vnode), self.cluster.topology());
        let alive = |node| self.cluster.is_alive(node);
        let plan = WritePlan::new(level, self.env.dc(), self.env.id(), replicas, alive, topology)?;
        self.load.check_time(call, level)?;
        self.rpc.check_room().map(|()| plan)
    }

    /// Sends deltas to their replicas, as soon as their commit on this node has settled.
    ///
    /// Everything up to the first wait runs on the caller's stack.
    pub(crate) fn replicate(
        self: &Arc<Self>,
        request: &CallContext,
        deltas: Deltas<'_>,
        local: LocalState<'_>,
    ) -> Replicating {
        let (plan, commit, voters, offer) = match local {
            LocalState::Stored { plan, commit } => (plan, Some(commit), &[][..], None),
            LocalState::Voted { plan, commit, voters } => (plan, Some(commit), voters, None),
            LocalState::Offered { plan, offer } => (plan, None, &[][..], Some(offer)),
            LocalState::Decided { level } => match self.store_decided(&deltas, level) {
                Ok((plan, commit)) => (plan, commit, &[][..], None),
                Err(error) => {
                    return Replicating {
                        call: None,
                        answer: Waiting::Answered(Err(error)),
                        level,
                    };
                }
            },
        };
        let (level, now, group) = (plan.level, self.env.now(), deltas.attachment());
        let NamedWrite { row, delta, write_id } = deltas.last;
        let bytes = row.key.len()
            + delta.entry.value.as_ref().map_or(0, Bytes::len)
            + group.as_ref().map_or(0, Attachment::bytes);
        let asked = offer.as_ref().map_or(voters, |offer| offer.witnesses());
        debug_assert_eq!(plan.leader, self.env.id(), "acknowledgements must come to this node");
        debug_assert!(!asked.contains(&plan.leader), "a node is not its own voter or witness");
        let asked = Candidates::from(asked);
        let run = self.start_machine(request, plan, PutWrite { row, write_id }, now);
        let mut put = RunningPut { run, group, asked, offer, accepted: None, bytes };
        let (call, mut actions) = (self.route(&mut put, level), PutActions::new());

        // The machine sends nothing until it is told that the delta is stored here and has settled.
        let waits = |it: &Commit| !self.store.is_settled(it) && !broken(Mutation::AckBeforeSettled);
        let (mut offered, mut unsettled) = (None, None);
        match (&put.offer, commit.filter(waits)) {
            (Some(offer), _) => offered = Some(offer.request()),
            (None, Some(commit)) => unsettled = Some((PutEvent::Minted(delta), commit)),
            (None, None) => put.run.machine.step(PutEvent::Minted(delta), now, &mut actions),
        }
        if put.run.machine.is_done() {
            self.perform_put(call, &mut put, actions, now);
            debug_assert!(put.run.is_answered(), "a put does not end without an answer");
            return Replicating { call: Some(call), answer: put.run.wait(), level };
        }
        let answer = put.run.wait();
        let exchange = PutExchange { coordinator: Arc::clone(self), put };
        let exchange = self.rpc.register(call, exchange, bytes);
        {
            let PutExchange { put, .. } = &mut *exchange.lock();
            self.perform_put(call, put, actions, now);
            self.put_stepped(call, put);
            if let Some(offer) = offered {
                self.send_offer(call, put, offer);
            }
        }
        if let Some((event, commit)) = unsettled {
            self.step_when_committed(call, event, &commit);
        }
        Replicating { call: Some(call), answer, level }
    }

    /// Brings decided deltas to a level. If the owners change meanwhile, the new ones get them,
    /// because the caller cannot start its write again.
    pub(crate) async fn replicate_decided(
        self: &Arc<Self>,
        budget: &Budget,
        deltas: Deltas<'_>,
        level: ConsistencyLevel,
    ) -> Result<(), RequestError> {
        let mut pause = FIRST_PAUSE_MS;
        loop {
            let call = budget.left(self.env.now());
            let result = self
                .replicate(&call, deltas.clone(), LocalState::Decided { level })
                .acknowledged()
                .await;
            let has_time = millis(budget.left(self.env.now()).timeout) > pause;
            if !(has_time && matches!(result, Err(RequestError::OwnersChanged { .. }))) {
                return result;
            }
            self.env.pause(pause).await;
            pause *= 2;
        }
    }

    /// Plans for the current owners, and stores the deltas if this node is one of them.
    fn store_decided(
        &self,
        Deltas { last: NamedWrite { row, delta, write_id }, group }: &Deltas<'_>,
        level: ConsistencyLevel,
    ) -> Result<(WritePlan, Option<Commit>), RequestError> {
        let (me, dc, view) = (self.env.id(), self.env.dc(), self.cluster.catalog());
        let unknown = RequestError::OwnersChanged { level, write: false };
        let replicas = view.keyspace(row.keyspace).ok_or(unknown)?.placement.replicas(row.vnode);
        let alive = |node| self.cluster.is_alive(node);
        let mut plan = WritePlan::named(level, dc, me, replicas, alive, self.cluster.topology())?;
        self.rpc.check_room()?;
        if plan.replicas.iter().all(|replica| replica.node != me) {
            return Ok((plan, None));
        }
        let now = self.env.wall();
        let applied = self.replica.timed(row, |store| match group {
            Some(writes) => store.apply_group(writes, *write_id, now),
            None => store.apply(row, delta, *write_id, now),
        });
        // A pull brings the deltas here later, and the others may meet the level meanwhile.
        if matches!(applied, Err(StoreError::BehindPull { .. })) {
            plan.leave_out(me);
            return Ok((plan, None));
        }
        // The epoch is checked after the write, so a migration copies every write that has counted.
        let admitted = applied.map_err(|error| self.replica.refusal(&error)).and_then(|it| {
            self.replica.check_epoch(row.keyspace, row.vnode, plan.epochs.of(dc))?;
            Ok(it.commit)
        });
        match admitted {
            Ok(commit) => Ok((plan, Some(commit))),
            Err(refusal) => {
                let cause = Cause::Refused { node: me, refusal };
                Err(self.error_of(row, Failure { level, write: true, cause, tally: plan.tally }))
            }
        }
    }

    fn start_machine(
        &self,
        request: &CallContext,
        plan: WritePlan,
        write: PutWrite,
        now: Millis,
    ) -> Running<PutMachine, PutAnswer> {
        let (level, deadline) = (plan.level, now.plus(millis(request.timeout)));
        let timing = PutTiming { deadline, hint_after_ms: millis(self.env.options().hint_after) };
        // The first action is always `Mint`, which the ordering has done.
        let machine = PutMachine::start(plan, write, timing, &mut PutActions::new());
        let mut run = Running::new(machine, request.id, deadline);
        run.counts_hints = level == ConsistencyLevel::Any;
        run
    }

    /// Steers a put around congested links and impaired nodes, and returns its call.
    fn route(&self, put: &mut RunningPut, level: ConsistencyLevel) -> Call {
        let is_bulk = put.bytes >= BULK_BYTES && put.group.iter().all(|it| it.earlier.is_empty());
        let links = self.rpc.links().filter(|_| !broken(Mutation::FloodFullLinks));
        let is_impaired = |node| self.cluster.impaired().contains(node);
        put.run.machine.avoid(|node| {
            is_bulk || is_impaired(node) || links.is_some_and(|it| it.is_backlogged(node))
        });
        put.run.machine.mark_impaired(is_impaired);
        let mut call = self.rpc.call_on(put.run.machine.write().row.vnode);
        // Until its last acknowledgement, a write takes room from new requests.
        if matches!(level, ConsistencyLevel::LocalQuorum | ConsistencyLevel::LocalOne)
            && self.rpc.in_flight().len() < UNHURRIED_CALLS
            && put.bytes < UNHURRIED_BYTES
        {
            call |= UNHURRIED;
        }
        call
    }

    fn send_offer(&self, call: Call, put: &mut RunningPut, offer: ReplicaRequest) {
        let (trace, body) = (Some(put.run.trace), PeerBody::Request(offer));
        let message = PeerMessage { call, trace, deadline_ms: None, body }.encode_entry();
        for to in put.asked.clone() {
            put.run.awaited.asked(&self.rpc, to);
            if self.rpc.send(to, Class::Foreground, message.clone()).is_err() {
                put.run.awaited.forget(to);
                self.step_put_locked(call, put, PutEvent::SendRefused { to });
            }
        }
    }

    /// Handles a witness that refuses an offer for its timestamp. It is healthy, so it needs no hint,
    /// but an ordinary copy once another witness has accepted the offer.
    fn outranked(&self, call: Call, put: &mut RunningPut, witness: NodeId, obstacle: Obstacle) {
        if !put.asked.contains(&witness)
            || put.offer.as_ref().is_some_and(|offer| !offer.awaits(witness, obstacle))
        {
            return;
        }
        put.asked.retain(|node| *node != witness);
        let Some(offer) = &mut put.offer else {
            let copy = put.run.machine.copy_sent_to(witness);
            let send = copy.map(|write| PutAction::Send { to: witness, write });
            self.perform_put(call, put, send.into_iter().collect(), self.env.now());
            return self.put_stepped(call, put);
        };
        if offer.is_renewed_after(call, witness, obstacle) {
            let request = offer.request();
            put.asked = offer.witnesses().into();
            self.send_offer(call, put, request);
        } else if let Some(offer) = put.offer.take_if(|it| it.witnesses().is_empty()) {
            self.fail_locked(call, put, offer.abandon());
        }
    }

    /// Ends a put whose offer is not stored here.
    pub(super) fn end_offer(&self, call: Call, error: RequestError) {
        self.rpc.with_exchange(call, |PutExchange { put, .. }| self.fail_locked(call, put, error));
    }

    /// Makes a replica pull what no put will send.
    pub(super) fn leave_to_repair(&self, peer: NodeId, keyspace: KeyspaceId) {
        self.hints.leave_to_repair(peer, keyspace);
    }

    fn fail_locked(&self, call: Call, put: &mut RunningPut, error: RequestError) {
        if !put.run.is_answered() {
            put.run.reply(Err(error));
        }
        self.rpc.after_step(call, true, None, &mut put.run.scheduled);
    }

    /// Steps a put once a commit has settled, so that no delta leaves that a crash could take back.
    pub(super) fn step_when_committed(
        self: &Arc<Self>,
        call: Call,
        event: PutEvent,
        commit: &Commit,
    ) {
        self.replica.when_committed((call, commit), self, move |this, settled| {
            this.step_put(call, settled.map_or_else(PutEvent::MintFailed, |()| event));
        });
    }

    /// Steps a waiting put. Events for finished puts are ignored.
    pub(super) fn step_put(&self, call: Call, event: PutEvent) {
        self.rpc.with_exchange(call, |PutExchange { put, .. }| {
            self.step_put_locked(call, put, event);
        });
    }

    fn step_put_locked(&self, call: Call, put: &mut RunningPut, event: PutEvent) {
        let now = self.env.now();
        let mut actions = PutActions::new();
        let is_refused = put.offer.as_mut().is_some_and(|offer| offer.is_refused_after(&event));
        put.run.machine.step(event, now, &mut actions);
        self.perform_put(call, put, actions, now);
        match put.offer.take_if(|_| is_refused || put.run.machine.is_done()) {
            Some(offer) => self.fail_locked(call, put, offer.abandon()),
            None => self.put_stepped(call, put),
        }
    }

    fn put_stepped(&self, call: Call, put: &mut RunningPut) {
        let (done, wakeup) = (put.run.machine.is_done(), put.run.machine.next_wakeup());
        self.rpc.after_step(call, done, wakeup, &mut put.run.scheduled);
    }

    /// Performs the machine's actions, and those that result from them.
    fn perform_put(&self, call: Call, put: &mut RunningPut, mut actions: PutActions, now: Millis) {
        let mut copies = EncodedCopies { call, trace: put.run.trace, plain: None };
        while !actions.is_empty() {
            let mut next = PutActions::new();
            for action in actions {
                match action {
                    PutAction::Mint | PutAction::Done => {}
                    PutAction::Send { to, .. } if put.asked.contains(&to) => {}
                    PutAction::Send { to, write } => {
                        // The replicas behind a forwarder reply directly.
                        for node in write.forward_to.iter().copied().chain([to]) {
                            put.run.awaited.asked(&self.rpc, node);
                        }
                        let copy = copies.of(write, put.group.as_ref());
                        if self.rpc.send(to, Class::Foreground, copy).is_err() {
                            put.run.awaited.forget(to);
                            put.run.machine.step(PutEvent::SendRefused { to }, now, &mut next);
                        }
                    }
                    PutAction::StoreHint { target, write } => {
                        let counts = put.run.counts_hints && !put.run.is_answered();
                        let earlier = put.group.as_ref().map(|group| group.earlier.clone());
                        self.hints.store(target, write, earlier, call, counts);
                    }
                    PutAction::LeaveToRepair { target } => {
                        self.hints.leave_to_repair(target, put.run.machine.write().row.keyspace);
                    }
                    PutAction::Reply(result) => {
                        let answer = self.put_answer(&put.run.machine, result);
                        put.run.reply(answer);
                    }
                }
            }
            actions = next;
        }
    }

    fn put_answer(&self, machine: &PutMachine, result: Result<PutDone, Failure>) -> PutAnswer {
        let done = result.map_err(|failure| self.error_of(&machine.write().row, failure))?;
        Ok(Written { done, context: machine.written_context().unwrap_or_default() })
    }

    fn error_of(&self, row: &RowKey, failure: Failure) -> RequestError {
        self.layout_chain.error_of((row.keyspace, row.vnode), failure)
    }
}

impl Replicate for WriteCoordinator {
    fn replicate_stored(
        self: Arc<Self>,
        group: &[(RowKey, Delta)],
        commit: Commit,
    ) -> BoxFuture<'_, bool> {
        let start = || {
            let (call, deltas) = (self.env.new_call(), Deltas::of_group(group, None)?);
            let RowKey { table, vnode, .. } = deltas.last.row;
            let table = self.cluster.catalog().find_table(|it| it.id == table).cloned()?;
            let plan = self.plan(&call, &table, vnode, ConsistencyLevel::LocalQuorum).ok()?;
            Some(self.replicate(&call, deltas, LocalState::Stored { plan, commit }))
        };
        let started = start();
        Box::pin(async { started?.acknowledged().await.ok() }.map(|it| it.is_some()))
    }
}

/// The replica writes of one put differ only in their forwarding lists and epochs. Those without a
/// forwarding list are encoded once for each epoch.
struct EncodedCopies {
    call: Call,
    trace: RequestId,
    /// The last such encoding, with its epoch.
    plain: Option<(Epoch, Bytes)>,
}

impl EncodedCopies {
    fn of(&mut self, write: WriteDelta, group: Option<&Attachment>) -> Bytes {
        debug_assert!(!write.hinted, "a copy that counts for the level must pass the epoch fence");
        let (forwarded, epoch) = (!write.forward_to.is_empty(), write.epoch);
        if let Some((_, plain)) = self.plain.as_ref().filter(|it| !forwarded && it.0 == epoch) {
            return plain.clone();
        }
        let request = match group {
            None => ReplicaRequest::Write(write),
            Some(group) => ReplicaRequest::WriteGroup(Box::new(group.message(write))),
        };
        let encoded = encode(self.call, Some(self.trace), PeerBody::Request(request));
        if !forwarded {
            self.plain = Some((epoch, encoded.clone()));
        }
        encoded
    }
}
