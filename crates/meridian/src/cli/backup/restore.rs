//! `meridian restore`.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use clap::{ArgGroup, Args};
use meridian_backup::{Connection, RestoreOptions, Restored, Selection};
use meridian_service::{Outcome, Request};
use meridian_types::{ConsistencyLevel, TableName};
use serde_json::json;

use super::connection::Cluster;
use super::progress::{reported, watch};
use super::{LocationArgs, ThrottleArgs, keyspace_name, run};
use crate::cli::connect::{ConnectArgs, duration};
use crate::cli::output::{Failure, Output};
use crate::cli::schema::replicas;
use crate::cli::show::count;

/// The nodes that one range keeps busy, at the usual replication factor.
const NODES_PER_RANGE: usize = 3;

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("selection")))]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    location: LocationArgs,
    /// Restore this backup, without the changes after it unless --at is given. Default: the newest
    /// saved state of the keyspace or table, including the changes that `backup follow` saved.
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// Restore the last state that was saved before this time: `now`, one such as
    /// 2026-12-26T14:30:00Z or 2026-12-26T15:30:00+01:00, or one such as '10m ago'.
    #[arg(long, value_name = "TIME", value_parser = time)]
    at: Option<Time>,
    /// Restore only this keyspace.
    #[arg(long, group = "selection", value_parser = keyspace_name)]
    keyspace: Option<String>,
    /// Restore only this table, as keyspace.table.
    #[arg(long, group = "selection")]
    table: Option<TableName>,
    /// New name for the keyspace or table.
    #[arg(long = "as", value_name = "NAME", requires = "selection")]
    new_name: Option<String>,
    /// Replication factors of new keyspaces, such as us=3,eu=3. Default: as in the backup if the
    /// cluster has those datacenters, otherwise the cluster's default.
    #[arg(long, value_delimiter = ',', value_parser = replicas)]
    replication: Vec<(String, u8)>,
    /// Consistency level of the writes: local-quorum, quorum, each-quorum or all.
    #[arg(long, default_value = "each-quorum", value_name = "LEVEL")]
    consistency: ConsistencyLevel,
    /// Write into tables that hold data. The backup's values overwrite or join those of the same
    /// keys; other keys stay.
    #[arg(long)]
    allow_non_empty: bool,
    /// Restore a table although its merge function in the cluster differs from the backup's. Readers
    /// may then get other values than those that were saved.
    #[arg(long)]
    allow_other_merge: bool,
    /// Do not restore the users. They are never restored with --keyspace or --table.
    #[arg(long)]
    skip_users: bool,
    /// Restore the users that the chosen backup began with, which undoes later revocations.
    /// Default: the newest saved users.
    #[arg(long, conflicts_with_all = ["skip_users", "keyspace", "table"])]
    old_users: bool,
    #[command(flatten)]
    throttle: ThrottleArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// A time in milliseconds since 1970, and its age if it was given as one.
#[derive(Clone, Copy, Debug)]
struct Time {
    at_ms: u64,
    ago_ms: Option<u64>,
}

fn time(text: &str) -> Result<Time, String> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let ago = text.strip_suffix(" ago").map(duration).transpose()?;
    let ago = ago.or((text == "now").then_some(Duration::ZERO));
    let millis = match ago {
        Some(age) => now.saturating_sub(age).as_millis().try_into().ok(),
        None => chrono::DateTime::parse_from_rfc3339(text)
            .ok()
            .and_then(|it| it.timestamp_millis().try_into().ok()),
    };
    let ago_ms = ago.and_then(|age| age.as_millis().try_into().ok());
    millis.map(|at_ms| Time { at_ms, ago_ms }).ok_or_else(|| {
        "expected a time with its zone, such as 2026-12-26T14:30:00Z, or `10m ago` or `now`"
            .to_owned()
    })
}

impl RestoreArgs {
    fn selection(&self) -> anyhow::Result<Selection> {
        Ok(match (self.keyspace.clone(), self.table.clone(), self.new_name.as_deref()) {
            (Some(name), _, target) => {
                Selection::Keyspace { target: target.unwrap_or(&name).to_owned(), name }
            }
            (_, Some(name), target) => {
                Selection::Table { target: target.unwrap_or(name.as_str()).parse()?, name }
            }
            (None, None, _) => Selection::Everything,
        })
    }
}

pub(crate) fn restore(args: RestoreArgs, output: Output) -> Result<(), Failure> {
    run(args.throttle.ranges(), restore_backup(args, output))
}

async fn restore_backup(args: RestoreArgs, output: Output) -> Result<(), Failure> {
    let mut options = RestoreOptions::default();
    (options.selection, options.backup) = (args.selection()?, args.backup);
    options.replication = args.replication.into_iter().collect();
    (options.consistency, options.allow_non_empty) = (args.consistency, args.allow_non_empty);
    (options.skip_users, options.at_ms, options.direct) =
        (args.skip_users, args.at.map(|it| it.at_ms), args.throttle.direct);
    options.ago_ms = args.at.and_then(|it| it.ago_ms);
    (options.allow_other_merge, options.old_users) = (args.allow_other_merge, args.old_users);
    let (repository, mut throttle) = (args.location.open()?, args.throttle);
    let (cluster, begun) = (Cluster::open(args.connect).await?, Instant::now());
    // Ranges that interleave on a node make it compact what it has just written.
    if throttle.concurrency.is_none()
        && let Ok(Outcome::Cluster(view)) = cluster.call(Request::Cluster).await
    {
        // Between datacenters, more ranges are needed to hide the round trips.
        let is_local = view.nodes.iter().all(|it| it.datacenter == view.nodes[0].datacenter);
        let ranges = view.nodes.len().div_ceil(if is_local { NODES_PER_RANGE } else { 1 });
        throttle.concurrency = u8::try_from(ranges).ok().filter(|it| *it < throttle.ranges());
    }
    let job = throttle.job();
    let restore = meridian_backup::restore(&cluster, &repository, &options, &job);
    let restore = reported((&cluster, &job), ("restore", &args.location.location), restore, |it| {
        it.id.clone()
    });
    let restored = watch(&job, output, restore).await?;
    let Restored { id, tables, records, expired, .. } = &restored;
    let (tables, records) = (count(tables.len(), "table"), count(records, "record"));
    let seconds = begun.elapsed().as_secs_f64();
    let text = format_args!(
        "restored backup {id} in {seconds:.1} s: {tables}, {records} written, {expired} expired"
    );
    output.answer(&json!(restored), text)?;
    output.note(super::NOT_A_SNAPSHOT);
    if restored.conflicts == 0 {
        return Ok(());
    }
    Err(Failure::Partial(format!(
        "skipped {} whose live key or field has another type; delete those and repeat the restore, \
         or restore under another name with --as",
        count(restored.conflicts, "record")
    )))
}
