//! One stream's records, read and written through its rows.

use std::collections::VecDeque;
use std::ops::Range;

use meridian_crdt::DecodeError;
use meridian_crdt::typed::stream::{
    Consumer, Entry, Group, Header, Pending, StreamId, StreamRow, after,
};
use meridian_service::{Effect, StreamAccess, StreamRows, StreamWriter};

use super::{ALL, Ids};
use crate::codec::budget::MAX_REPLY_BYTES;
use crate::commands::prelude::*;

/// The most rows that one scan reads.
const MAX_PAGE: usize = 4_096;

/// The number of IDs in one millisecond.
const MILLISECOND: u128 = StreamId::new(1, 0).0;

impl From<DecodeError> for CommandError {
    fn from(cause: DecodeError) -> Self {
        let why = format!("cannot decode a stored value: {cause}");
        RequestError::Storage { why, effect: Effect::NotApplied }.into()
    }
}

/// A key that holds a stream or nothing.
pub(super) struct Stream<'a> {
    pub(super) db: Db<'a>,
    pub(super) key: Bytes,
    pub(super) exists: bool,
    pub(super) header: Header,
    pub(super) writer: StreamWriter,
    /// Whether every entry that the header counts has arrived.
    pub(super) is_complete: bool,
}

/// The rows of a range, read in growing pages.
pub(super) struct Rows<'s> {
    stream: &'s Stream<'s>,
    unread: Range<Bytes>,
    page: usize,
    rows: VecDeque<StreamRow>,
}

impl Rows<'_> {
    pub(super) async fn next(&mut self) -> Result<Option<StreamRow>> {
        if self.rows.is_empty() && !self.unread.is_empty() {
            let page =
                self.stream.access(StreamAccess::Scan(self.unread.clone(), self.page)).await?;
            self.unread.start = match page.rows.last().filter(|_| !page.is_complete) {
                Some((position, _)) => after(position),
                None => self.unread.end.clone(),
            };
            (self.rows, self.page) = (page.rows.into(), MAX_PAGE.min(self.page * 4));
        }
        Ok(self.rows.pop_front())
    }

    /// Leaves out the rows before a position.
    pub(super) fn skip_to(&mut self, position: Bytes) {
        while self.rows.pop_front_if(|row| row.0 < position).is_some() {}
        self.unread.start = position.max(self.unread.start.clone());
    }

    /// The first `count` rows that `decode` keeps.
    pub(super) async fn collect<T>(
        mut self,
        count: usize,
        decode: impl Fn(&StreamRow) -> Result<Option<T>, DecodeError>,
    ) -> Result<Vec<T>> {
        let (mut all, mut bytes) = (Vec::new(), 0);
        while all.len() < count
            && let Some(row) = self.next().await?
        {
            all.extend(decode(&row)?.inspect(|_| bytes += row.1.len()));
            if bytes > MAX_REPLY_BYTES {
                return Err(RequestError::AnswerFull { limit: MAX_REPLY_BYTES }.into());
            }
        }
        Ok(all)
    }
}

impl<'a> Stream<'a> {
    pub(super) async fn open(db: Db<'a>, key: Bytes) -> Result<Self> {
        let StreamRows { rows, is_complete, writer, .. } =
            db.stream(&key, StreamAccess::Open).await?;
        let header = rows.first().map(|row| Header::decode(&row.1)).transpose()?;
        Ok(Self {
            db,
            key,
            exists: header.is_some(),
            header: header.unwrap_or_default(),
            writer,
            is_complete,
        })
    }

    async fn access(&self, access: StreamAccess) -> Result<StreamRows> {
        self.db.stream(&self.key, access).await
    }

    pub(super) fn require(&self) -> Result<()> {
        if self.exists { Ok(()) } else { Err(refused("no such key")) }
    }

    pub(super) async fn length(&self) -> Result<u64> {
        Ok(self.access(StreamAccess::Length).await?.length)
    }

    pub(super) async fn row(&self, position: Bytes) -> Result<Option<StreamRow>> {
        Ok(self.access(StreamAccess::Get(position)).await?.rows.pop())
    }

    /// The origin to which this datacenter or node appends.
    pub(super) fn origin(&self) -> u32 {
        self.header.origin_of(self.writer.origin)
    }

    /// Whether all entries of an origin were written here, so that none can be in flight.
    pub(super) fn is_local(&self, origin: u32) -> bool {
        origin == self.origin() && !self.header.is_restored()
    }

    /// Whether an entry or delivery has overtaken a write that its writer had.
    pub(super) async fn is_early(&self, position: Bytes) -> Result<bool> {
        Ok(self.access(StreamAccess::Get(position)).await?.length > 0)
    }

    /// Whether a delivery's entry and group have arrived. Only then does their absence prove a delete.
    pub(super) async fn has_causes_of(&self, delivery: Bytes) -> Result<bool> {
        Ok(self.is_complete && !self.is_early(delivery).await?)
    }

    /// `expected` is the number of rows that the caller will probably read.
    pub(super) fn rows(&self, unread: Range<Bytes>, expected: usize) -> Rows<'_> {
        Rows { stream: self, unread, page: expected.clamp(1, MAX_PAGE), rows: VecDeque::new() }
    }

    /// Writes rows and the header, which a concurrent delete of the key must spare with them.
    pub(super) async fn write(&self, mut rows: Vec<StreamRow>) -> Result<()> {
        rows.insert(0, self.header.to_row());
        self.access(StreamAccess::Write(rows)).await.map(drop)
    }

    /// Removes rows, and returns their number.
    pub(super) async fn remove(&self, positions: Vec<Bytes>) -> Result<usize> {
        let count = positions.len();
        if count > 0 {
            let rows = positions.into_iter().map(|position| (position, Bytes::new()));
            self.access(StreamAccess::Write(rows.collect())).await?;
        }
        Ok(count)
    }

    /// Removes the first rows of a range, or only a consumer's deliveries, and returns their number.
    pub(super) async fn remove_first(
        &self,
        range: Range<Bytes>,
        most: usize,
        consumer: Option<Bytes>,
    ) -> Result<u64> {
        if most == 0 {
            return Ok(0);
        }
        Ok(self.access(StreamAccess::Remove(range, most, consumer)).await?.length)
    }

    /// Counts the first rows of a range.
    pub(super) async fn count(&self, range: Range<Bytes>, most: usize) -> Result<usize> {
        let (mut rows, mut count) = (self.rows(range, most), 0);
        while count < most && rows.next().await?.is_some() {
            count += 1;
        }
        Ok(count)
    }

    pub(super) async fn entries(&self, ids: Ids, count: usize) -> Result<Vec<Entry>> {
        self.rows(Entry::range(&ids), count)
            .collect(count, |row| Entry::decode(row).map(Some))
            .await
    }

    pub(super) async fn entries_at(&self, id: StreamId) -> Result<Vec<Entry>> {
        self.entries(id..=id, usize::MAX).await
    }

    pub(super) async fn first(&self) -> Result<Option<Entry>> {
        Ok(self.entries(ALL, 1).await?.pop())
    }

    /// The most entries that can have the same ID.
    fn twins(&self) -> usize {
        self.header.origins().filter(|(_, last)| *last > StreamId::MIN).count()
    }

    /// The first or last entries of a range. A client continues after the last ID, so entries with
    /// the same ID stay together.
    pub(super) async fn page(
        &self,
        ids: Ids,
        count: usize,
        is_reversed: bool,
    ) -> Result<Vec<Entry>> {
        let wanted = count.saturating_add(self.twins().saturating_sub(1));
        let mut entries = match is_reversed {
            true => self.backwards(ids, wanted).await?,
            false => self.entries(ids, wanted).await?,
        };
        let end = (count.max(1)..entries.len()).find(|&at| entries[at].id != entries[at - 1].id);
        entries.truncate(end.unwrap_or(entries.len()));
        Ok(entries)
    }

    /// Rows are scanned only forwards, so this reads windows of IDs from the end. A window grows until
    /// it finds entries, and shrinks if it has too many. Their number depends only on the size of an ID.
    async fn backwards(&self, ids: Ids, count: usize) -> Result<Vec<Entry>> {
        let (lowest, mut end) = (ids.start().0, Some(self.header.highest().min(*ids.end()).0));
        let (mut found, mut width) = (Vec::new(), count.saturating_sub(1) as u128);
        while let Some(highest) = end.filter(|end| *end >= lowest && found.len() < count) {
            let start = highest.saturating_sub(width).max(lowest);
            let most = (count - found.len()).saturating_add(self.twins() + 4);
            let window = self.entries(StreamId(start)..=StreamId(highest), most).await?;
            if let Some(reached) = window.last().filter(|_| window.len() == most && width > 0) {
                width = (highest - reached.id.0) / 2;
            } else {
                found.extend(window.into_iter().rev());
                (end, width) = (start.checked_sub(1), width.saturating_mul(8).max(MILLISECOND));
            }
        }
        Ok(found)
    }

    pub(super) async fn group(&self, name: &[u8]) -> Result<Option<Group>> {
        Ok(self.row(Group::position(name)).await?.map(|row| Group::decode(&row.1)).transpose()?)
    }

    /// All groups, by name.
    pub(super) async fn groups(&self) -> Result<Vec<Group>> {
        let rows = self.rows(Group::range(), usize::MAX);
        let mut groups = rows.collect(usize::MAX, |row| Group::decode(&row.1).map(Some)).await?;
        groups.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(groups)
    }

    /// A group's consumers, by name.
    pub(super) async fn consumers(&self, group: &[u8]) -> Result<Vec<Consumer>> {
        let rows = self.rows(Consumer::range(group), usize::MAX);
        let mut all = rows.collect(usize::MAX, |row| Consumer::decode(&row.1).map(Some)).await?;
        all.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(all)
    }

    /// A group's first pending deliveries that pass a test.
    pub(super) async fn pending(
        &self,
        (group, ids): (&[u8], Ids),
        count: usize,
        is_wanted: impl Fn(&Pending) -> bool,
    ) -> Result<Vec<Pending>> {
        let rows = self.rows(Pending::range(group, &ids), count);
        rows.collect(count, |row| Ok(Some(Pending::decode(row)?).filter(&is_wanted))).await
    }
}
