//! How groups find the entries that a restore or import has written behind their cursors.
//!
//! Such entries keep their origins, so that a repeated restore adds nothing, and they come in any
//! order. The restore therefore puts a *mark* with its highest ID in the header. A group has a cursor
//! for each mark, and *sweeps* up to that ID: it delivers the entries that it has passed since its start.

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

    /// Replaces all marks with one that reaches at least to an ID. `write` makes it unique.
    pub fn mark_restored(&mut self, write: Dot, highest: StreamId) {
        let name = [write.actor.node.0.into(), write.actor.incarnation.0, write.counter];
        self.replace_marks(name.map(u64::to_be_bytes).as_flattened(), highest);
    }

    /// The origins and last IDs that a saved header raises. A mark must reach them even if their
    /// entries were deleted, because groups may pass them.
    pub fn raised_by(&self, saved: &Self) -> impl Iterator<Item = (u32, StreamId)> {
        let known = |origin| self.appended.get(&origin).map_or(StreamId::MIN, |it| it.last);
        saved.writers().filter(move |(origin, last)| *last > known(*origin))
    }

    fn replace_marks(&mut self, name: &[u8], highest: StreamId) {
        let highest = self.marks().fold(highest, |highest, (_, last)| highest.max(last));
        self.appended.retain(|origin, _| has_entries(*origin));
        self.cover(Derived::Mark.of(name), highest);
    }

    /// Joins concurrent headers. If a writer has appended without knowing of a restore, its entries
    /// may lie below restored ones that a group has passed. The result then has a new mark.
    pub(super) fn of_siblings(all: &[Self]) -> Option<Self> {
        let mut joined = all.iter().cloned().reduce(Self::join)?;
        if all.iter().any(|restored| all.iter().any(|other| restored.may_overtake(other))) {
            let name = all.iter().fold(0, |name, it| xxh3_64(&it.to_row().1).wrapping_add(name));
            joined.replace_marks(&name.to_be_bytes(), StreamId::MIN);
        }
        Some(joined)
    }

    /// Whether a restore that `other` lacks may have written the last entry of one of its writers.
    fn may_overtake(&self, other: &Self) -> bool {
        let unknown = self.marks().filter(|(mark, _)| !other.appended.contains_key(mark));
        let Some(highest) = unknown.map(|(_, last)| last).max() else { return false };
        let mut restored = self.writers().filter(|it| StreamId::MIN < it.1 && it.1 <= highest);
        restored.any(|(origin, _)| {
            let theirs = other.appended.get(&origin).filter(|it| it.last > StreamId::MIN);
            theirs.is_some_and(|theirs| *theirs != self.appended[&origin])
        })
    }
}

impl Group {
    /// Exempts the entries that it has passed so far from all sweeps.
    pub fn start_here(&mut self) {
        let passed = self.cursors.iter().filter(|(origin, _)| has_entries(**origin));
        let starts = Vec::from_iter(passed.map(|(origin, cursor)| (start_of(*origin), *cursor)));
        self.cursors.extend(starts);
    }

    /// No sweep delivers an origin's entries up to this ID.
    #[must_use]
    pub fn start(&self, origin: u32) -> StreamId {
        self.cursor(start_of(origin))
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
        let (from, cursor) = (swept.max(self.start(origin)), self.cursor(origin));
        if from < last { from.min(cursor) } else { cursor }
    }

    /// The group without its starts and marks. An unfinished sweep moves its cursors back.
    fn saved(self, header: &Header) -> Self {
        // Its row can have arrived before the header with the same mark.
        let marks = self.cursors.iter().filter(|(origin, _)| Derived::Mark.includes(**origin));
        let owed = self.sweep(header).map_or(StreamId::MAX, |(swept, _)| swept);
        let swept = marks.fold(owed, |swept, (_, cursor)| swept.min(*cursor));
        let cursors = self.cursors.iter().filter(|(origin, _)| has_entries(**origin));
        let cursors = cursors.map(|(&it, &cursor)| (it, cursor.min(swept.max(self.start(it)))));
        Self { cursors: cursors.collect(), ..self }
    }
}

fn start_of(origin: u32) -> u32 {
    Derived::Start.of(&origin.to_be_bytes())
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

/// The value that a restore writes for a saved row of a list. A group starts at its saved position.
pub fn restored(position: &[u8], value: &Bytes) -> Result<Bytes, DecodeError> {
    if Section::of(position) != Some(Section::Group) {
        return Ok(value.clone());
    }
    let mut group = Group::decode(value)?;
    group.start_here();
    Ok(group.to_row().1)
}

/// The origins and IDs that a restored row adds to a stream. `live` are the row's stored values.
pub(crate) fn added_by(
    row: &StreamRow,
    live: &[Bytes],
) -> Result<Vec<(u32, StreamId)>, DecodeError> {
    Ok(match Section::of(&row.0) {
        Some(Section::Entry) if live.is_empty() => {
            let Entry { origin, id, .. } = Entry::decode(row)?;
            vec![(origin, id)]
        }
        Some(Section::Header) => {
            let live = live.iter().flat_map(Header::decode).fold(Header::default(), Header::join);
            live.raised_by(&Header::decode(&row.1)?).collect()
        }
        _ => Vec::new(),
    })
}
