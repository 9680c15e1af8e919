//! Restores a backup into a running cluster.

mod checkpoint;
mod choose;
mod rows;
mod schema;
mod select;
mod users;

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use meridian_types::{ConsistencyLevel, TableName};
use serde::Serialize;

use crate::connection::list_tables;
use crate::error::Result;
use crate::identity::Survey;
use crate::job::retry;
use crate::lease::{Holder, Lease};
use crate::manifest::{Folder, Manifest, Part, unix_millis};
use crate::points::show_time;
use crate::replacement::Receipt;
use crate::task::{Runner, Task};
use crate::verify::find_damage;
use crate::{BackupError, Connection, Job, Repository};
use checkpoint::{Checkpoint, Choice, SavedCheckpoints};
use choose::Search;
use select::Plan;

pub(crate) use checkpoint::CHECKPOINTS;
pub(crate) use rows::{RestorePart, Written, random_id};
pub use select::Selection;

/// What to restore, and how.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// The backup's id. Without it or a time, the newest saved state of the selection is restored.
    pub backup: Option<String>,
    /// The part of the backup to restore.
    pub selection: Selection,
    /// The replication factors of new keyspaces. If empty, they are derived from the backup.
    pub replication: BTreeMap<String, u8>,
    /// The consistency level of the writes, which must be a quorum level or `ALL`.
    pub consistency: ConsistencyLevel,
    /// Whether to write into tables that already hold data.
    pub allow_non_empty: bool,
    /// Whether saved siblings may be resolved by another merge function than they had.
    pub allow_other_merge: bool,
    /// Whether to leave out the users when everything else is restored.
    pub skip_users: bool,
    /// Whether the users go back in time with the data, although that undoes later revocations.
    pub old_users: bool,
    /// Restores the last saved state before this time, in milliseconds since 1970.
    pub at_ms: Option<u64>,
    /// The age from which `at_ms` was computed, if any. Repeating an interrupted restore with the
    /// same age continues it at its original time.
    pub ago_ms: Option<u64>,
    /// Whether the nodes read the location themselves.
    pub direct: bool,
}

impl Default for RestoreOptions {
    fn default() -> Self {
        Self {
            backup: None,
            selection: Selection::Everything,
            replication: BTreeMap::new(),
            consistency: ConsistencyLevel::EachQuorum,
            allow_non_empty: false,
            allow_other_merge: false,
            skip_users: false,
            old_users: false,
            at_ms: None,
            ago_ms: None,
            direct: false,
        }
    }
}

/// The result of a restore.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Restored {
    /// The backup's id.
    pub id: String,
    /// The restored data holds the writes that had been acknowledged by this time.
    pub as_of_ms: u64,
    /// The tables that were written.
    pub tables: Vec<TableName>,
    /// The number of records that this run wrote.
    pub records: u64,
    /// The number of records that it skipped because they had expired.
    pub expired: u64,
    /// The number of records that it skipped because the live key or field has another type.
    pub conflicts: u64,
    /// Whether it continued an interrupted restore.
    pub resumed: bool,
}

/// Verifies a backup and restores it, or continues an interrupted restore of it.
///
/// # Errors
/// The error says whether the cluster was changed.
pub async fn restore(
    cluster: &impl Connection,
    repository: &Repository,
    options: &RestoreOptions,
    job: &Job,
) -> Result<Restored> {
    // Only the nodes need the merged recovery points in the location, which may be read-only.
    let mut with_scratch = repository.clone();
    with_scratch.scratch = (!options.direct).then(Default::default);
    let mut restore =
        Restore { cluster, repository: &with_scratch, options, job, is_writable: true };
    match Lease::acquire(repository, Holder::Restore, job).await {
        Ok(lease) => lease.hold(Box::pin(restore.run())).await,
        Err(error @ BackupError::Storage { action: "write", .. }) => {
            job.note(format!(
                "{error}; continuing without a lock, and without recording the progress"
            ));
            restore.is_writable = false;
            Box::pin(restore.run()).await
        }
        Err(error) => Err(error),
    }
}

struct Restore<'a, C> {
    cluster: &'a C,
    repository: &'a Repository,
    options: &'a RestoreOptions,
    job: &'a Job,
    /// Whether the repository accepts a lock and a checkpoint.
    is_writable: bool,
}

impl<C: Connection> Restore<'_, C> {
    async fn run(&self) -> Result<Restored> {
        let unchanged = |error: BackupError| error.leaving("nothing was changed");
        let read =
            async { SavedCheckpoints::read(self.repository, &self.incarnations().await?).await };
        let saved = &self.job.unless_stopped(read).await.map_err(unchanged)?;
        let manifest = self.job.unless_stopped(self.choose(saved)).await.map_err(unchanged)?;
        let plan = Plan::new(&manifest, &self.options.selection).map_err(unchanged)?;
        let (context, file) =
            ((self.cluster, self.repository, self.job), Folder::Complete.file(&manifest.id));
        let runner = Runner::new(context, file, self.options.direct).await.map_err(unchanged)?;
        let earlier =
            self.job.unless_stopped(self.check(&plan, &runner, saved)).await.map_err(unchanged)?;
        let flag = if self.is_writable { "" } else { " and --allow-non-empty" };
        let advice = format!(
            "the restore is incomplete; repeat the command with {}{flag} to finish it",
            Choice::new(self.options, &plan).flags()
        );
        self.write(&plan, &runner, earlier, saved).await.map_err(|error| error.leaving(advice))
    }

    async fn choose(&self, saved: &SavedCheckpoints) -> Result<Manifest> {
        let RestoreOptions { mut backup, selection, mut at_ms, .. } = self.options.clone();
        if let Some(at) = at_ms.filter(|at| *at > unix_millis(SystemTime::now())) {
            return Err(BackupError::Refused(format!("{} is in the future", show_time(at))));
        }
        let (_, tables) = retry(|| list_tables(self.cluster)).await?;
        if let Some(choice) = saved.earlier_choice(self.options, &tables) {
            self.job.note(format!("continuing the interrupted restore of {}", choice.flags()));
            (backup, at_ms) = (Some(choice.backup), choice.at_ms);
        }
        let search = Search { repository: self.repository, selection: &selection, at: at_ms };
        let mut manifest = search.choose(backup.as_deref()).await?;
        let RestoreOptions { skip_users, old_users, .. } = self.options;
        if selection == Selection::Everything
            && !(*skip_users || *old_users)
            && let Some(newest) = users::newest(self.repository, &manifest).await?
            && Some(newest.directory) != manifest.users
        {
            let time = show_time(newest.as_of_ms);
            self.job.note(format!("the users are the newest saved ones, of {time}"));
            manifest.users = Some(newest.directory);
        }
        if at_ms.is_none() && (backup.is_some() || !manifest.followed) {
            if let Some(last) = self.repository.points(&manifest).await?.pop() {
                let time = show_time(last.finished_ms);
                self.job
                    .note(format!("leaving out the changes until {time}; --at now restores them"));
            }
            return Ok(manifest);
        }
        if manifest.followed
            && manifest
                .tables
                .iter()
                .any(|it| it.discarded.is_some() && selection.includes(&it.name))
        {
            let time = show_time(manifest.started_ms);
            self.job.note(format!(
                "the values that lww discarded are restored as they were listed at {time}"
            ));
        }
        self.job.begin("reading recovery points", 0);
        let until = at_ms.unwrap_or(u64::MAX);
        self.repository.apply_points(&mut manifest, until, &|it| selection.includes(it)).await?;
        let gap = at_ms.map(|at| {
            let gap = Duration::from_millis(at.saturating_sub(manifest.started_ms));
            format!(", {} before {}", humantime::format_duration(gap), show_time(at))
        });
        let time = show_time(manifest.started_ms);
        self.job.note(format!("the last saved state is of {time}{}", gap.unwrap_or_default()));
        Ok(manifest)
    }

    /// Checks the backup and the cluster. Returns the checkpoint of an interrupted restore.
    async fn check(
        &self,
        plan: &Plan<'_>,
        runner: &Runner<'_, C>,
        saved: &SavedCheckpoints,
    ) -> Result<Option<Checkpoint>> {
        use ConsistencyLevel::{All, EachQuorum, LocalQuorum, Quorum};
        if !matches!(self.options.consistency, LocalQuorum | Quorum | EachQuorum | All) {
            let why = "a restore writes at local-quorum, quorum, each-quorum or all";
            return Err(BackupError::Refused(why.to_owned()));
        }
        self.check_replication(plan).await?;
        let tables: Vec<_> = plan.tables.iter().map(|target| target.source).collect();
        let check = async |part: &Part| runner.run(Task::Verify(part.clone()), &drop).await;
        let users = plan.users.filter(|_| !self.options.skip_users);
        let damaged = find_damage(
            self.repository,
            plan.functions.iter().map(|function| function.package).chain(users),
            &tables,
            self.job,
            (check, runner.concurrency),
        )
        .await?;
        if let Some(first) = damaged.first() {
            let (id, others) = (&plan.manifest.id, damaged.len() - 1);
            let more =
                if others > 0 { format!(" (and {others} more files)") } else { <_>::default() };
            return Err(BackupError::Refused(format!("cannot restore {id}: {first}{more}")));
        }
        self.check_functions(plan).await?;
        let unread = &plan.manifest.unread_nodes;
        if !unread.is_empty() {
            let nodes = Vec::from_iter(unread.iter().map(String::as_str)).join(", ");
            self.job.note(format!("the backup lacks any writes that only {nodes} held"));
        }
        if plan.manifest.is_salvaged() {
            self.job.note("the backup was salvaged, so a key may hold part of a batch".to_owned());
        }
        // Last, because the verification can take hours.
        self.check_tables(plan, saved).await
    }

    async fn write(
        &self,
        plan: &Plan<'_>,
        runner: &Runner<'_, C>,
        earlier: Option<Checkpoint>,
        saved: &SavedCheckpoints,
    ) -> Result<Restored> {
        let resumed = earlier.is_some();
        let tables = self.job.unless_stopped(self.create_schema(plan, resumed)).await?;
        let checkpoint = match earlier {
            Some(checkpoint) => checkpoint,
            None => Checkpoint::new(
                plan,
                &tables,
                self.incarnations().await?,
                Choice::new(self.options, plan),
            )?,
        };
        // A full disk has room for the lock, which is empty, but not for the checkpoint.
        if let Err(error) = self.save(&checkpoint).await {
            self.job.note(format!(
                "{error}; continuing, but repeating this restore may need --allow-non-empty"
            ));
        }
        let is_repeat = resumed || self.options.allow_non_empty;
        let copy = async {
            let counts = self.copy_rows(plan, runner, &tables, &checkpoint, is_repeat).await?;
            if let Err(error) = self.write_receipt(plan.manifest).await {
                self.job.note(format!(
                    "{error}; this cluster's backups will not supersede the restored one"
                ));
            }
            // Users come last, because the cluster may then refuse this connection.
            self.import_users(plan).await.map(|()| counts)
        };
        let counts = match self.job.unless_stopped(copy).await {
            Ok(counts) => counts,
            Err(error) => {
                // The last saved checkpoint is valid too, and the first error matters more.
                drop(self.save(&checkpoint).await);
                return Err(error);
            }
        };
        if self.is_writable {
            checkpoint.delete(self.repository, saved).await?;
        }
        Ok(Restored {
            id: plan.manifest.id.clone(),
            as_of_ms: plan.manifest.started_ms,
            tables: tables.into_iter().map(|def| def.name).collect(),
            records: counts.sent.saturating_sub(counts.expired),
            expired: counts.expired,
            conflicts: counts.conflicts,
            resumed,
        })
    }

    /// Records that a replacement now has the data, under the same names.
    async fn write_receipt(&self, manifest: &Manifest) -> Result<()> {
        let mut keyspace = match &self.options.selection {
            Selection::Everything => manifest.source.keyspace.clone(),
            Selection::Keyspace { name, target } if name == target => Some(name.clone()),
            _ => return Ok(()),
        };
        let (target, source) =
            (Survey::take(self.cluster, None).await?.directories, manifest.cluster());
        if !self.is_writable || !target.is_replacement(&source) {
            return Ok(());
        }
        if let Some(id) = self.repository.later_state(manifest).await? {
            self.job.note(format!(
                "backup {id} has a later state, so `backup prune` keeps it unless you pass --remove"
            ));
            return Ok(());
        }
        // Restoring the only lost keyspace completes the cluster.
        if target.is_same_cluster(&source)
            && target.replaced_keyspaces(&source).into_iter().eq(keyspace.as_deref())
        {
            keyspace.clone_from(&manifest.source.keyspace);
        }
        let receipt = Receipt { target, keyspace, predecessor: manifest.predecessor.clone() };
        self.repository.write_receipt(&manifest.id, &receipt).await
    }

    async fn save(&self, checkpoint: &Checkpoint) -> Result<()> {
        if self.is_writable { checkpoint.save(self.repository).await } else { Ok(()) }
    }
}
