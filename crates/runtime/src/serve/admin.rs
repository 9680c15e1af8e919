//! Keyspaces and tables.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use meridian_merge::BUILTINS;
use meridian_service::{
    CallContext, ChangeTable, CreateKeyspace, CreateTable, DcShortfall, DcTally, Effect, Outcome,
    RequestError, TableChange, TableView,
};
use meridian_topology::{DcInfo, KeyspaceMap};
use meridian_transport::Class;
use meridian_types::catalog::Version;
use meridian_types::{
    Catalog, CatalogError, ConflictPolicy, ConsistencyLevel, DcId, KeyspaceDef, KeyspaceId, NodeId,
    TableEdit, TableMerge, TableName,
};
use meridian_wire::replica::{CatalogMessage, CatalogReply, PeerBody};

use super::{Budget, Handed};
use crate::node::Inner;
use crate::put::millis;
use crate::serial::catalog::{CatalogProposer, Decision, last_vote};

/// Definitions are asked of a majority of the nodes in every datacenter.
const LEVEL: ConsistencyLevel = ConsistencyLevel::EachQuorum;

/// How long majorities are waited for where the links say that there are none, in milliseconds: longer than it
/// takes to link up.
const MAJORITIES_WITHIN_MS: u64 = 2_000;

/// How often it is looked.
const LOOK_MS: u64 = 50;

/// How long a vote may stay unpublished before the acceptor takes over from the coordinator.
const UNFINISHED_AFTER_MS: u64 = 5_000;

impl Inner {
    pub(crate) async fn create_keyspace(
        self: &Arc<Self>,
        context: &CallContext,
        create: CreateKeyspace,
    ) -> Result<Outcome, RequestError> {
        let CreateKeyspace { name, replication, if_not_exists } = create;
        let replication =
            if replication.is_empty() { self.default_replication() } else { replication };
        let names = replication.iter().map(|(dc, &n)| (dc.as_str(), n));
        KeyspaceMap::from_names(self.topology(), names).map_err(|error| {
            RequestError::InvalidArgument { what: "replication", why: error.to_string() }
        })?;
        let define = |catalog: &mut Catalog, version| {
            let created = catalog.create_keyspace(&name, replication.clone(), version)?;
            Ok(Some(created.id))
        };
        self.define(context, if_not_exists, None, define).await
    }

    pub(crate) async fn create_table(
        self: &Arc<Self>,
        context: &CallContext,
        create: CreateTable,
    ) -> Result<Outcome, RequestError> {
        let CreateTable { name, options, if_not_exists } = create;
        if let Some(merge) = &options.merge {
            self.check_merge(merge, options.policy)?;
        }
        let define = |catalog: &mut Catalog, version| {
            catalog.create_table(&name, options.clone(), version).map(|_| None)
        };
        self.define(context, if_not_exists, None, define).await
    }

    pub(crate) async fn change_table(
        self: &Arc<Self>,
        context: &CallContext,
        change: ChangeTable,
    ) -> Result<Outcome, RequestError> {
        let ChangeTable { name, change, if_exists } = change;
        let policy = self.store.catalog().table(&name).map(|def| def.options.policy);
        let Some(policy) = policy else {
            return match if_exists {
                true => Ok(Outcome::Created { new: false }),
                false => Err(RequestError::UnknownTable(name)),
            };
        };
        if let TableChange::Alter(edits) = &change {
            for edit in edits {
                if let TableEdit::Merge(Some(merge)) = edit {
                    self.check_merge(merge, policy)?;
                }
            }
            let mut altered = Catalog::clone(&self.store.catalog());
            if !altered.alter_table(&name, edits, Version::default()) {
                return Ok(Outcome::Created { new: false });
            }
        }
        let define = |catalog: &mut Catalog, version| {
            match &change {
                TableChange::Alter(edits) => drop(catalog.alter_table(&name, edits, version)),
                TableChange::Truncate => drop(catalog.truncate_table(&name, version)?),
                TableChange::Drop => drop(catalog.drop_table(&name)),
            }
            Ok(None)
        };
        self.define(context, false, None, define).await
    }

    /// `removed` is a datacenter that is no part of the cluster any more by this: nobody there is asked.
    pub(super) async fn define(
        self: &Arc<Self>,
        context: &CallContext,
        if_not_exists: bool,
        removed: Option<DcId>,
        define: impl Fn(&mut Catalog, Version) -> Result<Option<KeyspaceId>, CatalogError> + Send + Sync,
    ) -> Result<Outcome, RequestError> {
        let budget = Budget::new(context, self.host.now());
        let left = || budget.left(self.host.now());
        let version = || Version { stamp: super::write::stamp_at(self.host.wall()), node: self.id };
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
            self.await_majorities(&left(), removed).await?;
            self.await_clock(&left(), Handed::No).await?;
            self.check_time(&left(), LEVEL)?;
            let version = version();
            // A publication announces one new keyspace, so an earlier one is published first.
            let change = |catalog: &mut Catalog| {
                self.unknown_keyspace(catalog).is_none() && define(catalog, version).is_ok()
            };
            if self.commit_catalog(&budget, removed, change).await? {
                return Ok(Outcome::Created { new: true });
            }
        }
    }

    /// Decides the next catalog and publishes it. Returns whether it contains `change`.
    async fn commit_catalog(
        self: &Arc<Self>,
        budget: &Budget,
        removed: Option<DcId>,
        change: impl Fn(&mut Catalog) -> bool + Send + Sync,
    ) -> Result<bool, RequestError> {
        let proposer = CatalogProposer::new(self, budget.left(self.host.now()), removed).await;
        let Decision { catalog, applied } = proposer.propose(change).await?;
        let mut created = None;
        if let Some(mut def) = self.unknown_keyspace(&catalog).cloned() {
            def.replication.retain(|dc, _| self.topology().dc_id(dc) != removed);
            self.begin_layouts_of(&def).await.map_err(|mut error| {
                if let RequestError::Failed { write, .. } = &mut error {
                    *write = applied;
                }
                error
            })?;
            // A node that has not caught up could mistake an old keyspace for an empty one.
            created = (applied || proposer.caught_up).then_some(def.id);
        }
        if applied || catalog != *self.store.catalog() {
            self.publish(&budget.left(self.host.now()), catalog, created).await?;
        }
        Ok(applied)
    }

    /// Completes or discards a change whose coordinator failed after this node voted for it.
    /// Otherwise an unrelated change could bring a timed-out drop into effect days later.
    pub(crate) async fn finish_catalog_changes(self: Arc<Self>) {
        let mut before = None;
        loop {
            self.host.pause(UNFINISHED_AFTER_MS).await;
            let vote = self.off_thread(|node| last_vote(&node.registers)).await.ok().flatten();
            let unpublished = vote.filter(|vote| Catalog::clone(&self.store.catalog()).join(vote));
            let is_stuck = unpublished.is_some() && unpublished == before;
            if is_stuck && self.refuse_without_majorities(None).is_ok() {
                let (id, timeout) = (self.fresh_request_id(), self.options.request_timeout);
                let budget = Budget::new(&CallContext { id, timeout }, self.host.now());
                if let Err(error) = self.commit_catalog(&budget, None, |_| false).await {
                    tracing::warn!(%error, "cannot finish an interrupted catalog change; retrying");
                }
            }
            before = unpublished;
        }
    }

    fn unknown_keyspace<'a>(&self, catalog: &'a Catalog) -> Option<&'a KeyspaceDef> {
        let known = self.store.catalog();
        catalog.keyspaces().find(|def| known.keyspace(&def.name).is_none())
    }

    /// Refuses a keyspace that has no valid layout, because a decided one cannot be withdrawn.
    fn check_placeable(&self, def: &KeyspaceDef) -> Result<(), RequestError> {
        let layouts = self.layouts.load();
        for (name, &replicas) in &def.replication {
            if let Some(known) = self.topology().dc_id(name).and_then(|dc| layouts.of(dc))
                && let Err(error) = known.layouts.begun(self.founders(), def.id, replicas)
            {
                let why = error.to_string();
                return Err(RequestError::InvalidArgument { what: "replication", why });
            }
        }
        Ok(())
    }

    /// Gives nodes that have just come a moment to find each other.
    async fn await_majorities(
        &self,
        context: &CallContext,
        removed: Option<DcId>,
    ) -> Result<(), RequestError> {
        let patience = MAJORITIES_WITHIN_MS.min(millis(context.timeout) / 2);
        let until = self.host.now().plus(patience);
        while self.refuse_without_majorities(removed).is_err() && self.host.now() < until {
            self.host.pause(LOOK_MS).await;
        }
        self.refuse_without_majorities(removed)
    }

    /// A datacenter that is cut off creates nothing: refused before anything is written.
    pub(super) fn refuse_without_majorities(
        &self,
        removed: Option<DcId>,
    ) -> Result<(), RequestError> {
        let is_removed = |node| removed.is_some() && self.topology().dc_of(node) == removed;
        let alive = |node| is_removed(node) || self.is_alive(node);
        let missing: Vec<DcShortfall> = self
            .tallies(alive)
            .into_iter()
            .filter(|dc| dc.acked < dc.required)
            .map(|dc| {
                let DcTally { datacenter, acked: alive, required, replicas } = dc;
                DcShortfall { datacenter, required, alive, replicas }
            })
            .collect();
        if missing.is_empty() {
            return Ok(());
        }
        Err(RequestError::Unavailable { level: LEVEL, missing, rebuilding: Vec::new() })
    }

    async fn publish(
        self: &Arc<Self>,
        context: &CallContext,
        catalog: Catalog,
        created: Option<KeyspaceId>,
    ) -> Result<(), RequestError> {
        let nodes = || self.topology().nodes().iter().map(|node| node.id);
        // Also those of a datacenter that is removed by it.
        let mut others: BTreeSet<NodeId> = nodes().collect();
        // One that comes by it is not asked whether it may.
        let dcs: BTreeSet<String> =
            self.topology().dcs().iter().map(|dc| dc.name.clone()).collect();
        let mine = catalog.clone();
        let joined = self.off_thread(move |inner| inner.join_catalog(&mine, created)).await;
        if let Err(error) =
            joined.map_err(|e| e.to_string()).and_then(|r| r.map_err(|e| e.to_string()))
        {
            return Err(RequestError::Storage { why: error, effect: Effect::Unknown });
        }
        others.extend(nodes());
        others.remove(&self.id);
        let asked = others.into_iter().map(|node| {
            let catalog = catalog.clone();
            let message = PeerBody::Catalog(match created {
                Some(keyspace) => CatalogMessage::Created { catalog, keyspace },
                None => CatalogMessage::Publish(catalog),
            });
            let timeout = millis(context.timeout);
            async move {
                let answer =
                    self.ask(node, Class::Control, Some(context.id), message, timeout).await;
                (node, matches!(answer, Ok(PeerBody::CatalogReply(CatalogReply::Joined))))
            }
        });
        let mut acked: BTreeSet<NodeId> =
            join_all(asked).await.into_iter().filter(|(_, ok)| *ok).map(|(node, _)| node).collect();
        acked.insert(self.id);
        self.check_majorities(&acked, &dcs)
    }

    fn check_majorities(
        &self,
        acked: &BTreeSet<NodeId>,
        dcs: &BTreeSet<String>,
    ) -> Result<(), RequestError> {
        let mut acks = self.tallies(|node| acked.contains(&node));
        acks.retain(|dc| dcs.contains(&dc.datacenter));
        if acks.iter().all(|dc| dc.acked >= dc.required) {
            return Ok(());
        }
        Err(RequestError::Timeout { level: LEVEL, acks, write: true })
    }

    /// How many nodes of each datacenter count, and how many a majority is.
    fn tallies(&self, counts: impl Fn(NodeId) -> bool) -> Vec<DcTally> {
        let tally = |dc: &DcInfo| {
            let nodes = || self.topology().nodes_in(dc.id);
            let replicas = nodes().count();
            DcTally {
                datacenter: dc.name.clone(),
                acked: nodes().filter(|node| counts(node.id)).count(),
                required: replicas / 2 + 1,
                replicas,
            }
        };
        self.topology().dcs().iter().map(tally).collect()
    }

    /// A table that no reader could read as it was meant is not created.
    fn check_merge(&self, merge: &TableMerge, policy: ConflictPolicy) -> Result<(), RequestError> {
        let refused = |why| Err(RequestError::InvalidArgument { what: "options.merge", why });
        if policy != ConflictPolicy::Siblings {
            return refused(format!("a table with the policy `{}` has no siblings", policy.name()));
        }
        let catalog = self.store.catalog();
        let registered = catalog.functions().map(|function| function.name.as_str());
        let here = BUILTINS.iter().map(|it| it.name).chain(self.options.merge_functions.names());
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
        let map = self.options.default_replication.iter();
        let name = |(dc, n)| Some((self.topology().dc_name(dc)?.to_owned(), n));
        map.filter_map(name).collect()
    }

    pub(crate) fn describe_table(&self, name: &TableName) -> Result<Outcome, RequestError> {
        let table = self.known_table(name)?;
        let size = self.table_size(table.def.id);
        Ok(Outcome::Table(TableView {
            def: (*table.def).clone(),
            replication: table.keyspace.def.replicas().clone(),
            estimated_rows: size.estimated_rows,
            disk_bytes: size.disk_bytes,
        }))
    }

    pub(crate) fn list_tables(&self) -> Outcome {
        let catalog = self.store.catalog();
        // Clients see what is wanted, and not how it came to that.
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
