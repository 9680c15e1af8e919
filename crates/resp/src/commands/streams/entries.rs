//! Commands that add, remove and list entries.

use std::collections::BTreeSet;

use meridian_crdt::typed::stream::{Entry, StreamId};

use super::store::Stream;
use super::{ALL, entries_reply, id_reply, invalid_id, or_all, parse_count, parse_id, parse_ids};
use crate::commands::prelude::*;

/// An approximate trim removes whole multiples of this, as Redis removes whole nodes.
const NODE_ENTRIES: usize = 100;
/// Its default limit.
const APPROXIMATE_LIMIT: usize = 100 * NODE_ENTRIES;

#[derive(Clone, Copy)]
enum Threshold {
    MaxLength(u64),
    MinId(StreamId),
}

#[derive(Default)]
struct Trim {
    threshold: Option<Threshold>,
    is_approximate: bool,
    limit: Option<usize>,
}

impl Trim {
    /// Parses the option at `n`, if there is one, and returns the position after it.
    fn parse_option(&mut self, args: Args<'_>, n: usize) -> Result<Option<usize>> {
        let names = ["LIMIT", "MAXLEN", "MINID"];
        let Some(name) = names.into_iter().find(|name| args.is(n, name) && n + 1 < args.len())
        else {
            return Ok(None);
        };
        let negative = |_| refused(format!("The {name} argument must be >= 0."));
        if name == "LIMIT" {
            self.limit = Some(args.integer(n + 1)?.try_into().map_err(negative)?);
            return Ok(Some(n + 2));
        }
        if self.threshold.is_some() {
            return Err(refused(
                "syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        let mode = args.choice(n + 1, &[("~", true), ("=", false)]).filter(|_| n + 2 < args.len());
        let n = n + 1 + usize::from(mode.is_some());
        self.is_approximate = mode == Some(true);
        self.threshold = Some(match name {
            "MAXLEN" => Threshold::MaxLength(args.integer(n)?.try_into().map_err(negative)?),
            _ => Threshold::MinId(parse_id(args.get(n))?),
        });
        Ok(Some(n + 1))
    }

    fn check(&self, is_required: bool) -> Result<()> {
        let why = match (self.threshold, self.limit) {
            (None, Some(1..)) => "LIMIT cannot be used without specifying a trimming strategy",
            (None, _) if is_required => "XTRIM must be called with a trimming strategy",
            (_, Some(_)) if !self.is_approximate => {
                "LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok(()),
        };
        Err(refused(format!("syntax error, {why}")))
    }

    /// Returns the number of removed entries.
    async fn run(&self, stream: &Stream<'_>) -> Result<u64> {
        let Some(threshold) = self.threshold else { return Ok(0) };
        let length = stream.length().await?;
        let (ids, excess) = match threshold {
            Threshold::MaxLength(most) => (ALL, length.saturating_sub(most)),
            Threshold::MinId(id) => (StreamId::MIN..=id.previous().unwrap_or(id), length),
        };
        let round = |count: usize| match count.min(or_all(self.limit.unwrap_or(APPROXIMATE_LIMIT)))
        {
            _ if !self.is_approximate => count,
            all if all as u64 == length => all,
            count => count - count % NODE_ENTRIES,
        };
        let mut most = round(excess.try_into().unwrap_or(usize::MAX));
        if self.is_approximate && matches!(threshold, Threshold::MinId(_)) {
            most = round(stream.count(Entry::range(&ids), most).await?);
        }
        stream.remove_first(Entry::range(&ids), most, None).await
    }
}

#[derive(Clone, Copy)]
enum NewId {
    Generated,
    InMillisecond(u64),
    Exact(StreamId),
}

impl NewId {
    fn parse(text: &[u8]) -> Result<Self> {
        match text.strip_suffix(b"-*") {
            None if text == b"*" => Ok(Self::Generated),
            None => parse_id(text).map(Self::Exact),
            Some(millis) if millis.contains(&b'-') => Err(invalid_id()),
            Some(millis) => Ok(Self::InMillisecond(parse_id(millis)?.millis())),
        }
    }

    fn resolve(self, stream: &Stream<'_>) -> Result<StreamId> {
        let exhausted = "The stream has exhausted the last possible ID, unable to add more items";
        let last = stream.header.last_for(stream.origin());
        let lowest = last.next().ok_or_else(|| refused(exhausted))?;
        let from = |millis| lowest.max(StreamId::new(millis, 0)).in_lane(stream.writer.lane);
        match self {
            Self::Generated => Ok(from(stream.db.now().0)),
            Self::InMillisecond(millis) if millis >= lowest.millis() => Ok(from(millis)),
            Self::Exact(id) if id >= lowest => Ok(id),
            _ => Err(refused(
                "The ID specified in XADD is equal or smaller than the target stream top item",
            )),
        }
    }
}

/// `XADD key [NOMKSTREAM] [trim] id field value [field value ...]`.
pub(crate) fn xadd(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let (mut trim, mut creates, mut n) = (Trim::default(), true, 2);
    loop {
        match trim.parse_option(args, n)? {
            Some(next) => n = next,
            None if args.is(n, "NOMKSTREAM") => (creates, n) = (false, n + 1),
            None => break,
        }
    }
    let id = if n < args.len() { NewId::parse(args.get(n))? } else { NewId::Generated };
    trim.check(false)?;
    let fields: Vec<Bytes> = args.from(n + 1).collect();
    if fields.is_empty() || !fields.len().is_multiple_of(2) {
        return Err(args.wrong_arity());
    }
    if let NewId::Exact(StreamId::MIN) = id {
        return Err(refused("The ID specified in XADD must be greater than 0-0"));
    }
    let flags = Flags::UPDATE | Flags::GROUPED.when(trim.threshold.is_none());
    Plan::on_key(args.bytes(1), flags, async move |db, key| {
        let mut stream = Stream::open(db, key).await?;
        if !stream.exists && !creates {
            return Ok(Reply::Null);
        }
        let id = id.resolve(&stream)?;
        let writer = (stream.writer.origin, stream.writer.table);
        let entry = stream.header.append_as(writer, stream.db.now(), id, fields);
        stream.write(vec![entry.to_row()]).await?;
        trim.run(&stream).await.map(|_| id_reply(id))
    })
    .into()
}

pub(crate) fn xtrim(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let (mut trim, mut n) = (Trim::default(), 2);
    while n < args.len() {
        n = trim.parse_option(args, n)?.ok_or(CommandError::Syntax)?;
    }
    trim.check(true)?;
    Plan::on_key(args.bytes(1), Flags::UPDATE, async move |db, key| {
        trim.run(&Stream::open(db, key).await?).await.map(Reply::count)
    })
    .into()
}

on_stream!(xlen, 1, Flags::ATOMIC, length);

async fn length(stream: Stream<'_>, _: Args<'_>) -> Replied {
    stream.length().await.map(Reply::count)
}

on_stream!(xdel, 1, Flags::UPDATE | Flags::GROUPED, delete);

async fn delete(mut stream: Stream<'_>, args: Args<'_>) -> Replied {
    let ids = args.from(2).filter(|_| stream.exists).map(|id| parse_id(&id));
    let (ids, mut removed) = (ids.collect::<Result<BTreeSet<_>>>()?, Vec::new());
    let before = stream.header.max_deleted;
    for id in ids {
        for entry in stream.entries_at(id).await? {
            stream.header.max_deleted = before.max(id);
            removed.push(entry.position());
        }
    }
    if stream.header.max_deleted != before {
        stream.write(Vec::new()).await?;
    }
    stream.remove(removed).await.map(Reply::count)
}

/// `XRANGE key start end [COUNT count]`, and `XREVRANGE` with the bounds exchanged.
pub(crate) fn xrange(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let is_reversed = args.is(0, "XREVRANGE");
    let (start, end) = if is_reversed { (3, 2) } else { (2, 3) };
    let (ids, mut count) = (parse_ids(args.get(start), args.get(end))?, usize::MAX);
    for n in (4..args.len()).step_by(2) {
        if !args.is(n, "COUNT") || n + 1 == args.len() {
            return Err(CommandError::Syntax);
        }
        count = parse_count(args, n + 1)?;
    }
    Plan::on_key(args.bytes(1), Flags::ATOMIC, async move |db, key| {
        match Stream::open(db, key).await? {
            stream if stream.exists && count == 0 => Ok(Reply::NullArray),
            stream => stream.page(ids, count, is_reversed).await.map(entries_reply),
        }
    })
    .into()
}

fn smaller(what: &str, than: &str) -> CommandError {
    refused(format!("The {what} specified in XSETID is smaller than {than}"))
}

/// `XSETID key id [ENTRIESADDED count] [MAXDELETEDID id]`.
pub(crate) fn xsetid(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let (id, mut added, mut max_deleted) = (parse_id(args.get(2))?, None, StreamId::MIN);
    for n in (3..args.len()).step_by(2) {
        if args.is(n, "ENTRIESADDED") && n + 1 < args.len() {
            let count = u64::try_from(args.integer(n + 1)?);
            added = Some(count.or(Err(refused("entries_added must be positive")))?);
        } else if args.is(n, "MAXDELETEDID") && n + 1 < args.len() {
            max_deleted = parse_id(args.get(n + 1))?;
            if id < max_deleted {
                return Err(smaller("ID", "the provided max_deleted_entry_id"));
            }
        } else {
            return Err(CommandError::Syntax);
        }
    }
    Plan::on_key(args.bytes(1), Flags::UPDATE, async move |db, key| {
        set_id(Stream::open(db, key).await?, id, added, max_deleted).await
    })
    .into()
}

async fn set_id(
    mut stream: Stream<'_>,
    id: StreamId,
    added: Option<u64>,
    max_deleted: StreamId,
) -> Replied {
    stream.require()?;
    if id < stream.header.max_deleted {
        return Err(smaller("ID", "current max_deleted_entry_id"));
    }
    let is_higher = |(origin, last)| origin != stream.origin() && last > id;
    let may_come = !stream.is_complete && stream.header.origins().any(is_higher);
    if may_come || !stream.entries(super::above(id), 1).await?.is_empty() {
        return Err(smaller("ID", "the target stream top item"));
    }
    if let Some(added) = added {
        if added < stream.length().await? {
            return Err(smaller("entries_added", "the target stream length"));
        }
        stream.header.appended.values_mut().for_each(|origin| origin.count = 0);
        stream.header.appended.entry(stream.writer.origin).or_default().count = added;
    }
    // Cursors may have passed removed entries, whose IDs can now be used again.
    let mut groups = if id < stream.header.last { stream.groups().await? } else { Vec::new() };
    stream.header.set_last((stream.writer.origin, stream.writer.table), stream.db.now(), id);
    for group in &mut groups {
        let highest = id.max(group.last_delivered);
        group.cursors.values_mut().for_each(|cursor| *cursor = highest.min(*cursor));
        // As in Redis, it does not go back for the IDs that it has delivered.
        if highest > id {
            group.cursors.insert(stream.origin(), highest);
        }
    }
    if max_deleted != StreamId::MIN {
        stream.header.max_deleted = max_deleted;
    }
    stream.write(groups.iter().map(|group| group.to_row()).collect()).await.map(|()| Reply::OK)
}
