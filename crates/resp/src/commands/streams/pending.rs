//! Commands on the deliveries that consumers have not acknowledged.

use std::collections::{BTreeMap, BTreeSet};

use meridian_crdt::typed::stream::{Group, Pending, StreamId};

use super::groups::{missing_key_or_group, write_as};
use super::store::Stream;
use super::{ALL, entry_reply, id_reply, parse_count, parse_id, parse_ids};
use crate::commands::prelude::*;

/// `XAUTOCLAIM` examines this many deliveries for each that it may claim, as in Redis.
const ATTEMPTS: usize = 10;

async fn existing_group(stream: &Stream<'_>, name: &Bytes) -> Result<Group> {
    stream.group(name).await?.ok_or_else(|| missing_key_or_group(stream, name, ""))
}

on_stream!(xack, 1, Flags::UPDATE | Flags::GROUPED, acknowledge);

async fn acknowledge(stream: Stream<'_>, args: Args<'_>) -> Replied {
    let Some(group) = stream.group(args.get(2)).await? else { return Ok(Reply::Integer(0)) };
    let ids = args.from(3).map(|id| parse_id(&id)).collect::<Result<BTreeSet<_>>>()?;
    let mut positions = Vec::new();
    for id in ids {
        positions.extend(stream.row(Pending::position(&group.name, id)).await?.map(|row| row.0));
    }
    stream.remove(positions).await.map(Reply::count)
}

/// `XPENDING key group [[IDLE time] start end count [consumer]]`.
pub(crate) fn xpending(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let (least_idle, n) = match args.len() {
        3 => return summary(cx, args),
        6..=9 if args.is(3, "IDLE") => (u64::try_from(args.integer(4)?).unwrap_or(0), 5),
        6..=9 => (0, 3),
        _ => return Err(CommandError::Syntax),
    };
    if args.len() < n + 3 {
        return Err(CommandError::Syntax);
    }
    let (count, ids) = (parse_count(args, n + 2)?, parse_ids(args.get(n), args.get(n + 1))?);
    let (group, consumer) = (args.bytes(2), args.from(n + 3).next());
    Plan::on_key(args.bytes(1), Flags::ATOMIC, async move |db, key| {
        let (stream, now) = (Stream::open(db, key).await?, db.now());
        existing_group(&stream, &group).await?;
        let is_wanted = |it: &Pending| {
            now.since(it.delivered) >= least_idle
                && consumer.as_ref().is_none_or(|name| it.consumer == name)
        };
        let pending = stream.pending((&group, ids), count, is_wanted).await?;
        let reply = |it: Pending| {
            let idle = Reply::count(now.since(it.delivered));
            Reply::Array(vec![
                id_reply(it.id),
                Reply::Bulk(it.consumer),
                idle,
                Reply::count(it.count),
            ])
        };
        Ok(Reply::Array(pending.into_iter().map(reply).collect()))
    })
    .into()
}

on_stream!(summary, 1, Flags::ATOMIC, summarize);

async fn summarize(stream: Stream<'_>, args: Args<'_>) -> Replied {
    let group = existing_group(&stream, &args.bytes(2)).await?;
    let pending = stream.pending((&group.name, ALL), usize::MAX, |_| true).await?;
    let [first, last] =
        [pending.first(), pending.last()].map(|it| it.map_or(Reply::Null, |it| id_reply(it.id)));
    let counts = by_consumer(&pending).into_iter();
    let counts =
        counts.map(|(name, own)| Reply::bulks([name.clone(), own.len().to_string().into()]));
    let counts = if pending.is_empty() { Reply::NullArray } else { Reply::Array(counts.collect()) };
    Ok(Reply::Array(vec![Reply::count(pending.len()), first, last, counts]))
}

pub(super) fn by_consumer(pending: &[Pending]) -> BTreeMap<&Bytes, Vec<&Pending>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    pending.iter().for_each(|it| all.entry(&it.consumer).or_default().push(it));
    all
}

/// Gives deliveries to a consumer.
#[derive(Default)]
struct Claim {
    group: Bytes,
    consumer: Bytes,
    least_idle: u64,
    delivered: Option<Millis>,
    count: Option<u64>,
    only_ids: bool,
    claimed: Vec<Reply>,
    /// The deliveries that were dropped because their entries are gone.
    dropped: Vec<Reply>,
}

impl Claim {
    /// `key group consumer min-idle-time`.
    fn parse(args: Args<'_>) -> Result<Self> {
        let invalid = |_| {
            refused(format!("Invalid min-idle-time argument for {}", args.text(0).to_uppercase()))
        };
        let least_idle = args.integer(4).map_err(invalid)?.try_into().unwrap_or(0);
        Ok(Self { group: args.bytes(2), consumer: args.bytes(3), least_idle, ..Self::default() })
    }

    /// Without `before`, it creates the delivery.
    async fn take(
        &mut self,
        stream: &Stream<'_>,
        id: StreamId,
        before: Option<Pending>,
    ) -> Result<()> {
        let (entries, now) = (stream.entries_at(id).await?, stream.db.now());
        if entries.is_empty() {
            let position = Pending::position(&self.group, id);
            if stream.has_causes_of(position.clone()).await? {
                self.dropped.push(id_reply(id));
                stream.remove(vec![position]).await?;
            }
            return Ok(());
        }
        if before.as_ref().is_some_and(|it| now.since(it.delivered) < self.least_idle) {
            return Ok(());
        }
        let count = self
            .count
            .unwrap_or(before.map_or(1, |it| it.count).saturating_add((!self.only_ids).into()));
        match self.only_ids {
            true => self.claimed.push(id_reply(id)),
            false => self.claimed.extend(entries.into_iter().map(entry_reply)),
        }
        let delivered = self.delivered.map_or(now, |at| at.min(now));
        let pending = Pending { id, consumer: self.consumer.clone(), delivered, count };
        write_as(stream, (&self.group, &self.consumer), true, vec![pending.to_row(&self.group)])
            .await
    }
}

on_stream!(xclaim, 1, Flags::UPDATE, claim);

async fn claim(stream: Stream<'_>, args: Args<'_>) -> Replied {
    let mut group = existing_group(&stream, &args.bytes(2)).await?;
    let (mut claim, mut is_forced, mut last) = (Claim::parse(args)?, false, StreamId::MIN);
    let ids: Vec<_> = args.from(5).map_while(|id| StreamId::parse(&id, 0)).collect();
    let mut options = 5 + ids.len()..args.len();
    while let Some(n) = options.next() {
        let option = args.quoted(n).to_ascii_uppercase();
        let invalid = |_| refused(format!("Invalid {option} option argument for XCLAIM"));
        let number = || args.integer(n + 1).map(|it| u64::try_from(it).ok()).map_err(invalid);
        let has_value = !matches!(option.as_str(), "FORCE" | "JUSTID") && options.next().is_some();
        match (option.as_str(), has_value) {
            ("FORCE", _) => is_forced = true,
            ("JUSTID", _) => claim.only_ids = true,
            ("IDLE", true) => {
                claim.delivered =
                    number()?.and_then(|it| stream.db.now().0.checked_sub(it)).map(Millis)
            }
            ("TIME", true) => claim.delivered = number()?.map(Millis),
            ("RETRYCOUNT", true) => claim.count = number()?,
            ("LASTID", true) => last = parse_id(args.get(n + 1))?,
            _ => return Err(refused(format!("Unrecognized XCLAIM option '{}'", args.quoted(n)))),
        }
    }
    let moved = (last > group.last_delivered).then(|| {
        (group.floor, group.last_delivered) = (last, last);
        group.to_row()
    });
    write_as(&stream, (&claim.group, &claim.consumer), false, Vec::from_iter(moved)).await?;
    for id in ids {
        let row = stream.row(Pending::position(&claim.group, id)).await?;
        if row.is_some() || is_forced {
            claim.take(&stream, id, row.as_ref().map(Pending::decode).transpose()?).await?;
        }
    }
    Ok(Reply::Array(claim.claimed))
}

/// `XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]`.
pub(crate) fn xautoclaim(_: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let (mut claim, ids) = (Claim::parse(args)?, parse_ids(args.get(5), b"+")?);
    let (mut count, mut options) = (100, 6..args.len());
    while let Some(n) = options.next() {
        if args.is(n, "COUNT") && options.next().is_some() {
            let valid =
                parse_count(args, n + 1).ok().filter(|it| (1..=usize::MAX >> 5).contains(it));
            count = valid.ok_or_else(|| refused("COUNT must be > 0"))?;
        } else if args.is(n, "JUSTID") {
            claim.only_ids = true;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    Plan::on_key(args.bytes(1), Flags::UPDATE, async move |db, key| {
        let stream = Stream::open(db, key).await?;
        existing_group(&stream, &claim.group).await?;
        write_as(&stream, (&claim.group, &claim.consumer), false, Vec::new()).await?;
        let mut rows = stream.rows(Pending::range(&claim.group, &ids), count + 1);
        let (mut attempts, mut next) = (0..count * ATTEMPTS, StreamId::MIN);
        while let Some(row) = rows.next().await? {
            let pending = Pending::decode(&row)?;
            if attempts.next().is_none() || claim.claimed.len() + claim.dropped.len() >= count {
                next = pending.id;
                break;
            }
            claim.take(&stream, pending.id, Some(pending)).await?;
        }
        Ok(Reply::Array(vec![
            id_reply(next),
            Reply::Array(claim.claimed),
            Reply::Array(claim.dropped),
        ]))
    })
    .into()
}
