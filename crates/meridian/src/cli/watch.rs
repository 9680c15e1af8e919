//! `watch`: prints the changes of a key, a prefix or a table as they happen.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use clap::Args;
use meridian_client::{ClientError, Item};
use meridian_server::stream_change;
use meridian_service::{KeyChange, Watch, WatchEvent, WatchedKeys, WatchedState};
use meridian_types::TableName;
use serde_json::{Map, json};

use super::collections::describe;
use super::connect::ConnectArgs;
use super::data::describe_changes;
use super::merge::warn_of_failure;
use super::output::{Failure, Output, say};
use super::show;

#[derive(Debug, Args)]
pub(super) struct WatchArgs {
    /// Table name, such as geo.cities.
    table: TableName,
    /// Key to watch. Default: the whole table.
    key: Option<String>,
    /// Watch only keys with this prefix.
    #[arg(long, conflicts_with = "key")]
    prefix: Option<String>,
    /// Print the existing keys too. Ignored when resuming.
    #[arg(long)]
    initial: bool,
    /// Print a key as deleted when it expires.
    #[arg(long)]
    expiries: bool,
    /// Print only what was added to a lattice, after a `+`. Implies --initial and --expiries.
    #[arg(long)]
    deltas: bool,
    /// Resume from the cursor in this file if it exists, and keep it up to date.
    #[arg(long, value_name = "FILE")]
    cursor_file: Option<PathBuf>,
    /// Exit at the first checkpoint after this many changes.
    #[arg(long, value_name = "N")]
    count: Option<u64>,
    #[command(flatten)]
    connect: ConnectArgs,
}

pub(super) async fn watch(args: &WatchArgs, output: Output) -> Result<(), Failure> {
    let keys = match &args.key {
        Some(key) => WatchedKeys::Key(key.clone().into()),
        None => WatchedKeys::Prefix(args.prefix.clone().unwrap_or_default().into()),
    };
    let mut watch = Watch::new(args.table.clone(), keys);
    (watch.initial, watch.expiries, watch.deltas) = (args.initial, args.expiries, args.deltas);
    watch.cursor = args.cursor_file.as_deref().map(load).transpose()?.flatten();
    let session = args.connect.open().await?;
    let mut watcher = session.watch(watch).await?;
    watcher.on_interruption(move |error| note_interruption(error, output));
    output.note(format_args!("watching {}; press Ctrl-C to stop", args.table));
    let (mut changes, mut is_partial) = (0, false);
    loop {
        let event = watcher.next().await.map_err(|error| session.failure(error))?;
        match &event {
            WatchEvent::Change(change) | WatchEvent::Delta(change) => {
                print(change, matches!(event, WatchEvent::Delta(_)), output)?;
                (changes, is_partial) = (changes + 1, change.is_partial());
            }
            WatchEvent::Checkpoint(checkpoint) => {
                if let Some(path) = &args.cursor_file {
                    save(path, &checkpoint.cursor)?;
                }
                if checkpoint.initial_done
                    && !is_partial
                    && args.count.is_some_and(|count| changes >= count)
                {
                    return Ok(());
                }
            }
            _ => {}
        }
    }
}

fn note_interruption(error: Option<&ClientError>, output: Output) {
    match (error, output.json) {
        (Some(error), true) => say(json!({ "watch": "reconnecting", "reason": error.to_string() })),
        (Some(error), false) => {
            say(format_args!("the watch was interrupted; reconnecting: {error}"))
        }
        (None, true) => say(json!({ "watch": "resumed" })),
        (None, false) => say("reconnected; resuming from the last checkpoint"),
    }
}

fn print(change: &KeyChange, is_delta: bool, output: Output) -> Result<(), Failure> {
    let mut object = Map::new();
    show::put_bytes(&mut object, "key", &change.key);
    object.insert("deleted".to_owned(), (change.state == WatchedState::Deleted).into());
    if let Some(failure) = change.merge_fault.clone() {
        object.insert("merge_fault".to_owned(), warn_of_failure(failure, output));
    }
    let flags = [
        ("delta", is_delta),
        ("partial", change.is_partial()),
        ("continued", change.is_continued()),
    ];
    for (name, is_set) in flags {
        object.extend(is_set.then(|| (name.to_owned(), true.into())));
    }
    let mark = if is_delta { "+ " } else { "" };
    if let Some(items) = Item::changed(change) {
        let (items, lines) = describe_changes(&change.key, &items);
        object.insert("items".to_owned(), items);
        let lines = Vec::from_iter(lines.lines().map(|line| format!("{mark}{line}")));
        return output.answer(&object.into(), lines.join("\n"));
    }
    let text = match &change.state {
        WatchedState::Deleted => "(deleted)".to_owned(),
        WatchedState::Plain(values) => {
            object.insert("values".to_owned(), show::values(values).into());
            Vec::from_iter(values.iter().map(|read| show::text(&read.value))).join(" | ")
        }
        WatchedState::Typed(page) => {
            let (contents, summary) = describe(page).unwrap_or_default();
            match stream_change(change) {
                Some(stream) => object.insert("stream".to_owned(), stream),
                None => object.insert("contents".to_owned(), contents),
            };
            if change.is_reset() { format!("(reset) {summary}") } else { summary }
        }
    };
    output.answer(&object.into(), format_args!("{mark}{}  {text}", show::text(&change.key)))
}

fn load(path: &Path) -> anyhow::Result<Option<Bytes>> {
    let text = match std::fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.with_context(|| format!("cannot read {}", path.display()))?,
    };
    let cursor = URL_SAFE_NO_PAD.decode(text.trim());
    let cursor = cursor.with_context(|| format!("{} is not a cursor file", path.display()))?;
    Ok((!cursor.is_empty()).then(|| cursor.into()))
}

/// Replaces the file atomically. It is synced, because an empty one would start a new watch.
fn save(path: &Path, cursor: &[u8]) -> anyhow::Result<()> {
    let beside = path.with_added_extension("new");
    std::fs::write(&beside, URL_SAFE_NO_PAD.encode(cursor) + "\n")
        .and_then(|()| std::fs::File::open(&beside)?.sync_all())
        .and_then(|()| std::fs::rename(&beside, path))
        .with_context(|| format!("cannot save the cursor in {}", path.display()))
}
