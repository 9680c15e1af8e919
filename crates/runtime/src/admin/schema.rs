//! Creates, changes and describes keyspaces and tables.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use meridian_coordinator::majority::{
    CATALOG_LEVEL, Datacenters, check_catalog_available, check_catalog_published,
};
use meridian_merge::builtins;
use meridian_service::{
    CallContext, ChangeTable, CreateKeyspace, CreateTable, Effect, Outcome, RequestError,
    TableChange, TableView,
};
use meridian_store::Store;
use meridian_topology::KeyspaceMap;
use meridian_transport::Class;
use meridian_types::catalog::{FactorSource, Version};
use meridian_types::{
    Catalog, CatalogError, ConflictPolicy, Hlc, KeyspaceDef, KeyspaceId, NodeId, TableEdit,
    TableMerge, TableName, TableSettings,
};
use meridian_wire::replica::{CatalogMessage, CatalogReply, PeerBody};

use super::UserAdmin;
use super::declaration::{Declaration, check_document_ttl, check_replicas};
use super::default_factors::{DefaultFactor, members};
use super::deletion::Deletion;
use super::functions::needs_trial;
use crate::cluster::ClusterView;
use crate::env::{Env, Spawner, invalid, millis, spawner};
use crate::load::{Budget, Forwarded, Load};
use crate::migration::TopologyChanges;
use crate::net::Rpc;
use crate::paxos::{Acceptor, CatalogProposer, CatalogSync, Decision, Proposer};

/// How long a catalog change waits for missing majorities. It exceeds the time to connect to a peer.
const MAJORITIES_WITHIN_MS: u64 = 2_000;

/// The polling interval during that wait.
const LOOK_MS: u64 = 50;

/// How long a vote may stay unpublished before the acceptor takes over from the coordinator.
const UNFINISHED_AFTER_MS: u64 = 5_000;

/// Creates, changes and describes keyspaces and tables.
pub(crate) struct Schema {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) load: Arc<Load>,
    pub(crate) catalog_sync: Arc<CatalogSync>,
    pub(crate) acceptor: Arc<Acceptor>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) topology_changes: Arc<TopologyChanges>,
    pub(crate) user_admin: Arc<UserAdmin>,
}

impl Schema {
    pub(crate) async fn create_keyspace(
        self: &Arc<Self>,
        context: &CallContext,
        create: CreateKeyspace,
    ) -> Result<Outcome, RequestError> {
        let CreateKeyspace { name, replication: given, if_not_exists } = create;
        let (replication, source) = match given.is_empty() {
            true => (self.default_replication(), FactorSource::Default),
            false => (given.clone(), FactorSource::Chosen),
        };
        let names = replication.iter().map(|(dc, &n)| (dc.as_str(), n));
        let map = KeyspaceMap::from_names(self.cluster.topology(), names)
            .map_err(|error| invalid("replication", error))?;
        let define = |catalog: &mut Catalog, version| {
            let id = catalog.create_keyspace(&name, replication.clone(), version)?.id;
            for (dc, _) in map.iter() {
                DefaultFactor::of(self.env.options(), dc).record(catalog, id, source);
            }
            Ok(Some(id))
        };
        let outcome = self.define(context, if_not_exists, Datacenters::All, define).await?;
        if outcome == (Outcome::Created { new: false })
            && let Some(existing) = self.store.catalog().keyspace(&name)
        {
            check_replicas(existing, &given)?;
        }
        Ok(outcome)
    }

    pub(crate) async fn create_table(
        self: &Arc<Self>,
        context: &CallContext,
        CreateTable { name, options, if_not_exists }: CreateTable,
    ) -> Result<Outcome, RequestError> {
        let table =
            Declaration { name: &name, options: &options, has_sort_key: false, names_policy: true };
        self.declare_table(context, table, if_not_exists).await
    }

    /// As [`Self::create_table`], for a request that names no policy.
    pub(crate) async fn ensure_table(
        self: &Arc<Self>,
        context: &CallContext,
        CreateTable { name, options, if_not_exists }: CreateTable,
    ) -> Result<Outcome, RequestError> {
        let table = Declaration {
            name: &name,
            options: &options,
            has_sort_key: false,
            names_policy: false,
        };
        self.declare_table(context, table, if_not_exists).await
    }

    /// Creates a table. A missing keyspace is the last reason for a refusal, so a client that
    /// creates the keyspace only then leaves none behind for an invalid table.
    pub(super) async fn declare_table(
        self: &Arc<Self>,
        context: &CallContext,
        table: Declaration<'_>,
        if_not_exists: bool,
    ) -> Result<Outcome, RequestError> {
        let (mut stored, mut settings) = (table.options.clone(), BTreeMap::new());
        if let Some(merge) = &stored.merge {
            self.check_merge(merge, stored.policy)?;
        }
        if self.store.catalog().table(table.name).is_none() {
            check_document_ttl(&stored)?;
        }
        // A table with sort keys is a typed table whose setting has the policy of the items.
        if table.has_sort_key {
            settings.insert(TableSettings::SORT_KEY.to_owned(), stored.policy.name().to_owned());
            stored.policy = ConflictPolicy::Typed;
        }
        let define = |catalog: &mut Catalog, version| {
            catalog.create_table(table.name, stored.clone(), version)?;
            if table.has_sort_key {
                catalog.alter_table_settings(table.name, &settings, &[], version);
            }
            Ok(None)
        };
        let outcome = self.define(context, if_not_exists, Datacenters::Most, define).await?;
        if outcome == (Outcome::Created { new: false }) {
            table.check(&self.store.catalog())?;
        }
        Ok(outcome)
    }

    pub(crate) async fn change_table(
        self: &Arc<Self>,
        context: &CallContext,
        change: ChangeTable,
    ) -> Result<Outcome, RequestError> {
        let ChangeTable { name, change, if_exists, force } = change;
        let context = &self.catch_up(context).await;
        let found = self.store.catalog().table(&name).map(|def| (def.keyspace, def.options.policy));
        let Some((keyspace, policy)) = found else {
            return match if_exists {
                true => Ok(Outcome::Created { new: false }),
                false => Err(RequestError::UnknownTable(name)),
            };
        };
        if let TableChange::Alter(edits) = &change {
            for edit in edits {
                if let TableEdit::Merge(Some(merge)) = edit {
                    let of_items = self.store.catalog().table_settings(&name).item_policy();
                    self.check_merge(merge, of_items.unwrap_or(policy))?;
                    let present =
                        self.store.catalog().table(&name).and_then(|it| it.options.merge.clone());
                    if !force && present.is_some_and(|it| it.function != merge.function) {
                        return Err(needs_trial("table alter"));
                    }
                }
            }
            let mut altered = Catalog::clone(&self.store.catalog());
            if !altered.alter_table(&name, edits, Version::default()) {
                return Ok(Outcome::Created { new: false });
            }
            altered.table(&name).map_or(Ok(()), |def| check_document_ttl(&def.options))?;
        }
        let define = |catalog: &mut Catalog, version| {
            match &change {
                TableChange::Alter(edits) => drop(catalog.alter_table(&name, edits, version)),
                TableChange::Truncate => drop(catalog.truncate_table(&name, version)?),
                TableChange::Drop => drop(catalog.drop_table(&name)),
            }
            Ok(None)
        };
        let TableChange::Alter(edits) = &change else {
            let drops = (change == TableChange::Drop).then(|| (&name).into());
            return self.delete(context, Deletion { keyspace, drops }, define).await;
        };
        // A datacenter that missed a new merge function would go on folding with the old one.
        let is_merge = |edit: &TableEdit| matches!(edit, TableEdit::Merge(_));
        let needs = if edits.iter().any(is_merge) { Datacenters::All } else { Datacenters::Most };
        self.define(context, false, needs, define).await
    }

    /// Learns the changes that this node has missed, if a majority is reachable, so that a command
    /// is not judged by an outdated catalog. Returns the command's remaining time.
    pub(super) async fn catch_up(&self, context: &CallContext) -> CallContext {
        let budget = Budget::new(context, self.env.now());
        if self.refuse_without_majorities(Datacenters::Most).is_ok() {
            CatalogProposer::new(&self.proposer, *context, &[]).await;
        }
        budget.left(self.env.now())
    }

    /// Commits a catalog change.
    pub(super) async fn define(
        self: &Arc<Self>,
        context: &CallContext,
        if_not_exists: bool,
        needs: Datacenters<'_>,
        define: impl Fn(&mut Catalog, Version) -> Result<Option<KeyspaceId>, CatalogError> + Send + Sync,
    ) -> Result<Outcome, RequestError> {
        let budget = Budget::new(context, self.env.now());
        let left = || budget.left(self.env.now());
        let version = || Version { stamp: Hlc::new(self.env.wall(), 0), node: self.env.id() };
        // A refused proposal teaches this node the change that won, and the next pass reports it.
        loop {
            let mut catalog = (*self.store.catalog()).clone();
            let created = match define(&mut catalog, version()) {
                Ok(created) => created,
                Err(CatalogError::Exists(_)) if if_not_exists => {
                    return Ok(Outcome::Created { new: false });
                }
                Err(error) => return Err(error.into()),
            };
            if let Some(def) = catalog.keyspaces().find(|def| Some(def.id) == created) {
                self.check_placeable(def)?;
            }
            self.await_majorities(&left(), needs).await?;
            self.load.await_clock(&left(), Forwarded::No).await?;
            self.load.check_time(&left(), CATALOG_LEVEL)?;
            let version = version();
            // A publication announces one new keyspace, so an earlier one is published first.
            let change = |catalog: &mut Catalog| {
                let applies =
                    self.unknown_keyspace(catalog).is_none() && define(catalog, version).is_ok();
                self.forget_old_drops(catalog);
                applies
            };
            if self.commit_catalog(&budget, needs, change).await? {
                return Ok(Outcome::Created { new: true });
            }
        }
    }

    /// Keeps a proposed catalog from growing with the number of past tables and keyspaces.
    fn forget_old_drops(&self, catalog: &mut Catalog) {
        // A datacenter removes the layout of a dropped keyspace only with its next decision.
        let layouts = self.cluster.layouts();
        let known = self.cluster.topology().dcs().iter().filter_map(|dc| layouts.of(dc.id));
        let placed = known.flat_map(|it| it.layouts.keyspaces().keys().copied());
        catalog.forget_old_drops(&placed.collect());
    }

    /// Decides the next catalog and publishes it. Returns whether it contains `change`.
    async fn commit_catalog(
        self: &Arc<Self>,
        budget: &Budget,
        needs: Datacenters<'_>,
        change: impl Fn(&mut Catalog) -> bool + Send + Sync,
    ) -> Result<bool, RequestError> {
        let proposer =
            CatalogProposer::new(&self.proposer, budget.left(self.env.now()), needs.removed())
                .await;
        let Decision { catalog, applied } = proposer.propose(change).await?;
        let mut created = None;
        if let Some(mut def) = self.unknown_keyspace(&catalog).cloned() {
            let stays = |dc| !needs.removed().contains(&dc);
            def.replication.retain(|dc, _| self.cluster.topology().dc_id(dc).is_some_and(stays));
            self.topology_changes.begin_layouts_of(&def).await.map_err(|mut error| {
                if let RequestError::Failed { write, .. } = &mut error {
                    *write = applied;
                }
                error
            })?;
            // A node that has not caught up could mistake an old keyspace for an empty one.
            created = (applied || proposer.caught_up).then_some(def.id);
        }
        if applied || catalog != *self.store.catalog() {
            self.publish(&budget.left(self.env.now()), needs, catalog, created).await?;
        }
        Ok(applied)
    }

    /// Completes or discards a change whose coordinator failed after this node voted for it.
    /// Otherwise an unrelated change could bring a timed-out drop into effect days later.
    pub(crate) async fn finish_catalog_changes(self: Arc<Self>) {
        let mut before = None;
        loop {
            self.env.pause(UNFINISHED_AFTER_MS).await;
            let vote = self.off_thread(|this| this.acceptor.last_vote()).await.ok().flatten();
            let unpublished = vote.filter(|vote| Catalog::clone(&self.store.catalog()).join(vote));
            let is_stuck = unpublished.is_some() && unpublished == before;
            if is_stuck && self.refuse_without_majorities(Datacenters::Most).is_ok() {
                let budget = Budget::new(&self.env.new_call(), self.env.now());
                if let Err(error) = self.commit_catalog(&budget, Datacenters::Most, |_| false).await
                {
                    tracing::warn!(%error, "cannot finish an interrupted catalog change; retrying");
                }
            }
            before = unpublished;
        }
    }

    fn unknown_keyspace<'a>(&self, catalog: &'a Catalog) -> Option<&'a KeyspaceDef> {
        let known = self.store.catalog();
        let is_known =
            |def: &KeyspaceDef| known.keyspace(&def.name).is_some_and(|it| it.id == def.id);
        catalog.keyspaces().find(|def| !is_known(def) && !known.is_dropped_keyspace(def.id))
    }

    /// Refuses a keyspace that has no valid layout, because a decided one cannot be withdrawn.
    fn check_placeable(&self, def: &KeyspaceDef) -> Result<(), RequestError> {
        let layouts = self.cluster.layouts();
        for (name, &replicas) in &def.replication {
            if let Some(known) = self.cluster.topology().dc_id(name).and_then(|dc| layouts.of(dc))
                && let Err(error) =
                    known.layouts.begun(self.cluster.initial_topology(), def.id, replicas)
            {
                return Err(invalid("replication", error));
            }
        }
        Ok(())
    }

    /// Waits briefly for majorities, so that nodes that have just started can connect.
    pub(super) async fn await_majorities(
        &self,
        context: &CallContext,
        needs: Datacenters<'_>,
    ) -> Result<(), RequestError> {
        let patience = MAJORITIES_WITHIN_MS.min(millis(context.timeout) / 2);
        let until = self.env.now().plus(patience);
        while self.refuse_without_majorities(needs).is_err() && self.env.now() < until {
            self.env.pause(LOOK_MS).await;
        }
        self.refuse_without_majorities(needs)
    }

    /// Refuses a catalog change, before anything is written, if too few datacenters are alive.
    pub(super) fn refuse_without_majorities(
        &self,
        needs: Datacenters<'_>,
    ) -> Result<(), RequestError> {
        self.cluster.check_member()?;
        check_catalog_available(self.cluster.topology(), needs, |node| self.cluster.is_alive(node))
    }

    async fn publish(
        self: &Arc<Self>,
        context: &CallContext,
        needs: Datacenters<'_>,
        catalog: Catalog,
        created: Option<KeyspaceId>,
    ) -> Result<(), RequestError> {
        let nodes = || self.cluster.node_ids();
        // Read before the change applies, to include the nodes of a datacenter that it removes.
        let mut others: BTreeSet<NodeId> = nodes().collect();
        // A datacenter that the change adds need not acknowledge it.
        let dcs: BTreeSet<String> =
            self.cluster.topology().dcs().iter().map(|dc| dc.name.clone()).collect();
        let mine = catalog.clone();
        let joined =
            self.try_off_thread(move |this| this.catalog_sync.join_catalog(&mine, created));
        joined.await.map_err(|why| RequestError::Storage { why, effect: Effect::Unknown })?;
        others.extend(nodes());
        others.remove(&self.env.id());
        let asked = others.into_iter().map(|node| {
            let catalog = catalog.clone();
            let message = PeerBody::Catalog(match created {
                Some(keyspace) => CatalogMessage::Created { catalog, keyspace },
                None => CatalogMessage::Publish(catalog),
            });
            let timeout = millis(context.timeout);
            async move {
                let answer =
                    self.rpc.ask(node, Class::Control, Some(context.id), message, timeout).await;
                (node, matches!(answer, Ok(PeerBody::CatalogReply(CatalogReply::Joined))))
            }
        });
        let mut acked: BTreeSet<NodeId> =
            join_all(asked).await.into_iter().filter(|(_, ok)| *ok).map(|(node, _)| node).collect();
        acked.insert(self.env.id());
        check_catalog_published(self.cluster.topology(), needs, &dcs, &acked)
    }

    /// Refuses a merge function that does not exist or does not fit the conflict policy.
    pub(super) fn check_merge(
        &self,
        merge: &TableMerge,
        policy: ConflictPolicy,
    ) -> Result<(), RequestError> {
        let refused = |why| Err(invalid("options.merge", why));
        if policy != ConflictPolicy::Siblings {
            return refused(format!("a table with the policy `{}` has no siblings", policy.name()));
        }
        let catalog = self.store.catalog();
        let registered = catalog.functions().map(|function| function.name.as_str());
        let here = builtins().map(|it| it.name).chain(self.env.options().merge_functions.names());
        let names: Vec<&str> = here.chain(registered).collect();
        if !names.contains(&merge.function.as_str()) {
            return refused(format!(
                "unknown function `{}`; use one of {}",
                merge.function,
                names.join(", ")
            ));
        }
        Ok(())
    }

    fn default_replication(&self) -> BTreeMap<String, u8> {
        let map = self.env.options().default_replication.iter();
        let entry = |(dc, _)| {
            let name = self.cluster.topology().dc_name(dc)?.to_owned();
            let default = DefaultFactor::of(self.env.options(), dc);
            Some((name, default.with_members(members(&self.cluster, dc))))
        };
        map.filter_map(entry).collect()
    }

    pub(crate) fn describe_table(&self, name: &TableName) -> Result<Outcome, RequestError> {
        let table = self.cluster.known_table(name)?;
        let size = self.store.stats().tables.into_iter().find(|it| it.table == table.def.id);
        let (estimated_rows, disk_bytes) =
            size.map_or((0, 0), |it| (it.estimated_rows, it.disk_bytes));
        Ok(Outcome::Table(TableView {
            def: (*table.def).clone(),
            replication: table.keyspace.def.replicas().clone(),
            estimated_rows,
            disk_bytes,
        }))
    }

    pub(crate) fn list_tables(&self) -> Outcome {
        let catalog = self.store.catalog();
        // Clients see the target replication factors, not the state of a running change.
        let keyspace = |def: &KeyspaceDef| KeyspaceDef {
            replication: def.replicas().clone(),
            wanted: None,
            ..def.clone()
        };
        Outcome::Tables {
            keyspaces: catalog.keyspaces().map(keyspace).collect(),
            tables: catalog.tables().cloned().collect(),
        }
    }
}

spawner!(Schema);
