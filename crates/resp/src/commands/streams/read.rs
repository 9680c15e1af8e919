//! `XREAD` and `XREADGROUP`. Nothing here waits: the connection repeats a blocking read.

use std::time::Duration;

use meridian_crdt::typed::stream::{Entry, Group, Header, Pending, StreamId};

use super::delivery::{Limits, undelivered};
use super::groups::{missing_key_or_group, write_as};
use super::info::Extent;
use super::store::Stream;
use super::{above, entry_reply, id_reply, or_all, parse_count, parse_id};
use crate::codec::args::RawCommand;
use crate::codec::budget::MAX_REPLY_BYTES;
use crate::commands::db::Support;
use crate::commands::db::contents::string_of;
use crate::commands::prelude::*;

/// The most entries of one stream that a group delivers at once. Each is a write.
const MAX_DELIVERED: usize = 10_000;
/// The most entries that it passes in search of those of another origin. The next read continues.
const MAX_PASSED: usize = 100_000;

pub(crate) struct StreamRead {
    /// The command, which ends with the keys and then their IDs.
    words: Vec<Bytes>,
    streams: usize,
    count: usize,
    /// The group and the consumer.
    member: Option<(Bytes, Bytes)>,
    acknowledges: bool,
}

/// Milliseconds. Zero waits without limit.
fn parse_timeout(cx: &Ctx<'_>, args: Args<'_>, n: usize) -> Result<Option<Duration>> {
    let millis = args.integer(n).or(Err(refused("timeout is not an integer or out of range")))?;
    if millis.checked_add_unsigned((cx.now)().0).is_none() {
        return Err(refused("timeout is out of range"));
    }
    let millis = u64::try_from(millis).or(Err(refused("timeout is negative")))?;
    Ok((millis > 0).then(|| Duration::from_millis(millis)))
}

/// `XREAD` and `XREADGROUP`.
pub(crate) fn xread(cx: &mut Ctx<'_>, args: Args<'_>) -> Parsed {
    let (words, has_group) = (args.from(0).collect(), args.is(0, "XREADGROUP"));
    let mut read =
        StreamRead { words, streams: 0, count: usize::MAX, member: None, acknowledges: true };
    let (mut timeout, mut n) = (None, 1);
    while read.streams == 0 {
        let (option, rest) =
            (args.quoted(n).to_ascii_uppercase(), args.len().saturating_sub(n + 1));
        match (option.as_str(), rest) {
            ("BLOCK", 1..) => (timeout, n) = (Some(parse_timeout(cx, args, n + 1)?), n + 2),
            ("COUNT", 1..) => (read.count, n) = (or_all(parse_count(args, n + 1)?), n + 2),
            ("STREAMS", 1..) if rest.is_multiple_of(2) => read.streams = rest / 2,
            ("STREAMS", 1..) => {
                let (name, id) = if has_group { ("xreadgroup", '>') } else { ("xread", '$') };
                return Err(refused(format!(
                    "Unbalanced '{name}' list of streams: for each stream key an ID or '{id}' must be specified."
                )));
            }
            ("GROUP", 2..) | ("NOACK", _) if !has_group => {
                return Err(refused(format!(
                    "The {option} option is only supported by XREADGROUP. You called XREAD instead."
                )));
            }
            ("GROUP", 2..) => {
                (read.member, n) = (Some((args.bytes(n + 1), args.bytes(n + 2))), n + 3)
            }
            ("NOACK", _) => (read.acknowledges, n) = (false, n + 1),
            _ => return Err(CommandError::Syntax),
        }
    }
    if has_group && read.member.is_none() {
        return Err(refused("Missing GROUP option for XREADGROUP"));
    }
    let flags = Flags::ATOMIC | Flags::READS_STREAMS | Flags::WRITE.when(has_group);
    match timeout {
        Some(timeout) => Plan { flags, body: Body::BlockingRead(Box::new(read), timeout) },
        None => Plan::on_keys(read.keys().cloned().collect(), flags, async move |db, _| {
            read.run(db).await
        }),
    }
    .into()
}

impl StreamRead {
    fn first_id(&self) -> usize {
        self.words.len() - self.streams
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.words[self.first_id() - self.streams..self.first_id()].iter()
    }

    pub(crate) const fn writes(&self) -> bool {
        self.member.is_some()
    }

    /// The command for every attempt of a blocking read. `$` stands for the last ID of this moment.
    pub(crate) async fn repeatable(&self, db: Db<'_>) -> Result<RawCommand> {
        if db.support() != Support::Programs {
            self.run(db).await?;
        }
        let mut words = self.words.clone();
        for (key, id) in self.keys().zip(&mut words[self.first_id()..]) {
            if *id == "$" && !self.writes() {
                let page = db.read(key, KeyPart::Page { after: None, limit: 1 }).await?;
                let header = page
                    .elements
                    .into_iter()
                    .find_map(|it| Header::decode(&string_of(it.element)?).ok());
                *id = header.unwrap_or_default().last.to_string().into();
            }
        }
        Ok(RawCommand::Words(words))
    }

    pub(crate) async fn run(&self, db: Db<'_>) -> Replied {
        let mut sources = Vec::with_capacity(self.streams);
        for (key, id) in self.keys().zip(&self.words[self.first_id()..]) {
            let stream = Stream::open(db, key.clone()).await?;
            self.group_in(&stream).await?;
            sources.push((self.start(&stream, id)?, stream));
        }
        let mut found = Vec::new();
        for (start, stream) in sources {
            // The group is read again, because a key may be named twice.
            let entries: Vec<Reply> = match (self.group_in(&stream).await?, start) {
                (Some((group, consumer)), None) => self.deliver(&stream, group, consumer).await?,
                (Some((group, consumer)), Some(start)) => {
                    self.history(&stream, (&group.name, consumer), start).await?
                }
                (None, _) => self.follow(&stream, start.unwrap_or(stream.header.last)).await?,
            };
            if !entries.is_empty() || self.writes() && start.is_some() {
                found.push((Reply::Bulk(stream.key), Reply::Array(entries)));
            }
        }
        Ok(if found.is_empty() { Reply::NullArray } else { Reply::Keyed(found) })
    }

    /// The group, and the consumer's name.
    async fn group_in(&self, stream: &Stream<'_>) -> Result<Option<(Group, &Bytes)>> {
        let Some((name, consumer)) = &self.member else { return Ok(None) };
        let missing = || missing_key_or_group(stream, name, " in XREADGROUP with GROUP option");
        Ok(Some((stream.group(name).await?.ok_or_else(missing)?, consumer)))
    }

    /// The ID after which to read; `None` for new entries.
    fn start(&self, stream: &Stream<'_>, id: &[u8]) -> Result<Option<StreamId>> {
        match (id, self.writes()) {
            (b"$", false) => Ok(Some(stream.header.last)),
            (b">", true) => Ok(None),
            (b"$", true) => Err(refused(
                "The $ ID is meaningless in the context of XREADGROUP: you want to read the history \
                 of this consumer by specifying a proper ID, or use the > ID to get new messages. \
                 The $ ID would just return an empty result set.",
            )),
            (b">", false) => Err(refused(
                "The > ID can be specified only when calling XREADGROUP using the GROUP <group> \
                 <consumer> option.",
            )),
            // Redis takes the highest ID for `>`.
            _ => Ok(Some(parse_id(id)?).filter(|id| *id != StreamId::MAX || !self.writes())),
        }
    }

    /// Delivers a consumer's pending entries again.
    async fn history(
        &self,
        stream: &Stream<'_>,
        member: (&Bytes, &Bytes),
        start: StreamId,
    ) -> Result<Vec<Reply>> {
        let ((group, consumer), mut replies, mut rows) = (member, Vec::new(), Vec::new());
        let mut left = self.count.min(MAX_DELIVERED);
        let mut all = stream.rows(Pending::range(group, &above(start)), left);
        while left > 0
            && let Some(row) = all.next().await?
        {
            let pending = Pending::decode(&row)?;
            if pending.consumer != consumer {
                continue;
            }
            let (entries, count) =
                (stream.entries_at(pending.id).await?, pending.count.saturating_add(1));
            match entries.is_empty() {
                // A client would acknowledge an entry that is reported as deleted.
                true if !stream.has_causes_of(row.0).await? => continue,
                true => replies.push(Reply::Array(vec![id_reply(pending.id), Reply::NullArray])),
                false => rows
                    .push(Pending { delivered: stream.db.now(), count, ..pending }.to_row(group)),
            }
            replies.extend(entries.into_iter().map(entry_reply));
            left -= 1;
        }
        write_as(stream, member, false, rows).await.map(|()| replies)
    }

    async fn deliver(
        &self,
        stream: &Stream<'_>,
        before: Group,
        consumer: &Bytes,
    ) -> Result<Vec<Reply>> {
        let (mut group, mut rows) = (before.clone(), Vec::new());
        let (count, bytes) = (self.count.min(MAX_DELIVERED), MAX_REPLY_BYTES / 2 / self.streams);
        let most =
            Limits { expected: count, count, bytes, rows: MAX_PASSED, read_bytes: usize::MAX };
        let (entries, _) = undelivered(stream, &mut group, most).await?;
        if !entries.is_empty() {
            let extent = Extent::for_group(stream, &group).await?;
            // Those of a sweep are not new to the count.
            let new = entries.iter().filter(|entry| entry.id > before.cursor(entry.origin));
            new.for_each(|entry| extent.advance(&mut group, entry.id));
        }
        for &Entry { id, .. } in entries.iter().filter(|_| self.acknowledges) {
            let pending =
                Pending { id, consumer: consumer.clone(), delivered: stream.db.now(), count: 1 };
            rows.push(pending.to_row(&group.name));
        }
        let is_active = !rows.is_empty();
        rows.extend((group != before).then(|| group.to_row()));
        write_as(stream, (&group.name, consumer), is_active, rows).await?;
        Ok(entries.into_iter().map(entry_reply).collect())
    }

    /// The entries after an ID. The client continues after the last, so the reply ends before an entry
    /// that has overtaken its predecessor, unless that would hold up the entries of another writer.
    async fn follow(&self, stream: &Stream<'_>, start: StreamId) -> Result<Vec<Reply>> {
        let (mut replies, mut reached) = (Vec::new(), start);
        for entry in stream.page(above(start), self.count, false).await? {
            let mut others = stream.header.writers().filter(|it| it.0 != entry.origin);
            let has_ended = || stream.header.writers().all(|it| it.0 != entry.origin);
            if entry.previous > reached
                && !stream.is_local(entry.origin)
                && (has_ended() || others.all(|(_, last)| last < entry.id))
                && stream.is_early(entry.position()).await?
            {
                break;
            }
            reached = entry.id;
            replies.push(entry_reply(entry));
        }
        Ok(replies)
    }
}
