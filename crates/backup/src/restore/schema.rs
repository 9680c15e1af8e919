//! Checks the target cluster, and creates the merge functions, keyspaces, tables and users.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_merge_wasm::Package;
use meridian_service::{
    ChangeTable, CreateTable, GoldenMerge, MergeFunctions, Outcome, RegisterModule, Request, Scan,
    TableChange,
};
use meridian_types::{ConflictPolicy, KeyspaceDef, TableDef, TableEdit, TableName, TableOptions};
use meridian_wire::operations::{
    AlterTableSettingsRequest, GetTableSettingsRequest, ImportUsersRequest,
};

use super::Restore;
use super::checkpoint::{Checkpoint, SavedCheckpoints};
use super::select::{Plan, Target};
use crate::connection::{describe_cluster, list_tables};
use crate::definitions::list_functions;
use crate::error::Result;
use crate::identity::Incarnations;
use crate::job::retry;
use crate::keyspace::{TargetKeyspace, nodes_in};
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
            // Without this option, the table gets the backup's function.
            if self.options.allow_non_empty
                && !self.options.allow_other_merge
                && function_of(&def.options) != function_of(&source.options)
            {
                let [has, needs] = [&def.options, &source.options].map(TableOptions::policy_name);
                return Err(BackupError::Refused(format!(
                    "{name} has the policy {has}, but {needs} in the backup, so readers could get \
                     other values; choose another name with --as, or pass --allow-other-merge"
                )));
            }
            existing.push(def.clone());
        }
        Ok(existing)
    }

    /// Refuses a table whose merge function is another one in the cluster than in the backup.
    pub(super) async fn check_functions(&self, plan: &Plan<'_>) -> Result<()> {
        if self.options.allow_other_merge {
            return Ok(());
        }
        for function in list_functions(self.cluster).await? {
            let name = &function.name;
            let user = plan.tables.iter().find(|it| function_of(&it.source.options) == Some(name));
            let Some(user) = user else { continue };
            if let Some(saved) = plan.functions.iter().find(|it| it.name == *name)
                && saved.is_active(&function, self.repository).await?
            {
                continue;
            }
            return Err(BackupError::Refused(format!(
                "the cluster's merge function {name} differs from the one that {} had in the \
                 backup, so readers could get other values; activate the saved version, restore \
                 into another cluster, or pass --allow-other-merge",
                user.source.name
            )));
        }
        Ok(())
    }

    pub(super) async fn check_replication(&self, plan: &Plan<'_>) -> Result<()> {
        let view = describe_cluster(self.cluster).await?;
        let (mut existing, _) = retry(|| list_tables(self.cluster)).await?;
        existing.retain(|def| plan.keyspaces.contains_key(&def.name));
        for (dc, &factor) in &self.options.replication {
            let nodes = nodes_in(&view, dc);
            if nodes < factor {
                let why = format!("cannot keep {factor} replicas in {dc}, which has {nodes} nodes");
                return Err(BackupError::Refused(why));
            }
            let differs =
                |def: &&KeyspaceDef| def.replicas().get(dc).copied().unwrap_or(0) != factor;
            if let Some(KeyspaceDef { name, .. }) = existing.iter().find(differs) {
                return Err(BackupError::Refused(format!(
                    "keyspace {name} exists with another factor than {factor} in {dc}; omit \
                     --replication, or first run `meridian layout set-replication`"
                )));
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
        for (name, saved) in &plan.keyspaces {
            let keyspace = TargetKeyspace { name, saved, replication: &self.options.replication };
            keyspace.prepare(self.cluster, |note| self.job.note(note)).await?;
        }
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
                    let alter = ChangeTable { name, change, if_exists: false, force: true };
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
        let options = options.for_new_table();
        let Some(policy) = items else {
            let create = CreateTable { name, options, if_not_exists: true };
            return self.call(Request::CreateTable(create)).await.map(drop);
        };
        let create = sorted::create_request(&name, options, policy);
        retry(|| self.cluster.admin(&create)).await.map(drop)
    }

    pub(super) async fn import_users(&self, plan: &Plan<'_>) -> Result<()> {
        let Some(users) = plan.users.filter(|_| !self.options.skip_users) else { return Ok(()) };
        let directory = self.repository.read_users(users).await?;
        let request = ImportUsersRequest { directory, local_only: false };
        let imported = retry(|| self.cluster.admin(&request)).await;
        imported.map_err(|error| error.leaving("--skip-users restores without the users"))?;
        self.job.note("restored the users; clients must now log in".to_owned());
        Ok(())
    }

    /// Registers a missing function. An existing one stays as it is, because live tables use it.
    async fn register(&self, function: &Function) -> Result<()> {
        let Function { name, strength, .. } = function;
        if list_functions(self.cluster).await?.iter().any(|it| it.name == *name) {
            return Ok(());
        }
        let Package { wasm, golden } = function.read(self.repository).await?;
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

fn function_of(options: &TableOptions) -> Option<&String> {
    options.merge.as_ref().map(|merge| &merge.function)
}
