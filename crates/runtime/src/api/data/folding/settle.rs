//! Finds the writes of a vnode that no replacement can separate any more, so that their fold may be final.

use std::sync::Arc;

use futures::future::join_all;
use meridian_coordinator::leadership::Probe;
use meridian_coordinator::message::{ReplicaReply, ReplicaRequest};
use meridian_crdt::DotSet;
use meridian_topology::Reach;
use meridian_transport::Class;
use meridian_types::{Millis, ReadClass, VnodeId};
use meridian_wire::replica::PeerBody;

use crate::cluster::{ClusterView, TableRef};
use crate::env::Env;
use crate::net::Rpc;
use crate::repair::Completeness;

const PROBE_TIMEOUT_MS: u64 = 10_000;

/// Awaited writes may have been lost with a disk, so the wait starts again after this many passes.
const MAX_WAITS: u32 = 30;

/// The writes that the replicas of a vnode have.
pub(crate) struct Survey {
    pub(crate) everywhere: DotSet,
    pub(crate) anywhere: DotSet,
}

/// Asks how far replication has come.
pub(crate) struct Surveyor {
    pub(super) env: Arc<Env>,
    pub(super) cluster: Arc<ClusterView>,
    pub(super) rpc: Arc<Rpc>,
    pub(super) completeness: Arc<Completeness>,
}

impl Surveyor {
    /// Combines this replica's clock with those of the others. `None` unless all of them answer.
    pub(crate) async fn survey(
        &self,
        table: &TableRef,
        vnode: VnodeId,
        own: &DotSet,
    ) -> Option<Survey> {
        let replicas = table.keyspace.placement.replicas(vnode);
        let (epochs, nodes) = (&replicas.epochs(Reach::Both), replicas.all());
        let others = Vec::from_iter(nodes.iter().copied().filter(|node| *node != self.env.id()));
        if !others.iter().all(|node| self.cluster.is_alive(*node)) {
            return None;
        }
        let clocks = others.into_iter().map(|node| async move {
            let epoch = epochs.of(self.cluster.topology().dc_of(node)?);
            let probe = Probe::new((table.keyspace.def.id, vnode), ReadClass::All, epoch);
            let body = PeerBody::Request(ReplicaRequest::Probe(probe));
            match self.rpc.ask(node, Class::Background, None, body, PROBE_TIMEOUT_MS).await {
                Ok(PeerBody::Reply(ReplicaReply::Probed(reply))) => Some(reply.clock),
                _ => None,
            }
        });
        let (mut everywhere, mut anywhere) = (own.clone(), DotSet::default());
        for clock in join_all(clocks).await {
            let clock = clock?;
            everywhere = everywhere.intersection(clock.dots());
            anywhere.union_with(clock.dots());
        }
        Some(Survey { everywhere, anywhere })
    }

    /// Estimates the time up to which the datacenters of a table have exchanged their writes. Each
    /// direction can be congested alone.
    pub(super) fn exchanged_until(&self, table: &TableRef) -> Millis {
        let lags = self.completeness.lags();
        let lags = table.keyspace.placement.dcs().filter_map(|dc| {
            Some(lags.get(&dc)?.unwrap_or(u64::MAX).max(self.completeness.lead_ms(dc).unwrap_or(0)))
        });
        Millis(self.env.wall().0.saturating_sub(lags.max().unwrap_or(0)))
    }
}

/// Writes are settled once every replica had them in one survey, and this replica has whatever a
/// later survey found. A client that read before the first has had time to write back.
#[derive(Default)]
pub(super) struct Settlement {
    /// What was everywhere in the last survey.
    previous: Option<DotSet>,
    /// What was everywhere in one survey, and anywhere in the next.
    awaited: Option<Survey>,
    waits: u32,
    settled: DotSet,
}

impl Settlement {
    /// Takes the survey of a pass and this replica's clock, and returns the settled writes.
    pub(super) fn advance(&mut self, survey: Option<Survey>, own: &DotSet) -> &DotSet {
        self.check(own);
        self.waits = self.waits.saturating_add(1);
        if let Some(Survey { everywhere, anywhere }) = survey
            && let Some(everywhere) = self.previous.replace(everywhere)
            && (self.awaited.is_none() || self.waits > MAX_WAITS)
        {
            (self.awaited, self.waits) = (Some(Survey { everywhere, anywhere }), 0);
            self.check(own);
        }
        &self.settled
    }

    fn check(&mut self, own: &DotSet) {
        if let Some(arrived) = self.awaited.take_if(|it| it.anywhere.is_subset(own)) {
            self.settled = arrived.everywhere;
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_crdt::{Actor, Dot};
    use meridian_types::{Incarnation, NodeId};

    use super::*;

    fn up_to(last: u64) -> DotSet {
        let actor = Actor { node: NodeId(1), incarnation: Incarnation(1) };
        (1..=last).map(|counter| Dot::new(actor, counter)).collect()
    }

    #[test]
    fn writes_settle_when_those_of_the_next_survey_have_arrived() {
        let mut settlement = Settlement::default();
        let mut pass = |everywhere, anywhere, own| {
            let survey = Survey { everywhere: up_to(everywhere), anywhere: up_to(anywhere) };
            settlement.advance(Some(survey), &up_to(own)).len()
        };
        assert_eq!([pass(2, 3, 3), pass(3, 6, 4), pass(4, 8, 5), pass(5, 9, 6)], [0, 0, 0, 2]);
        // Write 9 is lost.
        assert_eq!((0..=MAX_WAITS).map(|_| pass(8, 8, 8)).max(), Some(8));
    }
}
