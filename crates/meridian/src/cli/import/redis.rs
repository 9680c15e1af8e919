//! `import redis://...`: copies one database of a running Redis into a typed table.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, anyhow};
use clap::Args;
use meridian_transfer::{Item, RedisEvent, RedisServer, RedisSource, RedisTls, TableSyntax};
use meridian_types::{ConflictPolicy, TableName, TableOptions};
use parking_lot::Mutex;
use serde_json::json;

use super::load::{Loader, Method, Summary};
use super::stale::{StaleKeys, ask_redis};
use super::{ImportArgs, KEPT_NAMES, LISTED, batches, create, existing_table, shown_key};
use crate::cli::meter::{Meter, rate};
use crate::cli::output::{Failure, Output, say};
use crate::cli::retry::BULK_TIMEOUT;
use crate::cli::{kv, show};

#[derive(Args)]
pub(super) struct RedisArgs {
    /// Password of the source Redis, if its URL has none.
    #[arg(long, value_name = "PASSWORD", env = "REDISCLI_AUTH", hide_env_values = true)]
    redis_password: Option<String>,
    /// Trust the CAs in this PEM file for a rediss:// URL. Default: the system's CAs.
    #[arg(long, value_name = "FILE")]
    redis_ca: Option<PathBuf>,
    /// Present the client certificate in this PEM file to a rediss:// URL.
    #[arg(long, value_name = "FILE", requires = "redis_key")]
    redis_cert: Option<PathBuf>,
    /// Private key of --redis-cert, as a PEM file.
    #[arg(long, value_name = "FILE", requires = "redis_cert")]
    redis_key: Option<PathBuf>,
    /// After copying from Redis, delete every key of the table that the source does not have,
    /// including keys that other clients wrote. Default: keep them and warn.
    #[arg(long)]
    pub(super) delete_stale: bool,
}

impl RedisArgs {
    fn tls(&self) -> anyhow::Result<RedisTls> {
        let read = |path: &PathBuf| {
            std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))
        };
        let [ca, cert, key] = [&self.redis_ca, &self.redis_cert, &self.redis_key]
            .map(|path| path.as_ref().map(read).transpose());
        let mut tls = RedisTls::default();
        (tls.ca, tls.identity) = (ca?, cert?.zip(key?));
        Ok(tls)
    }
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
        let record = match event {
            RedisEvent::Record(record) => Ok(record),
            RedisEvent::Failed { key, why } => Err(format!("key `{}`: {why}", shown_key(&key))),
            RedisEvent::ConvertedSketch => {
                self.sketches += 1;
                return None;
            }
            RedisEvent::Skipped { key, kind } => {
                let kind = shown_key(kind.as_bytes());
                *self.counts.entry(kind.clone()).or_default() += 1;
                if self.skipped.len() < KEPT_NAMES {
                    self.skipped.push((shown_key(&key), kind));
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
    let has_syntax = args.read_options().table != TableSyntax::default();
    if !args.key.is_empty() || args.format.is_some() || has_syntax {
        return Err(usage("--key and the format options apply only to files"));
    }
    if args.create_table.is_some_and(|policy| policy != ConflictPolicy::Typed) {
        return Err(usage("Redis data needs a typed table; omit --create-table"));
    }
    args.check_level("Redis data")?;
    let server = RedisServer::new(url, args.redis.redis_password.as_deref(), args.redis.tls()?)
        .map_err(|error| usage(&error.to_string()))?;
    let default = || TableName::new("redis", &format!("db{}", server.database())).ok();
    let table = args.table.clone().or_else(default);
    Ok((server, table.ok_or_else(|| usage("name the target with --table"))?))
}

pub(super) async fn import(args: &ImportArgs, url: &str, output: Output) -> Result<(), Failure> {
    let (begun, (server, name)) = (Instant::now(), plan(args, url)?);
    kv::now()?;
    let now = || kv::now().unwrap_or_default();
    let copied = server.clone();
    let source = ask_redis(move || RedisSource::open(copied, now)).await?;
    let mut connect = args.connect.clone();
    connect.default_timeout(BULK_TIMEOUT);
    let session = connect.open().await?;
    let existing = existing_table(&session, &name).await?;
    let may_exist = existing.is_some();
    let method = Method::Keys { may_exist };
    let table = match existing {
        Some(table) if table.options.policy == ConflictPolicy::Typed => {
            super::policy_of(&session, &table, false).await?;
            table
        }
        Some(table) => {
            let policy = table.options.policy.name();
            let why =
                format!("Redis data needs a typed table, but the policy of {name} is {policy}");
            return Err(anyhow!("{why}; nothing was written").into());
        }
        None => {
            let options = TableOptions { policy: ConflictPolicy::Typed, ..TableOptions::default() };
            create(&session, &name, (options, false), Vec::new(), output).await?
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
    let (summary, mut stopped) = loader.load(pieces, meter).await;
    let (mut stale, mut notes) = (StaleKeys::default(), omissions.lock().notes());
    if may_exist && stopped.is_none() {
        match stale.find(&loader, server, args, output).await {
            Ok(()) => {}
            Err(failure) if args.redis.delete_stale => stopped = Some(failure),
            Err(failure) => stale.failure = Some(failure),
        }
    }
    notes.extend(stale.note());
    report(&name, &summary, &omissions.lock(), &stale, &notes, begun, output)?;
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
    stale: &StaleKeys,
    notes: &[String],
    begun: Instant,
    output: Output,
) -> Result<(), Failure> {
    let Summary { keys, rows, expired, errors, failed } = summary;
    let (seconds, rate) = rate(*rows, begun);
    let skipped: u64 = omissions.counts.values().sum();
    let warnings = stale.warnings(table);
    warnings.iter().for_each(|warning| output.warn(warning));
    if output.json {
        // Scripts also find the warnings among the notes.
        let warnings = warnings.iter().map(|warning| format!("warning: {warning}"));
        let notes: Vec<_> = notes.iter().cloned().chain(warnings).collect();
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
            "stale": stale.found,
            "stale_keys": stale.names,
            "deleted": stale.deleted,
            "errors": errors,
            "failed": Vec::from_iter(failed.values().map(|why| json!({ "message": why }))),
            "notes": notes,
        }));
    }
    for (key, kind) in omissions.skipped.iter().take(LISTED) {
        say(format_args!("key `{key}`: skipped ({kind})"));
    }
    for key in stale.names.iter().take(LISTED) {
        say(format_args!("key `{key}`: not in the source"));
    }
    failed.values().take(LISTED).chain(notes).for_each(say);
    output.line(format_args!(
        "imported {} ({}) into {table} in {seconds:.1} s, {skipped} skipped, {}",
        show::count(keys, "key"),
        show::count(rows, "row"),
        show::count(errors, "error"),
    ))
}
