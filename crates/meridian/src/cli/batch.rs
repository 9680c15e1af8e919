//! `batch`: many writes of one keyspace, all or none of them.

use std::path::PathBuf;

use clap::Args;
use meridian_service::{AtomicBatch, Expiry, Outcome, PutItem, Request, TableWrite};
use meridian_transfer::{BatchWrite, Lifetime, ReadError, read_batch};
use serde_json::json;

use super::connect::{ConnectArgs, LevelArgs};
use super::input::{EncodingArgs, unreadable};
use super::kv::{expiry_after, new_write_id};
use super::output::{Failure, Output};
use super::session::SessionArgs;
use super::show;

#[derive(Debug, Args)]
pub(super) struct BatchArgs {
    /// JSON Lines file or JSON array, or `-` for standard input. Each write is `{"table":
    /// "geo.cities", "key": "k", "value": "v"}`. The key may be a number, and the value any JSON.
    /// Omit `value` to delete. Add `"ttl": "1h"` to expire the value, and the `context` from `get`
    /// to replace the values that were read.
    file: PathBuf,
    #[command(flatten)]
    encoding: EncodingArgs,
    #[command(flatten)]
    level: LevelArgs,
    #[command(flatten)]
    session: SessionArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn batch(args: &BatchArgs, output: Output) -> Result<(), Failure> {
    let writes = read(args, output)?;
    let session = args.connect.open_in(&args.session).await?;
    let count = writes.len();
    let request = Request::AtomicBatch(AtomicBatch { writes, consistency: args.level.consistency });
    let done = session.ask(request, |outcome| match outcome {
        Outcome::Batch(batch) => Some(batch),
        _ => None,
    });
    let stamps: Vec<String> =
        done.await?.results.into_iter().flatten().map(|put| put.stamp.to_string()).collect();
    output.answer(&json!({ "written": count, "stamps": stamps }), format!("{count} written"))
}

fn read(args: &BatchArgs, output: Output) -> Result<Vec<TableWrite>, Failure> {
    let refuse = |error| unreadable(&args.file, &error);
    let writes = read_batch(&args.encoding.open(&args.file, output)?).map_err(refuse)?;
    let convert = |BatchWrite { line, table, key, value, lifetime, context, .. }| {
        let context = show::parse_context(&context)
            .map_err(|why| refuse(ReadError::Invalid(format!("line {line}: {why}"))))?;
        let expiry = match lifetime {
            Lifetime::TableDefault => Expiry::TableDefault,
            Lifetime::Unlimited => Expiry::Never,
            Lifetime::Limited(ttl) => Expiry::At(expiry_after(ttl)?),
        };
        let item = PutItem { key, value, expiry, context, write_id: Some(new_write_id()) };
        Ok(TableWrite { table, item })
    };
    writes.into_iter().map(convert).collect()
}
