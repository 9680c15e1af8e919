//! Runs page machines: reads one page of a ring segment from the replicas that a level requires.

use std::sync::Arc;

use meridian_coordinator::message::{PageRequest, ReplicaReply, ReplicaRequest};
use meridian_coordinator::page::{
    PageAction, PageActions, PageDone, PageEvent, PageMachine, PageTiming,
};
use meridian_coordinator::{ReadPlan, Segment};
use meridian_service::{CallContext, RequestError};
use meridian_transport::Class;
use meridian_types::{ConsistencyLevel, Millis, NodeId};
use meridian_wire::replica::PeerBody;

use super::ReadCoordinator;
use crate::cluster::TableRef;
use crate::coordinate::running::Running;
use crate::env::{Spawner, millis};
use crate::net::{Awaited, Call, Exchange, Rpc, encode_by};

pub(crate) type PageAnswer = Result<PageDone, RequestError>;

type RunningPage = Running<PageMachine, PageAnswer>;

/// A page read that waits for its replicas.
struct PageExchange {
    /// Dropping the node closes the table of requests, which ends this reference cycle.
    coordinator: Arc<ReadCoordinator>,
    page: RunningPage,
}

impl Exchange for PageExchange {
    fn replied(&mut self, rpc: &Rpc, call: Call, from: NodeId, reply: ReplicaReply) {
        let event = match reply {
            ReplicaReply::Page(page) => PageEvent::PageArrived { from, page },
            ReplicaReply::Refused(refusal) => PageEvent::ReadRefused { from, refusal },
            _ => return rpc.note_mismatched_reply(from),
        };
        self.step(call, event);
    }

    fn node_down(&mut self, _rpc: &Rpc, call: Call, node: NodeId) {
        self.step(call, PageEvent::NodeDown { node });
    }

    fn awaited(&mut self) -> Option<&mut Awaited> {
        Some(&mut self.page.awaited)
    }

    fn time_passed(&mut self, _rpc: &Rpc, call: Call) {
        self.page.scheduled = None;
        self.step(call, PageEvent::TimePassed);
    }
}

impl PageExchange {
    fn step(&mut self, call: Call, event: PageEvent) {
        let (reads, machine) = (&self.coordinator, &mut self.page.machine);
        let now = reads.env.now();
        if machine.round.hedge_is_due(now) && !reads.may_hedge(machine.round.awaited(), now) {
            machine.round.postpone_hedge(reads.next_hedge(now));
        }
        let mut actions = PageActions::new();
        machine.step(event, now, &mut actions);
        self.perform(call, actions, now);
    }

    fn perform(&mut self, call: Call, mut actions: PageActions, now: Millis) {
        let Self { coordinator: reads, page } = self;
        while !actions.is_empty() {
            let mut next = PageActions::new();
            for action in actions {
                match action {
                    PageAction::Read { from, request } if from == reads.env.id() => {
                        reads.read_own_page(call, request);
                    }
                    PageAction::Read { from, request } => {
                        let body = PeerBody::Request(ReplicaRequest::Page(request));
                        let message =
                            encode_by(call, Some(page.trace), page.deadline.since(now), body);
                        if reads.rpc.send(from, Class::Foreground, message).is_err() {
                            page.machine.step(PageEvent::SendRefused { to: from }, now, &mut next);
                        } else {
                            page.awaited.asked(&reads.rpc, from);
                        }
                    }
                    PageAction::Reply(result) => {
                        page.reply(result.map_err(|it| it.into_error(reads.cluster.topology())));
                    }
                    PageAction::Done => {}
                }
            }
            actions = next;
        }
        let Running { machine, scheduled, .. } = page;
        reads.rpc.after_step(call, machine.round.is_done(), machine.round.next_wakeup(), scheduled);
    }
}

impl ReadCoordinator {
    /// Reads a page of one segment of the ring at a level.
    pub(crate) async fn page_of(
        self: &Arc<Self>,
        call: &CallContext,
        table: &TableRef,
        segment: Segment,
        request: PageRequest,
        level: ConsistencyLevel,
    ) -> PageAnswer {
        // Planned for the first vnode only; a replica that refuses another one is replaced.
        let plan = self.plan_read(table, segment.vnode, level)?;
        self.page_by_plan(call, segment, request, plan).await
    }

    /// Reads a page of one segment from the replicas of a plan.
    pub(crate) async fn page_by_plan(
        self: &Arc<Self>,
        call: &CallContext,
        segment: Segment,
        request: PageRequest,
        mut plan: ReadPlan,
    ) -> PageAnswer {
        self.load.check_time(call, plan.level)?;
        self.rpc.check_room()?;
        let deadline = self.env.now().plus(millis(call.timeout));
        let mut answer = self.run_page(call, &plan, request.clone(), deadline).await;
        // A replica that is behind the session cannot send the rows, but its digests still count
        // for the level. So each contact gets a turn at sending the rows.
        for _ in 1..plan.contacts {
            let is_behind = matches!(answer, Err(RequestError::SessionBehind { .. }));
            if !is_behind || self.env.now() >= deadline {
                break;
            }
            plan.replicas[..plan.contacts].rotate_left(1);
            answer = self.run_page(call, &plan, request.clone(), deadline).await;
        }
        if matches!(answer, Err(RequestError::OwnersChanged { .. })) {
            self.cluster.sealed().note(request.keyspace, segment.vnode);
        }
        answer
    }

    async fn run_page(
        self: &Arc<Self>,
        call: &CallContext,
        plan: &ReadPlan,
        request: PageRequest,
        deadline: Millis,
    ) -> PageAnswer {
        let now = self.env.now();
        let timing = PageTiming { deadline, hedge_at: self.schedule_hedge(now) };
        let mut actions = PageActions::new();
        let machine = PageMachine::start(plan, request, timing, &mut actions);
        let mut page = Running::new(machine, call.id, timing.deadline);
        let waiting = page.wait();
        let number = self.rpc.next_call();
        let exchange = PageExchange { coordinator: Arc::clone(self), page };
        self.rpc.register(number, exchange, 0).lock().perform(number, actions, now);
        waiting.answer().await
    }

    fn step_page(&self, call: Call, event: PageEvent) {
        self.rpc.with_exchange(call, |it: &mut PageExchange| it.step(call, event));
    }

    /// A page reads many blocks, so even the local read runs as a blocking job.
    fn read_own_page(self: &Arc<Self>, call: Call, request: PageRequest) {
        if self.replica.is_page_ready(&request) {
            return self.read_own_page_now(call, request);
        }
        self.spawn(move |this| async move {
            match this.replica.wait_for_page(&request).await {
                Ok(()) => this.read_own_page_now(call, request),
                Err(refusal) => {
                    this.step_page(call, PageEvent::ReadRefused { from: this.env.id(), refusal })
                }
            }
        });
    }

    fn read_own_page_now(self: &Arc<Self>, call: Call, request: PageRequest) {
        self.block(move |this| {
            let from = this.env.id();
            let refused = move |refusal| PageEvent::ReadRefused { from, refusal };
            match this.replica.read_page(&request) {
                Ok((page, commit)) => {
                    this.replica.when_committed((call, &commit), this, move |this, settled| {
                        let arrived = |()| PageEvent::PageArrived { from, page };
                        this.step_page(call, settled.map_or_else(refused, arrived));
                    })
                }
                Err(refusal) => this.step_page(call, refused(refusal)),
            }
        });
    }
}
