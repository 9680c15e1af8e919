//! `conflicts`: lists a table's conflicts, or resolves one.

use std::ops::RangeInclusive;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use meridian_client::operations::{
    Conflict, ConflictVersion, ListConflictsRequest, ListConflictsResponse, ResolveConflictRequest,
};
use meridian_service::ValueVersion;
use meridian_types::{Millis, TableName};
use serde_json::json;

use super::sort_key::Format;
use crate::cli::connect::{ConnectArgs, LevelArgs, Session};
use crate::cli::output::{Failure, Output, table};
use crate::cli::show;
use crate::escape;

const PAGE_CONFLICTS: usize = 100;
const SHOWN_CHARS: usize = 48;

#[derive(Debug, Args)]
pub(in crate::cli) struct ConflictsArgs {
    /// Table name.
    table: TableName,
    /// Only keys, or partition keys, with this prefix.
    #[arg(long)]
    prefix: Option<String>,
    /// Maximum number of conflicts.
    #[arg(long, default_value = "100")]
    limit: std::num::NonZeroUsize,
    /// Continue where the same command stopped.
    #[arg(long)]
    cursor: Option<String>,
    /// Resolve the conflict with this id.
    #[arg(long, value_name = "ID", requires = "keep", conflicts_with_all = ["prefix", "limit", "cursor"])]
    resolve: Option<String>,
    /// The version to keep, by its number or name. With a merge function, several such as 1,3-9,
    /// which are merged.
    #[arg(long, value_name = "NUMBER", requires = "resolve", value_delimiter = ',', value_parser = kept)]
    keep: Vec<Kept>,
    #[command(flatten)]
    level: LevelArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Clone, Debug)]
enum Kept {
    Numbers(RangeInclusive<u16>),
    Name(ValueVersion),
}

fn kept(text: &str) -> Result<Kept, &'static str> {
    if let Ok(name) = text.parse() {
        return Ok(Kept::Name(name));
    }
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let range = first.parse().ok().zip(last.parse().ok()).filter(|(first, last)| first <= last);
    let (first, last) =
        range.ok_or("expected a version's number or name, or a range such as 3-9")?;
    Ok(Kept::Numbers(first..=last))
}

pub(in crate::cli) async fn conflicts(args: &ConflictsArgs, output: Output) -> Result<(), Failure> {
    let session = args.connect.open().await?;
    let Some(id) = args.resolve.clone() else { return print(&list(&session, args).await?, output) };
    let mut request = ResolveConflictRequest::default();
    (request.table, request.id) = (args.table.to_string(), id);
    request.consistency = args.level.consistency.to_string();
    for kept in &args.keep {
        match kept {
            Kept::Numbers(numbers) => request.keep.extend(numbers.clone().map(u32::from)),
            Kept::Name(name) => request.keep_names.push(name.to_string()),
        }
    }
    let response = session.admin(None, &request).await?;
    let done = if response.written { "resolved" } else { "resolved; the key keeps its value" };
    output.answer(&json!(response), done)
}

/// Reads pages up to the limit, and returns them as one.
async fn list(session: &Session, args: &ConflictsArgs) -> Result<ListConflictsResponse, Failure> {
    let (mut request, mut all) =
        (ListConflictsRequest::default(), ListConflictsResponse::default());
    (request.table, all.next) = (args.table.to_string(), args.cursor.clone());
    request.consistency = args.level.consistency.to_string();
    request.prefix_base64 = STANDARD.encode(args.prefix.as_deref().unwrap_or_default());
    loop {
        let wanted = PAGE_CONFLICTS.min(args.limit.get() - all.conflicts.len());
        (request.limit, request.cursor) =
            (u32::try_from(wanted).unwrap_or_default(), all.next.take());
        let earlier = std::mem::replace(&mut all, session.admin(None, &request).await?);
        all.conflicts.splice(..0, earlier.conflicts);
        all.unreachable.extend(earlier.unreachable);
        all.unreachable.sort();
        all.unreachable.dedup();
        if all.next.is_none() || all.conflicts.len() >= args.limit.get() {
            return Ok(all);
        }
    }
}

fn print(page: &ListConflictsResponse, output: Output) -> Result<(), Failure> {
    if !page.unreachable.is_empty() {
        let nodes = page.unreachable.join(", ");
        output.warn(format_args!(
            "no answer from {nodes}; their counts and discarded values are missing"
        ));
    }
    if output.json {
        return output.line(json!(page));
    }
    for conflict in &page.conflicts {
        output.line(escape::message(&describe(conflict)))?;
        for it in conflict.versions.iter().filter(|it| !it.name.is_empty()) {
            output.note(format_args!("{} is named {}", it.number, it.name));
        }
    }
    let (concurrent, discarded) =
        (show::count(page.concurrent_writes, "concurrent write"), page.discarded_writes);
    output.line(format_args!(
        "about {concurrent} since the nodes started, {discarded} discarded by lww"
    ))?;
    let listed = show::count(page.conflicts.len(), "conflict");
    output.note(match &page.next {
        _ if page.counts_only => {
            "to list discarded values from now on, set `keep_discarded` on the table".to_owned()
        }
        Some(next) => format!("{listed}; for more, add --cursor {next}"),
        None if page.conflicts.is_empty() => listed,
        None => format!("{listed}; to resolve one, add --resolve ID --keep NUMBER"),
    });
    Ok(())
}

fn describe(conflict: &Conflict) -> String {
    let mut name = show::text(&bytes(&conflict.key_base64));
    if let Some(sort_key) = &conflict.sort_key_base64 {
        name = format!("{name} / {}", Format::Text.show(&bytes(sort_key)));
    }
    let kind = match conflict.kind.as_str() {
        "merge_failed" => format!("merge failed: {}", conflict.reason),
        "discarded" => "1 is current, lww discarded the rest".to_owned(),
        other => other.to_owned(),
    };
    let mut rows =
        table(["version", "datacenter", "written", "expires", "value", "difference from 1"]);
    let time = |at: Option<u64>| at.map(|at| show::time(Millis(at))).unwrap_or_default();
    for it in &conflict.versions {
        rows.add_row([
            &it.number.to_string(),
            &it.datacenter,
            &time(it.written_ms),
            &time(it.expires_ms),
            &value(it),
            &it.difference,
        ]);
    }
    format!("{name}: {kind} (id {})\n{rows}\n", conflict.id)
}

fn value(version: &ConflictVersion) -> String {
    let Some(value) = &version.value_base64 else { return "(none)".to_owned() };
    let text = show::text(&bytes(value));
    match text.char_indices().nth(SHOWN_CHARS) {
        Some((end, _)) => format!("{}… ({} bytes)", &text[..end], version.value_bytes),
        None => text,
    }
}

fn bytes(base64: &str) -> Vec<u8> {
    STANDARD.decode(base64).unwrap_or_default()
}
