//! Up to when this datacenter has the writes of each other one (`docs/regions.md`).

mod survey;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use meridian_crdt::Position;
use meridian_repair::message::{AskCoverage, RepairReply, RepairRequest};
use meridian_repair::{Premise, Reached};
use meridian_transport::Class;
use meridian_types::{DcId, Incarnation, Millis, NodeId};
use meridian_wire::replica::PeerBody;
use parking_lot::Mutex;

use super::Reporter;
use crate::cluster::{CatalogView, ClusterView, KeyspaceView};
use crate::env::{Env, Spawner, spawner};
use crate::net::Rpc;
use survey::Survey;

/// A node that takes longer, beyond two round trips, is left out of a survey.
const ANSWER_TIMEOUT_MS: u64 = 1_500;

/// With more lag, a source may be unable to tell a restarted node how far its writes have come.
const STALLED_MS: u64 = 30_000;

/// The best result for one source. A later survey may show less, for example while vnodes move.
pub(crate) struct Claim {
    until: Millis,
    premise: Premise,
}

/// Surveys the nodes of this datacenter.
pub(crate) struct Completeness {
    pub(crate) env: Arc<Env>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) claims: Mutex<BTreeMap<DcId, Claim>>,
}

impl Completeness {
    /// The present, on the clock of surveys.
    pub(crate) fn now(&self) -> Millis {
        self.reporter.now()
    }

    /// Runs until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            self.cluster.pause_routine(self.reporter.survey_interval_ms()).await;
            self.refresh().await;
        }
    }

    /// Brings the claims up to date.
    async fn refresh(self: &Arc<Self>) {
        let (here, sources) = (self.env.dc(), self.sources());
        self.claims.lock().retain(|source, claim| {
            sources.contains(source) && self.holds(*source, &claim.premise)
        });
        if sources.is_empty() && self.reporter.reached.lock().is_empty() {
            return;
        }
        let incarnations = BTreeMap::from_iter(self.incarnations());
        let request = AskCoverage { sources, ..AskCoverage::default() };
        let survey = self.survey(&[here], &request).await;
        let claim = move |this: &Arc<Self>| {
            for &source in &request.sources {
                let shared = this.shared(&survey.catalog, source, here);
                let Some(until) = survey.complete(&shared, source, here) else { continue };
                let all = survey.catalog.keyspaces().map(|it| it.def.id);
                let unshared = all.filter(|id| shared.iter().all(|it| it.def.id != *id)).collect();
                let mut claims = this.claims.lock();
                if claims.get(&source).is_none_or(|known| known.until <= until) {
                    let premise = Premise { unshared, incarnations: incarnations.clone() };
                    claims.insert(source, Claim { until, premise });
                }
            }
            let stalled = request.sources.iter().filter(|source| this.is_stalled(**source));
            let reached = stalled.filter_map(|source| this.reached(*source, &survey.reached));
            this.reporter.replace_reached(&Vec::from_iter(reached));
        };
        let _stopping = self.off_thread(claim).await;
    }

    /// Stores how far every source's writes have come, because it may be lost before the next start.
    pub(crate) async fn save(self: &Arc<Self>) {
        let save = |this: &Arc<Self>| {
            let reached = this.sources().into_iter().filter_map(|it| this.reached(it, &[]));
            this.reporter.replace_reached(&Vec::from_iter(reached));
        };
        let _stopping = self.off_thread(save).await;
    }

    fn is_stalled(&self, source: DcId) -> bool {
        self.cluster.is_dc_down(source)
            || self.until(source).is_none_or(|until| self.now().since(until) > STALLED_MS)
    }

    /// Joins what this node knew before, what the others have `told`, and what its own claim proves.
    fn reached(&self, source: DcId, told: &[Reached]) -> Option<Reached> {
        let own = self.claims.lock().get(&source).map(|it| (it.until, it.premise.clone()));
        let own = own.map(|(until, premise)| {
            let mut runs = self.reporter.moments.lock().passed_by(until);
            let run = (self.env.id(), self.reporter.moment().process);
            runs.insert(run, Millis(until.0.saturating_sub(1)));
            Reached { source, premise, runs }
        });
        let known = self.reporter.reached.lock().clone();
        let holds = |it: &Reached| it.source == source && self.holds(source, &it.premise);
        let all = known.iter().chain(told).chain(&own).filter(|it| holds(it)).cloned();
        all.reduce(|all, next| Some(all.join(&next)).filter(holds).unwrap_or(all))
    }

    /// Asks the reachable nodes of some datacenters for their coverage.
    pub(crate) async fn survey(&self, dcs: &[DcId], request: &AskCoverage) -> Survey {
        let mut survey = Survey::new(self.cluster.catalog_snapshot(), self.now());
        let nodes = dcs.iter().flat_map(|dc| self.cluster.topology().nodes_in(*dc)).map(|it| it.id);
        let nodes = Vec::from_iter(nodes.filter(|it| self.cluster.is_alive(*it)));
        let ask = |node: NodeId| async move {
            if node == self.env.id() {
                let request = request.clone();
                let own = async {
                    let own =
                        self.reporter.off_thread(move |it| it.coverage(&request)).await.ok()?;
                    self.reporter.settle().await.then_some((node, own))
                };
                return tokio::select! {
                    biased;
                    own = own => own,
                    () = self.env.pause(ANSWER_TIMEOUT_MS) => None,
                };
            }
            let body = PeerBody::Repair(RepairRequest::Coverage(request.clone()));
            let timeout_ms =
                ANSWER_TIMEOUT_MS + 4 * self.cluster.peers().get(node)?.half_round_trip_ms();
            let reply = self.rpc.ask(node, Class::Control, None, body, timeout_ms).await;
            let Ok(PeerBody::RepairReply(RepairReply::Coverage(theirs))) = reply else {
                return None;
            };
            self.reporter.moments.lock().heard(node, theirs.moment, self.now());
            Some((node, theirs))
        };
        for (node, coverage) in join_all(nodes.into_iter().map(ask)).await.into_iter().flatten() {
            survey.add(node, coverage);
        }
        survey
    }

    /// The keyspaces that have replicas in both datacenters, or are getting them.
    pub(crate) fn shared(
        &self,
        catalog: &CatalogView,
        one: DcId,
        other: DcId,
    ) -> Vec<Arc<KeyspaceView>> {
        let is_in = |view: &KeyspaceView, dc: DcId| {
            let name = self.cluster.topology().dc_name(dc).unwrap_or_default();
            view.def.replicas().contains_key(name) || view.placement.dcs().any(|it| it == dc)
        };
        catalog.keyspaces().filter(|it| is_in(it, one) && is_in(it, other)).cloned().collect()
    }

    fn sources(&self) -> Vec<DcId> {
        let (here, catalog) = (self.env.dc(), self.cluster.catalog());
        let others = self.cluster.topology().dcs().iter().map(|dc| dc.id).filter(|dc| *dc != here);
        others.filter(|dc| !self.shared(&catalog, *dc, here).is_empty()).collect()
    }

    /// The milliseconds of lag behind each datacenter that shares a keyspace; `None` if it is unknown.
    pub(crate) fn lags(&self) -> BTreeMap<DcId, Option<u64>> {
        let lag = |source| self.until(source).map(|it| self.now().since(it) + 1);
        self.sources().into_iter().map(|source| (source, lag(source))).collect()
    }

    /// The age of the oldest write that a datacenter last said it lacks of this node's.
    pub(crate) fn lead_ms(&self, dc: DcId) -> Option<u64> {
        let nodes = self.cluster.topology().nodes_in(dc).map(|node| node.id);
        // The last report of a single dead node would hide those of the others.
        let nodes =
            nodes.filter(|node| self.cluster.is_alive(*node) || self.cluster.is_dc_down(dc));
        nodes.filter_map(|node| self.reporter.lag(node).ahead_ms).max()
    }

    fn until(&self, source: DcId) -> Option<Millis> {
        self.claims
            .lock()
            .get(&source)
            .filter(|it| self.holds(source, &it.premise))
            .map(|it| it.until)
    }

    /// What a majority has had survives the losses of a minority.
    fn holds(&self, source: DcId, premise: &Premise) -> bool {
        let changed = self
            .incarnations()
            .filter(|(node, now)| premise.incarnations.get(node) != Some(now))
            .count();
        let here = self.cluster.dc_name_of(self.env.id());
        self.shared(&self.cluster.catalog(), source, self.env.dc()).iter().all(|it| {
            let factor = it.def.replicas().get(here).copied().unwrap_or(0);
            changed <= usize::from(factor / 2) && !premise.unshared.contains(&it.def.id)
        })
    }

    fn incarnations(&self) -> impl Iterator<Item = (NodeId, Incarnation)> {
        let nodes = self.cluster.topology().nodes_in(self.env.dc());
        nodes.filter_map(|node| Some((node.id, self.rpc.incarnation_of(node.id)?)))
    }

    /// The present position in a datacenter.
    pub(crate) fn position(&self, dc: DcId) -> Position {
        Position { dc, node: self.env.id(), moment: self.reporter.moment(), reached: dc }
    }

    /// Whether a local quorum has everything up to a session's position, which then remembers that.
    pub(crate) fn reach(&self, position: &mut Position) -> bool {
        let (Position { dc, node, moment, reached }, here) = (*position, self.env.dc());
        if dc == here || reached == here {
            return true;
        }
        let (passed, is_followed) = match moment.process == self.reporter.moment().process {
            true => (Some(moment.time.plus(1)), true),
            false => {
                let moments = self.reporter.moments.lock();
                (
                    moments.after(node, moment),
                    moments.knows(node, moment) && self.cluster.is_alive(node),
                )
            }
        };
        let is_known = |it: &Reached| it.covers(position) && self.holds(dc, &it.premise);
        if passed.is_some() && passed <= self.until(dc)
            || self.reporter.reached.lock().iter().any(is_known)
        {
            position.reached = here;
        } else if passed.is_none() && !is_followed && !self.cluster.is_dc_down(dc) {
            // That clock cannot be read any more, and a later position is always safe.
            *position = self.position(dc);
        }
        position.reached == here
    }
}

spawner!(Completeness);
