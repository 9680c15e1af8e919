//! Runs one round of a snapshot read against the local replica and its peers.

use std::sync::Arc;

use meridian_coordinator::message::{ReadKind, Refusal, ReplicaReply, ReplicaRequest};
use meridian_coordinator::snapshot::{
    KeySnapshot, RoundResult, SnapshotAsks, SnapshotEvent, SnapshotRequest, SnapshotRound,
};
use meridian_coordinator::{PageTiming, ReadPlan};
use meridian_service::{CallContext, RequestError};
use meridian_transport::Class;
use meridian_types::{Millis, NodeId, VnodeId};
use meridian_wire::replica::PeerBody;

use super::SnapshotReads;
use crate::cluster::TableRef;
use crate::coordinate::running::Running;
use crate::env::millis;
use crate::net::{Awaited, Call, Exchange, Rpc, encode_by};

type RunningRound = Running<SnapshotRound, Result<RoundResult, RequestError>>;

/// Which replicas a round asks at first.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fanout {
    /// As many as the level requires: the nearest for the outcome and the others for digests.
    Contacts,
    /// All that the level allows, each for what the request says.
    All,
}

/// A round that waits for its replicas.
struct SnapshotExchange {
    /// Dropping the node closes the table of requests, which ends this reference cycle.
    reads: Arc<SnapshotReads>,
    round: RunningRound,
    request: SnapshotRequest,
    fanout: Fanout,
}

impl Exchange for SnapshotExchange {
    fn replied(&mut self, rpc: &Rpc, call: Call, from: NodeId, reply: ReplicaReply) {
        let answer = match reply {
            ReplicaReply::Snapshot(snapshot) => Ok(*snapshot),
            ReplicaReply::Refused(refusal) => Err(refusal),
            _ => return rpc.note_mismatched_reply(from),
        };
        self.handle(call, event_of(from, answer));
    }

    fn node_down(&mut self, _rpc: &Rpc, call: Call, node: NodeId) {
        self.handle(call, SnapshotEvent::Down(node));
    }

    fn awaited(&mut self) -> Option<&mut Awaited> {
        Some(&mut self.round.awaited)
    }

    fn time_passed(&mut self, _rpc: &Rpc, call: Call) {
        self.round.scheduled = None;
        self.handle(call, SnapshotEvent::TimePassed);
    }
}

impl SnapshotExchange {
    fn handle(&mut self, call: Call, event: SnapshotEvent) {
        let (now, machine) = (self.reads.env.now(), &mut self.round.machine);
        if machine.hedge_is_due(now) && !self.reads.coordinator.may_hedge(machine.awaited(), now) {
            machine.postpone_hedge(self.reads.coordinator.next_hedge(now));
        }
        let mut asks = SnapshotAsks::new();
        self.step(event, now, &mut asks);
        self.ask_all(call, asks, now);
    }

    fn step(&mut self, event: SnapshotEvent, now: Millis, asks: &mut SnapshotAsks) {
        if let Some(result) = self.round.machine.step(event, now, asks) {
            self.round.reply(Ok(result));
        }
    }

    fn request_for(&self, node: NodeId, kind: ReadKind) -> SnapshotRequest {
        let kind = if self.fanout == Fanout::All { self.request.kind } else { kind };
        SnapshotRequest { kind, epoch: self.round.machine.epoch_for(node), ..self.request.clone() }
    }

    /// Sends the requests, and those for the replicas that replace unreachable ones.
    fn ask_all(&mut self, call: Call, mut asks: SnapshotAsks, now: Millis) {
        while let Some((node, kind)) = asks.pop() {
            let request = self.request_for(node, kind);
            if node == self.reads.env.id() {
                self.reads.read_later(node, request, self.round.deadline, move |reads, answer| {
                    let event = event_of(node, answer);
                    reads.rpc.with_exchange(call, |it: &mut Self| it.handle(call, event));
                });
                continue;
            }
            let body = PeerBody::Request(ReplicaRequest::Snapshot(Box::new(request)));
            let left = self.round.deadline.since(now);
            let message = encode_by(call, Some(self.round.trace), left, body);
            if self.reads.rpc.send(node, Class::Foreground, message).is_err() {
                self.step(SnapshotEvent::Down(node), now, &mut asks);
            } else {
                self.round.awaited.asked(&self.reads.rpc, node);
            }
        }
        let Running { machine, scheduled, .. } = &mut self.round;
        self.reads.rpc.after_step(call, machine.is_done(), machine.next_wakeup(), scheduled);
    }
}

impl SnapshotReads {
    /// Collects the snapshots of the level's replicas.
    pub(super) async fn run_round(
        self: &Arc<Self>,
        call: &CallContext,
        (table, vnode, plan): (&TableRef, VnodeId, &ReadPlan),
        request: SnapshotRequest,
        fanout: Fanout,
    ) -> Result<RoundResult, RequestError> {
        self.load.check_time(call, plan.level)?;
        self.rpc.check_room()?;
        let (now, mut asks) = (self.env.now(), SnapshotAsks::new());
        let deadline = now.plus(millis(call.timeout));
        let machine = match fanout {
            Fanout::All => SnapshotRound::start_with_all(plan, deadline, &mut asks),
            Fanout::Contacts => {
                let hedge_at = self.coordinator.schedule_hedge(now);
                SnapshotRound::start(plan, PageTiming { deadline, hedge_at }, &mut asks)
            }
        };
        let round = Running::new(machine, call.id, deadline);
        let mut exchange = SnapshotExchange { reads: Arc::clone(self), round, request, fanout };
        // A local answer that needs no wait may end the round before it is registered.
        if let Some(at) = asks.iter().position(|(node, _)| *node == self.env.id())
            && let Some(answer) = self.read_located(
                (table, vnode),
                &exchange.request_for(asks[at].0, asks[at].1),
                true,
            )
        {
            let (node, _) = asks.remove(at);
            exchange.step(event_of(node, answer), now, &mut asks);
        }
        let waiting = exchange.round.wait();
        if !exchange.round.machine.is_done() {
            let (number, bytes) = (self.rpc.call_on(vnode), exchange.request.read.key.len());
            self.rpc.register(number, exchange, bytes).lock().ask_all(number, asks, now);
        }
        waiting.answer().await
    }
}

fn event_of(node: NodeId, answer: Result<KeySnapshot, Refusal>) -> SnapshotEvent {
    match answer {
        Ok(snapshot) => SnapshotEvent::Answered(node, snapshot),
        Err(refusal) => SnapshotEvent::Refused(node, refusal),
    }
}
