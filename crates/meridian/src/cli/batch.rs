//! `batch`: many writes of one keyspace, all or none of them.

use std::path::PathBuf;

use clap::Args;
use meridian_client::BoundedRefusal;
use meridian_service::{AtomicBatch, Expiry, Outcome, PutItem, Request, TableWrite};
use meridian_transfer::{BatchWrite, Lifetime, ReadError, read_batch};
use serde_json::json;

use super::connect::{ConnectArgs, LevelArgs};
use super::data::{TypeCheck, item_write};
use super::input::{EncodingArgs, unreadable};
use super::kv::{expiry_after, new_write_id};
use super::output::{Failure, Output};
use super::session::SessionArgs;
use super::show;

#[derive(Debug, Args)]
pub(super) struct BatchArgs {
    /// JSON Lines file or JSON array, or `-` for standard input. Each write is `{"table":
    /// "geo.cities", "key": "k", "value": "v"}`. The key may be a number, and the value any JSON.
    /// A null `value` deletes. Add `"ttl": "1h"` to expire the value, and the `context` from `get`
    /// to replace the values that were read. In place of `value`, `"item": WRITE` applies a write of
    /// `item batch` to the partition `key`, and `"add": -1` changes a bounded counter.
    file: PathBuf,
    /// Do not wait for other datacenters if this one's share of a bounded counter is too small.
    #[arg(long)]
    local: bool,
    #[command(flatten)]
    check: TypeCheck,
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
    let input = args.encoding.open(&args.file, output)?;
    let writes = read_batch(&input).map_err(|error| unreadable(&args.file, &error))?;
    if writes.iter().any(|it| it.item.is_some() || it.add.is_some()) {
        return commit(args, &writes, output).await;
    }
    // Only this request returns stamps.
    let convert =
        |it: &BatchWrite| Ok(TableWrite { table: it.table.clone(), item: args.put_item(it)? });
    let writes = writes.iter().map(convert).collect::<Result<Vec<_>, Failure>>()?;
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

/// Applies a batch with items or bounded counters.
async fn commit(args: &BatchArgs, writes: &[BatchWrite], output: Output) -> Result<(), Failure> {
    let session = args.connect.open_in(&args.session).await?;
    let table_of = |write: &BatchWrite| {
        let table = session.client().table(write.table.as_str());
        table.map(|it| it.at(args.level.consistency)).map_err(|it| session.failure(it))
    };
    let mut batch = table_of(&writes[0])?.atomic_batch();
    for write in writes {
        let (table, key, line) = (table_of(write)?, write.key.clone(), write.line);
        batch = match (&write.item, write.add) {
            (Some(json), _) => {
                let (item, bounds) = item_write(json).map_err(|why| args.invalid(line, why))?;
                let partition = table.partition(key.clone());
                args.check.run(&session, &partition, &bounds, &format!("line {line}")).await?;
                batch.item(&table, key, item)
            }
            (None, Some(amount)) => batch.add_bounded(&table, key, amount),
            (None, None) => batch.write(&table, args.put_item(write)?),
        };
    }
    let batch = if args.local { batch.local() } else { batch };
    let done = session.finish(batch.commit().await).await?;
    if done.applied || output.json {
        let count = if done.applied { writes.len() } else { 0 };
        let refusal = done.refusal.map(|it| match it {
            BoundedRefusal::SoldOut => "sold_out",
            _ => "none_left_here",
        });
        let answer = json!({
            "written": count, "applied": done.applied, "failed": done.failed, "refusal": refusal,
        });
        output.answer(&answer, format!("{count} written"))?;
    }
    if done.applied {
        return Ok(());
    }
    let failed = done.failed.iter().filter_map(|&at| writes.get(at as usize));
    let reasons = Vec::from_iter(failed.map(|it| match it.add.and(done.refusal) {
        Some(refusal) => format!("line {}: {refusal}", it.line),
        None => format!("line {}: the condition does not hold", it.line),
    }));
    Err(Failure::No(format!("nothing was written: {}", reasons.join("; "))))
}

impl BatchArgs {
    fn invalid(&self, line: u64, why: impl std::fmt::Display) -> Failure {
        unreadable(&self.file, &ReadError::Invalid(format!("line {line}: {why:#}")))
    }

    fn put_item(&self, write: &BatchWrite) -> Result<PutItem, Failure> {
        let context = (!write.context.is_empty()).then(|| show::parse_context(&write.context));
        let context = context.transpose().map_err(|why| self.invalid(write.line, why))?;
        let expiry = match write.lifetime {
            Lifetime::TableDefault => Expiry::TableDefault,
            Lifetime::Unlimited => Expiry::Never,
            Lifetime::Limited(ttl) => Expiry::At(expiry_after(ttl)?),
        };
        let (key, value) = (write.key.clone(), write.value.clone());
        Ok(PutItem { key, value, expiry, context, write_id: Some(new_write_id()) })
    }
}
