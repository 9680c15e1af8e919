//! Reads and writes the rows of a Redis stream. The commands on it know what they mean.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use meridian_crdt::typed::stream::{
    self, END, Entry, Group, HEADER, Header, Pending, Section, StreamId, StreamRow, subkey_at,
};
use meridian_crdt::typed::{Element, Kind, Subkey};
use meridian_service::{Expiry, Mistyped, Only, StreamAccess, StreamRows, StreamWriter};

use crate::change::Changing;
use crate::overlay::{KeyId, Overlay, Range};
use crate::{Snapshot, Stop};

/// A scan ends with the row that brings it to this size.
const SCAN_BYTES: usize = 1 << 20;

/// A stream with more rows has its length cached, because every trim needs it.
const UNCACHED_ROWS: usize = 32;
/// That holds for so many keys of a program. The lengths of many more would evict each other.
const CACHED_KEYS: usize = 16;

/// The most live groups that one transaction of a restore updates. The others sweep from their start.
const RESTORED_GROUPS: usize = 256;

/// Tells the origin of a node from that of a datacenter.
const NODE_ORIGIN: u32 = 1 << 31;

/// A key that may hold a stream.
pub(crate) struct Stream<'c, 'a, S: Snapshot> {
    pub(crate) overlay: &'c mut Overlay<'a, S>,
    pub(crate) key: KeyId,
}

impl<S: Snapshot> Stream<'_, '_, S> {
    pub(crate) fn access(&mut self, access: &StreamAccess) -> Result<StreamRows, Stop> {
        let mut found = StreamRows::default();
        match access {
            StreamAccess::Open => return self.open(),
            StreamAccess::Scan(positions, limit) => return self.scan(positions, *limit),
            StreamAccess::Length => found.length = self.length()?,
            StreamAccess::Get(at) => {
                found.rows.extend(self.get(at)?.map(|it| (at.clone(), it)));
                if let Some(Section::Entry | Section::Pending) = Section::of(at) {
                    found.length = self.overlay.is_early(self.key, at)?.into();
                }
            }
            StreamAccess::Write(rows) => self.write(rows)?,
            StreamAccess::Remove(positions, limit, consumer) => {
                found.length = self.remove(positions, *limit, consumer.as_ref())? as u64;
            }
        }
        Ok(found)
    }

    pub(crate) fn exists(&mut self) -> Result<bool, Stop> {
        self.overlay.is_visible(self.key, &Subkey::of_list(HEADER))
    }

    fn open(&mut self) -> Result<StreamRows, Stop> {
        let row = Subkey::of_list(HEADER);
        let header = match (self.overlay.kind(self.key, Some(&row))?, self.get(&HEADER)?) {
            (None, _) => None,
            _ if self.overlay.live_counter(self.key)?.exists() => {
                return Err(Mistyped::OtherKind.into());
            }
            (Some(Kind::LIST), Some(header)) => Some(header),
            // The header is in flight, or a delete has seen it but not an older row.
            (Some(Kind::LIST), None) if !self.scan(&(HEADER..END), 1)?.rows.is_empty() => {
                Some(self.overlay.rebuilt_header(self.key)?.to_row().1)
            }
            _ => return Err(Mistyped::OtherKind.into()),
        };
        let is_complete = !self.overlay.is_early(self.key, &HEADER)?;
        let header = match header {
            Some(value) => Some(match &self.overlay.hidden_headers(self.key)?[..] {
                [] => (HEADER, value),
                hidden => self.with_survivors(&value, hidden, is_complete)?.to_row(),
            }),
            None => None,
        };
        Ok(StreamRows {
            rows: Vec::from_iter(header),
            length: 0,
            is_complete,
            writer: self.writer()?,
        })
    }

    /// Extends a header to the entries that a delete or expiry has missed, though it saw their header.
    fn with_survivors(
        &mut self,
        value: &Bytes,
        hidden: &[Header],
        is_complete: bool,
    ) -> Result<Header, Stop> {
        let highest = hidden.iter().map(Header::highest).max().unwrap_or_default();
        let are_here = !self.scan(&Entry::range(&(StreamId::MIN..=highest)), 1)?.rows.is_empty();
        let (mut header, own) = (Header::decode(value)?, self.writer()?.origin);
        if are_here {
            return Ok(hidden.iter().cloned().fold(header, Header::join));
        }
        let is_restored = header.is_restored() || hidden.iter().any(Header::is_restored);
        for hidden in hidden {
            let own = [own, hidden.origin_of(own)];
            for (origin, appended) in &hidden.appended {
                if !is_complete && (!own.contains(origin) || is_restored) {
                    header.cover(*origin, appended.last);
                }
            }
            header.inherit_incarnations(hidden);
        }
        Ok(header)
    }

    fn writer(&self) -> Result<StreamWriter, Stop> {
        let mut writer = self.overlay.snapshot.stream_writer();
        // Below the quorum levels, a datacenter has no single order.
        if !self.overlay.settings.is_ordered && !self.overlay.settings.read_only {
            let dot = self.overlay.snapshot.first_dot().map_err(Stop::Aborted)?;
            writer.origin = NODE_ORIGIN | dot.actor.node.0;
        }
        Ok(writer)
    }

    fn get(&mut self, position: &Bytes) -> Result<Option<Bytes>, Stop> {
        if Section::of(position) == Some(Section::Group) {
            return Ok(self
                .overlay
                .stream_group(self.key, position)?
                .map(|it| it.group.to_row().1));
        }
        Ok(match self.overlay.element(self.key, &Subkey::of_list(position.clone()))? {
            Some(Element::Value(value)) => Some(value),
            _ => None,
        })
    }

    fn scan(
        &mut self,
        positions: &std::ops::Range<Bytes>,
        limit: usize,
    ) -> Result<StreamRows, Stop> {
        let (mut rows, mut bytes, mut stopped) = (Vec::<StreamRow>::new(), 0, None);
        let mut groups = Vec::new();
        if !positions.is_empty() {
            let range = Range { end: Some(subkey_at(&positions.end)), ..from(&positions.start) };
            stopped = self.overlay.scan(self.key, &range, |row| {
                let position = row.subkey.list_position();
                groups
                    .extend(position.filter(|it| Section::of(it) == Some(Section::Group)).cloned());
                if let Some(Element::Value(value)) = row.visible.map(|it| it.element) {
                    bytes += value.len();
                    rows.extend(row.subkey.label().map(|position| (position.clone(), value)));
                }
                let is_full = rows.len() >= limit || bytes >= SCAN_BYTES;
                if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
        }
        // The scan has ignored the anchors that are in flight.
        for position in groups {
            match (self.get(&position)?, rows.binary_search_by(|row| row.0.cmp(&position))) {
                (Some(value), Ok(at)) => rows[at].1 = value,
                (Some(value), Err(at)) => rows.insert(at, (position, value)),
                (None, _) => {}
            }
        }
        self.overlay.budget.charge(0, bytes);
        Ok(StreamRows { rows, is_complete: stopped.is_none(), ..StreamRows::default() })
    }

    /// The number of entries.
    pub(crate) fn length(&mut self) -> Result<u64, Stop> {
        let uncached =
            if self.overlay.keys.len() <= CACHED_KEYS { UNCACHED_ROWS } else { usize::MAX };
        let rows = self.overlay.count_caching_above(self.key, Kind::LIST, uncached)?;
        // Another datacenter may have made the key a list at the same time.
        let mut others = u64::from(self.exists()?);
        self.overlay.scan(self.key, &from(&END), |row| {
            others += u64::from(row.visible.is_some());
            ControlFlow::<()>::Continue(())
        })?;
        Ok(rows.saturating_sub(others))
    }

    fn write(&mut self, rows: &[StreamRow]) -> Result<(), Stop> {
        let exists = self.exists()?;
        self.overlay.prepare_head(self.key, exists)?;
        let deadline = if exists { self.overlay.deadline(self.key, Kind::LIST)? } else { None };
        let mut rows = Cow::Borrowed(rows);
        if !exists
            && let Some((_, header)) = rows.first().filter(|row| row.0 == HEADER)
            && let hidden = self.overlay.hidden_headers(self.key)?
            && !hidden.is_empty()
        {
            let is_complete = !self.overlay.is_early(self.key, &HEADER)?;
            let mut header = self.with_survivors(header, &hidden, is_complete)?;
            header
                .mark_restarted(self.overlay.snapshot.first_dot().map_err(Stop::Aborted)?, &hidden);
            rows.to_mut()[0] = header.to_row();
        }
        self.overlay.write_stream_rows(self.key, &rows, deadline)
    }

    fn remove(
        &mut self,
        positions: &std::ops::Range<Bytes>,
        limit: usize,
        consumer: Option<&Bytes>,
    ) -> Result<usize, Stop> {
        if limit == 0 || positions.is_empty() {
            return Ok(0);
        }
        let matches = |position: &Bytes, value| {
            consumer.is_none_or(|name| {
                Pending::decode(&(position.clone(), value)).is_ok_and(|it| it.consumer == name)
            })
        };
        let (most, mut rows) = (self.overlay.most_tombstones(self.key), Vec::new());
        let range = Range { end: Some(subkey_at(&positions.end)), ..from(&positions.start) };
        self.overlay.scan(self.key, &range, |row| {
            if let Some(Element::Value(value)) = row.visible.map(|it| it.element) {
                let position = row.subkey.label().filter(|it| matches(it, value));
                rows.extend(position.map(|it| (it.clone(), Bytes::new())));
            }
            let is_done = rows.len() == limit || rows.len() > most;
            if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        if rows.is_empty() {
            return Ok(0);
        }
        if rows.len() <= most {
            return self.write(&rows).map(|()| rows.len());
        }
        let mut count = 0;
        self.overlay.mask_rows(self.key, |position, value| {
            let goes = count < limit && positions.contains(position) && matches(position, value);
            count += usize::from(goes);
            goes
        })?;
        Ok(count)
    }

    /// Adds exported rows. The transactions of one restore may be repeated.
    pub(crate) fn restore(&mut self, rows: &[StreamRow], expiry: Expiry) -> Result<(), Stop> {
        if !rows.iter().all(stream::is_valid) {
            return Err(Stop::invalid("elements", "a row of a stream is malformed"));
        }
        // Restored rows must not make those of an existing stream expire earlier.
        let live = self.open()?.rows.pop().map(|row| row.1);
        let only = if live.is_none() { Only::Always } else { Only::Higher };
        let stored = self.get(&HEADER)?;
        let mut header = live.as_ref().map(Header::decode).transpose()?.unwrap_or_default();
        let mut added = Vec::new();
        for row in rows.iter().filter(|row| row.0 == HEADER) {
            added.extend(stream::added_by(row, live.as_ref())?);
            header = header.join(Header::decode(&row.1)?);
        }
        let mut changed = BTreeMap::<Bytes, Bytes>::new();
        let is_entry = |row: &&StreamRow| Section::of(&row.0) == Some(Section::Entry);
        for row in rows.iter().filter(is_entry) {
            let live = |at: &Bytes| self.get(at).map(|it| it.or(changed.get(at).cloned()));
            let (position, live) = stream::place_restored(row, &header, live)?;
            let row = (position, row.1.clone());
            added.extend(stream::added_by(&row, live.as_ref())?);
            // An export reads the header first, so the stream may have grown before its last page.
            let Entry { id, origin, .. } = Entry::decode(&row)?;
            if header.appended.get(&origin).is_none_or(|known| known.last < id) {
                header.append(origin, id, Vec::new());
            }
            changed.insert(row.0, row.1);
        }
        changed.extend(self.mark_restored(&mut header, &added.iter().map(|it| it.1).collect())?);
        for row in rows.iter().filter(|row| row.0 != HEADER && !is_entry(row)) {
            let live = changed.remove(&row.0).or(self.get(&row.0)?);
            changed.insert(row.0.clone(), stream::restored(row, live.as_ref(), &header)?);
        }
        // A saved group is created anew, so that it outlives a concurrent delete as the entries do.
        let groups = rows.iter().filter(|row| Section::of(&row.0) == Some(Section::Group));
        let removed = groups.map(|row| (row.0.clone(), Bytes::new()));
        let written = Vec::from_iter([header.to_row()].into_iter().chain(removed).chain(changed));
        if written.len() > 1 || stored.as_ref() != Some(&written[0].1) {
            self.write(&written)?;
        }
        let mut changing = Changing::new(&mut *self.overlay, self.key, Some(Kind::LIST));
        match expiry {
            Expiry::At(at) => changing.expire(Some(at), &only).map(drop),
            Expiry::Never => changing.expire(None, &only).map(drop),
            _ => Ok(()),
        }
    }

    /// Makes all groups sweep for new entries. Returns the rows of those that are here, whose sweep
    /// then begins at the first new entry and repeats no earlier delivery.
    fn mark_restored(
        &mut self,
        header: &mut Header,
        new: &BTreeSet<StreamId>,
    ) -> Result<Vec<StreamRow>, Stop> {
        // Each transaction of timeline records adds a mark of its own, and those must not pile up.
        if new.is_empty() && header.marks().count() <= 1 {
            return Ok(Vec::new());
        }
        let (before, write) =
            (header.clone(), self.overlay.snapshot.first_dot().map_err(Stop::Aborted)?);
        header.mark_restored(write, new.last().copied());
        let from = new.first().map_or(StreamId::MAX, |id| id.previous().unwrap_or_default());
        let begin = |(_, value): &StreamRow| {
            let mut group = Group::decode(value)?;
            let swept = group.sweep(&before).map_or(StreamId::MAX, |(swept, _)| swept);
            group.sweep_to(header, from.min(swept.max(group.lowest_start(&before))));
            Ok(group.to_row())
        };
        self.scan(&Group::range(), RESTORED_GROUPS)?.rows.iter().map(begin).collect()
    }
}

fn from(position: &Bytes) -> Range {
    Range { start: Bound::Included(subkey_at(position)), ..Range::of_kind(Kind::LIST) }
}
