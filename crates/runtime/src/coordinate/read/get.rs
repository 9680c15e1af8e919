//! Runs get machines: reads the local store, asks other replicas, repairs stale ones and replies.

use std::sync::Arc;

use bytes::Bytes;
use meridian_coordinator::message::{
    OutlineRequest, ReadKind, Refusal, ReplicaReply, ReplicaRequest,
};
use meridian_coordinator::{
    Failure, GetAction, GetActions, GetDone, GetEvent, GetMachine, GetOptions, ReadPlan,
};
use meridian_crdt::{Context, Row};
use meridian_service::{CallContext, RequestError};
use meridian_store::Commit;
use meridian_transport::Class;
use meridian_types::{ConsistencyLevel, Epoch, Millis, NodeId, ReadClass, RowKey};
use meridian_vfs::at_once;
use meridian_wire::replica::PeerBody;

use super::ReadCoordinator;
use crate::cluster::TableRef;
use crate::coordinate::running::{Running, Waiting};
use crate::env::{Spawner, millis};
use crate::net::{Awaited, Call, Exchange, Rpc, encode, encode_by};
use crate::replica::{Reading, digest_for};

pub(crate) type GetAnswer = Result<GetDone, RequestError>;

type RunningGet = Running<GetMachine, GetAnswer>;

/// The row that a read reads, and the layout that it was planned with.
#[derive(Clone, Debug)]
pub(crate) struct ReadRow {
    pub(crate) row: RowKey,
    pub(crate) class: ReadClass,
    /// The local epoch that the read was planned with.
    pub(crate) epoch: Epoch,
    /// What the reader's session has seen of the vnode, if there is a session.
    pub(crate) seen: Option<Arc<Context>>,
    /// Whether it waits for the staged writes in its slot.
    is_isolated: bool,
    /// The version of the merge function, if outlines will do.
    function: Option<u64>,
}

impl ReadRow {
    /// What to ask a replica for, given the versions that have arrived.
    fn outline(&self, machine: &GetMachine, kind: ReadKind) -> Option<Box<OutlineRequest>> {
        let function = self.function?;
        let known = (kind == ReadKind::Data).then(|| machine.first_coverage()).flatten();
        Some(Box::new(OutlineRequest { function, known }))
    }

    fn isolation(&self) -> Option<ReadClass> {
        self.is_isolated.then_some(self.class)
    }
}

/// A get that waits for its replicas.
struct GetExchange {
    /// Dropping the node closes the table of requests, which ends this reference cycle.
    coordinator: Arc<ReadCoordinator>,
    get: RunningGet,
    target: ReadRow,
}

impl Exchange for GetExchange {
    fn replied(&mut self, _rpc: &Rpc, call: Call, from: NodeId, reply: ReplicaReply) {
        for event in get_events(from, reply) {
            self.step(call, event);
        }
    }

    fn node_down(&mut self, _rpc: &Rpc, call: Call, node: NodeId) {
        self.step(call, GetEvent::NodeDown { node });
    }

    fn awaited(&mut self) -> Option<&mut Awaited> {
        Some(&mut self.get.awaited)
    }

    fn time_passed(&mut self, _rpc: &Rpc, call: Call) {
        self.get.scheduled = None;
        self.step(call, GetEvent::TimePassed);
    }
}

impl GetExchange {
    fn step(&mut self, call: Call, event: GetEvent) {
        let (reads, machine) = (&self.coordinator, &mut self.get.machine);
        let now = reads.env.now();
        if machine.hedge_is_due(now) && !reads.may_hedge(machine.awaited(), now) {
            machine.postpone_hedge(reads.next_hedge(now));
        }
        let mut actions = GetActions::new();
        machine.step(event, now, &mut actions);
        self.advance(call, actions, now);
    }

    fn advance(&mut self, call: Call, actions: GetActions, now: Millis) {
        let (reads, target) = (&self.coordinator, &self.target);
        Performer { reads, call, get: &mut self.get, target }.perform(actions, now);
        let Running { machine, scheduled, .. } = &mut self.get;
        reads.rpc.after_step(call, machine.is_done(), machine.next_wakeup(), scheduled);
    }
}

impl ReadCoordinator {
    /// Reads one row at a level.
    ///
    /// As with writes, everything up to the first wait happens on the caller's stack.
    pub(crate) fn get_row(
        self: &Arc<Self>,
        call: &CallContext,
        table: &TableRef,
        key: Bytes,
        level: ConsistencyLevel,
        with_context: bool,
        seen: Option<Arc<Context>>,
    ) -> Result<Waiting<GetAnswer>, RequestError> {
        self.get_row_or_outline(call, (table, key), level, with_context, seen, None)
    }

    /// As [`Self::get_row`]. With the version of the table's merge function, the answer may be an
    /// outline, or say that it [needs rows](GetDone::needs_rows).
    pub(crate) fn get_row_or_outline(
        self: &Arc<Self>,
        call: &CallContext,
        (table, key): (&TableRef, Bytes),
        level: ConsistencyLevel,
        with_context: bool,
        seen: Option<Arc<Context>>,
        function: Option<u64>,
    ) -> Result<Waiting<GetAnswer>, RequestError> {
        let row = self.store.row_key(&table.def, key);
        let plan = self.plan_read(table, row.vnode, level)?;
        self.start_get(call, (table, row), &plan, with_context, seen, (!table.is_typed(), function))
    }

    /// Reads a row or an outline with its context for Paxos, whose caller may itself hold the key.
    pub(crate) fn get_past_holds(
        self: &Arc<Self>,
        call: &CallContext,
        table: &TableRef,
        key: Bytes,
        level: ConsistencyLevel,
        function: Option<u64>,
    ) -> Result<Waiting<GetAnswer>, RequestError> {
        let row = self.store.row_key(&table.def, key);
        let plan = self.plan_read(table, row.vnode, level)?;
        self.start_get(call, (table, row), &plan, true, None, (false, function))
    }

    /// Reads one row from the replicas of a plan.
    pub(crate) fn start_get(
        self: &Arc<Self>,
        call: &CallContext,
        (table, row): (&TableRef, RowKey),
        plan: &ReadPlan,
        with_context: bool,
        seen: Option<Arc<Context>>,
        (is_isolated, function): (bool, Option<u64>),
    ) -> Result<Waiting<GetAnswer>, RequestError> {
        let class = ReadClass::of(plan.level);
        self.load.check_time(call, plan.level)?;
        self.rpc.check_room()?;
        let now = self.env.now();
        let options = GetOptions {
            policy: table.def.options.policy,
            with_context,
            deadline: now.plus(millis(call.timeout)),
            hedge_at: self.schedule_hedge(now),
        };
        let mut actions = GetActions::new();
        let machine = GetMachine::start_in_session(plan, options, seen.clone(), &mut actions);
        let mut get = Running::new(machine, call.id, options.deadline);
        get.machine.set_row(&row.key, self.env.wall());
        if function.is_some() {
            get.machine.expect_outlines();
        }
        let epoch = get.machine.epoch_for(self.env.id());
        let bytes = row.key.len();
        let target = ReadRow { row, class, epoch, seen, is_isolated, function };
        let number = self.rpc.call_on(target.row.vnode);
        let actions = self.read_here(&mut get, &target, actions, now);
        if get.machine.is_done() {
            Performer { reads: self, call: number, get: &mut get, target: &target }
                .perform(actions, now);
            return Ok(get.wait());
        }
        let waiting = get.wait();
        let exchange = GetExchange { coordinator: Arc::clone(self), get, target };
        self.rpc.register(number, exchange, bytes).lock().advance(number, actions, now);
        Ok(waiting)
    }

    /// Performs the local reads. The remaining actions use links, and their replies can arrive as
    /// soon as they are sent.
    fn read_here(
        &self,
        get: &mut RunningGet,
        target: &ReadRow,
        actions: GetActions,
        now: Millis,
    ) -> GetActions {
        let mut rest = GetActions::new();
        for action in actions {
            match action {
                GetAction::Read { from, kind, covering }
                    if from == self.env.id() && self.is_ready(target, covering) =>
                {
                    let outline = target.outline(&get.machine, kind);
                    match at_once(|| self.read_store(target, kind, outline.as_deref())) {
                        Some((event, None)) => get.machine.step(event, now, &mut rest),
                        // The read is repeated once the request is registered and can wait.
                        _ => rest.push(GetAction::Read { from, kind, covering }),
                    }
                }
                other => rest.push(other),
            }
        }
        rest
    }

    /// Whether this node has what the read must see. Only a `covering` read needs the session's writes.
    fn is_ready(&self, target: &ReadRow, covering: bool) -> bool {
        let seen = target.seen.as_deref().filter(|_| covering);
        self.replica.is_row_ready(&target.row, target.isolation(), seen)
    }

    /// Reads once this node is ready, from the disk if necessary, or reports that it is not.
    fn read_when_ready(
        self: &Arc<Self>,
        call: Call,
        target: ReadRow,
        (kind, outline): (ReadKind, Option<Box<OutlineRequest>>),
        covering: bool,
        until: Millis,
    ) {
        self.spawn(move |this| async move {
            let (from, seen) = (this.env.id(), target.seen.as_deref().filter(|_| covering));
            let waited = this.replica.wait_for_row(&target.row, target.isolation(), seen).await;
            let read_now = || this.read_store(&target, kind, outline.as_deref());
            let read = match waited.map(|()| at_once(read_now)) {
                Ok(Some(read)) => Ok(read),
                Ok(None) => {
                    let reader = Arc::clone(&this);
                    let read = move || reader.read_store(&target, kind, outline.as_deref());
                    this.replica.disk.run(until, read).await
                }
                Err(refusal) => Err(refusal),
            };
            let (mut event, unsettled) =
                read.unwrap_or_else(|refusal| (GetEvent::ReadRefused { from, refusal }, None));
            if let Some(commit) = unsettled
                && let Err(refusal) = this.replica.committed(&commit).await
            {
                event = GetEvent::ReadRefused { from, refusal };
            }
            this.step_get(call, event);
        });
    }

    /// The local read, and the commit that must settle before it counts.
    fn read_store(
        &self,
        target: &ReadRow,
        kind: ReadKind,
        outline: Option<&OutlineRequest>,
    ) -> (GetEvent, Option<Commit>) {
        let (from, ReadRow { row, class, epoch, seen, .. }) = (self.env.id(), target);
        let read =
            self.replica.read_as(row, *class, *epoch, seen.is_some(), outline.map(|it| (kind, it)));
        let Reading { version, unsettled } = match read {
            Ok(reading) => reading,
            Err(refusal) => return (GetEvent::ReadRefused { from, refusal }, None),
        };
        let event = match kind {
            ReadKind::Data => GetEvent::DataArrived { from, version },
            ReadKind::Digest => GetEvent::DigestArrived {
                from,
                digest: digest_for(&version.row, outline.is_some()),
            },
        };
        (event, unsettled)
    }

    /// Steps a get once a commit has settled. It defers the step, because the caller may hold the
    /// get's lock and the commit may have settled already.
    fn step_get_when_committed(
        self: &Arc<Self>,
        call: Call,
        commit: &Commit,
        event: impl FnOnce(Result<(), Refusal>) -> GetEvent + Send + 'static,
    ) {
        self.replica.when_committed((call, commit), self, move |this, settled| {
            let event = event(settled);
            let owner = Arc::clone(this);
            this.rpc.rounds().of(call).defer(move || owner.step_get(call, event));
        });
    }

    /// Steps a waiting get. Events for finished gets are ignored.
    fn step_get(&self, call: Call, event: GetEvent) {
        self.rpc.with_exchange(call, |it: &mut GetExchange| it.step(call, event));
    }
}

/// Performs the actions of a get, which need not be registered if it has ended on this node.
struct Performer<'a> {
    reads: &'a Arc<ReadCoordinator>,
    call: Call,
    get: &'a mut RunningGet,
    target: &'a ReadRow,
}

impl Performer<'_> {
    fn perform(&mut self, mut actions: GetActions, now: Millis) {
        let (reads, row) = (self.reads, &self.target.row);
        while !actions.is_empty() {
            let mut next = GetActions::new();
            for action in actions {
                let event = match action {
                    GetAction::Read { from, kind, covering } => self.read(from, kind, covering),
                    GetAction::Repair { to, version, coverage } => {
                        self.repair(to, version, coverage)
                    }
                    GetAction::Reply(result) => {
                        let answer = self.answer(result);
                        self.get.reply(answer);
                        None
                    }
                    GetAction::Done => {
                        // A verification logs the keys that differ.
                        if self.get.machine.suspects_loss() && reads.cluster.may_keep(row.keyspace)
                        {
                            reads.store.suspect_loss(row);
                        }
                        None
                    }
                };
                if let Some(event) = event {
                    self.get.machine.step(event, now, &mut next);
                }
            }
            actions = next;
        }
    }

    /// Reads locally or asks another replica. An immediate result is returned as an event.
    fn read(&mut self, from: NodeId, kind: ReadKind, covering: bool) -> Option<GetEvent> {
        let Self { reads, call, target, .. } = *self;
        let outline = target.outline(&self.get.machine, kind);
        if from == reads.env.id() {
            let read = || at_once(|| reads.read_store(target, kind, outline.as_deref()));
            let Some((event, unsettled)) = reads.is_ready(target, covering).then(read).flatten()
            else {
                let until = self.get.deadline;
                reads.read_when_ready(call, target.clone(), (kind, outline), covering, until);
                return None;
            };
            let Some(commit) = unsettled else { return Some(event) };
            let refused = move |refusal| GetEvent::ReadRefused { from, refusal };
            reads.step_get_when_committed(call, &commit, move |settled| {
                settled.map_or_else(refused, |()| event)
            });
            return None;
        }
        let ReadRow { row, class, seen, is_isolated, .. } = target.clone();
        let epoch = self.get.machine.epoch_for(from);
        let seen = seen.filter(|_| covering).map(|seen| Context::clone(&seen));
        let request = ReplicaRequest::Read { row, kind, class, epoch, seen, is_isolated, outline };
        let left = self.get.deadline.since(reads.env.now());
        let message = encode_by(call, Some(self.get.trace), left, PeerBody::Request(request));
        if reads.rpc.send(from, Class::Foreground, message).is_err() {
            return Some(GetEvent::SendRefused { to: from });
        }
        self.get.awaited.asked(&reads.rpc, from);
        None
    }

    fn repair(&self, to: NodeId, version: Row, coverage: Context) -> Option<GetEvent> {
        let ReadCoordinator { env, load, rpc, .. } = &**self.reads;
        if !self.get.machine.is_done() {
            env.metrics().repairs().blocking.inc();
        } else if load.repair_budget.take(env.now()) {
            env.metrics().repairs().background.inc();
        } else {
            env.metrics().repairs().given_up.inc();
            return None;
        }
        if to == env.id() {
            return self.repair_here(&version, &coverage);
        }
        let (row, epoch) = (self.target.row.clone(), self.get.machine.epoch_for(to));
        let request = ReplicaRequest::Join { row, version, coverage, epoch };
        let message = encode(self.call, Some(self.get.trace), PeerBody::Request(request));
        rpc.send(to, Class::Foreground, message).err().map(|_| GetEvent::SendRefused { to })
    }

    /// Repairs the local replica. As on any replica, the repair counts once its commit has settled.
    fn repair_here(&self, version: &Row, coverage: &Context) -> Option<GetEvent> {
        let (reads, from) = (self.reads, self.reads.env.id());
        let ReadRow { row, epoch, .. } = self.target;
        let joined = reads.replica.repair(row, version, coverage);
        let admitted =
            |commit| reads.replica.check_epoch(row.keyspace, row.vnode, *epoch).map(|()| commit);
        let commit = match joined.and_then(admitted) {
            Ok(commit) => commit,
            Err(refusal) => return Some(GetEvent::RepairRefused { from, refusal }),
        };
        if reads.store.is_settled(&commit) {
            return Some(GetEvent::Repaired { from });
        }
        reads.step_get_when_committed(self.call, &commit, move |settled| {
            let refused = |refusal| GetEvent::RepairRefused { from, refusal };
            settled.map_or_else(refused, |()| GetEvent::Repaired { from })
        });
        None
    }

    fn answer(&self, result: Result<GetDone, Failure>) -> GetAnswer {
        let place = (self.target.row.keyspace, self.target.row.vnode);
        let done = result.map_err(|it| self.reads.layout_chain.error_of(place, it))?;
        if done.differed {
            self.reads.env.metrics().repairs().digest_mismatches.inc();
        }
        Ok(done)
    }
}

/// A refusal does not say what was refused; the machine ignores the event that does not fit.
fn get_events(from: NodeId, reply: ReplicaReply) -> impl Iterator<Item = GetEvent> {
    let (first, second) = match reply {
        ReplicaReply::Row(version) => (Some(GetEvent::DataArrived { from, version }), None),
        ReplicaReply::Digest(digest) => (Some(GetEvent::DigestArrived { from, digest }), None),
        ReplicaReply::Joined => (Some(GetEvent::Repaired { from }), None),
        ReplicaReply::Refused(refusal) => (
            Some(GetEvent::ReadRefused { from, refusal: refusal.clone() }),
            Some(GetEvent::RepairRefused { from, refusal }),
        ),
        _ => (None, None),
    };
    first.into_iter().chain(second)
}
