//! Runs a round of probes, with hedging.

use std::sync::Arc;

use futures::future::{Either, select};
use futures::stream::{FuturesUnordered, StreamExt};
use meridian_coordinator::leadership::{Probe, ProbeReply, ProbeRound};
use meridian_coordinator::message::{Refusal, ReplicaReply, ReplicaRequest};
use meridian_service::CallContext;
use meridian_store::Store;
use meridian_transport::Class;
use meridian_types::NodeId;
use meridian_wire::replica::PeerBody;

use crate::cluster::ClusterView;
use crate::coordinate::ReadCoordinator;
use crate::env::{Env, millis};
use crate::net::Rpc;
use crate::replica::Replica;

/// A replica's reply, its refusal, or `Err(None)` if it did not answer.
type Answer = Result<ProbeReply, Option<Refusal>>;

/// Asks replicas for their vnode clocks.
pub(crate) struct Prober {
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    rpc: Arc<Rpc>,
    replica: Arc<Replica>,
    read_coordinator: Arc<ReadCoordinator>,
}

impl Prober {
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        rpc: Arc<Rpc>,
        replica: Arc<Replica>,
        read_coordinator: Arc<ReadCoordinator>,
    ) -> Self {
        Self { env, store, cluster, rpc, replica, read_coordinator }
    }

    /// Sends `probe` until the round has enough answers or cannot get them.
    pub(super) async fn run(&self, call: &CallContext, round: &mut ProbeRound, probe: &Probe) {
        let mut hedge_at = self.read_coordinator.schedule_hedge(self.env.now());
        let mut asked = FuturesUnordered::new();
        loop {
            while let Some((node, epoch)) = round.next_request() {
                let leads = probe.leads && self.cluster.is_near(node);
                let probe = Probe { epoch, leads, ..probe.clone() };
                match node == self.env.id() {
                    true => record(round, node, self.answer_here(&probe)),
                    false => asked.push(async move { (node, self.ask(call, node, probe).await) }),
                }
            }
            if !round.is_pending() {
                return;
            }
            let answer = match hedge_at {
                None => asked.next().await,
                Some(at) => match select(asked.next(), self.env.sleep(at)).await {
                    Either::Left((answer, _)) => answer,
                    Either::Right(_) => {
                        hedge_at = None;
                        round.wait_for(None);
                        if self.read_coordinator.may_hedge(round.awaited(), self.env.now()) {
                            round.hedge();
                        }
                        continue;
                    }
                },
            };
            let Some((node, answer)) = answer else { return };
            record(round, node, answer);
        }
    }

    /// Whether this replica has lost an entry that another one's trial read. Such rows are queued
    /// for verification.
    pub(super) fn finds_loss(&self, probe: &Probe, reply: &ProbeReply) -> bool {
        let Some((table, _)) = probe.trial.as_ref().filter(|_| !reply.entries.is_empty()) else {
            return false;
        };
        let place = (probe.keyspace, *table, probe.vnode);
        // The evaluation reports a row that cannot be read.
        let lost = self.store.lost_rows(place, &reply.entries, &reply.clock).unwrap_or_default();
        lost.iter().for_each(|row| self.store.suspect_loss(row));
        !lost.is_empty()
    }

    fn answer_here(&self, probe: &Probe) -> Answer {
        self.replica.check_read(probe.keyspace, probe.vnode, probe.epoch, probe.class)?;
        Ok(ProbeReply { clock: self.store.clock(probe.keyspace, probe.vnode), entries: Vec::new() })
    }

    async fn ask(&self, call: &CallContext, node: NodeId, probe: Probe) -> Answer {
        let body = PeerBody::Request(ReplicaRequest::Probe(probe));
        match self.rpc.ask(node, Class::Foreground, Some(call.id), body, millis(call.timeout)).await
        {
            Ok(PeerBody::Reply(ReplicaReply::Probed(reply))) => Ok(reply),
            Ok(PeerBody::Reply(ReplicaReply::Refused(refusal))) => Err(Some(refusal)),
            Ok(_) | Err(_) => Err(None),
        }
    }
}

fn record(round: &mut ProbeRound, node: NodeId, answer: Answer) {
    match answer {
        Ok(reply) => round.answered(node, reply),
        Err(refusal) => round.failed(node, refusal),
    }
}
