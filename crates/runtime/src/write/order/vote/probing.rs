//! Runs a [`ProbeRound`] as one call to all the replicas that it asks.

use std::sync::Arc;

use meridian_coordinator::leadership::{Probe, ProbeRound};
use meridian_coordinator::message::{ReplicaReply, ReplicaRequest};
use meridian_service::{CallContext, RequestError};
use meridian_transport::Class;
use meridian_types::{Millis, NodeId, RequestId};
use meridian_wire::replica::PeerBody;
use tokio::sync::oneshot;

use super::Prober;
use crate::env::millis;
use crate::net::{Call, Exchange, Rpc, encode_by};

/// Probes that wait for their replies.
pub(super) struct Probing {
    prober: Arc<Prober>,
    probe: Probe,
    trace: RequestId,
    deadline: Millis,
    hedge_at: Option<Millis>,
    scheduled: Option<Millis>,
    /// The round, and where it goes at its end.
    pending: Option<(Box<ProbeRound>, oneshot::Sender<Box<ProbeRound>>)>,
}

impl Probing {
    /// Sends `probe` until the round has enough answers or cannot get them.
    pub(super) fn run(
        (prober, rpc): (&Arc<Prober>, &Rpc),
        (context, now): (CallContext, Millis),
        round: ProbeRound,
        probe: Probe,
    ) -> impl Future<Output = Result<Box<ProbeRound>, RequestError>> + use<> {
        let (call, (reply, ended)) = (rpc.call_on(probe.vnode), oneshot::channel());
        let probing = Self {
            prober: Arc::clone(prober),
            probe,
            trace: context.id,
            deadline: now.plus(millis(context.timeout)),
            hedge_at: prober.reads().schedule_hedge(now),
            scheduled: None,
            pending: Some((Box::new(round), reply)),
        };
        rpc.register(call, probing, 0).lock().step(rpc, call, |_| ());
        async { ended.await.or(Err(RequestError::Stopping)) }
    }

    fn step(&mut self, rpc: &Rpc, call: Call, event: impl FnOnce(&mut ProbeRound)) {
        let (Some((round, _)), env) = (&mut self.pending, self.prober.env()) else { return };
        event(round);
        while let Some((node, epoch)) = round.next_request() {
            if node == env.id() {
                match self.prober.answer_here(&self.probe, epoch) {
                    Ok(reply) => round.answered(node, reply),
                    Err(refusal) => round.failed(node, Some(refusal)),
                }
                continue;
            }
            let term = self.probe.term.filter(|_| self.prober.is_voter(node));
            let mut probe = Probe { epoch, term, ..self.probe.clone() };
            // Only the voters report on the command, and fence its key.
            probe.command = probe.command.filter(|_| term.is_some());
            probe.fence = probe.fence.filter(|_| term.is_some());
            let request = ReplicaRequest::Probe(probe);
            let left = self.deadline.since(env.now());
            let message = encode_by(call, Some(self.trace), left, PeerBody::Request(request));
            if left == 0 || rpc.send(node, Class::Foreground, message).is_err() {
                round.failed(node, None);
            }
        }
        if let Some((round, reply)) = self.pending.take_if(|(round, _)| !round.is_pending()) {
            // The client may have gone.
            drop(reply.send(round));
        }
        let wakeup = self.hedge_at.map_or(self.deadline, |at| at.min(self.deadline));
        rpc.after_step(call, self.pending.is_none(), Some(wakeup), &mut self.scheduled);
    }
}

impl Exchange for Probing {
    fn replied(&mut self, rpc: &Rpc, call: Call, from: NodeId, reply: ReplicaReply) {
        self.step(rpc, call, |round| match reply {
            ReplicaReply::Probed(reply) => round.answered(from, reply),
            ReplicaReply::Refused(refusal) => round.failed(from, Some(refusal)),
            _ => round.failed(from, None),
        });
    }

    fn node_down(&mut self, rpc: &Rpc, call: Call, node: NodeId) {
        self.step(rpc, call, |round| round.failed(node, None));
    }

    fn time_passed(&mut self, rpc: &Rpc, call: Call) {
        let (prober, now) = (Arc::clone(&self.prober), self.prober.env().now());
        let is_late = now >= self.deadline;
        let hedges = !is_late
            && self
                .pending
                .as_ref()
                .is_some_and(|(round, _)| prober.reads().may_hedge(round.awaited(), now));
        (self.scheduled, self.hedge_at) =
            (None, prober.reads().next_hedge(now).filter(|_| !hedges));
        self.step(rpc, call, |round| {
            round.wait_for(Vec::new());
            if is_late {
                Vec::from_iter(round.awaited())
                    .into_iter()
                    .for_each(|node| round.failed(node, None));
            } else if hedges {
                round.hedge();
            }
        });
    }
}
