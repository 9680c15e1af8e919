//! How groups find the entries that a restore or import has written behind their cursors.
//!
//! Such entries keep their origins, so that a repeated restore adds nothing. The restore therefore puts
//! a *mark* with its highest ID in the header. A group has a cursor for each mark, and *sweeps* up to
//! that ID: it delivers the entries that it has passed since its start.
//!
//! A restore writes a stream's groups after its entries. Their saved positions say nothing about
//! entries that come later, so they count as starts only while the header's *generation* lasts.

use bytes::Bytes;
use meridian_types::varint::DecodeError;
use xxhash_rust::xxh3::xxh3_64;

use super::origins::{Derived, has_entries};
use super::{Entry, Group, Header, Section, StreamId, StreamRow};
use crate::Dot;

impl Header {
    /// The restore marks, and the ID up to which each needs a sweep.
    pub fn marks(&self) -> impl Iterator<Item = (u32, StreamId)> {
        self.lasts().filter(|(origin, _)| Derived::Mark.includes(*origin))
    }

    /// Replaces all marks with one that also reaches the highest new entry. `write` makes it unique.
    pub fn mark_restored(&mut self, write: Dot, highest: Option<StreamId>) {
        self.replace_marks(name_of(write).as_flattened(), highest);
    }

    /// Notes that this header follows deleted ones. A group of another datacenter may outlive
    /// those, with cursors above the IDs that writers use next.
    pub fn mark_restarted(&mut self, write: Dot, deleted: &[Self]) {
        // That includes the IDs before their own restarts.
        let deleted = deleted.iter().flat_map(Self::lasts).map(|it| it.1).max().unwrap_or_default();
        self.appended.retain(|origin, _| !Derived::Restart.includes(*origin));
        if self.last <= deleted {
            self.cover(Derived::Restart.of(name_of(write).as_flattened()), deleted);
        }
    }

    fn generation(&self) -> StreamId {
        self.last_of(Derived::Generation as u32)
    }

    /// An empty header of the same generation, to be stored beside this one.
    pub(crate) fn only_generation(&self) -> Self {
        let mut header = Self::default();
        header.cover(Derived::Generation as u32, self.generation());
        header
    }

    fn replace_marks(&mut self, name: &[u8], new: Option<StreamId>) {
        let highest = self.marks().map(|(_, last)| last).chain(new).max().unwrap_or_default();
        self.appended.retain(|origin, _| !Derived::Mark.includes(*origin));
        self.cover(Derived::Mark.of(name), highest);
        if let Some(next) = new.and(self.generation().next()) {
            self.cover(Derived::Generation as u32, next);
        }
    }

    /// Joins concurrent headers. The result has a new mark if the groups of one may have passed the
    /// entries of another.
    pub(super) fn of_siblings(all: &[Self]) -> Option<Self> {
        let mut joined = all.iter().cloned().reduce(Self::join)?;
        let passed = all.iter().flat_map(|one| all.iter().filter_map(|it| one.overtakes(it))).max();
        if passed.is_some() {
            let name = all.iter().fold(0, |name, it| xxh3_64(&it.to_row().1).wrapping_add(name));
            joined.replace_marks(&name.to_be_bytes(), passed);
            // A header that still has a restart is then known to lack this join.
            joined.appended.retain(|origin, _| !Derived::Restart.includes(*origin));
        }
        Some(joined)
    }

    /// The highest last ID here below which its writer may have appended to `other`: it comes from a
    /// restore that `other` lacks, or from before a restart of `other`.
    fn overtakes(&self, other: &Self) -> Option<StreamId> {
        let restored = self.highest_unknown_to(other, Derived::Mark);
        let deleted = other.highest_unknown_to(self, Derived::Restart);
        let is_ahead = |&(origin, last): &(u32, StreamId)| {
            let differs = self.appended.get(&origin) != other.appended.get(&origin);
            last.min(other.last_of(origin)) > StreamId::MIN
                && (last <= deleted || last <= restored && differs)
        };
        let lasts = other.writers().map(|(origin, _)| (origin, self.last_of(origin)));
        lasts.filter(is_ahead).map(|(_, last)| last).max()
    }

    fn highest_unknown_to(&self, other: &Self, kind: Derived) -> StreamId {
        let is_unknown = |origin| kind.includes(origin) && !other.appended.contains_key(&origin);
        self.lasts().filter(|it| is_unknown(it.0)).map(|it| it.1).max().unwrap_or_default()
    }
}

impl Group {
    /// Exempts the entries that it has passed so far from all sweeps.
    pub fn start_here(&mut self) {
        self.add_starts(None);
    }

    fn add_starts(&mut self, generation: Option<StreamId>) {
        let passed = self.cursors.iter().filter(|(origin, _)| has_entries(**origin));
        let starts = Vec::from_iter(passed.map(|(&it, &at)| (start_of(it, generation), at)));
        self.cursors.extend(starts);
    }

    /// No sweep delivers an origin's entries up to this ID.
    #[must_use]
    pub fn start(&self, header: &Header, origin: u32) -> StreamId {
        let restored = self.cursor(start_of(origin, Some(header.generation())));
        restored.max(self.cursor(start_of(origin, None)))
    }

    /// No sweep delivers any entry up to this ID.
    #[must_use]
    pub fn lowest_start(&self, header: &Header) -> StreamId {
        let starts = header.origins().map(|(origin, last)| (self.start(header, origin), last));
        starts.filter(|(start, last)| start < last).map(|it| it.0).min().unwrap_or(StreamId::MAX)
    }

    /// The IDs after which and up to which it must still sweep.
    #[must_use]
    pub fn sweep(&self, header: &Header) -> Option<(StreamId, StreamId)> {
        let all = header.marks().map(|(mark, last)| (self.cursor(mark), last));
        all.filter(|(cursor, last)| cursor < last).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
    }

    /// Records that it has swept up to an ID. A finished sweep has the highest cursor, so that it can
    /// be recognized without the header.
    pub fn sweep_to(&mut self, header: &Header, id: StreamId) {
        for (mark, last) in header.marks() {
            let cursor = self.cursor(mark).max(id);
            let cursor = if cursor < last { cursor } else { StreamId::MAX };
            // A new mark has replaced the older ones.
            if cursor > self.floor && self.cursors.insert(mark, cursor).is_none() {
                self.cursors.retain(|it, _| {
                    !Derived::Mark.includes(*it) || header.appended.contains_key(it)
                });
            }
        }
    }

    /// The ID up to which it owes no entry of an origin, not even in a sweep.
    #[must_use]
    pub fn reached(&self, header: &Header, origin: u32) -> StreamId {
        let (swept, last) = self.sweep(header).unwrap_or_default();
        let (from, cursor) = (swept.max(self.start(header, origin)), self.cursor(origin));
        if from < last { from.min(cursor) } else { cursor }
    }

    /// The group without its starts and marks. An unfinished sweep moves its cursors back.
    fn saved(self, header: &Header) -> Self {
        // Its row can have arrived before the header with the same mark.
        let marks = self.cursors.iter().filter(|(origin, _)| Derived::Mark.includes(**origin));
        let owed = self.sweep(header).map_or(StreamId::MAX, |(swept, _)| swept);
        let swept = marks.fold(owed, |swept, (_, cursor)| swept.min(*cursor));
        let cursors = self.cursors.iter().filter(|(origin, _)| has_entries(**origin));
        let cursors =
            cursors.map(|(&it, &cursor)| (it, cursor.min(swept.max(self.start(header, it)))));
        Self { cursors: cursors.collect(), ..self }
    }
}

fn name_of(write: Dot) -> [[u8; 8]; 3] {
    [write.actor.node.0.into(), write.actor.incarnation.0, write.counter].map(u64::to_be_bytes)
}

/// The start of a group that a client has set, or that was restored in a generation.
fn start_of(origin: u32, generation: Option<StreamId>) -> u32 {
    match generation {
        Some(generation) => {
            Derived::Start.of(&(generation.0 << 32 | u128::from(origin)).to_be_bytes())
        }
        None => Derived::Start.of(&origin.to_be_bytes()),
    }
}

/// The value that a backup or export holds for a list's row. It has no marks and no starts.
pub(crate) fn saved(position: &[u8], value: Bytes, header: &Header) -> Result<Bytes, DecodeError> {
    Ok(match Section::of(position) {
        Some(Section::Header) => {
            let mut header = Header::decode(&value)?;
            header.appended.retain(|origin, _| has_entries(*origin));
            header.to_row().1
        }
        Some(Section::Group) => Group::decode(&value)?.saved(header).to_row().1,
        _ => value,
    })
}

/// The value that a restore writes for a saved row, given the row's live value.
///
/// A live group never moves forward, because it may owe entries that the saved one never saw.
pub fn restored(
    (position, value): &StreamRow,
    live: Option<&Bytes>,
    header: &Header,
) -> Result<Bytes, DecodeError> {
    if Section::of(position) != Some(Section::Group) {
        return Ok(value.clone());
    }
    let saved = Group::decode(value)?;
    let mut group = match live.map(Group::decode).transpose()? {
        Some(live) if live.epoch == saved.epoch => return Ok(live.to_row().1),
        Some(live) => Group { epoch: saved.epoch, ..live.saved(header).join(saved) },
        None => saved,
    };
    group.add_starts(Some(header.generation()));
    Ok(group.to_row().1)
}

/// The origins and IDs that a saved row adds to a stream, given the row's live value.
///
/// A header adds the last IDs that it raises. Groups may pass them even if their entries were deleted.
pub fn added_by(
    row: &StreamRow,
    live: Option<&Bytes>,
) -> Result<Vec<(u32, StreamId)>, DecodeError> {
    Ok(match Section::of(&row.0) {
        Some(Section::Entry) if live.is_none() => {
            let Entry { origin, id, .. } = Entry::decode(row)?;
            vec![(origin, id)]
        }
        Some(Section::Header) => {
            let live = live.map(Header::decode).transpose()?.unwrap_or_default();
            Header::decode(&row.1)?.origins().filter(|it| it.1 > live.last_of(it.0)).collect()
        }
        _ => Vec::new(),
    })
}
