//! `import redis://...`: copies one database of a running Redis into a typed table.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, anyhow};
use clap::Args;
use meridian_client::Security;
use meridian_transfer::{Item, RedisEvent, RedisServer, RedisSource, RedisTls, TableSyntax};
use meridian_types::{ConflictPolicy, TableName, TableOptions};
use serde_json::json;
use tokio::sync::mpsc;

use super::batches::{Piece, read_ahead};
use super::live::Compared;
use super::load::{Loader, Method, Summary};
use super::stale::{StaleKeys, ask_redis};
use super::{ImportArgs, LISTED, create, existing_table, shown_key};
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
    /// Copy HyperLogLogs from Redis, although an item that is added to one again then counts again.
    /// Default: leave them out and name them.
    #[arg(long)]
    convert_hyperloglogs: bool,
    /// After copying from Redis, delete every key of the table that the source does not have,
    /// including keys that other clients wrote. Implies --overwrite. Default: keep them and warn.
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

async fn open(args: &ImportArgs, server: &RedisServer) -> anyhow::Result<RedisSource> {
    let (server, now) = (server.clone(), || kv::now().unwrap_or_default());
    let source = ask_redis(move || RedisSource::open(server, now)).await?;
    Ok(source.converting_hyperloglogs(args.redis.convert_hyperloglogs))
}

/// `consequence` precedes an error of the source.
fn pieces(
    args: &ImportArgs,
    source: RedisSource,
    consequence: &'static str,
) -> std::io::Result<mpsc::Receiver<anyhow::Result<Piece>>> {
    let items = source.map(move |event| {
        let record = match event.context(consequence)? {
            RedisEvent::Record(record) => Ok(record),
            RedisEvent::Failed { key, why } => Err(format!("key `{}`: {why}", shown_key(&key))),
        };
        Ok(Item { line: 0, record })
    });
    read_ahead(items, usize::from(args.batch))
}

fn note_on_database(&(number, keys): &(i64, u64)) -> String {
    let keys = show::count(keys, "key");
    format!("skipped database {number} with {keys}; import it with /{number} in the URL")
}

/// Checks the arguments, and returns the source and the target table.
fn plan(args: &ImportArgs, url: &str) -> Result<(RedisServer, TableName), Failure> {
    let usage = |why: &str| Failure::Usage(why.to_owned());
    let has_syntax =
        args.read_options().table != TableSyntax::default() || !args.columns.is_empty();
    if !args.key.is_empty() || args.format.is_some() || has_syntax {
        return Err(usage("--key and the format options apply only to files"));
    }
    if args.create_table.is_some_and(|policy| policy != ConflictPolicy::Typed) {
        return Err(usage("Redis data needs a typed table; omit --create-table"));
    }
    args.check_level("Redis data")?;
    let server = RedisServer::new(url, args.redis.redis_password.as_deref(), args.redis.tls()?)
        .map_err(|error| usage(&error.to_string()))?;
    let server = match args.connect.credentials()?.allows_plaintext_login {
        true => server.allowing_plaintext_login(|_| true),
        false => server.allowing_plaintext_login(|to| Security::default().allows_secrets_to(to)),
    };
    let default = || TableName::new("redis", &format!("db{}", server.database())).ok();
    let table = args.table.clone().or_else(default);
    Ok((server, table.ok_or_else(|| usage("name the target with --table"))?))
}

pub(super) async fn import(args: &ImportArgs, url: &str, output: Output) -> Result<(), Failure> {
    let (begun, (server, name)) = (Instant::now(), plan(args, url)?);
    kv::now()?;
    let mut source = open(args, &server).await?;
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
    let (level, in_flight) = (args.level.consistency, usize::from(args.concurrency));
    let (session, table) = (&session, &table);
    let loader = Loader { session, table, has_items: false, method, level, in_flight };
    let overwrites = args.overwrite || args.redis.delete_stale;
    if may_exist && !overwrites && !loader.is_table_empty().await? {
        let meter = Meter::new(Some(source.keys), output);
        let pieces = pieces(args, source, "nothing was written")?;
        Box::pin(loader.refuse_changes(pieces, Compared::Redis, meter)).await?;
        source = open(args, &server).await?;
    }
    let meter = Meter::new(Some(source.keys), output);
    let mut notes = Vec::from_iter(source.other_databases.iter().map(note_on_database));
    let pieces = pieces(args, source, "the import is incomplete")?;
    let (summary, mut stopped) = loader.load(pieces, meter).await;
    let mut stale = StaleKeys::default();
    if may_exist && stopped.is_none() {
        match stale.find(&loader, server, args, output).await {
            Ok(()) => {}
            Err(failure) if args.redis.delete_stale => stopped = Some(failure),
            Err(failure) => stale.failure = Some(failure),
        }
    }
    notes.extend(stale.note());
    report(&name, &summary, &stale, &notes, begun, output)?;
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
    stale: &StaleKeys,
    notes: &[String],
    begun: Instant,
    output: Output,
) -> Result<(), Failure> {
    let Summary { keys, rows, expired, errors, failed } = summary;
    let (seconds, rate) = rate(*rows, begun);
    let warnings = stale.warnings(table);
    warnings.iter().for_each(|warning| output.warn(warning));
    if output.json {
        // Scripts also find the warnings among the notes.
        let warnings = warnings.iter().map(|warning| format!("warning: {warning}"));
        let notes: Vec<_> = notes.iter().cloned().chain(warnings).collect();
        return output.line(json!({
            "table": table.as_str(),
            "keys": keys,
            "rows": rows,
            "seconds": seconds,
            "rows_per_second": rate,
            "expired": expired,
            "stale": stale.found,
            "stale_keys": stale.names,
            "deleted": stale.deleted,
            "errors": errors,
            "failed": Vec::from_iter(failed.values().map(|why| json!({ "message": why }))),
            "notes": notes,
        }));
    }
    for key in stale.names.iter().take(LISTED) {
        say(format_args!("key `{key}`: not in the source"));
    }
    failed.values().take(LISTED).chain(notes).for_each(say);
    output.line(format_args!(
        "imported {} ({}) into {table} in {seconds:.1} s, {}",
        show::count(keys, "key"),
        show::count(rows, "row"),
        show::count(errors, "error"),
    ))
}
