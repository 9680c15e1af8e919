//! How groups find the entries that a restore or import has written behind their cursors.
//!
//! Such entries keep their origins, so that a repeated restore adds nothing, and they come in any
//! order. The restore therefore puts a *mark* with its highest ID in the header. A group has a cursor
//! for each mark, and *sweeps* up to that ID: it delivers the entries that it has passed since its start.

use bytes::Bytes;
use meridian_types::varint::DecodeError;

use super::origins::{Derived, has_entries};
use super::{Group, Header, Section, StreamId};
use crate::Dot;

impl Header {
    /// The restore marks, and the ID up to which each needs a sweep.
    pub fn marks(&self) -> impl Iterator<Item = (u32, StreamId)> {
        self.lasts().filter(|(origin, _)| Derived::Mark.includes(*origin))
    }

    /// Replaces all marks with one that reaches at least to an ID. `write` makes it unique.
    pub fn mark_restored(&mut self, write: Dot, highest: StreamId) {
        let highest = self.marks().fold(highest, |highest, (_, last)| highest.max(last));
        self.appended.retain(|origin, _| has_entries(*origin));
        let name = [write.actor.node.0.into(), write.actor.incarnation.0, write.counter];
        self.cover(Derived::Mark.of(name.map(u64::to_be_bytes).as_flattened()), highest);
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
    fn saved(self) -> Self {
        let marks = self.cursors.iter().filter(|(origin, _)| Derived::Mark.includes(**origin));
        let swept = marks.fold(StreamId::MAX, |swept, (_, cursor)| swept.min(*cursor));
        let cursors = self.cursors.iter().filter(|(origin, _)| has_entries(**origin));
        let cursors = cursors.map(|(&it, &cursor)| (it, cursor.min(swept.max(self.start(it)))));
        Self { cursors: cursors.collect(), ..self }
    }
}

fn start_of(origin: u32) -> u32 {
    Derived::Start.of(&origin.to_be_bytes())
}

/// The value that a backup or export holds for a list's row. It has no marks and no starts.
pub(crate) fn saved(position: &[u8], value: Bytes) -> Result<Bytes, DecodeError> {
    Ok(match Section::of(position) {
        Some(Section::Header) => {
            let mut header = Header::decode(&value)?;
            header.appended.retain(|origin, _| has_entries(*origin));
            header.to_row().1
        }
        Some(Section::Group) => Group::decode(&value)?.saved().to_row().1,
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
