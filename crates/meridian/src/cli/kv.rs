//! `get`, `put`, `del`: one key.

use std::io::{Read, Write};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context;
use bytes::Bytes;
use clap::Args;
use meridian_crdt::ContextToken;
use meridian_evaluator::sibling_numbers;
use meridian_server::DoorLimits;
use meridian_service::{
    Condition, Delete, Expiry, Get, GetOutcome, Mistyped, Outcome, Precondition, Put, PutItem,
    PutOutcome, ReadValue, Request, RequestError, ValueVersion,
};
use meridian_types::ConsistencyLevel::{LocalSerial, Serial};
use meridian_types::{Millis, TableName, WriteId};
use serde_json::{Map, Value, json};
use uuid::Uuid;

use super::connect::{ConnectArgs, LevelArgs, duration};
use super::output::{Failure, Output};
use super::session::SessionArgs;
use super::{collections, show};
use crate::shell;

#[derive(Debug, Args)]
pub(super) struct GetArgs {
    /// Table name, such as geo.cities.
    table: TableName,
    /// Row key.
    key: String,
    /// Print exactly the value's bytes, without escapes or a newline. Fails if the key has siblings
    /// or holds a collection.
    #[arg(long)]
    raw: bool,
    #[command(flatten)]
    level: LevelArgs,
    #[command(flatten)]
    session: SessionArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Args)]
pub(super) struct PutArgs {
    /// Table name, such as geo.cities.
    table: TableName,
    /// Row key.
    key: String,
    /// Value to write; `-` reads it from standard input.
    value: String,
    /// Causal context printed by `get`; the write replaces exactly the values that were read.
    /// Without it, a write to a siblings table adds a sibling. On other tables it is a condition.
    #[arg(long)]
    context: Option<String>,
    /// Read the key at the same consistency level first, and replace the values found.
    #[arg(long, conflicts_with = "context")]
    replace: bool,
    /// Time to live, such as 500ms, 2s, 1m, 3h or 1d.
    #[arg(long, value_parser = duration)]
    ttl: Option<std::time::Duration>,
    /// Write only if the key does not exist.
    #[arg(long, conflicts_with = "if_present")]
    if_absent: bool,
    /// Write only if the key exists.
    #[arg(long)]
    if_present: bool,
    /// Replace the value only if it has this version, from `get --json`. Repeat for each sibling.
    #[arg(long, value_name = "VERSION", conflicts_with_all = ["if_absent", "if_present"])]
    if_version: Vec<ValueVersion>,
    #[command(flatten)]
    level: LevelArgs,
    #[command(flatten)]
    session: SessionArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Args)]
pub(super) struct DelArgs {
    /// Table name, such as geo.cities.
    table: TableName,
    /// Row key.
    key: String,
    /// Causal context printed by `get`; delete only the values that were read. On a table without
    /// siblings it is a condition.
    #[arg(long)]
    context: Option<String>,
    /// Delete the value only if it has this version, from `get --json`. Repeat for each sibling.
    #[arg(long, value_name = "VERSION")]
    if_version: Vec<ValueVersion>,
    #[command(flatten)]
    level: LevelArgs,
    #[command(flatten)]
    session: SessionArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn get(args: &GetArgs, output: Output) -> Result<(), Failure> {
    if args.raw && output.json {
        return Err(Failure::Usage("--raw cannot be combined with --json".to_owned()));
    }
    let session = args.connect.open_in(&args.session).await?;
    let exists = match session.ask(get_of(&args.table, &args.key, &args.level), got).await {
        Err(Failure::Request(RequestError::Mistyped(Mistyped::OtherKind))) if args.raw => {
            let why = "the key holds a collection, not one value; read it without --raw";
            return Err(Failure::No(why.to_owned()));
        }
        Err(Failure::Request(RequestError::Mistyped(Mistyped::OtherKind))) => {
            let (key, level) = ((&args.table, args.key.as_str()), args.level.consistency);
            collections::print_any(session, key, level, output).await?
        }
        Err(failure) => return Err(failure),
        Ok(got) => {
            let merge_fault = session.merge_warning.print(output);
            if args.raw {
                raw(&got)?;
            } else if output.json {
                let mut answer = for_programs(args, &got);
                if let Some(fault) = merge_fault {
                    answer["merge_fault"] = fault;
                }
                output.line(answer)?;
            } else {
                for_people(args, &got, output)?;
            }
            !got.values.is_empty()
        }
    };
    if exists {
        return Ok(());
    }
    Err(Failure::No(format!("key `{}` not found in {}", args.key, args.table)))
}

fn raw(got: &GetOutcome) -> Result<(), Failure> {
    match got.values.as_slice() {
        [] => Ok(()),
        [only, others @ ..] if others.iter().all(|it| it.value == only.value) => {
            let mut stdout = std::io::stdout().lock();
            stdout.write_all(&only.value)?;
            Ok(stdout.flush()?)
        }
        several => Err(Failure::No(format!(
            "the key has {} concurrent values (siblings); read them without --raw",
            several.len()
        ))),
    }
}

fn get_of(table: &TableName, key: &str, level: &LevelArgs) -> Request {
    Request::Get(Get {
        table: table.clone(),
        key: Bytes::from(key.to_owned()),
        consistency: level.consistency,
        with_context: true,
    })
}

fn got(outcome: Outcome) -> Option<GetOutcome> {
    match outcome {
        Outcome::Got(got) => Some(got),
        _ => None,
    }
}

fn for_programs(args: &GetArgs, got: &GetOutcome) -> Value {
    json!({
        "table": args.table.as_str(),
        "key": args.key,
        "values": show::values(&got.values),
        "context": got.context.as_ref().map(show::context),
    })
}

/// Prints a value or its siblings for people.
pub(super) fn print_values(values: &[ReadValue], output: Output) -> Result<(), Failure> {
    match values {
        [] => {}
        [only] => {
            output.line(show::text(&only.value))?;
            output.note(show::when(only));
        }
        several => {
            output.line(format_args!("{} concurrent values:", several.len()))?;
            let numbered = Vec::from_iter(several.iter().zip(sibling_numbers(several)));
            for (read, number) in &numbered {
                let (value, when) = (show::text(&read.value), show::when(read));
                output.line(format_args!("{number}  {value}  ({when})"))?;
            }
            for (read, number) in numbered {
                output.note(format_args!("{number} is named {}", read.version()));
            }
        }
    }
    Ok(())
}

fn for_people(args: &GetArgs, got: &GetOutcome, output: Output) -> Result<(), Failure> {
    print_values(&got.values, output)?;
    if got.values.len() > 1 {
        let arguments = [args.table.as_str(), &args.key, "VALUE"];
        let put = shell::command("put", &arguments, &[("--context", "...")]);
        output.note(format_args!("to resolve these siblings, run: {put}"));
    }
    if let Some(context) = got.context.as_ref().map(show::context) {
        output.note(format_args!("context: {context}"));
    }
    Ok(())
}

pub(super) async fn put(args: &PutArgs, output: Output) -> Result<(), Failure> {
    let condition = match (args.if_absent, args.if_present) {
        (true, _) => Some(Condition::Absent),
        (_, true) => Some(Condition::Present),
        _ => None,
    };
    let session = args.connect.open_in(&args.session).await?;
    let context = if args.replace {
        let read = session.ask(get_of(&args.table, &args.key, &args.level), got).await?;
        // Without siblings a put replaces anyway, and a context would let another writer stop it.
        let is_serial = matches!(args.level.consistency, Serial | LocalSerial);
        read.context.filter(|it| is_serial || ContextToken::split_version(it).is_none())
    } else {
        args.context.as_deref().map(show::parse_context).transpose()?
    };
    let item = PutItem {
        key: Bytes::from(args.key.clone()),
        value: Some(value(&args.value)?),
        expiry: match args.ttl {
            Some(ttl) => Expiry::At(expiry_after(ttl)?),
            None => Expiry::TableDefault,
        },
        context,
        write_id: Some(new_write_id()),
    };
    let (table, consistency) = (args.table.clone(), args.level.consistency);
    let put = Put { table, item, condition, consistency, with_context: true };
    let put = match args.if_version.as_slice() {
        [] => session.ask(Request::Put(put), written).await?,
        versions => session.put_if(put, &Precondition::matching(versions.to_vec())).await?,
    };
    if output.json {
        output.line(written_json(&put))?;
    } else if put.applied {
        output.line("stored")?;
        if let Some(context) = &put.context {
            output.note(format_args!("context: {}", show::context(context)));
        }
    }
    match (put.applied, condition) {
        (false, Some(Condition::Present)) => {
            Err(Failure::No(format!("nothing was written: key `{}` does not exist", args.key)))
        }
        (false, Some(Condition::Absent)) => {
            Err(Failure::No(format!("nothing was written: key `{}` already exists", args.key)))
        }
        (false, None) => Err(Failure::No(written_since(&args.key))),
        (true, _) => Ok(()),
    }
}

pub(super) async fn del(args: &DelArgs, output: Output) -> Result<(), Failure> {
    let session = args.connect.open_in(&args.session).await?;
    let (table, consistency) = (args.table.clone(), args.level.consistency);
    let (key, write_id) = (Bytes::from(args.key.clone()), Some(new_write_id()));
    let context = args.context.as_deref().map(show::parse_context).transpose()?;
    let deleted = if args.if_version.is_empty() {
        let delete = Delete { table, key, context, write_id, consistency, report_existed: true };
        session.ask(Request::Delete(delete), written).await?
    } else {
        let item = PutItem { key, value: None, expiry: Expiry::Never, context, write_id };
        let put = Put { table, item, condition: None, consistency, with_context: false };
        session.put_if(put, &Precondition::matching(args.if_version.clone())).await?
    };
    if !deleted.applied {
        return Err(Failure::No(written_since(&args.key)));
    }
    let said = match deleted.existed {
        Some(false) => "deleted (the key did not exist)",
        _ => "deleted",
    };
    output.answer(&written_json(&deleted), said)
}

/// Why a write with a version, or with a context as its condition, was refused.
fn written_since(key: impl std::fmt::Display) -> String {
    format!("nothing was written: `{key}` has changed since it was read")
}

fn written(outcome: Outcome) -> Option<PutOutcome> {
    match outcome {
        Outcome::Put(put) => Some(put),
        _ => None,
    }
}

fn written_json(put: &PutOutcome) -> Value {
    let mut object = Map::new();
    object.insert("applied".to_owned(), put.applied.into());
    object.insert("existed".to_owned(), put.existed.into());
    object.insert("stamp".to_owned(), put.stamp.to_string().into());
    object.insert("context".to_owned(), json!(put.context.as_ref().map(show::context)));
    Value::from(object)
}

pub(super) fn value(text: &str) -> Result<Bytes, Failure> {
    if text != "-" {
        return Ok(Bytes::from(text.to_owned()));
    }
    let (mut bytes, limit) = (Vec::new(), DoorLimits::DEFAULT.request_bytes);
    let mut input = std::io::stdin().lock().take(limit as u64 + 1);
    if input.read_to_end(&mut bytes).context("cannot read standard input")? > limit {
        let effect = meridian_service::Effect::NotApplied.name();
        let why = format!("the value exceeds the request limit of {limit} bytes [{effect}]");
        return Err(Failure::Refused(why));
    }
    Ok(Bytes::from(bytes))
}

/// A new write's name: the same in every retry, so that the write is stored once.
pub(crate) fn new_write_id() -> WriteId {
    WriteId(Uuid::now_v7())
}

/// The time that is `ttl` from now.
pub(super) fn expiry_after(ttl: std::time::Duration) -> Result<Millis, Failure> {
    Ok(now()?.plus(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)))
}

pub(super) fn now() -> Result<Millis, Failure> {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    let since = since.context("the system clock is set before 1970")?;
    Ok(Millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX)))
}
