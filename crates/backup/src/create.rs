//! Takes a backup.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use futures::stream::{self, StreamExt};
use meridian_service::ModuleState;
use meridian_types::{KeyspaceDef, TableDef, TableName, TableSettings};
use meridian_wire::operations::{
    ExportModuleRequest, ExportUsersRequest, GetTableSettingsRequest, PrepareExportRequest,
    PrepareExportResponse,
};
use meridian_wire::records::from_base64;

use crate::chunk::undamaged;
use crate::connection::{describe_cluster, list_tables};
use crate::definitions::list_functions;
use crate::error::Result;
use crate::identity::{Incarnations, Survey, identity_of, is_same_table};
use crate::job::retry;
use crate::lease::{Holder, Lease};
use crate::manifest::{
    Folder, Function, Manifest, PARTS, Part, Source, Table, new_id, unix_millis,
};
use crate::object::Object;
use crate::save::{is_intact, save_discarded};
use crate::task::{Runner, Task};
use crate::{BackupError, CallError, Connection, Job, Listed, Repository};

/// The shortest time between two saves of the incomplete manifest.
const SAVE_EVERY: Duration = Duration::from_secs(2);

/// What to back up, and how.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct CreateOptions {
    /// The keyspace; `None` for the whole cluster.
    pub keyspace: Option<String>,
    /// The replicas that must answer: `reachable`, `all`, `local`, `local-quorum` or `salvage`.
    pub replicas: String,
    /// Whether to read and write everything instead of building on earlier backups.
    pub full: bool,
    /// Whether to continue the newest interrupted backup of the same source, if there is one.
    pub resume: bool,
    /// Whether the nodes write to the location themselves.
    pub direct: bool,
}

impl Default for CreateOptions {
    fn default() -> Self {
        Self {
            keyspace: None,
            replicas: "reachable".to_owned(),
            full: false,
            resume: false,
            direct: false,
        }
    }
}

/// Takes a backup of a running cluster. It holds every write that the contacted datacenter had
/// acknowledged, unless the options or [`crate::Summary::unread_nodes`] say otherwise.
///
/// # Errors
/// The backup could not be completed. What it has saved stays as an incomplete backup.
pub async fn create(
    cluster: &impl Connection,
    repository: &Repository,
    options: &CreateOptions,
    job: &Job,
) -> Result<Listed> {
    Ok(take_backup(cluster, repository, options, job, false).await?.0.listed(Folder::Complete))
}

/// Also returns the tables as they were at the start.
pub(crate) async fn take_backup(
    cluster: &impl Connection,
    repository: &Repository,
    options: &CreateOptions,
    job: &Job,
    followed: bool,
) -> Result<(Manifest, Vec<TableDef>)> {
    let lease = Lease::acquire(repository, Holder::Backup, job).await?;
    let backup = Backup { cluster, repository, options, job, lease: &lease, followed };
    lease.hold(Box::pin(backup.run())).await
}

struct Backup<'a, C> {
    cluster: &'a C,
    repository: &'a Repository,
    options: &'a CreateOptions,
    job: &'a Job,
    lease: &'a Lease<'a>,
    followed: bool,
}

/// How a table lost its rows during the backup.
enum Removal {
    /// Or dropped and created again.
    Truncated,
    Dropped,
}

/// The keyspaces and tables to back up.
struct Schema {
    prepared: PrepareExportResponse,
    keyspaces: Vec<KeyspaceDef>,
    tables: Vec<TableDef>,
    /// In the order of the tables.
    settings: Vec<BTreeMap<String, String>>,
}

impl<C: Connection> Backup<'_, C> {
    async fn run(&self) -> Result<(Manifest, Vec<TableDef>)> {
        self.check_key().await?;
        let (mut manifest, tables) = self.job.unless_stopped(self.prepare()).await?;
        self.save(Folder::Incomplete, &manifest).await?;
        let mut result = self.job.unless_stopped(self.copy(&mut manifest, &tables)).await;
        if result.is_ok() {
            manifest.finished_ms = Some(unix_millis(SystemTime::now()));
            result = self.save(Folder::Complete, &manifest).await;
        }
        if let Err(error) = result {
            // The last saved manifest is valid too, and the first error matters more.
            drop(self.save(Folder::Incomplete, &manifest).await);
            let id = &manifest.id;
            return Err(error.leaving(format!("{id} is incomplete; continue it with --resume")));
        }
        // The alert must fire while unread nodes may hold the only copies of quorum writes.
        if manifest.unread_nodes.is_empty()
            || self.survey().await.is_ok_and(|now| now.silent_keyspace.is_none())
        {
            self.job.set_saved(manifest.started_ms);
        }
        if let Some(predecessor) = &manifest.predecessor {
            self.job.note_once(format!(
                "this cluster may lack data of backup {predecessor}, because it began empty or \
                 has accepted a loss; `backup prune` keeps that backup, and `restore` needs --backup, \
                 until you restore it without --table or remove it with `backup prune --remove`"
            ));
        }
        // Readers ignore it now, and a prune deletes it.
        drop(self.repository.delete(&Folder::Incomplete.file(&manifest.id)).await);
        Ok((manifest, tables))
    }

    async fn survey(&self) -> Result<Survey> {
        Survey::take(self.cluster, self.options.keyspace.as_deref()).await
    }

    /// All backups of a location have the same key, because a prune must read them all.
    async fn check_key(&self) -> Result<()> {
        for (id, folder) in self.repository.backups().await? {
            if undamaged(self.repository.read_manifest(folder, &id).await)?.is_some() {
                break;
            }
        }
        Ok(())
    }

    async fn save(&self, folder: Folder, manifest: &Manifest) -> Result<()> {
        self.lease.check()?;
        self.repository.write_manifest(folder, manifest).await
    }

    fn prepare_request(&self) -> PrepareExportRequest {
        PrepareExportRequest {
            keyspace: self.options.keyspace.clone().unwrap_or_default(),
            replicas: self.options.replicas.clone(),
            only_pending: false,
        }
    }

    /// Returns `None` if a table was created, truncated or dropped meanwhile.
    async fn read_schema(&self) -> Result<Option<Schema>> {
        let prepared = self.cluster.admin(&self.prepare_request()).await?;
        let is_wanted = |name: &str| self.options.keyspace.as_ref().is_none_or(|it| it == name);
        let (mut keyspaces, mut tables) = retry(|| list_tables(self.cluster)).await?;
        keyspaces.retain(|def| is_wanted(&def.name));
        tables.retain(|def| is_wanted(def.name.keyspace()));
        let ids: BTreeMap<_, _> = tables.iter().map(|it| (it.name.to_string(), it.id.0)).collect();
        if ids != prepared.tables {
            return Ok(None);
        }
        let mut settings = Vec::new();
        for def in &tables {
            let request = GetTableSettingsRequest { table: def.name.to_string() };
            match retry(|| self.cluster.admin(&request)).await {
                Ok(found) => settings.push(found.settings),
                Err(error) => return self.find_removal(def, error).await.map(|_| None),
            }
        }
        Ok(Some(Schema { prepared, keyspaces, tables, settings }))
    }

    /// The schema change that explains why a table could not be read, or else the error itself.
    async fn find_removal(&self, def: &TableDef, error: BackupError) -> Result<Removal> {
        // Unlike a listing, this first updates the node's catalog from a majority.
        if matches!(error, BackupError::Cluster(_))
            && let Ok(current) = self.cluster.admin(&self.prepare_request()).await
        {
            match current.tables.get(def.name.as_str()) {
                None => return Ok(Removal::Dropped),
                Some(id) if *id != def.id.0 => return Ok(Removal::Truncated),
                Some(_) => {}
            }
        }
        Err(error)
    }

    /// Starts the manifest. The definitions are in the order of its tables.
    async fn prepare(&self) -> Result<(Manifest, Vec<TableDef>)> {
        let (started, CreateOptions { keyspace, replicas, .. }) =
            (SystemTime::now(), self.options.clone());
        let Survey { directories, .. } = self.survey().await?;
        let changing = || CallError {
            message: "tables keep being created, truncated or dropped; retry".to_owned(),
            is_retryable: true,
        };
        let read = || async { self.read_schema().await.transpose().ok_or_else(changing) };
        let Schema { prepared, keyspaces, tables, settings } = retry(read).await??;
        self.job.skip_only(prepared.down.clone());
        let table = |(def, settings): (&TableDef, _)| Table {
            name: def.name.clone(),
            options: def.options.clone(),
            settings,
            identity: identity_of(def),
            parts: vec![None; PARTS],
            discarded: None,
        };
        let view = retry(|| describe_cluster(self.cluster)).await?;
        let (incarnations, cluster) = (Incarnations::of(&view), view.name);
        let mut manifest = Manifest {
            id: new_id(started)?,
            started_ms: unix_millis(started),
            finished_ms: None,
            followed: self.followed,
            source: Source { cluster, datacenter: prepared.datacenter, keyspace, replicas },
            incarnations,
            directories,
            predecessor: None,
            unread_nodes: prepared.down.into_iter().chain(prepared.pending).collect(),
            keyspaces: keyspaces.into_iter().map(|def| (def.name, def.replication)).collect(),
            residencies: prepared
                .residencies
                .into_iter()
                .map(|it| (it.keyspace, it.datacenters))
                .collect(),
            functions: self.save_functions(&tables).await?,
            users: self.save_users().await?,
            tables: tables.iter().zip(settings).map(table).collect(),
        };
        manifest.predecessor = self.repository.predecessor_of(&manifest).await?;
        if self.options.resume {
            self.resume(&mut manifest).await?;
        }
        Ok((manifest, tables))
    }

    async fn save_functions(&self, tables: &[TableDef]) -> Result<Vec<Function>> {
        let mut functions = Vec::new();
        for function in list_functions(self.cluster).await? {
            let mut merges = tables.iter().filter_map(|def| def.options.merge.as_ref());
            if self.options.keyspace.is_some() && !merges.any(|it| it.function == function.name) {
                continue;
            }
            let active = function.modules.iter().find(|it| it.state == ModuleState::Active);
            let active = active.ok_or_else(CallError::unexpected)?;
            let request = ExportModuleRequest { id: active.id.to_string() };
            let exported = retry(|| self.cluster.admin(&request)).await?;
            let package = from_base64(&exported.module).ok_or_else(CallError::unexpected)?;
            let package = self.repository.write_object(package).await?;
            functions.push(Function { name: function.name, strength: active.strength, package });
        }
        Ok(functions)
    }

    /// Users belong to the cluster, so the backup of a keyspace has none.
    async fn save_users(&self) -> Result<Option<Object>> {
        if self.options.keyspace.is_some() {
            return Ok(None);
        }
        let request = ExportUsersRequest::default();
        let exported = retry(|| self.cluster.admin(&request)).await?;
        if exported.users == 0 {
            return Ok(None);
        }
        self.repository.write_object(exported.directory.into()).await.map(Some)
    }

    /// Adopts the id, start time and intact parts of an interrupted backup, unless a later backup
    /// of the same source is complete.
    async fn resume(&self, manifest: &mut Manifest) -> Result<()> {
        for (id, folder) in self.repository.backups().await? {
            let earlier = undamaged(self.repository.read_manifest(folder, &id).await)?;
            let Some(earlier) = earlier.filter(|it| it.source == manifest.source) else { continue };
            if folder == Folder::Complete {
                break;
            }
            // Its command may still run, and would overwrite a manifest that names recovery points.
            if earlier.followed != manifest.followed {
                continue;
            }
            if !earlier.incarnations.is_same_cluster(&manifest.incarnations) {
                self.job.note(format!("not continuing {id}, which may be of another cluster"));
                continue;
            }
            for table in &mut manifest.tables {
                let is_same =
                    |it: &&Table| it.identity == table.identity && it.parts.len() == PARTS;
                let Some(saved) = earlier.table(&table.name).filter(is_same) else { continue };
                for (part, saved) in table.parts.iter_mut().zip(&saved.parts) {
                    if let Some(saved) = saved
                        && is_intact(self.repository, saved).await?
                    {
                        *part = Some(saved.clone());
                    }
                }
            }
            (manifest.id, manifest.started_ms) = (earlier.id, earlier.started_ms);
            manifest.predecessor = manifest.predecessor.take().max(earlier.predecessor);
            manifest.unread_nodes.extend(earlier.unread_nodes);
            self.job.note(format!("continuing the backup {id}"));
            break;
        }
        Ok(())
    }

    /// The parts of each table in the newest complete backup that has it from the same replicas.
    async fn earlier_parts(&self, of: &Manifest) -> Result<BTreeMap<TableName, Vec<Option<Part>>>> {
        let mut found = BTreeMap::new();
        if self.options.full {
            return Ok(found);
        }
        for id in self.repository.ids(Folder::Complete).await? {
            if found.len() == of.tables.len() {
                break;
            }
            let earlier = undamaged(self.repository.read_manifest(Folder::Complete, &id).await)?;
            let earlier = earlier.filter(|it| {
                Source { keyspace: of.source.keyspace.clone(), ..it.source.clone() } == of.source
            });
            for table in earlier.into_iter().flat_map(|earlier| earlier.tables) {
                if let Some(now) = of.table(&table.name) {
                    let is_same =
                        is_same_table(&now.identity, &table.identity) && table.parts.len() == PARTS;
                    found.entry(table.name).or_insert(if is_same {
                        table.parts
                    } else {
                        Vec::new()
                    });
                }
            }
        }
        Ok(found)
    }

    /// Saves the missing parts.
    async fn copy(&self, manifest: &mut Manifest, tables: &[TableDef]) -> Result<()> {
        let (earlier, source) = (&self.earlier_parts(manifest).await?, &manifest.source.clone());
        let all = (0..tables.len()).flat_map(|table| (0..PARTS).map(move |part| (table, part)));
        let missing: Vec<_> =
            all.filter(|(table, part)| manifest.tables[*table].parts[*part].is_none()).collect();
        self.job.begin("backing up", missing.len() as u64);
        let (context, file) =
            ((self.cluster, self.repository, self.job), Folder::Incomplete.file(&manifest.id));
        let runner = &Runner::new(context, file, self.options.direct).await?;
        let copies = stream::iter(missing).map(|(table, part)| async move {
            let def = &tables[table];
            let earlier = earlier.get(&def.name).and_then(|parts| parts.get(part)?.clone());
            (table, part, runner.run(Task::Save(source.range(def, part), earlier), &drop).await)
        });
        let mut copies = copies.buffer_unordered(runner.concurrency);
        let (mut saved_at, mut removed) = (Instant::now(), BTreeMap::new());
        while let Some((table, part, result)) = copies.next().await {
            let def = &tables[table];
            match result {
                _ if removed.contains_key(&def.name) => {}
                Ok(saved) => manifest.tables[table].parts[part] = Some(saved),
                Err(error) => _ = removed.insert(&def.name, self.find_removal(def, error).await?),
            }
            manifest.unread_nodes.extend(self.job.skipped());
            self.job.advance(1, 0);
            if saved_at.elapsed() >= SAVE_EVERY {
                self.save(Folder::Incomplete, manifest).await?;
                saved_at = Instant::now();
            }
        }
        // After the rows, so that a value that is discarded meanwhile is in one of the two.
        for (table, def) in manifest.tables.iter_mut().zip(tables) {
            if !table.settings.contains_key(TableSettings::KEEP_DISCARDED)
                || removed.contains_key(&def.name)
            {
                continue;
            }
            match save_discarded(self.cluster, self.repository, self.job, def).await {
                Ok((part, silent)) => {
                    table.discarded = Some(part);
                    if !silent.is_empty() {
                        let (name, nodes) = (&def.name, silent.join(", "));
                        self.job.note(format!(
                            "{name}: cannot read the discarded values on {nodes} (down, or too \
                             slow for --timeout)"
                        ));
                    }
                    if !matches!(&*source.replicas, "local" | "local-quorum") {
                        manifest.unread_nodes.extend(silent);
                    }
                }
                Err(error) => _ = removed.insert(&def.name, self.find_removal(def, error).await?),
            }
        }
        for (name, removal) in removed {
            self.apply_removal(manifest, name, &removal);
        }
        self.check_same_cluster(manifest).await
    }

    /// The retries of a read can outlast a cluster, whose replacement has no rows.
    async fn check_same_cluster(&self, manifest: &Manifest) -> Result<()> {
        if self.survey().await?.directories.is_replacement(&manifest.directories) {
            return Err(BackupError::Refused("the cluster lost its data during the backup".into()));
        }
        Ok(())
    }

    /// Discards the saved parts of a table, because they are an arbitrary fraction of deleted data.
    fn apply_removal(&self, manifest: &mut Manifest, name: &TableName, removal: &Removal) {
        match removal {
            Removal::Truncated => {
                for table in manifest.tables.iter_mut().filter(|table| table.name == *name) {
                    table.parts.fill(Some(Part::default()));
                }
                self.job.note(format!("{name} was truncated meanwhile and is saved as empty"));
            }
            Removal::Dropped => {
                manifest.tables.retain(|table| table.name != *name);
                self.job.note(format!("{name} was dropped meanwhile and is not in the backup"));
            }
        }
    }
}
