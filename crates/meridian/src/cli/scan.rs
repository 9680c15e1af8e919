//! `scan`: the rows of a table, page by page, in the order of the ring.

use bytes::Bytes;
use clap::Args;
use futures::stream::{self, StreamExt, TryStreamExt};
use meridian_evaluator::sibling_numbers;
use meridian_service::{Outcome, Request, Scan, ScanRow};
use meridian_types::{TableName, TableSettings};
use serde_json::{Map, Value};

use super::collections::preview;
use super::connect::{ConnectArgs, LevelArgs, Session};
use super::output::{Failure, Output};
use super::session::SessionArgs;
use super::{show, table_settings};

/// Rows that people are shown unless they ask for more.
const DEFAULT_LIMIT: usize = 20;

/// Rows of one page.
const PAGE: usize = 500;

/// Concurrent reads of collections. A session has one token for each, and a request may carry 8.
const PREVIEWS_AT_ONCE: usize = 4;

/// Most characters of a value that people are shown.
const SHOWN: usize = 100;

#[derive(Debug, Args)]
pub(super) struct ScanArgs {
    /// Table name, such as geo.cities.
    table: TableName,
    /// List only keys with this prefix.
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Maximum number of rows. Default: 20, or all rows with --json.
    #[arg(long)]
    limit: Option<usize>,
    /// List all rows.
    #[arg(long, conflicts_with = "limit")]
    all: bool,
    /// Print only the keys.
    #[arg(long)]
    keys: bool,
    #[command(flatten)]
    level: LevelArgs,
    #[command(flatten)]
    session: SessionArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn scan(args: &ScanArgs, output: Output) -> Result<(), Failure> {
    let session = args.connect.open_in(&args.session).await?;
    session.pace.begin();
    // JSON has no place for the note that says that rows are missing.
    let default = if args.all || output.json { usize::MAX } else { DEFAULT_LIMIT };
    let mut left = args.limit.unwrap_or(default);
    let (mut cursor, mut rows) = (None, 0);
    let mut has_sort_keys = None;
    while left > 0 {
        let request = Request::Scan(Scan {
            table: args.table.clone(),
            cursor,
            limit: left.min(PAGE),
            prefix: Bytes::from(args.prefix.clone()),
            with_values: !args.keys,
            consistency: args.level.consistency,
        });
        let page = session.ask(request, |outcome| match outcome {
            Outcome::Page(page) => Some(page),
            _ => None,
        });
        let page = page.await?;
        session.merge_warning.print(output);
        // A partition arrives without values, like a collection.
        if !args.keys && has_sort_keys.is_none() && page.rows.iter().any(|it| it.values.is_empty())
        {
            let settings = table_settings::get(&session, &args.table).await?.unwrap_or_default();
            has_sort_keys = Some(settings.contains_key(TableSettings::SORT_KEY));
        }
        let keys_only = args.keys || has_sort_keys == Some(true);
        let printed = print_rows(&session, args, &page.rows, keys_only, output).await?;
        rows += printed;
        left = left.saturating_sub(printed);
        cursor = page.next;
        if cursor.is_none() {
            break;
        }
    }
    let more = if cursor.is_some() { "; use --limit or --all for more" } else { "" };
    output.note(format_args!("{rows} rows{more}"));
    if has_sort_keys == Some(true) {
        output.note("each row is a partition; read its items with `meridian item list`");
    }
    Ok(())
}

/// Returns the number of rows printed. A collection arrives without values and is read separately.
async fn print_rows(
    session: &Session,
    args: &ScanArgs,
    rows: &[ScanRow],
    keys_only: bool,
    output: Output,
) -> Result<usize, Failure> {
    let is_collection = |row: &ScanRow| !keys_only && row.values.is_empty();
    let previews = stream::iter(rows.iter().filter(|row| is_collection(row)))
        .map(|row| preview(session, (&args.table, &row.key), args.level.consistency));
    let (mut previews, mut printed) = (previews.buffered(PREVIEWS_AT_ONCE), 0);
    for row in rows {
        if is_collection(row) {
            // The key may have been deleted since the scan.
            let Some((contents, summary)) = previews.try_next().await?.flatten() else { continue };
            let mut object = Map::new();
            show::put_bytes(&mut object, "key", &row.key);
            object.insert("values".to_owned(), Value::Array(Vec::new()));
            object.insert("contents".to_owned(), contents);
            let line = format!("{}  {}", show::text(&row.key), shorten(summary));
            output.answer(&object.into(), line)?;
        } else {
            row_line(row, keys_only, output)?;
        }
        printed += 1;
    }
    Ok(printed)
}

fn row_line(row: &ScanRow, keys_only: bool, output: Output) -> Result<(), Failure> {
    if output.json {
        let mut object = Map::new();
        show::put_bytes(&mut object, "key", &row.key);
        if !keys_only {
            object.insert("values".to_owned(), show::values(&row.values).into());
        }
        return output.line(Value::from(object));
    }
    let key = show::text(&row.key);
    if keys_only {
        return output.line(key);
    }
    for (read, number) in row.values.iter().zip(sibling_numbers(&row.values)) {
        let value = shorten(show::text(&read.value));
        match row.values.len() {
            1 => output.line(format_args!("{key}  {value}"))?,
            several => output.line(format_args!("{key} ({number} of {several})  {value}"))?,
        }
    }
    Ok(())
}

fn shorten(text: String) -> String {
    match text.char_indices().nth(SHOWN) {
        Some((at, _)) => format!("{}...", &text[..at]),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn long_values_are_cut_between_characters() {
        assert_eq!(super::shorten("ü".repeat(100)), "ü".repeat(100));
        assert_eq!(super::shorten("ü".repeat(101)), format!("{}...", "ü".repeat(100)));
    }
}
