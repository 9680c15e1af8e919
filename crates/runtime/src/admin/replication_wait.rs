//! Waits until writes have reached other datacenters or further replicas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_repair::message::AskCoverage;
use meridian_service::{CallContext, RequestError};
use meridian_types::{DcId, KeyspaceId, Millis, TableName};
use meridian_wire::operations::{
    AwaitReplicationRequest, AwaitReplicationResponse, GetReplicaLagsRequest,
    GetReplicaLagsResponse, PendingReplication,
};

use super::spread::{Evidence, Spread};
use crate::cluster::{CatalogView, ClusterView, KeyspaceView};
use crate::env::{Env, Spawner, invalid, millis, spawner};
use crate::repair::Completeness;

/// The pause between two surveys.
const POLL_MS: u64 = 200;

/// After this time a wait also surveys the other datacenters, which may pass the writes on.
const DIRECT_MS: u64 = 1_000;

/// The state of one wait.
struct Progress {
    /// It covers the writes that were acknowledged before this time.
    wanted: Millis,
    /// Each source and target that is not done, and up to when the source's own reports cover it.
    pending: Vec<((DcId, DcId), Option<Millis>)>,
    /// By source and keyspace.
    spreads: BTreeMap<(DcId, KeyspaceId), Spread>,
}

/// Up to when the second datacenter has the first one's writes to some keyspaces, as of one survey.
type Complete<'a> = &'a dyn Fn(&[Arc<KeyspaceView>], DcId, DcId) -> Option<Millis>;

impl Progress {
    /// Takes the result of a survey that has just ended.
    fn advance(
        &mut self,
        completeness: &Completeness,
        catalog: &CatalogView,
        complete: Complete<'_>,
    ) {
        let (before, ended) = (std::mem::take(&mut self.spreads), completeness.now().plus(1));
        self.pending.retain_mut(|((source, target), until)| {
            let shared = completeness.shared(catalog, *source, *target);
            *until = complete(&shared, *source, *target);
            let mut is_pending = false;
            for view in &shared {
                let key = (*source, view.def.id);
                let spread = self.spreads.entry(key).or_insert_with(|| {
                    let dcs = Vec::from_iter(view.placement.dcs());
                    let complete = |from, to| complete(std::slice::from_ref(view), from, to);
                    let evidence = Evidence { dcs: &dcs, complete: &complete, ended };
                    let none = Spread::default();
                    before.get(&key).unwrap_or(&none).next(*source, self.wanted, &evidence)
                });
                is_pending |= !spread.contains(*target);
            }
            is_pending
        });
    }

    /// Reports from after this time suffice for every next hop.
    fn latest(&self) -> Millis {
        self.spreads.values().filter_map(Spread::latest).max().unwrap_or(self.wanted)
    }
}

/// Serves `AwaitReplication` and `GetReplicaLags`.
pub(crate) struct ReplicationWait {
    pub(crate) env: Arc<Env>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) completeness: Arc<Completeness>,
}

impl ReplicationWait {
    pub(crate) async fn wait(
        self: Arc<Self>,
        context: CallContext,
        request: AwaitReplicationRequest,
    ) -> Result<AwaitReplicationResponse, RequestError> {
        let (sources, targets) = (self.dcs(&request.sources)?, self.dcs(&request.datacenters)?);
        let pairs =
            sources.iter().flat_map(|source| targets.iter().map(|target| (*source, *target)));
        let pending = Vec::from_iter(pairs.filter(|it| it.0 != it.1).map(|it| (it, None)));
        if pending.is_empty() && !request.sources.is_empty() && !request.datacenters.is_empty() {
            return Err(invalid("datacenter", "the source and the destination are the same"));
        }
        let wanted = Millis(self.completeness.now().plus(1).0.saturating_sub(request.age_ms));
        let mut progress = Progress { wanted, pending, spreads: BTreeMap::new() };
        // The reply must leave before the client gives up.
        let deadline = self.env.now().plus(millis(context.timeout) / 4 * 3);
        let relays_from = self.env.now().plus(DIRECT_MS);
        while !progress.pending.is_empty() && !self.env.is_stopping() {
            let all = self.dcs(&[])?;
            let (sources, asked, fresh) = match all.len() > 2 && self.env.now() >= relays_from {
                true => {
                    let relays = all.iter().copied().filter(|dc| sources != [*dc]).collect();
                    (all, relays, progress.latest())
                }
                false => (sources.clone(), targets.clone(), wanted),
            };
            let max_age_ms = Some(self.completeness.now().since(fresh).saturating_sub(1));
            let ask = AskCoverage { sources, max_age_ms, ..AskCoverage::default() };
            let survey = tokio::select! {
                biased;
                () = self.env.sleep(deadline) => break,
                survey = self.completeness.survey(&asked, &ask) => survey,
            };
            let judge = move |this: &Arc<Self>| {
                let complete = |keyspaces: &[Arc<KeyspaceView>], from, to| {
                    survey.complete(keyspaces, from, to)
                };
                progress.advance(&this.completeness, &survey.catalog, &complete);
                progress
            };
            progress = self.off_thread(judge).await.map_err(|_aborted| RequestError::Stopping)?;
            if !progress.pending.is_empty() {
                self.env.sleep(deadline.min(self.env.now().plus(POLL_MS))).await;
            }
        }
        let name = |dc| self.cluster.topology().dc_name(dc).unwrap_or_default().to_owned();
        let pending =
            Vec::from_iter(progress.pending.into_iter().map(|((source, target), until)| {
                PendingReplication {
                    source: name(source),
                    datacenter: name(target),
                    lag_ms: until.map(|it| self.completeness.now().since(it)),
                }
            }));
        Ok(AwaitReplicationResponse { complete: pending.is_empty(), pending })
    }

    pub(crate) async fn copies(
        self: Arc<Self>,
        _context: CallContext,
        request: GetReplicaLagsRequest,
    ) -> Result<GetReplicaLagsResponse, RequestError> {
        let GetReplicaLagsRequest { table, local, below_quorum, max_age_ms } = request;
        let name = table.parse::<TableName>();
        let name = name.map_err(|why| invalid("table", why))?;
        let (begun, keyspace) =
            (self.completeness.now(), Arc::clone(&self.cluster.known_table(&name)?.keyspace));
        let (id, dcs) = (keyspace.def.id, Vec::from_iter(keyspace.placement.dcs()));
        let sources =
            if local && dcs.contains(&self.env.dc()) { vec![self.env.dc()] } else { dcs.clone() };
        let ask = AskCoverage { keyspace: Some(id), sources, needs_all: below_quorum, max_age_ms };
        let survey = self.completeness.survey(&dcs, &ask).await;
        let copies =
            move |_: &Arc<Self>| Some(survey.copies(survey.catalog.keyspace(id)?, &ask.sources));
        let times = self.off_thread(copies).await.map_err(|_aborted| RequestError::Stopping)?;
        Ok(GetReplicaLagsResponse {
            lags_ms: times.into_iter().flatten().map(|it| begun.since(it) + 1).collect(),
        })
    }

    /// The named datacenters, or all.
    fn dcs(&self, names: &[String]) -> Result<Vec<DcId>, RequestError> {
        let topology = self.cluster.topology();
        if names.is_empty() {
            return Ok(topology.dcs().iter().map(|dc| dc.id).collect());
        }
        let id = |name: &String| {
            topology
                .dc_id(name)
                .ok_or_else(|| invalid("datacenter", format!("`{name:.64}` does not exist")))
        };
        BTreeSet::from_iter(names).into_iter().map(id).collect()
    }
}

spawner!(ReplicationWait);
