//! Runs put machines: mints the dot locally, sends replica writes, stores hints and replies.

use std::sync::Arc;

use bytes::Bytes;
use meridian_coordinator::message::{
    NamedWrite, Refusal, ReplicaReply, ReplicaRequest, WriteDelta,
};
use meridian_coordinator::{
    Cause, Failure, PutAction, PutActions, PutDone, PutEvent, PutMachine, PutTiming, PutWrite,
    WritePlan,
};
use meridian_crdt::{Context, Delta};
use meridian_service::{CallContext, RequestError};
use meridian_store::{Commit, LocalWrite, Minted, Store};
use meridian_transport::Class;
use meridian_types::{
    ConsistencyLevel, Epoch, KeyspaceId, Millis, Mutation, NodeId, RequestId, RowKey, VnodeId,
    WriteId, broken,
};
use meridian_wire::replica::PeerBody;

use super::group::{Attachment, Group};
use super::order::Offer;
use crate::cluster::{ClusterView, TableRef};
use crate::coordinate::{Candidates, Running, Waiting};
use crate::env::{Env, millis};
use crate::hints::Hints;
use crate::load::Load;
use crate::net::{Awaited, Call, Exchange, Rpc, UNHURRIED, encode};
use crate::paxos::LayoutChain;
use crate::replica::Replica;

/// A row of this size would hold up the requests behind it, so other datacenters pull it. Several rows
/// are sent anyway, because a pull may split them.
const BULK_BYTES: usize = 2 << 20;

/// With more waiting requests frames fill by themselves, and beside more bytes an acknowledgement is cheap.
const UNHURRIED_CALLS: usize = 1_024;
const UNHURRIED_BYTES: usize = 8 << 10;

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
            ReplicaReply::Named(rival) => {
                accept(Some(rival));
                PutEvent::SendRefused { to: from }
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
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    rpc: Arc<Rpc>,
    load: Arc<Load>,
    replica: Arc<Replica>,
    hints: Arc<Hints>,
    layout_chain: Arc<LayoutChain>,
}

impl WriteCoordinator {
    #[expect(clippy::too_many_arguments, reason = "one argument for each dependency")]
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        rpc: Arc<Rpc>,
        load: Arc<Load>,
        replica: Arc<Replica>,
        hints: Arc<Hints>,
        layout_chain: Arc<LayoutChain>,
    ) -> Self {
        Self { env, store, cluster, rpc, load, replica, hints, layout_chain }
    }

    /// Writes one row at a level, with this node as its leading replica.
    ///
    /// Everything up to the first wait runs on the caller's stack.
    pub(crate) fn put_row(
        self: &Arc<Self>,
        call: &CallContext,
        table: &TableRef,
        row: RowKey,
        write: LocalWrite,
        level: ConsistencyLevel,
    ) -> Result<Waiting<PutAnswer>, RequestError> {
        let (write_id, plan) = (write.write_id, self.plan(call, table, row.vnode, level)?);
        let write = LocalWrite { epoch: Some(plan.epochs.of(self.env.dc())), ..write };
        let Minted { delta, commit, .. } = self.replica.mint(&row, write, level)?;
        self.load.note_stored(table);
        Ok(self.start_row(call, plan, (NamedWrite { row, delta, write_id }, commit)))
    }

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

    /// Starts to replicate a row that is stored here.
    pub(super) fn start_row(
        self: &Arc<Self>,
        call: &CallContext,
        plan: WritePlan,
        (NamedWrite { row, delta, write_id }, commit): (NamedWrite, Commit),
    ) -> Waiting<PutAnswer> {
        self.replicate(call, plan, PutWrite { row, write_id }, Ok((delta, Some(commit))), None, &[])
            .1
    }

    /// Starts a put that sends its delta to the witnesses before it is stored here.
    pub(super) fn start_offer(
        self: &Arc<Self>,
        context: &CallContext,
        plan: WritePlan,
        offer: Offer,
    ) -> Waiting<PutAnswer> {
        let (NamedWrite { row, delta, write_id }, request) = (offer.write(), offer.request());
        let what = PutWrite { row: row.clone(), write_id: *write_id };
        let (call, mut put, bytes) =
            self.prepare(context, plan, (what, Some(delta)), None, offer.witnesses());
        let (waiting, witnesses) = (put.run.wait(), put.asked.clone());
        put.offer = Some(Box::new(offer));
        let message = encode(call, Some(context.id), PeerBody::Request(request));
        let exchange =
            self.rpc.register(call, PutExchange { coordinator: Arc::clone(self), put }, bytes);
        let PutExchange { put, .. } = &mut *exchange.lock();
        self.put_stepped(call, put);
        for to in witnesses {
            put.run.awaited.asked(&self.rpc, to);
            if self.rpc.send(to, Class::Foreground, message.clone()).is_err() {
                put.run.awaited.forget(to);
                self.step_put_locked(call, put, PutEvent::SendRefused { to });
            }
        }
        waiting
    }

    /// Ends a put whose offer is not stored here.
    pub(super) fn end_offer(&self, call: Call, failure: Failure) {
        self.rpc
            .with_exchange(call, |PutExchange { put, .. }| self.fail_locked(call, put, failure));
    }

    /// Makes a replica pull what no put will send.
    pub(super) fn leave_to_repair(&self, peer: NodeId, keyspace: KeyspaceId) {
        self.hints.leave_to_repair(peer, keyspace);
    }

    fn fail_locked(&self, call: Call, put: &mut RunningPut, failure: Failure) {
        if !put.run.is_answered() {
            put.run.reply(Err(self.error_of(&put.run.machine.write().row, failure)));
        }
        self.rpc.after_step(call, true, None, &mut put.run.scheduled);
    }

    /// Writes one row whose dot is already reserved. This node need not be a replica.
    pub(super) fn put_named(
        self: &Arc<Self>,
        call: &CallContext,
        table: &TableRef,
        named: NamedWrite,
        level: ConsistencyLevel,
    ) -> Result<Waiting<PutAnswer>, RequestError> {
        let NamedWrite { row, delta, write_id } = named;
        let replicas = table.keyspace.placement.replicas(row.vnode);
        let alive = |node| self.cluster.is_alive(node);
        let plan = WritePlan::named(
            level,
            self.env.dc(),
            self.env.id(),
            replicas,
            alive,
            self.cluster.topology(),
        )?;
        let is_replica = replicas.contains(self.env.id());
        let epoch = plan.epochs.of(self.env.dc());
        self.rpc.check_room()?;
        let store = |row: &RowKey| {
            if !is_replica {
                return Ok((delta, None));
            }
            let now = self.env.wall();
            let applied = self.replica.timed(row, |store| store.apply(row, &delta, write_id, now));
            let applied = applied.map_err(|error| self.replica.refusal(&error))?;
            self.replica.check_epoch(row.keyspace, row.vnode, epoch)?;
            Ok((delta, Some(applied.commit)))
        };
        let stored = store(&row);
        Ok(self.replicate(call, plan, PutWrite { row, write_id }, stored, None, &[]).1)
    }

    /// Stores a group whose dots exist, if this node is a replica, and replicates it.
    pub(crate) async fn put_group(
        self: &Arc<Self>,
        call: &CallContext,
        group: &Group,
        level: ConsistencyLevel,
    ) -> Result<(), RequestError> {
        let Some((row, _)) = group.writes.last() else { return Ok(()) };
        let (me, dc, view) = (self.env.id(), self.env.dc(), self.cluster.catalog());
        let unknown = RequestError::OwnersChanged { level, write: false };
        let replicas = view.keyspace(row.keyspace).ok_or(unknown)?.placement.replicas(row.vnode);
        let alive = |node| self.cluster.is_alive(node);
        let plan = WritePlan::named(level, dc, me, replicas, alive, self.cluster.topology())?;
        self.rpc.check_room()?;
        let mut commit = None;
        if plan.replicas.iter().any(|replica| replica.node == me) {
            let applied = self.store.apply_group(&group.writes, group.write_id, self.env.wall());
            let admitted = applied.map_err(|error| self.replica.refusal(&error)).and_then(|it| {
                self.replica.check_epoch(row.keyspace, row.vnode, plan.epochs.of(dc))?;
                Ok(it.commit)
            });
            commit = Some(admitted.map_err(|refusal| {
                let (cause, tally) = (Cause::Refused { node: me, refusal }, plan.tally.clone());
                Failure { level, write: true, cause, tally }.into_error(self.cluster.topology())
            })?);
        }
        self.replicate_group(call, plan, group, commit).await
    }

    /// Replicates a group once `commit` has settled, and waits for the plan's level.
    pub(crate) async fn replicate_group(
        self: &Arc<Self>,
        call: &CallContext,
        plan: WritePlan,
        group: &Group,
        commit: Option<Commit>,
    ) -> Result<(), RequestError> {
        let level = plan.level;
        let Some((_, waiting)) =
            self.start_group(call, plan, (&group.writes, group.write_id, commit), &[])
        else {
            return Ok(());
        };
        waiting.written(level).await.map(drop)
    }

    /// Starts to replicate a group, unless it is empty. The `voters` have been sent it already, and
    /// the caller passes their answers to [`Self::step_put`].
    pub(super) fn start_group(
        self: &Arc<Self>,
        call: &CallContext,
        plan: WritePlan,
        (writes, write_id, commit): (&[(RowKey, Delta)], Option<WriteId>, Option<Commit>),
        voters: &[NodeId],
    ) -> Option<(Call, Waiting<PutAnswer>)> {
        let ((row, last), earlier) = writes.split_last()?;
        let what = PutWrite { row: row.clone(), write_id };
        let earlier = earlier.iter().map(|(row, delta)| (row.key.clone(), delta.clone())).collect();
        let attachment = Some(Attachment { earlier });
        let stored = Ok((last.clone(), commit));
        Some(self.replicate(call, plan, what, stored, attachment, voters))
    }

    /// Replicates a write that has its dot, once its commit has settled.
    fn replicate(
        self: &Arc<Self>,
        call: &CallContext,
        plan: WritePlan,
        what: PutWrite,
        minted: Result<(Delta, Option<Commit>), Refusal>,
        group: Option<Attachment>,
        asked: &[NodeId],
    ) -> (Call, Waiting<PutAnswer>) {
        let (now, delta) = (self.env.now(), minted.as_ref().ok().map(|(delta, _)| delta));
        let (call, mut put, bytes) = self.prepare(call, plan, (what, delta), group, asked);
        let (event, unsettled) = match minted {
            Ok((delta, commit)) => {
                let settled = commit.as_ref().is_none_or(|commit| self.store.is_settled(commit));
                let waits = !settled && !broken(Mutation::AckBeforeSettled);
                (PutEvent::Minted(delta), commit.filter(|_| waits))
            }
            Err(refusal) => (PutEvent::MintFailed(refusal), None),
        };
        let waiting = match unsettled {
            Some(commit) => self.wait_for_mint(call, put, bytes, event, &commit),
            None => {
                let mut actions = PutActions::new();
                put.run.machine.step(event, now, &mut actions);
                self.run_put(call, put, bytes, actions, now)
            }
        };
        (call, waiting)
    }

    /// A put that waits for its mint, with its call and size.
    fn prepare(
        &self,
        call: &CallContext,
        plan: WritePlan,
        (what, delta): (PutWrite, Option<&Delta>),
        group: Option<Attachment>,
        asked: &[NodeId],
    ) -> (Call, RunningPut, usize) {
        let (level, value) = (plan.level, delta.and_then(|it| it.entry.value.as_ref()));
        let bytes = what.row.key.len()
            + value.map_or(0, Bytes::len)
            + group.as_ref().map_or(0, Attachment::bytes);
        let now = self.env.now();
        let timing = PutTiming {
            deadline: now.plus(millis(call.timeout)),
            hint_after_ms: millis(self.env.options().hint_after),
        };
        // The first action is always `Mint`, and it is done here.
        let machine = PutMachine::start(plan, what, timing, &mut PutActions::new());
        let mut put = RunningPut {
            run: Running::new(machine, call.id, timing.deadline),
            group,
            asked: asked.into(),
            offer: None,
            accepted: None,
        };
        put.run.counts_hints = level == ConsistencyLevel::Any;
        let is_bulk = bytes >= BULK_BYTES && put.group.iter().all(|it| it.earlier.is_empty());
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
            && bytes < UNHURRIED_BYTES
        {
            call |= UNHURRIED;
        }
        (call, put, bytes)
    }

    /// Runs a put whose dot is minted.
    fn run_put(
        self: &Arc<Self>,
        call: Call,
        mut put: RunningPut,
        bytes: usize,
        actions: PutActions,
        now: Millis,
    ) -> Waiting<PutAnswer> {
        if put.run.machine.is_done() {
            self.perform_put(call, &mut put, actions, now);
            return put.run.wait();
        }
        let waiting = put.run.wait();
        let exchange = PutExchange { coordinator: Arc::clone(self), put };
        let exchange = self.rpc.register(call, exchange, bytes);
        {
            let PutExchange { put, .. } = &mut *exchange.lock();
            self.perform_put(call, put, actions, now);
            self.put_stepped(call, put);
        }
        waiting
    }

    /// Holds the delta back until its local commit has settled.
    fn wait_for_mint(
        self: &Arc<Self>,
        call: Call,
        mut put: RunningPut,
        bytes: usize,
        event: PutEvent,
        commit: &Commit,
    ) -> Waiting<PutAnswer> {
        let waiting = put.run.wait();
        let exchange = PutExchange { coordinator: Arc::clone(self), put };
        let exchange = self.rpc.register(call, exchange, bytes);
        {
            let PutExchange { put, .. } = &mut *exchange.lock();
            self.put_stepped(call, put);
        }
        self.step_when_committed(call, event, commit);
        waiting
    }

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
    pub(super) fn step_put(self: &Arc<Self>, call: Call, event: PutEvent) {
        self.rpc.with_exchange(call, |PutExchange { put, .. }| {
            self.step_put_locked(call, put, event);
        });
    }

    fn step_put_locked(self: &Arc<Self>, call: Call, put: &mut RunningPut, event: PutEvent) {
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
    fn perform_put(
        self: &Arc<Self>,
        call: Call,
        put: &mut RunningPut,
        mut actions: PutActions,
        now: Millis,
    ) {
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

    fn put_answer(
        self: &Arc<Self>,
        machine: &PutMachine,
        result: Result<PutDone, Failure>,
    ) -> PutAnswer {
        let done = result.map_err(|failure| self.error_of(&machine.write().row, failure))?;
        Ok(Written { done, context: machine.written_context().unwrap_or_default() })
    }

    /// The client's error. If a replica knows newer owners, this node asks for them.
    fn error_of(&self, row: &RowKey, failure: Failure) -> RequestError {
        self.layout_chain.note_owners(row, &failure);
        failure.into_error(self.cluster.topology())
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
