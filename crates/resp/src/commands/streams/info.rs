//! `XINFO`.

use meridian_crdt::typed::stream::{Group, Header, Pending, StreamId};

use super::delivery::{Limits, undelivered};
use super::groups::named_group;
use super::pending::by_consumer;
use super::store::Stream;
use super::{ALL, entries_reply, entry_reply, id_reply, or_all, subcommand_syntax};
use crate::commands::prelude::*;

/// The number of entries and deliveries that `XINFO STREAM FULL` shows by default.
const SHOWN: usize = 10;

/// The entries that one command reads to count the lags of all groups, and their size.
const COUNTED_ROWS: usize = 10_000;
const COUNTED_BYTES: usize = 4 << 20;

/// What tells how many entries precede an ID.
pub(super) struct Extent<'s> {
    header: &'s Header,
    length: u64,
    first: StreamId,
}

impl<'s> Extent<'s> {
    async fn of(stream: &'s Stream<'_>) -> Result<Self> {
        Self::for_group(stream, &Group::default()).await
    }

    /// Leaves the entries uncounted if the group needs no estimate.
    pub(super) async fn for_group(stream: &'s Stream<'_>, group: &Group) -> Result<Self> {
        let first = stream.first().await?.map(|entry| entry.id);
        let mut extent = Self {
            header: &stream.header,
            length: first.is_some().into(),
            first: first.unwrap_or_default(),
        };
        if extent.counted(group).is_none() {
            extent.length = stream.length().await?;
        }
        Ok(extent)
    }

    fn has_holes(&self) -> bool {
        self.length > 0 && self.header.max_deleted >= self.first
    }

    /// A group's own count, unless entries were removed that it has not read.
    fn counted(&self, group: &Group) -> Option<u64> {
        let last = group.last_delivered;
        group.entries_read.filter(|_| {
            last >= self.first && !(self.has_holes() && last <= self.header.max_deleted)
        })
    }

    /// Counts the delivery of an entry.
    pub(super) fn advance(&self, group: &mut Group, id: StreamId) {
        let counted = self.counted(group).map(|read| read.saturating_add(1));
        group.entries_read = counted.or_else(|| self.estimate(id));
        group.last_delivered = group.last_delivered.max(id);
    }

    /// The number of entries that were ever added up to an ID, if it is known.
    fn estimate(&self, id: StreamId) -> Option<u64> {
        let (last, added, has_holes) = (self.header.last, self.header.added(), self.has_holes());
        if id == last {
            return Some(added);
        }
        (!has_holes && id <= self.first)
            .then(|| added.saturating_sub(self.length) + u64::from(id == self.first))
    }

    /// The lag that follows from the counts, as in Redis.
    fn lag(&self, group: &Group) -> Option<i128> {
        if self.length == 0 {
            return Some(0);
        }
        let read = self.counted(group).or_else(|| self.estimate(group.last_delivered))?;
        Some(i128::from(self.header.added()) - i128::from(read))
    }

    /// `groups` is the number of groups that the command describes.
    async fn progress(
        &self,
        stream: &Stream<'_>,
        group: &Group,
        groups: usize,
    ) -> Result<[(&'static str, Reply); 3]> {
        let (mut read, mut lag) = (group.entries_read, self.lag(group));
        // The counts of several datacenters do not add up, and ignore the entries that a copy or
        // restore has put behind the group.
        let is_late =
            |(origin, last)| group.reached(self.header, origin) < group.last_delivered.min(last);
        let is_wrong = self.header.writers().count() > 1 || self.header.origins().any(is_late);
        // The group may have swept such entries since. If not, it must report what its source did.
        let is_suspect = lag.is_some() && self.header.is_restored();
        if self.length > 0 && (is_wrong || is_suspect) {
            let (rows, bytes) = (COUNTED_ROWS / groups, COUNTED_BYTES / groups);
            let most = Limits { expected: 1, count: rows, bytes, rows, read_bytes: bytes };
            let (left, is_all) = undelivered(stream, &mut group.clone(), most).await?;
            let left = is_all.then_some(left.len() as u64);
            if is_wrong || left.is_some_and(|left| lag != Some(left.into())) {
                read = left.map(|left| self.header.added().max(self.length).saturating_sub(left));
                lag = left.map(i128::from);
            }
        }
        Ok([
            ("last-delivered-id", id_reply(group.last_delivered)),
            ("entries-read", read.map_or(Reply::Null, Reply::count)),
            ("lag", lag.map_or(Reply::Null, Reply::count)),
        ])
    }
}

fn record(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::word(name), value)).collect())
}

async fn all_pending(stream: &Stream<'_>, group: &Group) -> Result<Vec<Pending>> {
    stream.pending((&group.name, ALL), usize::MAX, |_| true).await
}

on_stream!(stream, 2, Flags::ATOMIC, describe_stream);

async fn describe_stream(stream: Stream<'_>, args: Args<'_>) -> Replied {
    stream.require()?;
    let shown = match args.len() {
        3 => None,
        4 if args.is(3, "FULL") => Some(SHOWN),
        6 if args.is(3, "FULL") && args.is(4, "COUNT") => {
            Some(or_all(args.integer(5)?.try_into().unwrap_or(SHOWN)))
        }
        _ => return Err(subcommand_syntax(args)),
    };
    let (extent, groups) = (Extent::of(&stream).await?, stream.groups().await?);
    let mut fields = vec![
        ("length", Reply::count(extent.length)),
        // There is no such tree. These are about the numbers that Redis would have.
        ("radix-tree-keys", Reply::count(extent.length.div_ceil(100))),
        ("radix-tree-nodes", Reply::count(extent.length.div_ceil(100) + 1)),
        ("last-generated-id", id_reply(stream.header.last)),
        ("max-deleted-entry-id", id_reply(stream.header.max_deleted)),
        ("entries-added", Reply::count(stream.header.added())),
        ("recorded-first-entry-id", id_reply(extent.first)),
    ];
    let Some(shown) = shown else {
        let ends = [stream.first().await?, stream.page(ALL, 1, true).await?.into_iter().next()];
        let [first, last] = ends.map(|entry| entry.map_or(Reply::Null, entry_reply));
        fields.extend([
            ("groups", Reply::count(groups.len())),
            ("first-entry", first),
            ("last-entry", last),
        ]);
        return Ok(record(fields));
    };
    let mut described = Vec::new();
    for group in &groups {
        let progress = extent.progress(&stream, group, groups.len()).await?;
        described.push(describe_fully(&stream, progress, group, shown).await?);
    }
    let entries = entries_reply(stream.entries(ALL, shown).await?);
    Ok(record(
        fields.into_iter().chain([("entries", entries), ("groups", Reply::Array(described))]),
    ))
}

async fn describe_fully(
    stream: &Stream<'_>,
    progress: [(&'static str, Reply); 3],
    group: &Group,
    shown: usize,
) -> Replied {
    let (pending, consumers) =
        (all_pending(stream, group).await?, stream.consumers(&group.name).await?);
    let deliveries = |all: Vec<&Pending>, with_consumer: bool| {
        let listed = all.iter().take(shown).map(|it| {
            let consumer = with_consumer.then(|| Reply::Bulk(it.consumer.clone()));
            let numbers = [it.delivered.0, it.count].map(Reply::count);
            Reply::Array([id_reply(it.id)].into_iter().chain(consumer).chain(numbers).collect())
        });
        [("pel-count", Reply::count(all.len())), ("pending", Reply::Array(listed.collect()))]
    };
    let mut owned = by_consumer(&pending);
    let consumers = consumers.iter().map(|consumer| {
        let fields = [
            ("name", Reply::Bulk(consumer.name.clone())),
            ("seen-time", Reply::count(consumer.seen.0)),
            ("active-time", consumer.active.map_or(Reply::Integer(-1), |at| Reply::count(at.0))),
        ];
        record(
            fields
                .into_iter()
                .chain(deliveries(owned.remove(&consumer.name).unwrap_or_default(), false)),
        )
    });
    let mut fields = vec![("name", Reply::Bulk(group.name.clone()))];
    fields.extend(progress);
    fields.extend(deliveries(pending.iter().collect(), true));
    fields.push(("consumers", Reply::Array(consumers.collect())));
    Ok(record(fields))
}

on_stream!(groups, 2, Flags::ATOMIC, describe_groups);

async fn describe_groups(stream: Stream<'_>, _: Args<'_>) -> Replied {
    stream.require()?;
    let (extent, mut described) = (Extent::of(&stream).await?, Vec::new());
    let groups = stream.groups().await?;
    for group in &groups {
        let progress = extent.progress(&stream, group, groups.len()).await?;
        let fields = [
            ("name", Reply::Bulk(group.name.clone())),
            ("consumers", Reply::count(stream.consumers(&group.name).await?.len())),
            ("pending", Reply::count(all_pending(&stream, group).await?.len())),
        ];
        described.push(record(fields.into_iter().chain(progress)));
    }
    Ok(Reply::Array(described))
}

on_stream!(consumers, 2, Flags::ATOMIC, describe_consumers);

async fn describe_consumers(stream: Stream<'_>, args: Args<'_>) -> Replied {
    stream.require()?;
    let (group, now) = (named_group(&stream, args).await?, stream.db.now());
    let pending = all_pending(&stream, &group).await?;
    let owned = by_consumer(&pending);
    let described = stream.consumers(&group.name).await?.into_iter().map(|consumer| {
        record([
            ("name", Reply::Bulk(consumer.name.clone())),
            ("pending", Reply::count(owned.get(&consumer.name).map_or(0, Vec::len))),
            ("idle", Reply::count(now.since(consumer.seen))),
            (
                "inactive",
                consumer.active.map_or(Reply::Integer(-1), |at| Reply::count(now.since(at))),
            ),
        ])
    });
    Ok(Reply::Array(described.collect()))
}

pub(crate) fn help(_: &mut Ctx<'_>, _: Args<'_>) -> Parsed {
    let lines = [
        "XINFO <subcommand> <key> [<arg> ...]. Subcommands are:",
        "STREAM [FULL [COUNT <count>]]",
        "GROUPS",
        "CONSUMERS <group>",
    ];
    Reply::Array(lines.map(Reply::Simple).into()).into()
}
