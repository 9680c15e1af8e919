//! The `X` commands (`docs/internals/redis-streams.md`). Each runs inside a transaction.

/// Defines a command that checks its arguments while it runs, because Redis looks at the key first.
macro_rules! on_stream {
    ($name:ident, $key:literal, $flags:expr, $run:ident) => {
        pub(crate) fn $name(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
            let words: Vec<Bytes> = args.from(0).collect();
            Plan::on_key(args.bytes($key), $flags, async move |db, key| {
                $run(Stream::open(db, key).await?, Args::Words(&words)).await
            })
            .into()
        }
    };
}

mod delivery;
pub(super) mod entries;
pub(super) mod groups;
pub(super) mod info;
pub(super) mod pending;
pub(crate) mod read;
mod store;
#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;

use meridian_crdt::typed::stream::{Entry, StreamId};

use super::prelude::*;

type Ids = RangeInclusive<StreamId>;

const ALL: Ids = StreamId::MIN..=StreamId::MAX;

fn invalid_id() -> CommandError {
    refused("Invalid stream ID specified as stream command argument")
}

fn parse_id(text: &[u8]) -> Result<StreamId> {
    StreamId::parse(text, 0).ok_or_else(invalid_id)
}

/// An ID, `-` or `+`.
fn parse_bound(text: &[u8], sequence: u64) -> Result<StreamId> {
    match text {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        _ => StreamId::parse(text, sequence).ok_or_else(invalid_id),
    }
}

/// Two bounds, which a leading `(` excludes.
fn parse_ids(start: &[u8], end: &[u8]) -> Result<Ids> {
    let bound = |text: &[u8], sequence, inwards: fn(StreamId) -> Option<StreamId>, name| {
        let Some(text) = text.strip_prefix(b"(") else { return parse_bound(text, sequence) };
        inwards(StreamId::parse(text, sequence).ok_or_else(invalid_id)?)
            .ok_or_else(|| refused(format!("invalid {name} ID for the interval")))
    };
    Ok(bound(start, 0, StreamId::next, "start")?..=bound(end, u64::MAX, StreamId::previous, "end")?)
}

/// The IDs above one.
fn above(id: StreamId) -> Ids {
    id.next().map_or(StreamId::MAX..=StreamId::MIN, |next| next..=StreamId::MAX)
}

/// A count, of which a negative one is zero.
fn parse_count(args: Args<'_>, n: usize) -> Result<usize> {
    Ok(args.integer(n)?.try_into().unwrap_or(0))
}

const fn or_all(count: usize) -> usize {
    if count == 0 { usize::MAX } else { count }
}

fn subcommand_syntax(args: Args<'_>) -> CommandError {
    let (name, command) = (args.quoted(1), args.text(0).to_uppercase());
    refused(format!(
        "unknown subcommand or wrong number of arguments for '{name}'. Try {command} HELP."
    ))
}

fn id_reply(id: StreamId) -> Reply {
    Reply::Text(id.to_string())
}

fn entry_reply(entry: Entry) -> Reply {
    Reply::Array(vec![id_reply(entry.id), Reply::bulks(entry.fields)])
}

fn entries_reply(entries: Vec<Entry>) -> Reply {
    Reply::Array(entries.into_iter().map(entry_reply).collect())
}
