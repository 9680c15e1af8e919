//! `XGROUP`.

use meridian_crdt::typed::stream::{Consumer, Group, Pending, StreamId, StreamRow};

use super::store::Stream;
use super::{ALL, parse_bound, parse_id, subcommand_syntax};
use crate::commands::prelude::*;

/// A consumer that gets nothing is recorded as seen at most this often, because that is a write.
const SEEN_EVERY_MS: u64 = 100;

fn quoted(name: &Bytes) -> String {
    Args::Words(std::slice::from_ref(name)).quoted(0)
}

pub(super) fn missing_key_or_group(
    stream: &Stream<'_>,
    name: &Bytes,
    suffix: &str,
) -> CommandError {
    let (key, name) = (quoted(&stream.key), quoted(name));
    CommandError::NoGroup(format!("No such key '{key}' or consumer group '{name}'{suffix}"))
}

fn require_key(stream: &Stream<'_>) -> Result<()> {
    let why = "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to \
               use the MKSTREAM option to create an empty stream automatically.";
    if stream.exists { Ok(()) } else { Err(refused(why)) }
}

/// The group that a subcommand names after its key.
pub(super) async fn named_group(stream: &Stream<'_>, args: Args<'_>) -> Result<Group> {
    require_key(stream)?;
    let why =
        || format!("No such consumer group '{}' for key name '{}'", args.quoted(3), args.quoted(2));
    stream.group(args.get(3)).await?.ok_or_else(|| CommandError::NoGroup(why()))
}

/// Writes the rows of a consumer's command, and records that it has asked for entries or got some.
pub(super) async fn write_as(
    stream: &Stream<'_>,
    (group, name): (&Bytes, &Bytes),
    is_active: bool,
    mut rows: Vec<StreamRow>,
) -> Result<()> {
    let (row, seen) = (stream.row(Consumer::position(group, name)).await?, stream.db.now());
    let before = row.map(|row| Consumer::decode(&row.1)).transpose()?;
    if rows.is_empty() && before.as_ref().is_some_and(|it| seen.since(it.seen) < SEEN_EVERY_MS) {
        return Ok(());
    }
    let active = if is_active { Some(seen) } else { before.and_then(|it| it.active) };
    rows.push(Consumer { name: name.clone(), seen, active }.to_row(group));
    stream.write(rows).await
}

/// `XGROUP CREATE | SETID key group id [MKSTREAM] [ENTRIESREAD count]`.
pub(crate) fn position(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let (is_new, mut creates_key, mut entries_read, mut n) = (args.is(1, "CREATE"), false, None, 5);
    while n < args.len() {
        if is_new && args.is(n, "MKSTREAM") {
            (creates_key, n) = (true, n + 1);
        } else if args.is(n, "ENTRIESREAD") && n + 1 < args.len() {
            let read = args.integer(n + 1)?;
            if read < -1 {
                return Err(refused("value for ENTRIESREAD must be positive or -1"));
            }
            (entries_read, n) = (u64::try_from(read).ok(), n + 2);
        } else {
            return Err(subcommand_syntax(args));
        }
    }
    let words: Vec<Bytes> = args.from(0).collect();
    Plan::on_key(args.bytes(2), Flags::UPDATE, async move |db, key| {
        let (mut stream, args) = (Stream::open(db, key).await?, Args::Words(&words));
        if !creates_key {
            require_key(&stream)?;
        }
        let epoch = if is_new { 0 } else { named_group(&stream, args).await?.epoch };
        let id = match args.get(4) {
            _ if args.len() > 8 => return Err(subcommand_syntax(args)),
            b"$" => None,
            id => Some(if is_new { parse_id(id) } else { parse_bound(id, 0) }?),
        };
        let mut group = Group { name: args.bytes(3), epoch, entries_read, ..start_at(&stream, id) };
        if is_new {
            if stream.group(&group.name).await?.is_some() {
                return Ok(Reply::Error("BUSYGROUP Consumer Group name already exists".to_owned()));
            }
            if has_only_leftovers(&stream, &group.name).await? {
                remove_members(&stream, &group.name).await?;
            }
        }
        group.begin_epoch();
        stream.header.revision = stream.header.revision.wrapping_add(1);
        stream.write(vec![group.to_row()]).await.map(|()| Reply::OK)
    })
    .into()
}

/// A group that starts after an ID, or after the entries that this datacenter knows of.
fn start_at(stream: &Stream<'_>, id: Option<StreamId>) -> Group {
    let header = &stream.header;
    let known = header.origins();
    let cursors = known.chain([(stream.origin(), header.last_for(stream.origin()))]);
    let mut group = Group {
        floor: id.unwrap_or_default(),
        last_delivered: id.unwrap_or(header.last),
        cursors: cursors.filter(|(_, last)| id.is_none() && *last > StreamId::MIN).collect(),
        ..Group::default()
    };
    group.start_here();
    group
}

/// Whether the members of a missing group were written while another datacenter destroyed it.
/// Otherwise they may have overtaken its creation.
async fn has_only_leftovers(stream: &Stream<'_>, group: &[u8]) -> Result<bool> {
    let mut rows = stream.rows(Pending::range(group, &ALL), 1);
    while let Some((position, _)) = rows.next().await? {
        if !stream.has_causes_of(position).await? {
            return Ok(false);
        }
    }
    Ok(stream.is_complete)
}

/// Removes a group's consumers and pending deliveries.
async fn remove_members(stream: &Stream<'_>, group: &[u8]) -> Result<()> {
    for range in [Consumer::range(group), Pending::range(group, &ALL)] {
        stream.remove_first(range, usize::MAX, None).await?;
    }
    Ok(())
}

on_stream!(destroy, 2, Flags::UPDATE, destroy_group);

async fn destroy_group(mut stream: Stream<'_>, args: Args<'_>) -> Replied {
    require_key(&stream)?;
    let Some(group) = stream.group(args.get(3)).await? else { return Ok(Reply::Integer(0)) };
    remove_members(&stream, &group.name).await?;
    stream.header.revision = stream.header.revision.wrapping_add(1);
    stream.write(Vec::new()).await?;
    stream.remove(vec![Group::position(&group.name)]).await.map(Reply::count)
}

on_stream!(createconsumer, 2, Flags::UPDATE, add_consumer);

async fn add_consumer(stream: Stream<'_>, args: Args<'_>) -> Replied {
    let (group, name) = (named_group(&stream, args).await?.name, args.bytes(4));
    let is_new = stream.row(Consumer::position(&group, &name)).await?.is_none();
    if is_new {
        write_as(&stream, (&group, &name), false, Vec::new()).await?;
    }
    Ok(Reply::flag(is_new))
}

on_stream!(delconsumer, 2, Flags::UPDATE, remove_consumer);

async fn remove_consumer(stream: Stream<'_>, args: Args<'_>) -> Replied {
    let (group, name) = (named_group(&stream, args).await?.name, args.bytes(4));
    stream.remove(vec![Consumer::position(&group, &name)]).await?;
    stream
        .remove_first(Pending::range(&group, &ALL), usize::MAX, Some(name))
        .await
        .map(Reply::count)
}

pub(crate) fn help(_: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    let lines = [
        "XGROUP <subcommand> <key> <group> [<arg> ...]. Subcommands are:",
        "CREATE <id|$> [MKSTREAM] [ENTRIESREAD <count>]",
        "SETID <id|$> [ENTRIESREAD <count>]",
        "CREATECONSUMER <consumer>",
        "DELCONSUMER <consumer>",
        "DESTROY",
    ];
    Reply::Array(lines.map(Reply::Simple).into()).into()
}
