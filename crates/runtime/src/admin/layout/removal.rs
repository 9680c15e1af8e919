//! Removes a datacenter that has handed over its data, or datacenters that are dead.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures::future::join_all;
use meridian_coordinator::majority::Datacenters;
use meridian_service::{
    CallContext, ChangeLayout, LayoutStep, LayoutView, Outcome, Request, RequestError,
};
use meridian_types::catalog::{FactorSource, Version};
use meridian_types::{Catalog, CatalogError, DcId};

use super::LayoutAdmin;
use crate::cluster::KeyspaceView;
use crate::env::{invalid, millis};
use crate::load::Budget;

impl LayoutAdmin {
    pub(super) async fn remove_datacenters(
        &self,
        context: &CallContext,
        change: &ChangeLayout,
    ) -> Result<LayoutView, RequestError> {
        let budget = Budget::new(context, self.env.now());
        let name = change.datacenter.clone().unwrap_or_default();
        let are_dead = change.gone.contains(&name);
        let mut names = if are_dead { change.gone.clone() } else { vec![name] };
        // The list of the dead may also name nodes.
        let topology = self.cluster.topology();
        names.retain(|it| {
            !are_dead
                || topology.dc_id(it).is_some()
                || topology.node_named(it).is_none()
                || change.datacenter.as_ref() == Some(it)
        });
        let dcs: Result<Vec<_>, _> = names.iter().map(|name| self.other_dc(name)).collect();
        let (dcs, label) = (&dcs?[..], names.join(", "));
        let mut risks = match dcs {
            [dc] if !are_dead => {
                self.check_removable(context, *dc, &label).await.map(|()| vec![])?
            }
            _ => self.check_dead(dcs, &label)?,
        };
        risks.push(format!(
            "{label} can never join again; afterwards, run `meridian bounded reclaim` on each table \
             with bounded counters"
        ));
        if change.step == LayoutStep::Commit {
            let needs = Datacenters::Except(dcs);
            if are_dead {
                self.schema.await_majorities(context, needs).await?;
                risks.extend(self.prepare_survivors(&budget, dcs).await?);
            }
            let remove = |catalog: &mut Catalog, version| {
                self.remove_from(catalog, &names, version).map(|()| None)
            };
            self.schema.define(&budget.left(self.env.now()), false, needs, remove).await?;
        }
        Ok(LayoutView { risks, ..self.layout_view(&[]).await })
    }

    fn other_dc(&self, name: &str) -> Result<DcId, RequestError> {
        let why = match self.cluster.topology().dc_id(name) {
            Some(dc) if dc != self.env.dc() => return Ok(dc),
            Some(_) => format!("to remove `{name}`, connect to a node in another datacenter"),
            None => format!("`{name}` does not exist"),
        };
        Err(invalid("datacenter", why))
    }

    /// Gives every keyspace a surviving replica, and syncs the survivors: a write that reached only
    /// one of them would be missing from the smaller quorums. Returns a warning if the sync fails.
    async fn prepare_survivors(
        &self,
        budget: &Budget,
        dead: &[DcId],
    ) -> Result<Option<String>, RequestError> {
        let view = self.cluster.catalog_snapshot();
        for keyspace in view.keyspaces() {
            if is_only_in(keyspace, dead) {
                self.topology_changes
                    .add_first_replica(keyspace)
                    .await
                    .map_err(|it| self.undecided(it))?;
            }
        }
        let patience = millis(budget.half(self.env.now()).left(self.env.now()).timeout);
        let syncs = Vec::from_iter(
            view.keyspaces().map(|it| self.replication.sync_survivors(it, dead, patience)),
        );
        let warning =
            "QUORUM reads may miss the latest writes until the remaining replicas have synced";
        Ok(join_all(syncs).await.contains(&false).then(|| warning.to_owned()))
    }

    /// A keyspace that would have no replicas left gets them in this datacenter.
    fn remove_from(
        &self,
        catalog: &mut Catalog,
        dcs: &[String],
        version: Version,
    ) -> Result<(), CatalogError> {
        let (here, layouts) =
            (self.cluster.dc_name_of(self.env.id()), self.cluster.own_layouts().1);
        let nodes = layouts.nodes().values().filter(|node| !node.leaves).count();
        for def in Vec::from_iter(catalog.keyspaces().cloned()) {
            if def.replicas().keys().all(|dc| dcs.contains(dc)) {
                let factor = def.replicas().values().copied().max().unwrap_or(1);
                let factor = factor.min(u8::try_from(nodes).unwrap_or(u8::MAX));
                self.replication.set_target(catalog, (&def.name, here, factor), version)?;
                self.default_factor().record(catalog, def.id, FactorSource::Default);
            }
            for dc in dcs.iter().filter(|dc| def.replicas().contains_key(*dc)) {
                self.replication.set_target(catalog, (&def.name, dc, 0), version)?;
            }
        }
        dcs.iter().for_each(|dc| catalog.remove_datacenter(dc, version));
        Ok(())
    }

    /// What is lost with dead datacenters. Refused while any of their nodes answers.
    fn check_dead(&self, dcs: &[DcId], label: &str) -> Result<Vec<String>, RequestError> {
        let mut nodes = dcs.iter().flat_map(|dc| self.cluster.topology().nodes_in(*dc));
        if let Some(node) = nodes.find(|node| self.cluster.is_alive(node.id)) {
            let why = format!(
                "`{}` is not lost: {} is reachable",
                self.cluster.dc_name_of(node.id),
                node.name
            );
            return Err(invalid("datacenter", why));
        }
        let mut risks = vec![format!(
            "data stored only in {label} will be lost; keep clients away from the nodes there"
        )];
        let here = self.cluster.dc_name_of(self.env.id());
        for (dc, lag) in self.completeness.lags().into_iter().filter(|(dc, _)| dcs.contains(dc)) {
            let dead = self.cluster.topology().dc_name(dc).unwrap_or_default();
            risks.push(match lag.map(|it| Duration::from_millis(self.env.wall().0.saturating_sub(it))) {
                Some(time) => format!(
                    "writes that {dead} acknowledged from {} on may be lost; {here} has its earlier \
                     LOCAL_QUORUM writes",
                    humantime::format_rfc3339_seconds(UNIX_EPOCH + time)
                ),
                None => format!("it is unknown up to when {here} has the writes of {dead}"),
            });
        }
        for keyspace in self.cluster.catalog().keyspaces() {
            let (name, placement) = (&keyspace.def.name, &keyspace.placement);
            let loses_majority = |vnode| {
                let replicas = placement.replicas(vnode);
                let lost = replicas.per_dc().filter(|(dc, _)| dcs.contains(dc));
                2 * lost.map(|(_, nodes)| nodes.len()).sum::<usize>() > replicas.len()
            };
            if is_only_in(keyspace, dcs) {
                risks.push(format!(
                    "keyspace {name} loses all its replicas; its tables start empty in {here}"
                ));
            } else if placement.vnode_count().vnodes().any(loses_majority) {
                risks.push(format!(
                    "keyspace {name} loses most of its replicas, so even its latest QUORUM and \
                     SERIAL writes may be lost"
                ));
            }
        }
        Ok(risks)
    }

    /// Refuses to remove a datacenter while anything may need it.
    async fn check_removable(
        &self,
        context: &CallContext,
        dc: DcId,
        name: &str,
    ) -> Result<(), RequestError> {
        let view = self.cluster.catalog_snapshot();
        let holds = |keyspace: &&Arc<KeyspaceView>| {
            let wants = keyspace.def.replicas().contains_key(name);
            wants || keyspace.placement.dcs().any(|it| it == dc)
        };
        if let Some(keyspace) = view.keyspaces().find(holds) {
            let why = format!("`{name}` still has replicas of keyspace `{}`", keyspace.def.name);
            return Err(invalid("datacenter", why));
        }
        match self.layout_of_datacenter(context, dc).await {
            Some(there) if !there.moving.is_empty() => {
                Err(invalid("datacenter", format!("`{name}` is still handing off its data")))
            }
            Some(_) => Ok(()),
            None => {
                let why = format!(
                    "no node of `{name}` is reachable, so it may still hold writes; start its \
                     nodes, or give those writes up with --dead"
                );
                Err(invalid("datacenter", why))
            }
        }
    }

    /// The layout status of another datacenter, from one of its nodes.
    async fn layout_of_datacenter(&self, context: &CallContext, dc: DcId) -> Option<LayoutView> {
        let node =
            self.cluster.topology().nodes_in(dc).find(|node| self.cluster.is_alive(node.id))?.id;
        let request = Request::ChangeLayout(ChangeLayout::default());
        match self.rpc.forward(context, node, request).await {
            Ok(Outcome::Layout(view)) => Some(view),
            _ => None,
        }
    }
}

fn is_only_in(keyspace: &KeyspaceView, dcs: &[DcId]) -> bool {
    keyspace.placement.dcs().all(|dc| dcs.contains(&dc))
}
