//! A continuous backup: recovery points after each backup, and a new backup when they grow large.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use meridian_types::{TableDef, TableName};
use meridian_wire::operations::{
    GetTableActivityRequest, GetTableActivityResponse, GetTableSettingsRequest,
};
use meridian_wire::records::{Records, SALVAGE};
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::connection::list_tables;
use crate::create::take_backup;
use crate::definitions::{FollowedUsers, has_old_functions};
use crate::error::Result;
use crate::export::Export;
use crate::identity::{Incarnations, Survey};
use crate::layers::is_removal;
use crate::manifest::{Folder, Manifest, PARTS, unix_millis};
use crate::marks::Marks;
use crate::points::{MAX_BYTES, Point, PointLayer, PointName};
use crate::restart::ReadError;
use crate::{BackupError, Connection, CreateOptions, Job, Repository};

/// A new backup is due after this time, or this size of changes. No point is larger either.
const BACKUP_EVERY: Duration = Duration::from_hours(1);
const BACKUP_AFTER_BYTES: usize = 64 << 20;

/// An empty point tells a restore that nothing had changed.
const EMPTY_POINT_EVERY: Duration = Duration::from_secs(10);

/// Comparing the settings, which define the indexes, takes one request per table.
const COMPARE_SETTINGS_EVERY: Duration = Duration::from_secs(10);

const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// A lasting failure is reported again at this interval.
const REMIND_EVERY: Duration = Duration::from_secs(60);

/// Takes a backup, and then saves the changes at an interval until the job is stopped.
///
/// # Errors
/// The first backup failed, or the job was stopped while it could not save changes. Other failures
/// are notes of the job, and are retried.
pub async fn follow(
    cluster: &impl Connection,
    repository: &Repository,
    options: &CreateOptions,
    every: Duration,
    job: &Job,
) -> Result<()> {
    let mut base = take_backup(cluster, repository, options, job, true).await?;
    let mut previous = None;
    while !job.is_stopped() {
        job.set_failure(None);
        let mut follower = Follower::new((cluster, repository, job), base);
        let follow = async {
            // The first point reads every table, so the previous backup must cover that time.
            let is_open = tokio::select! {
                is_open = follower.run(every, Until::FirstPoint) => is_open,
                never = continue_points(previous.as_mut(), every) => never,
            };
            job.note(format!("created backup {}; following its changes", follower.base.id));
            job.begin(FOLLOWING, 0);
            Ok(is_open && follower.run(every, Until::BackupIsDue).await)
        };
        let Ok(is_open) = job.unless_stopped(Box::pin(follow)).await else { break };
        previous = is_open.then_some(follower);
        let next = tokio::select! {
            next = Box::pin(next_backup(cluster, repository, options, job)) => next,
            never = Box::pin(continue_points(previous.as_mut(), every)) => never,
        };
        let Some(next) = next else { break };
        base = next;
    }
    let unsaved = |why| BackupError::Refused(format!("stopped while {FAILING}: {why}"));
    job.failure().map(unsaved).map_or(Ok(()), Err)
}

/// Adds points to a backup for as long as it can take them, and never returns.
async fn continue_points<C: Connection, T>(
    follower: Option<&mut Follower<'_, C>>,
    every: Duration,
) -> T {
    if let Some(follower) = follower {
        follower.run(every, Until::Closed).await;
    }
    std::future::pending().await
}

/// `None` if the job is stopped.
async fn next_backup(
    cluster: &impl Connection,
    repository: &Repository,
    options: &CreateOptions,
    job: &Job,
) -> Option<(Manifest, Vec<TableDef>)> {
    let mut options = CreateOptions { full: false, resume: false, ..options.clone() };
    while !job.is_stopped() {
        match take_backup(cluster, repository, &options, job, true).await {
            Ok(backup) => return Some(backup),
            Err(_) if job.is_stopped() => break,
            Err(error) => {
                job.note(format!("cannot take the next backup, retrying: {error}"));
                job.set_failure(Some(&error));
            }
        }
        job.begin(FAILING, 0);
        options.resume = true;
        sleep(RETRY_PAUSE).await;
    }
    None
}

const FOLLOWING: &str = "following";

/// The stage of a continuous backup that cannot save changes at present.
pub const FAILING: &str = "failing to save changes";

/// A table's position among all, and the number of one of its parts.
type Place = (usize, usize);

/// What has been read of a part for one point.
type Changes = (Place, PointLayer, Vec<u8>, Marks);

/// How long a follower writes points, unless its backup can take no more before then.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Until {
    FirstPoint,
    BackupIsDue,
    Closed,
}

/// Writes the points of one backup.
struct Follower<'a, C> {
    cluster: &'a C,
    repository: &'a Repository,
    command: &'a Job,
    /// Keeps its progress and skipped nodes apart from those of a concurrent backup.
    reads: Job,
    base: Manifest,
    tables: Vec<TableDef>,
    /// Those that are newer than the backup's.
    marks: BTreeMap<Place, Marks>,
    digests: BTreeMap<String, String>,
    directories: Incarnations,
    /// The number of the last point that changed each table.
    last_changed: BTreeMap<TableName, u64>,
    /// A failed write may have succeeded, so it is repeated with the same name and content.
    unsaved: Option<(Point, Bytes)>,
    /// When the present failure was last reported.
    failure_noted: Option<Instant>,
    points: u64,
    bytes: usize,
    written: Option<Instant>,
    compared: Instant,
    definitions_compared: Instant,
    users: FollowedUsers,
}

impl<'a, C: Connection> Follower<'a, C> {
    fn new(
        (cluster, repository, command): (&'a C, &'a Repository, &'a Job),
        (base, tables): (Manifest, Vec<TableDef>),
    ) -> Self {
        let reads = Job::new(command.concurrency(), command.rate());
        let (marks, digests, last_changed, points, bytes, written) = Default::default();
        Self {
            cluster,
            repository,
            command,
            reads,
            directories: base.cluster(),
            base,
            tables,
            marks,
            digests,
            last_changed,
            unsaved: None,
            failure_noted: None,
            points,
            bytes,
            written,
            compared: Instant::now(),
            definitions_compared: Instant::now(),
            users: FollowedUsers::default(),
        }
    }

    /// Writes points, and returns whether more can follow.
    async fn run(&mut self, every: Duration, until: Until) -> bool {
        let (begun, mut ticks) = (Instant::now(), interval(every.max(Duration::from_millis(1))));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while match until {
            Until::FirstPoint => self.points == 0 || self.unsaved.is_some(),
            Until::BackupIsDue => !self.is_backup_due(begun).await,
            Until::Closed => true,
        } {
            ticks.tick().await;
            match Box::pin(self.write_point()).await {
                Ok(false) => return false,
                Err(error @ BackupError::Damaged { .. }) => {
                    self.command.note(format!("{error}; taking a new backup"));
                    return false;
                }
                result => self.report(result.as_ref().err()),
            }
            self.reads.take_notes().into_iter().for_each(|note| self.command.note(note));
            if until != Until::Closed {
                self.command
                    .begin(if self.failure_noted.is_some() { FAILING } else { FOLLOWING }, 0);
                self.command.advance(0, self.bytes as u64);
            }
        }
        true
    }

    async fn is_backup_due(&mut self, begun: Instant) -> bool {
        if begun.elapsed() >= BACKUP_EVERY || self.bytes >= BACKUP_AFTER_BYTES {
            return true;
        }
        if self.definitions_compared.elapsed() < COMPARE_SETTINGS_EVERY {
            return false;
        }
        self.definitions_compared = Instant::now();
        // Each further point would repeat them.
        if self.users.changed().is_some() {
            return true;
        }
        // The next point reports a cluster or location that fails.
        let outdated = Box::pin(has_old_functions(self.cluster, self.repository, &self.base));
        outdated.await.unwrap_or(false)
    }

    fn report(&mut self, failure: Option<&BackupError>) {
        self.command.set_failure(failure);
        if let Some(error) = failure {
            if self.failure_noted.is_none_or(|at| at.elapsed() >= REMIND_EVERY) {
                self.failure_noted = Some(Instant::now());
                self.command.note(format!("cannot save the changes, retrying: {error}"));
            }
        } else if self.failure_noted.take().is_some() {
            self.command.note("saving changes again".to_owned());
        }
    }

    /// Returns false if only a new backup can hold the changes.
    async fn write_point(&mut self) -> Result<bool> {
        if self.unsaved.is_none() && !self.read_point().await? {
            return Ok(false);
        }
        let Some((point, records)) = &self.unsaved else { return Ok(true) };
        self.repository.write_point(point, records.clone()).await?;
        // A prune may have removed the backup.
        let has_base =
            self.repository.size_of(&Folder::Complete.file(&self.base.id)).await?.is_some();
        if has_base {
            self.command.set_saved(point.started_ms);
        }
        self.unsaved = None;
        Ok(has_base)
    }

    /// Asks all nodes. Returns `None` if the cluster has been replaced.
    async fn activity(&mut self) -> Result<Option<GetTableActivityResponse>> {
        let activity = self.cluster.admin(&GetTableActivityRequest::default()).await?;
        let Survey { directories, silent_keyspace } =
            Survey::of(self.base.source.keyspace.as_deref(), &activity);
        // A point would falsely claim to hold the writes that those nodes acknowledge.
        if let Some(keyspace) = silent_keyspace {
            return Err(BackupError::Refused(format!(
                "the contacted node cannot reach {}, which hold a quorum of some keys in {keyspace}",
                activity.silent.join(", ")
            )));
        }
        if directories.is_replacement(&self.directories) {
            return Ok(None);
        }
        self.directories.extend(directories);
        Ok(Some(activity))
    }

    /// Reads the next point into `unsaved` if one is due. Returns as [`Self::write_point`].
    async fn read_point(&mut self) -> Result<bool> {
        let started_ms = unix_millis(SystemTime::now());
        let Some(activity) = self.activity().await? else { return Ok(false) };
        let (_, mut tables) = list_tables(self.cluster).await?;
        tables.retain(|def| {
            self.base.source.keyspace.as_ref().is_none_or(|it| it == def.name.keyspace())
        });
        let residencies = activity.residencies.iter().map(|it| (&it.keyspace, &it.datacenters));
        if tables != self.tables
            || !residencies.eq(&self.base.residencies)
            || self.has_new_settings().await?
        {
            return Ok(false);
        }
        if matches!(&*self.base.source.replicas, "reachable" | SALVAGE) {
            // Most refusals last a moment, so a node is skipped only after a failure.
            let before = self.reads.skipped();
            let refusing = activity
                .refusing
                .into_iter()
                .filter(|it| self.failure_noted.is_some() || before.contains(it));
            self.reads.skip_only(refusing.chain(activity.silent));
            if self.reads.skipped() != before {
                self.digests.clear();
            }
        }
        let is_active = |table: &usize| {
            let name = tables[*table].name.as_str();
            self.digests.get(name).is_none_or(|known| activity.digests.get(name) != Some(known))
        };
        let places = (0..tables.len())
            .filter(is_active)
            .flat_map(|table| (0..PARTS).map(move |part| (table, part)));
        let room = Cell::new(BACKUP_AFTER_BYTES.min(MAX_BYTES - self.bytes));
        let reads = stream::iter(places).map(|place| self.read(place, &room));
        let read: Vec<_> = reads.buffer_unordered(self.reads.concurrency()).try_collect().await?;
        let Some(read) = Option::<Vec<_>>::from_iter(read) else { return Ok(false) };
        let name =
            PointName { number: self.points + 1, finished_ms: unix_millis(SystemTime::now()) };
        // A replacement that took over during the reads would have reported every key as deleted.
        if read.iter().any(|(_, layer, ..)| layer.bytes > 0) && self.activity().await?.is_none() {
            return Ok(false);
        }
        // They are read last, so that the point holds no write that is later than its users.
        let has_new_users = self.users.update(self.cluster, self.repository, &self.base).await?;
        let (mut layers, mut records) = (Vec::new(), Vec::new());
        for (place, layer, content, marks) in read {
            layers.extend((!content.is_empty()).then_some(layer));
            records.extend(content);
            self.marks.insert(place, marks);
        }
        self.digests = activity.digests;
        if records.is_empty()
            && !has_new_users
            && self.written.is_some_and(|at| at.elapsed() < EMPTY_POINT_EVERY)
        {
            return Ok(true);
        }
        (self.points, self.bytes, self.written) =
            (name.number, self.bytes + records.len(), Some(Instant::now()));
        let point = Point {
            file: name.file(&self.base.id),
            started_ms,
            unread_nodes: self.reads.skipped(),
            layers,
            previous: Some(self.last_changed.clone()),
            users: self.users.changed().cloned(),
        };
        self.last_changed.extend(point.layers.iter().map(|it| (it.table.clone(), name.number)));
        self.unsaved = Some((point, records.into()));
        Ok(true)
    }

    async fn has_new_settings(&mut self) -> Result<bool> {
        if self.compared.elapsed() >= COMPARE_SETTINGS_EVERY {
            for table in &self.base.tables {
                let request = GetTableSettingsRequest { table: table.name.to_string() };
                if self.cluster.admin(&request).await?.settings != table.settings {
                    return Ok(true);
                }
            }
            self.compared = Instant::now();
        }
        Ok(false)
    }

    /// `None` if the changes exceed the room that is left.
    async fn read(
        &self,
        place @ (table, part): Place,
        room: &Cell<usize>,
    ) -> Result<Option<Changes>> {
        let def = &self.tables[table];
        let saved = self.base.table(&def.name).and_then(|table| table.saved_parts().nth(part));
        let since = match (self.marks.get(&place), saved) {
            (None, Some(saved)) => Marks::of(self.repository, saved).await?,
            (marks, _) => marks.cloned().unwrap_or_default(),
        };
        let mut export = Export::new(
            (self.cluster, &self.reads),
            self.base.source.range(def, part),
            &since,
            false,
        );
        let was_empty = since.ranges.is_empty() && saved.is_some_and(|it| it.bytes() == 0);
        let mut content = Vec::new();
        while room.get() > 0
            && let Some(records) = export.next().await.map_err(ReadError::into_inner)?
        {
            // Otherwise the restore of every table with an empty part would need the first point.
            if was_empty && Records::new(&records).flatten().all(|(it, _)| is_removal(&it)) {
                continue;
            }
            room.set(room.get().saturating_sub(records.len()));
            content.extend_from_slice(&records);
        }
        let partitioner = export.covered.partitioner.unwrap_or_default();
        let layer = PointLayer { table: def.name.clone(), part, partitioner, bytes: content.len() };
        Ok((room.get() > 0).then_some((place, layer, content, export.covered.marks)))
    }
}
