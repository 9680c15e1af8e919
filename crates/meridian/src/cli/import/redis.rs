//! `import redis://...`: copies one database of a running Redis into a typed table.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, anyhow};
use clap::Args;
use meridian_transfer::{Item, RedisEvent, RedisServer, RedisSource};
use meridian_types::{ConflictPolicy, TableName, TableOptions};
use parking_lot::Mutex;
use serde_json::json;

use super::load::{Loader, Method, Summary};
use super::{ImportArgs, LISTED, batches, create, existing_table};
use crate::cli::meter::{Meter, rate};
use crate::cli::output::{Failure, Output, say};
use crate::cli::retry::BULK_TIMEOUT;
use crate::cli::{kv, show};

/// The number of skipped keys whose names are kept.
const KEPT_SKIPPED: usize = 1_000;

/// The number of bytes of a key that a message shows.
const SHOWN_KEY_BYTES: usize = 200;

#[derive(Args)]
pub(super) struct RedisArgs {
    /// Password of the source Redis, if its URL has none.
    #[arg(long, value_name = "PASSWORD", env = "REDISCLI_AUTH", hide_env_values = true)]
    redis_password: Option<String>,
    /// Trust the CAs in this PEM file for a rediss:// URL. Default: the system's CAs.
    #[arg(long, value_name = "FILE")]
    redis_ca: Option<PathBuf>,
}

impl std::fmt::Debug for RedisArgs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RedisArgs").finish_non_exhaustive()
    }
}

/// What was not copied as it is.
#[derive(Default)]
struct Omissions {
    /// The number of skipped keys by type.
    counts: BTreeMap<String, u64>,
    /// The first of them, with their types.
    skipped: Vec<(String, String)>,
    other_databases: Vec<(i64, u64)>,
    sketches: u64,
}

impl Omissions {
    /// Notes an event, and returns its item if it has one.
    fn item(&mut self, event: RedisEvent) -> Option<Item> {
        let shown = |key: &[u8]| key[..key.len().min(SHOWN_KEY_BYTES)].escape_ascii().to_string();
        let record = match event {
            RedisEvent::Record(record) => Ok(record),
            RedisEvent::Failed { key, why } => Err(format!("key `{}`: {why}", shown(&key))),
            RedisEvent::ConvertedSketch => {
                self.sketches += 1;
                return None;
            }
            RedisEvent::Skipped { key, kind } => {
                let kind = shown(kind.as_bytes());
                *self.counts.entry(kind.clone()).or_default() += 1;
                if self.skipped.len() < KEPT_SKIPPED {
                    self.skipped.push((shown(&key), kind));
                }
                return None;
            }
        };
        Some(Item { line: 0, record })
    }

    fn notes(&self) -> Vec<String> {
        let of_type = |(kind, keys)| format!("skipped {} of type {kind}", show::count(keys, "key"));
        let database = |(number, keys): &(i64, u64)| {
            let keys = show::count(keys, "key");
            format!("skipped database {number} with {keys}; import it with /{number} in the URL")
        };
        let sketches = (self.sketches > 0).then(|| {
            format!(
                "converted {}: the estimates carry over, but an item that is added again counts again",
                show::count(self.sketches, "HyperLogLog")
            )
        });
        let databases = self.other_databases.iter().map(database);
        self.counts.iter().map(of_type).chain(databases).chain(sketches).collect()
    }
}

/// Checks the arguments, and returns the source and the target table.
fn plan(args: &ImportArgs, url: &str) -> Result<(RedisServer, TableName), Failure> {
    let usage = |why: &str| Failure::Usage(why.to_owned());
    let has_csv_options = args.separator.is_some() || args.header_line.is_some() || args.no_quotes;
    if args.key.is_some() || args.format.is_some() || has_csv_options {
        return Err(usage("--key and the format options apply only to files"));
    }
    if args.create_table.is_some_and(|policy| policy != ConflictPolicy::Typed) {
        return Err(usage("Redis data needs a typed table; omit --create-table"));
    }
    args.check_level("Redis data")?;
    let read = |path: &PathBuf| {
        std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))
    };
    let ca = args.redis.redis_ca.as_ref().map(read).transpose()?;
    let server = RedisServer::new(url, args.redis.redis_password.as_deref(), ca)
        .map_err(|error| usage(&error.to_string()))?;
    let default = || TableName::new("redis", &format!("db{}", server.database())).ok();
    let table = args.table.clone().or_else(default);
    Ok((server, table.ok_or_else(|| usage("name the target with --table"))?))
}

pub(super) async fn import(args: &ImportArgs, url: &str, output: Output) -> Result<(), Failure> {
    let (begun, (server, name)) = (Instant::now(), plan(args, url)?);
    kv::now()?;
    let now = || kv::now().unwrap_or_default();
    let opened = tokio::task::spawn_blocking(move || RedisSource::open(server, now)).await;
    let source = opened.context("cannot read from Redis")?.map_err(anyhow::Error::from)?;
    let mut connect = args.connect.clone();
    connect.timeout = connect.timeout.max(BULK_TIMEOUT);
    let session = connect.open().await?;
    let existing = existing_table(&session, &name).await?;
    let method = Method::Keys { may_exist: existing.is_some() };
    let table = match existing {
        Some(table) if table.options.policy == ConflictPolicy::Typed => table,
        Some(table) => {
            let policy = table.options.policy.name();
            let why =
                format!("Redis data needs a typed table, but the policy of {name} is {policy}");
            return Err(anyhow!("{why}; nothing was written").into());
        }
        None => {
            let options = TableOptions { policy: ConflictPolicy::Typed, ..TableOptions::default() };
            create(&session, &name, options, Vec::new(), output).await?
        }
    };
    let meter = Meter::new(Some(source.keys), output);
    let other_databases = source.other_databases.clone();
    let omissions = Arc::new(Mutex::new(Omissions { other_databases, ..Omissions::default() }));
    let noted = Arc::clone(&omissions);
    let items = source.filter_map(move |event| {
        event.map(|event| noted.lock().item(event)).context("the import is incomplete").transpose()
    });
    let (level, in_flight) = (args.level.consistency, usize::from(args.concurrency));
    let loader = Loader { session: &session, table: &table, method, level, in_flight };
    let pieces = batches::read_ahead(items, usize::from(args.batch))?;
    let (summary, stopped) = loader.load(pieces, meter).await;
    report(&name, &summary, &omissions.lock(), begun, output)?;
    match (stopped, summary.failed.values().next()) {
        (Some(failure), _) => {
            output.note("the import stopped early; repeat it");
            Err(failure)
        }
        (None, None) => Ok(()),
        (None, Some(why)) => {
            let keys = show::count(summary.errors, "key");
            Err(Failure::Partial(format!("{keys} failed to import, first {why}")))
        }
    }
}

fn report(
    table: &TableName,
    summary: &Summary,
    omissions: &Omissions,
    begun: Instant,
    output: Output,
) -> Result<(), Failure> {
    let Summary { keys, rows, expired, errors, failed } = summary;
    let ((seconds, rate), notes) = (rate(*rows, begun), omissions.notes());
    let skipped: u64 = omissions.counts.values().sum();
    if output.json {
        let names = omissions.skipped.iter().map(|(key, kind)| json!({ "key": key, "type": kind }));
        return output.line(json!({
            "table": table.as_str(),
            "keys": keys,
            "rows": rows,
            "seconds": seconds,
            "rows_per_second": rate,
            "expired": expired,
            "skipped": skipped,
            "skipped_keys": Vec::from_iter(names),
            "errors": errors,
            "failed": Vec::from_iter(failed.values().map(|why| json!({ "message": why }))),
            "notes": notes,
        }));
    }
    for (key, kind) in omissions.skipped.iter().take(LISTED) {
        say(format_args!("key `{key}`: skipped ({kind})"));
    }
    failed.values().take(LISTED).chain(&notes).for_each(say);
    output.line(format_args!(
        "imported {} ({}) into {table} in {seconds:.1} s, {skipped} skipped, {}",
        show::count(keys, "key"),
        show::count(rows, "row"),
        show::count(errors, "error"),
    ))
}
