//! The values of a stream's rows (`docs/formats/typed-rows.md`).
//!
//! A *writer* appends in one order: a datacenter, or below the quorum levels a node. An *origin* is one
//! incarnation of a writer, or a copy.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use meridian_types::Millis;
use meridian_types::varint::{DecodeError, Reader, put_bytes, put_u64};
use xxhash_rust::xxh3::xxh3_64;

use super::origins::has_entries;
use super::{Anchor, GROUP_BYTES, HEADER, PREFIX, Section, StreamId, StreamRow, hash};

const VERSION: u8 = 1;
const WHAT: &str = "stream row";

fn encode(write: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut out = Vec::with_capacity(64);
    out.push(VERSION);
    write(&mut out);
    out.into()
}

fn decode<T>(
    value: &[u8],
    read: impl FnOnce(&mut Reader<'_>) -> Result<T, DecodeError>,
) -> Result<T, DecodeError> {
    let mut reader = Reader::new(value);
    if reader.u8(WHAT)? != VERSION {
        return Err(reader.invalid(WHAT));
    }
    let decoded = read(&mut reader)?;
    reader.finish().map(|()| decoded)
}

fn put_id(out: &mut Vec<u8>, id: StreamId) {
    put_u64(out, id.millis());
    put_u64(out, id.sequence());
}

fn read_id(reader: &mut Reader<'_>) -> Result<StreamId, DecodeError> {
    Ok(StreamId::new(reader.u64(WHAT)?, reader.u64(WHAT)?))
}

/// The `N` bytes at an offset after a position's section.
fn part_of<const N: usize>(position: &[u8], offset: usize) -> Result<[u8; N], DecodeError> {
    let part = position.get(PREFIX.len() + 1 + offset..).and_then(<[u8]>::first_chunk);
    part.copied().ok_or_else(|| Reader::new(position).invalid(WHAT))
}

/// What one origin has appended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Appended {
    /// The ID of its last entry.
    pub last: StreamId,
    /// The number of its entries, including removed ones.
    pub count: u64,
}

/// The row that every command writes beside its other rows, so that it outlives them all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Header {
    /// New entries get higher IDs.
    pub last: StreamId,
    /// The highest ID that `XDEL` has removed.
    pub max_deleted: StreamId,
    /// Counts the changes of groups that must wake blocked readers.
    pub revision: u64,
    /// By origin.
    pub appended: BTreeMap<u32, Appended>,
}

impl Header {
    pub(super) fn lasts(&self) -> impl Iterator<Item = (u32, StreamId)> {
        self.appended.iter().map(|(origin, it)| (*origin, it.last))
    }

    /// The origins that can have entries, each with its last ID.
    pub fn origins(&self) -> impl Iterator<Item = (u32, StreamId)> {
        self.lasts().filter(|(origin, _)| has_entries(*origin))
    }

    pub(super) fn last_of(&self, origin: u32) -> StreamId {
        self.appended.get(&origin).map_or(StreamId::MIN, |it| it.last)
    }

    /// Whether a restore has written entries. An origin's own entries may then be in flight to it.
    #[must_use]
    pub fn is_restored(&self) -> bool {
        self.marks().next().is_some()
    }

    /// The number of entries that were ever added.
    #[must_use]
    pub fn added(&self) -> u64 {
        self.appended.values().fold(0, |sum, it| sum.saturating_add(it.count))
    }

    /// No entry has a higher ID.
    #[must_use]
    pub fn highest(&self) -> StreamId {
        self.origins().fold(self.last, |highest, (_, last)| highest.max(last))
    }

    /// The ID that an origin's next entry must exceed.
    #[must_use]
    pub fn last_for(&self, origin: u32) -> StreamId {
        self.last.max(self.last_of(origin))
    }

    /// Makes groups look for an origin's entries up to an ID.
    pub fn cover(&mut self, origin: u32, id: StreamId) {
        let own = self.appended.entry(origin).or_default();
        own.last = own.last.max(id);
    }

    /// Records a new entry, and returns it.
    pub fn append(&mut self, origin: u32, id: StreamId, fields: Vec<Bytes>) -> Entry {
        let own = self.appended.entry(origin).or_default();
        (self.last, own.count) = (self.last.max(id), own.count.saturating_add(1));
        Entry { id, origin, previous: std::mem::replace(&mut own.last, id), fields }
    }

    /// The header that covers both.
    #[must_use]
    pub fn join(mut self, other: Self) -> Self {
        for (origin, Appended { last, count }) in other.appended {
            let own = self.appended.entry(origin).or_default();
            *own = Appended { last: own.last.max(last), count: own.count.max(count) };
        }
        Self {
            last: self.last.max(other.last),
            max_deleted: self.max_deleted.max(other.max_deleted),
            revision: self.revision.max(other.revision),
            ..self
        }
    }

    /// Encodes it.
    #[must_use]
    pub fn to_row(&self) -> StreamRow {
        let value = encode(|out| {
            put_id(out, self.last);
            put_id(out, self.max_deleted);
            put_u64(out, self.revision);
            for (origin, appended) in &self.appended {
                put_u64(out, (*origin).into());
                put_id(out, appended.last);
                put_u64(out, appended.count);
            }
        });
        (HEADER, value)
    }

    /// Decodes a row's value.
    pub fn decode(value: &Bytes) -> Result<Self, DecodeError> {
        decode(value, |reader| {
            let (last, max_deleted) = (read_id(reader)?, read_id(reader)?);
            let (revision, mut appended) = (reader.u64(WHAT)?, BTreeMap::new());
            while reader.remaining() > 0 {
                let origin = reader.u32(WHAT)?;
                appended
                    .insert(origin, Appended { last: read_id(reader)?, count: reader.u64(WHAT)? });
            }
            Ok(Self { last, max_deleted, revision, appended })
        })
    }
}

/// One entry. Two origins can give their entries the same explicit ID.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its ID.
    pub id: StreamId,
    /// Tells apart entries with the same ID.
    pub origin: u32,
    /// The ID of that origin's previous entry, or of the last one of an origin that has ended since.
    pub previous: StreamId,
    /// Names and values in turn.
    pub fields: Vec<Bytes>,
}

impl Entry {
    /// The positions of the entries with these IDs.
    #[must_use]
    pub fn range(ids: &RangeInclusive<StreamId>) -> Range<Bytes> {
        Section::Entry.range(&[&ids.start().0.to_be_bytes()], &[&ids.end().0.to_be_bytes()])
    }

    /// The position of its row.
    #[must_use]
    pub fn position(&self) -> Bytes {
        Section::Entry.position(&[&self.id.0.to_be_bytes(), &self.origin.to_be_bytes()], 0)
    }

    /// Encodes it.
    #[must_use]
    pub fn to_row(&self) -> StreamRow {
        let value = encode(|out| {
            put_id(out, self.previous);
            self.fields.iter().for_each(|field| put_bytes(out, field));
        });
        (self.position(), value)
    }

    /// Decodes a row.
    pub fn decode((position, value): &StreamRow) -> Result<Self, DecodeError> {
        let id = StreamId(u128::from_be_bytes(part_of(position, 0)?));
        let origin = u32::from_be_bytes(part_of(position, 16)?);
        decode(value, |reader| {
            let (previous, mut fields) = (read_id(reader)?, Vec::new());
            while reader.remaining() > 0 {
                fields
                    .extend([reader.shared_bytes(value, WHAT)?, reader.shared_bytes(value, WHAT)?]);
            }
            Ok(Self { id, origin, previous, fields })
        })
    }
}

/// A consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// Its name.
    pub name: Bytes,
    /// Identifies the position at which it was created or set.
    pub epoch: u64,
    /// It delivers no entry up to this ID.
    pub floor: StreamId,
    /// The highest ID that it has delivered or was set to.
    pub last_delivered: StreamId,
    /// Redis's `entries-read`.
    pub entries_read: Option<u64>,
    /// For each origin, the ID up to which it has delivered that origin's entries.
    pub cursors: BTreeMap<u32, StreamId>,
}

impl Group {
    /// The position of a group's row.
    #[must_use]
    pub fn position(name: &[u8]) -> Bytes {
        Section::Group.position(&[&hash(name)[..GROUP_BYTES]], 0)
    }

    /// The positions of all groups.
    #[must_use]
    pub fn range() -> Range<Bytes> {
        Section::Group.range(&[], &[])
    }

    /// The ID after which an origin's entries are still to be delivered.
    #[must_use]
    pub fn cursor(&self, origin: u32) -> StreamId {
        self.cursors.get(&origin).map_or(self.floor, |cursor| self.floor.max(*cursor))
    }

    /// Marks a position that a client has set, as opposed to one that deliveries have reached.
    pub fn begin_epoch(&mut self) {
        self.epoch = xxh3_64(&self.to_row().1);
    }

    /// Deliveries add up. Of two positions that were set, the earlier wins, so that no entry is skipped.
    pub(super) fn join(self, other: Self) -> Self {
        let is_same = self.epoch == other.epoch;
        let pick = if is_same { StreamId::max } else { StreamId::min };
        let origins = self.cursors.keys().chain(other.cursors.keys());
        let progress = |it: &Self| (it.last_delivered, it.entries_read);
        let (_, entries_read) = progress(&self).max(progress(&other));
        Self {
            cursors: origins.map(|&it| (it, pick(self.cursor(it), other.cursor(it)))).collect(),
            epoch: self.epoch.max(other.epoch),
            floor: pick(self.floor, other.floor),
            last_delivered: pick(self.last_delivered, other.last_delivered),
            entries_read: entries_read.filter(|_| is_same),
            name: self.name,
        }
    }

    /// Encodes it.
    #[must_use]
    pub fn to_row(&self) -> StreamRow {
        (Self::position(&self.name), self.encode_with_anchors(&[]))
    }

    /// Encodes it as the progress from some anchors. They are stored as cursors of the origin 0
    /// before its real one, which overrides them for release 0.1.1.
    #[must_use]
    pub fn encode_with_anchors(&self, anchors: &[Anchor]) -> Bytes {
        let named = anchors.iter().flat_map(|anchor| anchor.to_ids());
        let real = (!anchors.is_empty() && !self.cursors.contains_key(&0)).then_some(StreamId::MIN);
        let cursors = self.cursors.iter().map(|(origin, cursor)| (*origin, *cursor));
        encode(|out| {
            put_bytes(out, &self.name);
            put_u64(out, self.epoch);
            put_id(out, self.floor);
            put_id(out, self.last_delivered);
            put_u64(out, self.entries_read.map_or(0, |read| read.saturating_add(1)));
            for (origin, cursor) in named.chain(real).map(|id| (0, id)).chain(cursors) {
                put_u64(out, origin.into());
                put_id(out, cursor);
            }
        })
    }

    /// Decodes a row's value.
    pub fn decode(value: &Bytes) -> Result<Self, DecodeError> {
        Ok(Self::decode_with_anchors(value)?.0)
    }

    pub(super) fn decode_with_anchors(value: &Bytes) -> Result<(Self, Vec<Anchor>), DecodeError> {
        decode(value, |reader| {
            let (name, epoch) = (reader.shared_bytes(value, WHAT)?, reader.u64(WHAT)?);
            let (floor, last_delivered) = (read_id(reader)?, read_id(reader)?);
            let (entries_read, mut cursors) = (reader.u64(WHAT)?.checked_sub(1), BTreeMap::new());
            let mut overridden = Vec::new();
            while reader.remaining() > 0 {
                overridden.extend(cursors.insert(reader.u32(WHAT)?, read_id(reader)?));
            }
            cursors.retain(|_, cursor| *cursor > StreamId::MIN);
            let anchors: Option<_> = overridden.chunks(3).map(Anchor::from_ids).collect();
            let group = Self { name, epoch, floor, last_delivered, entries_read, cursors };
            Ok((group, anchors.ok_or_else(|| reader.invalid(WHAT))?))
        })
    }
}

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consumer {
    /// Its name.
    pub name: Bytes,
    /// When it last asked for entries.
    pub seen: Millis,
    /// When it last got one.
    pub active: Option<Millis>,
}

impl Consumer {
    /// The position of a consumer's row.
    #[must_use]
    pub fn position(group: &[u8], name: &[u8]) -> Bytes {
        Section::Consumer.position(&[&hash(group)[..GROUP_BYTES], &hash(name)], 0)
    }

    /// The position of the group of the consumer at a position.
    pub fn group_position(position: &[u8]) -> Result<Bytes, DecodeError> {
        Ok(Section::Group.position(&[&part_of::<GROUP_BYTES>(position, 0)?], 0))
    }

    /// The positions of a group's consumers.
    #[must_use]
    pub fn range(group: &[u8]) -> Range<Bytes> {
        let group = &hash(group)[..GROUP_BYTES];
        Section::Consumer.range(&[group], &[group])
    }

    /// Encodes it.
    #[must_use]
    pub fn to_row(&self, group: &[u8]) -> StreamRow {
        let value = encode(|out| {
            put_bytes(out, &self.name);
            put_u64(out, self.seen.0);
            put_u64(out, self.active.map_or(0, |at| at.0));
        });
        (Self::position(group, &self.name), value)
    }

    /// Decodes a row's value.
    pub fn decode(value: &Bytes) -> Result<Self, DecodeError> {
        decode(value, |reader| {
            let (name, seen) = (reader.shared_bytes(value, WHAT)?, Millis(reader.u64(WHAT)?));
            Ok(Self { name, seen, active: Some(Millis(reader.u64(WHAT)?)).filter(|at| at.0 > 0) })
        })
    }
}

/// A delivery that is not acknowledged yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pending {
    /// The entry's ID.
    pub id: StreamId,
    /// The consumer that has it.
    pub consumer: Bytes,
    /// When it was last delivered.
    pub delivered: Millis,
    /// How often it was delivered.
    pub count: u64,
}

impl Pending {
    /// The position of a delivery's row.
    #[must_use]
    pub fn position(group: &[u8], id: StreamId) -> Bytes {
        Section::Pending.position(&[&hash(group)[..GROUP_BYTES], &id.0.to_be_bytes()], 0)
    }

    /// The positions of a group's deliveries with these IDs.
    #[must_use]
    pub fn range(group: &[u8], ids: &RangeInclusive<StreamId>) -> Range<Bytes> {
        Self::position(group, *ids.start())..super::after(&Self::position(group, *ids.end()))
    }

    /// Encodes it.
    #[must_use]
    pub fn to_row(&self, group: &[u8]) -> StreamRow {
        let value = encode(|out| {
            put_bytes(out, &self.consumer);
            put_u64(out, self.delivered.0);
            put_u64(out, self.count);
        });
        (Self::position(group, self.id), value)
    }

    /// Decodes a row.
    pub fn decode((position, value): &StreamRow) -> Result<Self, DecodeError> {
        let id = StreamId(u128::from_be_bytes(part_of(position, GROUP_BYTES)?));
        decode(value, |reader| {
            let consumer = reader.shared_bytes(value, WHAT)?;
            Ok(Self {
                id,
                consumer,
                delivered: Millis(reader.u64(WHAT)?),
                count: reader.u64(WHAT)?,
            })
        })
    }
}
