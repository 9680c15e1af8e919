//! Checks the target cluster, and creates the merge functions, keyspaces, tables and users.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_merge_wasm::Package;
use meridian_service::{
    ChangeTable, ClusterView, CreateKeyspace, CreateTable, GoldenMerge, MergeFunctions,
    ModuleState, Outcome, RegisterModule, Request, Scan, TableChange,
};
use meridian_types::{ConflictPolicy, TableDef, TableEdit, TableName, TableOptions};
use meridian_wire::operations::{
    AlterTableSettingsRequest, GetResidencyRequest, GetTableSettingsRequest, ImportUsersRequest,
    SetResidencyRequest,
};

use super::Restore;
use super::checkpoint::{Checkpoint, SavedCheckpoints};
use super::select::{Plan, SavedKeyspace, Target};
use crate::connection::{describe_cluster, list_tables};
use crate::error::Result;
use crate::identity::Incarnations;
use crate::job::retry;
use crate::manifest::Function;
use crate::{BackupError, CallError, Connection, sorted};

impl<C: Connection> Restore<'_, C> {
    pub(super) async fn call(&self, request: Request) -> Result<Outcome> {
        retry(|| self.cluster.call(request.clone())).await
    }

    /// The definitions of the target tables that exist, in the order of the plan.
    async fn existing_tables(&self, plan: &Plan<'_>) -> Result<Vec<TableDef>> {
        let (_, tables) = retry(|| list_tables(self.cluster)).await?;
        let mut existing = Vec::new();
        for Target { source, name } in &plan.tables {
            let Some(def) = tables.iter().find(|def| def.name == *name) else { continue };
            let mut settings = BTreeMap::new();
            if def.options.policy == ConflictPolicy::Typed {
                let request = GetTableSettingsRequest { table: name.to_string() };
                settings = retry(|| self.cluster.admin(&request)).await?.settings;
            }
            let has = describe_policy(def.options.policy, &settings);
            let needs = describe_policy(source.options.policy, &source.settings);
            if has != needs {
                return Err(BackupError::Refused(format!(
                    "{name} has the policy {has}, but {needs} in the backup; drop the table, or \
                     choose another name with --as"
                )));
            }
            existing.push(def.clone());
        }
        Ok(existing)
    }

    pub(super) async fn check_replication(&self) -> Result<()> {
        let view = describe_cluster(self.cluster).await?;
        for (dc, &factor) in &self.options.replication {
            let nodes = nodes_in(&view, dc);
            if nodes < factor {
                let why = format!("cannot keep {factor} replicas in {dc}, which has {nodes} nodes");
                return Err(BackupError::Refused(why));
            }
        }
        Ok(())
    }

    pub(super) async fn incarnations(&self) -> Result<Incarnations> {
        Ok(Incarnations::of(&retry(|| describe_cluster(self.cluster)).await?))
    }

    /// Refuses to overwrite data. Returns the checkpoint of an interrupted restore.
    pub(super) async fn check_tables(
        &self,
        plan: &Plan<'_>,
        saved: &SavedCheckpoints,
    ) -> Result<Option<Checkpoint>> {
        let existing = self.existing_tables(plan).await?;
        let incarnations = self.incarnations().await?;
        if existing.len() == plan.tables.len()
            && let Some(checkpoint) = saved.find(plan, &existing, incarnations)
        {
            return Ok(Some(checkpoint));
        }
        self.job.begin("checking that the tables are empty", existing.len() as u64);
        for TableDef { name, .. } in existing.iter().filter(|_| !self.options.allow_non_empty) {
            if !self.is_empty(name).await? {
                return Err(BackupError::Refused(format!(
                    "{name} is not empty; truncate it, restore under another name with --as, or \
                     pass --allow-non-empty"
                )));
            }
            self.job.advance(1, 0);
        }
        Ok(None)
    }

    async fn is_empty(&self, table: &TableName) -> Result<bool> {
        let (table, consistency) = (table.clone(), self.options.consistency);
        let mut scan = Scan {
            table,
            cursor: None,
            limit: 100,
            prefix: Bytes::new(),
            with_values: false,
            consistency,
        };
        loop {
            let Outcome::Page(page) = self.call(Request::Scan(scan.clone())).await? else {
                return Err(CallError::unexpected().into());
            };
            if !page.rows.is_empty() || page.next.is_none() {
                return Ok(page.rows.is_empty());
            }
            scan.cursor = page.next;
        }
    }

    /// Returns the definitions of all target tables, in the order of the plan.
    pub(super) async fn create_schema(
        &self,
        plan: &Plan<'_>,
        is_resumed: bool,
    ) -> Result<Vec<TableDef>> {
        self.job.begin("creating tables", plan.tables.len() as u64);
        for function in &plan.functions {
            self.register(function).await?;
        }
        self.create_keyspaces(plan).await?;
        let existing = self.existing_tables(plan).await?;
        let keeps_options = is_resumed || self.options.allow_non_empty;
        for Target { source, name } in &plan.tables {
            let (table, set) = (name.to_string(), source.settings.clone());
            let settings = AlterTableSettingsRequest { table, set, reset: Vec::new() };
            let (name, options) = (name.clone(), source.options.clone());
            match existing.iter().find(|def| def.name == name) {
                Some(def) if keeps_options || def.options == options => {}
                Some(_) => {
                    let change = TableChange::Alter(vec![
                        TableEdit::DefaultTtl(options.default_ttl_ms),
                        TableEdit::Compression(options.compression),
                        TableEdit::Compaction(options.compaction),
                        TableEdit::Merge(options.merge),
                    ]);
                    self.job.note(format!("giving the empty table {name} the backup's options"));
                    let alter = ChangeTable { name, change, if_exists: false };
                    self.call(Request::ChangeTable(alter)).await?;
                }
                None => {
                    self.create_table(name, options, sorted::item_policy(&settings.set)).await?
                }
            }
            // A table that is in use keeps its own settings.
            let is_live = self.options.allow_non_empty
                && existing.iter().any(|def| def.name.as_str() == settings.table);
            if !is_live && !settings.set.is_empty() {
                retry(|| self.cluster.admin(&settings)).await?;
            }
            self.job.advance(1, 0);
        }
        let tables = self.existing_tables(plan).await?;
        if tables.len() < plan.tables.len() {
            return Err(BackupError::Refused("a target table was dropped meanwhile".to_owned()));
        }
        Ok(tables)
    }

    async fn create_table(
        &self,
        name: TableName,
        options: TableOptions,
        items: Option<ConflictPolicy>,
    ) -> Result<()> {
        let Some(policy) = items else {
            let create = CreateTable { name, options, if_not_exists: true };
            return self.call(Request::CreateTable(create)).await.map(drop);
        };
        let create = sorted::create_request(&name, options, policy);
        retry(|| self.cluster.admin(&create)).await.map(drop)
    }

    /// The restriction that a keyspace with these replicas still needs. Resident data moves to other
    /// datacenters only if the operator has named them.
    async fn residency(
        &self,
        view: &ClusterView,
        (name, saved): (&str, &SavedKeyspace<'_>),
        replicas: &BTreeMap<String, u8>,
    ) -> Result<Option<SetResidencyRequest>> {
        let Some(saved) = saved.residency else { return Ok(None) };
        let present = retry(|| self.cluster.admin(&GetResidencyRequest {})).await?.keyspaces;
        if present.iter().any(|it| it.keyspace == name) {
            return Ok(None);
        }
        if replicas.is_empty() || !replicas.keys().all(|dc| saved.contains(dc)) {
            return Err(BackupError::Refused(format!(
                "the data for keyspace {name} is resident in {}, but would be stored elsewhere; to \
                 choose its datacenters, first create the keyspace with --replication and --resident",
                saved.join(", ")
            )));
        }
        let datacenters = saved.iter().filter(|dc| nodes_in(view, dc) > 0).cloned().collect();
        Ok(Some(SetResidencyRequest { keyspace: name.to_owned(), datacenters, anywhere: false }))
    }

    async fn restrict(&self, request: Option<SetResidencyRequest>) -> Result<()> {
        let Some(request) = request else { return Ok(()) };
        retry(|| self.cluster.admin(&request)).await?;
        self.job.note(format!(
            "keyspace {} is resident in {}",
            request.keyspace,
            request.datacenters.join(", ")
        ));
        Ok(())
    }

    async fn create_keyspaces(&self, plan: &Plan<'_>) -> Result<()> {
        let view = describe_cluster(self.cluster).await?;
        let (existing, _) = list_tables(self.cluster).await?;
        for (name, saved) in &plan.keyspaces {
            if let Some(def) = existing.iter().find(|def| def.name == *name) {
                let residency = self.residency(&view, (name, saved), def.replicas()).await?;
                self.restrict(residency).await?;
                continue;
            }
            let replication = match self.options.replication.is_empty() {
                true => fit_replication(saved.replication, |dc| nodes_in(&view, dc)),
                false => self.options.replication.clone(),
            };
            let factors: Vec<_> = replication.iter().map(|(dc, n)| format!("{dc}={n}")).collect();
            let described = match factors.is_empty() {
                true => "the cluster's default replication".to_owned(),
                false => format!("replication {}", factors.join(",")),
            };
            let residency = self.residency(&view, (name, saved), &replication).await?;
            let create = CreateKeyspace { name: name.clone(), replication, if_not_exists: true };
            self.call(Request::CreateKeyspace(create)).await?;
            self.job.note(format!("created keyspace {name} with {described}"));
            self.restrict(residency).await?;
        }
        Ok(())
    }

    pub(super) async fn import_users(&self, plan: &Plan<'_>) -> Result<()> {
        let Some(users) = plan.users.filter(|_| !self.options.skip_users) else { return Ok(()) };
        let directory = String::from_utf8(self.repository.read_objects(&[users]).await?.into());
        let directory =
            directory.map_err(|why| self.repository.damaged(&users.hash.file(), why))?;
        let request = ImportUsersRequest { directory, local_only: false };
        let imported = retry(|| self.cluster.admin(&request)).await;
        imported.map_err(|error| error.leaving("--skip-users restores without the users"))?;
        self.job.note("restored the users; clients must now log in".to_owned());
        Ok(())
    }

    /// Registers a missing function. An existing one stays as it is, because live tables use it.
    async fn register(&self, Function { name, strength, package }: &Function) -> Result<()> {
        let bytes = self.repository.read_objects(&[*package]).await?;
        let unreadable = |why| self.repository.damaged(&package.hash.file(), why);
        let Package { wasm, golden } = Package::from_bytes(&bytes).map_err(unreadable)?;
        let list = self.call(Request::MergeFunctions(MergeFunctions::List)).await?;
        let Outcome::Functions(existing) = list else { return Err(CallError::unexpected().into()) };
        if let Some(function) = existing.iter().find(|function| function.name == *name) {
            let mut active = function.modules.iter().filter(|it| it.state == ModuleState::Active);
            if !active.any(|module| blake3::hash(&wasm) == module.id.0) {
                self.job.note(format!(
                    "the merge function {name} keeps its active module, which differs from the \
                     backup's"
                ));
            }
            return Ok(());
        }
        let sample = |(at, (siblings, merged))| GoldenMerge {
            name: format!("sample {at}"),
            siblings,
            merged,
        };
        let register = RegisterModule {
            name: name.clone(),
            module: wasm,
            strength: *strength,
            values: Vec::new(),
            golden: (1_usize..).zip(golden).map(sample).collect(),
            only_samples: true,
        };
        self.call(Request::MergeFunctions(MergeFunctions::Register(register))).await.map(drop)
    }
}

fn describe_policy(policy: ConflictPolicy, settings: &BTreeMap<String, String>) -> String {
    match sorted::item_policy(settings) {
        Some(policy) => format!("{} with a sort key", policy.name()),
        None => policy.name().to_owned(),
    }
}

fn nodes_in(view: &ClusterView, dc: &str) -> u8 {
    view.nodes.iter().filter(|node| node.datacenter == dc).count().try_into().unwrap_or(u8::MAX)
}

/// The source's replication factors, lowered to the sizes of the datacenters. If the cluster lacks
/// one of them, the result is empty, which selects the cluster's default.
fn fit_replication(
    saved: &BTreeMap<String, u8>,
    nodes_in: impl Fn(&str) -> u8,
) -> BTreeMap<String, u8> {
    let fit = |(dc, factor): (&String, &u8)| {
        Some((dc.clone(), nodes_in(dc).min(*factor))).filter(|(_, factor)| *factor > 0)
    };
    let used = saved.iter().filter(|(_, factor)| **factor > 0);
    used.map(fit).collect::<Option<_>>().unwrap_or_default()
}
