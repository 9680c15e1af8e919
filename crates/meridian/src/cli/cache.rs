//! `cache stats`, `cache invalidate` and `cache warm`.

use std::fmt::Write;

use clap::{Args, Subcommand};
use indicatif::{HumanBytes, ProgressBar};
use meridian_client::operations::{
    CacheStatsRequest, CacheStatsResponse, InvalidateCacheRequest, WarmCacheRequest,
};
use meridian_types::{ConsistencyLevel, TableName};
use serde_json::json;

use super::connect::ConnectArgs;
use super::nodes::NodeArgs;
use super::output::{Failure, Output, table};
use super::show::count;

#[derive(Debug, Args)]
pub(super) struct CacheArgs {
    #[command(subcommand)]
    command: CacheCommand,
}

#[derive(Debug, Subcommand)]
enum CacheCommand {
    /// Show the hits, misses and size of each cache level, and the state of the L2 servers.
    Stats(NodeArgs),
    /// Remove keys, or a whole table, from the L2 cache.
    ///
    /// Keys are removed in the datacenter of the contacted node. A whole table is invalidated in
    /// all datacenters, which needs a majority of the nodes in each.
    Invalidate(Target),
    /// Load keys, or a whole table, into the L2 cache of the contacted node's datacenter.
    Warm(WarmArgs),
}

#[derive(Debug, Args)]
struct Target {
    /// Table name, as keyspace.table.
    table: TableName,
    /// Keys. Default: the whole table.
    keys: Vec<String>,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Args)]
struct WarmArgs {
    /// Load only the keys with this prefix.
    #[arg(long, conflicts_with = "keys")]
    prefix: Option<String>,
    /// Consistency level of the reads. Default: the node's default level.
    #[arg(long, value_name = "LEVEL")]
    consistency: Option<ConsistencyLevel>,
    #[command(flatten)]
    target: Target,
}

pub(super) async fn cache(args: CacheArgs, output: Output) -> Result<(), Failure> {
    match args.command {
        CacheCommand::Stats(nodes) => nodes.run(&CacheStatsRequest {}, output, describe).await,
        CacheCommand::Invalidate(target) => invalidate(target, output).await,
        CacheCommand::Warm(args) => warm(args, output).await,
    }
}

async fn invalidate(target: Target, output: Output) -> Result<(), Failure> {
    let Target { table, keys, connect } = target;
    let (name, all) = (table.to_string(), keys.is_empty());
    let request = InvalidateCacheRequest { table: name, keys, all, keys_base64: Vec::new() };
    let done = connect.open().await?.admin(None, &request).await?;
    let what = if all { "all keys".to_owned() } else { count(done.keys, "key") };
    output.answer(&json!(done), format_args!("invalidated {what} of {table}"))
}

async fn warm(args: WarmArgs, output: Output) -> Result<(), Failure> {
    let WarmArgs { target: Target { table, keys, connect }, prefix, consistency } = args;
    let session = connect.open().await?;
    let mut request = WarmCacheRequest {
        table: table.to_string(),
        all: keys.is_empty(),
        keys,
        prefix: prefix.unwrap_or_default(),
        consistency: consistency.map(|level| level.to_string()).unwrap_or_default(),
        ..WarmCacheRequest::default()
    };
    let progress = if output.json { ProgressBar::hidden() } else { ProgressBar::new_spinner() };
    let (mut stored, mut skipped, mut node) = (0, 0, None);
    loop {
        // Later pages name the node, so that a failover cannot move them to another datacenter.
        let page = session.admin(node.as_deref(), &request).await?;
        (stored, skipped) = (stored + page.stored, skipped + page.skipped);
        progress.set_message(format!("{stored} keys loaded"));
        (node, request.cursor) = (Some(page.node), page.cursor);
        if request.cursor.is_empty() {
            break;
        }
    }
    progress.finish_and_clear();
    let answer = json!({ "node": node, "stored": stored, "skipped": skipped });
    let loaded = count(stored, "key");
    output.answer(&answer, format_args!("loaded {loaded} of {table}; skipped {skipped}"))
}

fn describe(stats: &CacheStatsResponse) -> String {
    let mut levels = table(["node", "level", "hits", "misses", "hit rate", "size"]);
    for level in &stats.levels {
        let per_mille = (u128::from(level.hits) * 1_000)
            .checked_div(u128::from(level.hits) + u128::from(level.misses));
        levels.add_row([
            stats.node.clone(),
            level.level.clone(),
            level.hits.to_string(),
            level.misses.to_string(),
            per_mille.map_or_else(|| "-".to_owned(), |it| format!("{}.{} %", it / 10, it % 10)),
            HumanBytes(level.size_bytes).to_string(),
        ]);
    }
    let mut text = levels.to_string();
    if !stats.servers.is_empty() {
        let mut servers = table(["L2 server", "kind", "state", "used", "errors", "last error"]);
        for server in &stats.servers {
            servers.add_row([
                server.address.as_str(),
                &server.kind,
                if server.up { "up" } else { "down" },
                &HumanBytes(server.used_bytes).to_string(),
                &server.errors.to_string(),
                &server.last_error,
            ]);
        }
        let CacheStatsResponse { unvalidated_hits, stored, rejected, damaged, .. } = stats;
        let (pending, dropped) = (stats.invalidations_pending, stats.invalidations_dropped);
        // Writing to a string does not fail.
        let _infallible = write!(
            text,
            "\n\n{servers}\n\nL2 hits without validation: {unvalidated_hits}\n\
             L2 entries: {stored} stored, {rejected} rejected, {damaged} damaged\n\
             L2 invalidations: {} done, {pending} pending, {dropped} dropped",
            stats.invalidated
        );
    }
    if stats.queued_writes > 0 {
        let size = HumanBytes(stats.queued_bytes);
        text += &format!("\nqueued writes: {} ({size})", stats.queued_writes);
    }
    text
}
