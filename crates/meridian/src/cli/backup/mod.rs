//! `meridian backup` and `meridian restore`.

mod connection;
mod contact;
mod progress;
mod restore;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{ArgGroup, Args, Subcommand};
use indicatif::HumanBytes;
use meridian_backup::{
    BackupError, CallError, CreateOptions, Job, Key, Listed, PruneOptions, Repository,
};
use meridian_types::Millis;
use serde_json::json;

use super::connect::{ConnectArgs, duration};
use super::output::{Failure, Output, table};
use super::show;
use connection::Cluster;
use progress::{reported, watch};

pub(super) use restore::{RestoreArgs, restore};

/// The number of ranges that are copied or checked at once by default.
const CONCURRENCY: u8 = 4;

#[derive(Debug, Args)]
pub(super) struct BackupArgs {
    #[command(subcommand)]
    command: BackupCommand,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// Back up a running cluster or one keyspace.
    ///
    /// Reads from every reachable replica what has changed since the previous backup in
    /// LOCATION. If a node cannot be read, the backup is still taken and can be restored, but the
    /// command exits with 1.
    Create(Box<CreateArgs>),
    /// Take a backup, and then keep saving the changes for `restore --at`.
    ///
    /// Runs until it is interrupted, and outlasts failures of the cluster and the location.
    Follow(Box<FollowArgs>),
    /// Write a new key for --key-file.
    Keygen {
        /// The file to create. Without it, the backups cannot be read.
        file: PathBuf,
    },
    /// List the backups, oldest first.
    List(LocationArgs),
    /// Read every file of the backups and check its BLAKE3 hash.
    ///
    /// Exits with 1, and names the files, if one is missing or damaged.
    Verify {
        #[command(flatten)]
        location: LocationArgs,
        /// Check only this backup; repeat to check several. Default: all complete backups.
        #[arg(long, value_name = "ID")]
        backup: Vec<String>,
    },
    /// Remove old backups and the files that no other backup needs.
    ///
    /// A backup stays if --keep or --keep-within keeps it. Backups of the cluster and of each
    /// keyspace are counted separately, and the newest of each always stays. The command refuses to
    /// run during a backup or restore.
    Prune(PruneArgs),
}

/// Where the backups are.
#[derive(Debug, Args)]
struct LocationArgs {
    /// A directory, or s3://BUCKET/PREFIX with credentials in the AWS_* environment variables.
    location: String,
    /// URL of an S3-compatible server. Default: Amazon S3.
    #[arg(long, value_name = "URL", env = "MERIDIAN_S3_ENDPOINT")]
    s3_endpoint: Option<String>,
    /// File with the key that encrypts this location, from `backup keygen`.
    #[arg(long, value_name = "FILE", env = "MERIDIAN_BACKUP_KEY_FILE")]
    key_file: Option<PathBuf>,
}

/// How much load a command puts on the cluster.
#[derive(Debug, Args)]
struct ThrottleArgs {
    /// Maximum rate in MiB of uncompressed data per second. Default: unlimited.
    #[arg(long, value_name = "MIB", value_parser = bytes_per_second)]
    rate_mb: Option<u64>,
    /// Number of token ranges to copy at once, from 1 to 8. Default: 4; fewer for a restore
    /// into a small cluster.
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=8))]
    concurrency: Option<u8>,
    /// Let the nodes of the datacenter copy the data in parallel. LOCATION must be their
    /// `backup.location`.
    #[arg(long)]
    direct: bool,
}

#[derive(Debug, Args)]
struct CreateArgs {
    /// Exit with 0 even if the backup may lack writes that only unreachable nodes hold.
    #[arg(long)]
    allow_unreachable: bool,
    #[command(flatten)]
    source: SourceArgs,
}

#[derive(Debug, Args)]
struct FollowArgs {
    /// Time between recovery points.
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = duration)]
    every: Duration,
    #[command(flatten)]
    source: SourceArgs,
}

/// What a backup reads.
#[derive(Debug, Args)]
struct SourceArgs {
    #[command(flatten)]
    location: LocationArgs,
    /// Back up only this keyspace.
    #[arg(long, value_parser = keyspace_name)]
    keyspace: Option<String>,
    /// Replicas to read: every reachable one; or, refusing to start without them, all in the
    /// cluster, all in this datacenter, or a majority of those.
    /// `salvage` is like `reachable`, but also saves keys whose repair is unfinished.
    #[arg(long, default_value = "reachable", value_parser = super::spelling::OneOf(&["reachable", "all", "local", "local-quorum", "salvage"]))]
    replicas: String,
    /// Read and write all data again, without building on earlier backups.
    #[arg(long)]
    full: bool,
    /// Continue the last backup if it was interrupted. It keeps its id, its start time and, even
    /// with --full, the ranges that it had finished.
    #[arg(long)]
    resume: bool,
    #[command(flatten)]
    throttle: ThrottleArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("rule").required(true).multiple(true)))]
struct PruneArgs {
    #[command(flatten)]
    location: LocationArgs,
    /// Keep this many of the newest complete backups.
    #[arg(long, group = "rule", value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
    keep: Option<u16>,
    /// Keep the backups that began or have a recovery point within this time, such as 36h or 30d.
    #[arg(long, group = "rule", value_name = "AGE", value_parser = duration)]
    keep_within: Option<Duration>,
    /// Remove this backup, even if it is the newest or damaged; repeat to remove several.
    #[arg(long, group = "rule", value_name = "ID")]
    remove: Vec<String>,
    /// Only print what would be removed.
    #[arg(long)]
    dry_run: bool,
}

fn keyspace_name(text: &str) -> Result<String, String> {
    let checked = meridian_types::key::check_keyspace_name(text);
    checked.map(|()| text.to_owned()).map_err(|why| why.to_string())
}

#[expect(clippy::cast_possible_truncation, reason = "a fraction of a byte does not matter")]
fn bytes_per_second(text: &str) -> Result<u64, String> {
    let rate = text.parse::<f64>().ok().filter(|rate| rate.is_finite() && *rate >= 0.001);
    let rate = rate.ok_or("expected a positive number of MiB per second, such as 50 or 0.5")?;
    Ok((rate * f64::from(1 << 20)) as u64)
}

impl LocationArgs {
    fn open(&self) -> Result<Repository, BackupError> {
        Ok(Repository::open(&self.location, self.s3_endpoint.as_deref())?.with_key(self.key()?))
    }

    fn key(&self) -> Result<Option<Key>, BackupError> {
        self.key_file.as_deref().map(Key::read).transpose()
    }
}

impl SourceArgs {
    async fn open(self) -> Result<(Cluster, Repository, CreateOptions, Job), Failure> {
        let Self { location, keyspace, replicas, full, resume, throttle, connect } = self;
        let (key, cluster) = (location.key()?, Cluster::open(connect).await?);
        crate::permissions::restrict(location.location.as_ref(), &["backups", "points"]);
        let repository =
            Repository::open_or_create(&location.location, location.s3_endpoint.as_deref())?;
        let mut options = CreateOptions::default();
        (options.keyspace, options.replicas) = (keyspace, replicas);
        (options.full, options.resume, options.direct) = (full, resume, throttle.direct);
        Ok((cluster, repository.with_key(key), options, throttle.job()))
    }
}

impl ThrottleArgs {
    fn ranges(&self) -> u8 {
        self.concurrency.unwrap_or(CONCURRENCY)
    }

    fn job(&self) -> Job {
        Job::new(self.ranges().into(), self.rate_mb)
    }
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        Self::Other(error.into())
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        Self::Other(error.into())
    }
}

pub(super) fn backup(args: BackupArgs, output: Output) -> Result<(), Failure> {
    match args.command {
        BackupCommand::Create(args) => run(args.source.throttle.ranges(), create(*args, output)),
        BackupCommand::Follow(args) => run(args.source.throttle.ranges(), follow(*args, output)),
        BackupCommand::Keygen { file } => {
            let id = Key::generate(&file)?.id();
            output.answer(
                &json!({ "key": id }),
                format_args!("wrote the key {id}; keep a copy away from the backups"),
            )
        }
        BackupCommand::List(location) => run(1, list(&location, output)),
        BackupCommand::Verify { location, backup } => {
            run(CONCURRENCY, verify(&location, &backup, output))
        }
        BackupCommand::Prune(args) => run(CONCURRENCY, prune(args, output)),
    }
}

/// Runs a command with one blocking thread per range. The allocator keeps freed buffers for each
/// thread, so unlimited threads and huge pages would multiply the memory use.
fn run(ranges: u8, command: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    crate::allocator::use_small_pages();
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(2).max_blocking_threads(ranges.into()).enable_all();
    builder.build()?.block_on(Box::pin(command))
}

async fn follow(FollowArgs { source, every }: FollowArgs, output: Output) -> Result<(), Failure> {
    let location = source.location.location.clone();
    let (cluster, repository, options, job) = source.open().await?;
    let follow = meridian_backup::follow(&cluster, &repository, &options, every, &job);
    watch(
        &job,
        output,
        reported((&cluster, &job), ("follow", &location), follow, |()| "stopped".to_owned()),
    )
    .await
}

const NOT_A_SNAPSHOT: &str = "note: a backup reads keys at different times, so it can hold only some \
    keys of a transaction that ran meanwhile";

async fn create(
    CreateArgs { source, allow_unreachable }: CreateArgs,
    output: Output,
) -> Result<(), Failure> {
    let (location, begun) = (source.location.location.clone(), Instant::now());
    let (cluster, repository, options, job) = source.open().await?;
    let create = meridian_backup::create(&cluster, &repository, &options, &job);
    let summary = |it: &Listed| shortfall(it).unwrap_or_else(|| it.id.clone());
    let created =
        watch(&job, output, reported((&cluster, &job), ("create", &location), create, summary))
            .await?;
    let described = created.summary.as_ref().map(|summary| {
        format!(
            "{}, {}, {} of data, {} read, {} written",
            show::count(summary.tables.len(), "table"),
            show::count(summary.records, "record"),
            HumanBytes(summary.bytes),
            HumanBytes(summary.read_bytes),
            HumanBytes(summary.added_bytes)
        )
    });
    let (described, seconds) = (described.unwrap_or_default(), begun.elapsed().as_secs_f64());
    let text = format_args!("created backup {} in {seconds:.1} s: {described}", created.id);
    output.answer(&json!(created), text)?;
    output.note(NOT_A_SNAPSHOT);
    match shortfall(&created) {
        Some(why) if !allow_unreachable => Err(Failure::Partial(format!(
            "{why}; it can be restored. Take another when the cluster is whole, or pass \
             --allow-unreachable to accept this"
        ))),
        why => {
            why.iter().for_each(|why| output.note(why));
            Ok(())
        }
    }
}

/// Says which acknowledged writes a backup may lack.
fn shortfall(backup: &Listed) -> Option<String> {
    let nodes = &backup.summary.as_ref()?.unread_nodes;
    let names = show::text(Vec::from_iter(nodes.iter().map(String::as_str)).join(", ").as_bytes());
    (!nodes.is_empty()).then(|| {
        format!(
            "backup {} lacks any writes that only {names} held, which could not be read",
            backup.id
        )
    })
}

async fn list(location: &LocationArgs, output: Output) -> Result<(), Failure> {
    let backups = meridian_backup::list(&location.open()?).await?;
    let mut rows = table([
        "id",
        "state",
        "started",
        "source",
        "keyspace",
        "tables",
        "data",
        "written",
        "followed until",
    ]);
    for backup @ Listed { id, state, summary, error, .. } in &backups {
        let mut row = vec![id.clone(), (*state).to_owned()];
        if let Some(summary) = summary {
            row.extend([
                show::time(Millis(summary.started_ms)),
                format!("{}/{}", summary.cluster, summary.datacenter),
                summary.keyspace.clone().unwrap_or_else(|| "(all)".to_owned()),
                summary.tables.len().to_string(),
                HumanBytes(summary.bytes).to_string(),
                HumanBytes(summary.added_bytes).to_string(),
                summary.followed_until_ms.map(Millis).map(show::time).unwrap_or_default(),
            ]);
        }
        rows.add_row(row.iter().map(|cell| show::text(cell.as_bytes())));
        error.iter().chain(&shortfall(backup)).for_each(|why| output.note(why));
    }
    let lost = backups.iter().filter_map(|it| it.summary.as_ref()?.predecessor.as_ref());
    for id in BTreeSet::from_iter(lost) {
        output.note(format_args!(
            "the cluster may have lost data after backup {}",
            show::text(id.as_bytes())
        ));
    }
    output.answer(&json!({ "backups": backups }), rows)
}

async fn verify(location: &LocationArgs, ids: &[String], output: Output) -> Result<(), Failure> {
    let (repository, job) = (location.open()?, Job::new(CONCURRENCY.into(), None));
    let backups = watch(&job, output, meridian_backup::verify(&repository, ids, &job)).await?;
    let mut lines = Vec::new();
    for backup in &backups {
        let verdict = if backup.damaged.is_empty() { "ok" } else { "cannot be restored in full" };
        lines.push(format!("{}: {verdict}", backup.id));
        lines.extend(backup.damaged.iter().map(|why| format!("  {why}")));
    }
    output.answer(&json!({ "backups": backups }), lines.join("\n"))?;
    match backups.iter().filter(|backup| !backup.damaged.is_empty()).count() {
        0 => Ok(()),
        count => Err(Failure::Partial(format!(
            "{count} of {} backups cannot be restored in full; take a new one with `meridian backup \
             create --full`",
            backups.len()
        ))),
    }
}

async fn prune(args: PruneArgs, output: Output) -> Result<(), Failure> {
    let PruneArgs { location, keep, keep_within, remove, dry_run } = args;
    let (repository, job) = (location.open()?, Job::new(CONCURRENCY.into(), None));
    let mut options = PruneOptions::default();
    (options.keep, options.keep_within) = (keep.map(usize::from), keep_within);
    (options.remove, options.dry_run) = (remove, dry_run);
    let pruned =
        watch(&job, output, Box::pin(meridian_backup::prune(&repository, &options, &job))).await?;
    let verb = if dry_run { "would remove" } else { "removed" };
    let mut lines: Vec<_> = pruned.removed.iter().map(|id| format!("{verb} backup {id}")).collect();
    let (files, bytes) = (show::count(pruned.files, "file"), HumanBytes(pruned.bytes));
    lines.push(format!(
        "{verb} {files} ({bytes}); kept {}",
        show::count(pruned.kept.len(), "backup")
    ));
    output.answer(&json!(pruned), lines.join("\n"))
}
