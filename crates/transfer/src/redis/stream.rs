//! Reads a Redis stream with its groups, one command at a time, as the rows that store it.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_crdt::typed::stream::{
    Appended, Consumer, Group, Header, Pending, StreamId, StreamRow, imported_origin,
};
use meridian_types::Millis;
use redis::{Cmd, FromRedisValue, Value, cmd};

use super::key::parse;

enum Step {
    /// The entries from this ID on.
    Entries(StreamId),
    /// It is read after the entries, so that it covers them even if the stream grows.
    Header,
    Groups,
    /// The consumers of a group.
    Consumers(Bytes),
    /// A group's pending entries from this ID on.
    Pending(Bytes, StreamId),
}

/// The progress of one stream's copy.
pub(super) struct StreamCopy {
    /// The last one comes next.
    steps: Vec<Step>,
    header: Header,
    origin: u32,
    now: fn() -> Millis,
}

/// A reply of `XINFO`. Older servers lack some properties.
struct Info(BTreeMap<String, Value>);

impl Info {
    fn get<T: FromRedisValue>(&mut self, name: &str) -> Result<T, String> {
        parse(self.0.remove(name).unwrap_or_default())
    }

    fn id(&mut self, name: &str) -> Result<StreamId, String> {
        self.get::<Option<String>>(name)?.as_deref().map_or(Ok(StreamId::MIN), parse_id)
    }
}

fn parse_id(text: &str) -> Result<StreamId, String> {
    StreamId::parse(text.as_bytes(), 0).ok_or_else(|| "Redis sent an invalid stream ID".to_owned())
}

impl StreamCopy {
    /// `hash` is that of all entries.
    pub(super) fn new(hash: u64, now: fn() -> Millis) -> Self {
        let steps = vec![Step::Groups, Step::Header, Step::Entries(StreamId::MIN)];
        // The source counts as a writer, as in any copy.
        let header = Header { appended: [(0, Appended::default())].into(), ..Header::default() };
        Self { steps, header, origin: imported_origin(hash), now }
    }

    pub(super) fn has_all_entries(&self) -> bool {
        !matches!(self.steps.last(), Some(Step::Entries(_)))
    }

    pub(super) fn is_done(&self) -> bool {
        self.steps.is_empty()
    }

    /// Asks for the next rows; for at most `count` if they come in pages.
    pub(super) fn command(&self, key: &[u8], count: usize) -> Cmd {
        match self.steps.last() {
            Some(Step::Entries(from)) => {
                cmd("XRANGE").arg((key, from.to_string(), "+", "COUNT", count)).clone()
            }
            Some(Step::Header) | None => cmd("XINFO").arg(("STREAM", key)).clone(),
            Some(Step::Groups) => cmd("XINFO").arg(("GROUPS", key)).clone(),
            Some(Step::Consumers(group)) => {
                cmd("XINFO").arg(("CONSUMERS", key, &group[..])).clone()
            }
            Some(Step::Pending(group, from)) => {
                cmd("XPENDING").arg((key, &group[..], from.to_string(), "+", count)).clone()
            }
        }
    }

    /// Takes the reply to [`Self::command`] with the same `count`.
    pub(super) fn rows(&mut self, reply: Value, count: usize) -> Result<Vec<StreamRow>, String> {
        let Some(step) = self.steps.pop() else { return Ok(Vec::new()) };
        let items: Vec<Value> = if let Step::Header = step { vec![reply] } else { parse(reply)? };
        let row = |(item, nth)| self.row(&step, item, nth == count);
        items.into_iter().zip(1..).map(row).collect()
    }

    /// Converts one item, and plans the steps that follow from it.
    fn row(&mut self, step: &Step, item: Value, fills_page: bool) -> Result<StreamRow, String> {
        let (now, origin) = (self.now, self.origin);
        let ago = |millis: u64| Millis(now().0.saturating_sub(millis));
        let next_page = |id: StreamId| id.next().filter(|_| fills_page);
        Ok(match step {
            Step::Entries(_) => {
                let (id, fields): (String, Vec<Vec<u8>>) = parse(item)?;
                let (id, fields) = (parse_id(&id)?, fields.into_iter().map(Bytes::from));
                self.steps.extend(next_page(id).map(Step::Entries));
                self.header.append(origin, id, fields.collect()).to_row()
            }
            Step::Header => {
                let (mut info, header) = (Info(parse(item)?), &mut self.header);
                header.last = header.last.max(info.id("last-generated-id")?);
                // Groups may have passed deleted entries at the end.
                header.cover(origin, header.last);
                header.max_deleted = info.id("max-deleted-entry-id")?;
                if let Some(added) = info.get("entries-added")? {
                    header.appended.entry(origin).or_default().count = added;
                }
                header.to_row()
            }
            Step::Groups => {
                let mut info = Info(parse(item)?);
                let name = Bytes::from(info.get::<Vec<u8>>("name")?);
                self.steps.push(Step::Pending(name.clone(), StreamId::MIN));
                self.steps.push(Step::Consumers(name.clone()));
                let (last_delivered, entries_read) =
                    (info.id("last-delivered-id")?, info.get("entries-read")?);
                let mut group = Group { name, last_delivered, entries_read, ..Group::default() };
                // A floor would also hide the entries that are appended here during the import.
                if last_delivered > self.header.last {
                    group.floor = last_delivered;
                } else {
                    group.cursors.insert(origin, last_delivered);
                }
                group.begin_epoch();
                group.to_row()
            }
            Step::Consumers(group) => {
                let mut info = Info(parse(item)?);
                let (name, idle) = (info.get::<Vec<u8>>("name")?.into(), info.get("idle")?);
                // It is -1 for a consumer that never got an entry.
                let inactive: Option<i64> = info.get("inactive")?;
                let active = inactive.map_or(Some(idle), |it| it.try_into().ok()).map(ago);
                Consumer { name, seen: ago(idle), active }.to_row(group)
            }
            Step::Pending(group, _) => {
                let (id, consumer, idle, count): (String, Vec<u8>, u64, u64) = parse(item)?;
                let id = parse_id(&id)?;
                self.steps.extend(next_page(id).map(|from| Step::Pending(group.clone(), from)));
                Pending { id, consumer: consumer.into(), delivered: ago(idle), count }.to_row(group)
            }
        })
    }
}
