//! Gives a writer a new origin whenever it might repeat an ID.
//!
//! INVARIANT: an ID and an origin name one entry, in a stream and in all its backups. A restore could
//! otherwise overwrite an entry that is still in flight.
//!
//! A writer's origin is a hash of its *incarnation*, which the header holds and a backup does not.
//! IDs from the clock do not repeat, so they share one incarnation for each table. Any other ID needs
//! a unique one, which ends when the header forgets its last ID.

use bytes::Bytes;
use meridian_types::Millis;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::origins::{Derived, is_writer};
use super::{Appended, Entry, Header, StreamId};

/// Where a header keeps a writer's incarnation.
fn slot_of(writer: u32) -> u32 {
    Derived::Incarnation.of_writer(writer, &writer.to_be_bytes())
}

fn origin_in(slot: u32, incarnation: StreamId) -> u32 {
    Derived::Run.of_writer(slot, [slot.into(), incarnation.0].map(u128::to_be_bytes).as_flattened())
}

/// A unique incarnation has the time at which it began, so it wins a join with the table's.
const fn is_unique(incarnation: StreamId) -> bool {
    incarnation.millis() > 0
}

impl Header {
    /// The origin to which a datacenter or node appends. Without an incarnation, it is the writer.
    #[must_use]
    pub fn origin_of(&self, writer: u32) -> u32 {
        let slot = slot_of(writer);
        self.appended.get(&slot).map_or(writer, |it| origin_in(slot, it.last))
    }

    /// The current origin of each writer, with its last ID. Nothing is appended to the others.
    pub fn writers(&self) -> impl Iterator<Item = (u32, StreamId)> {
        let writers = self.appended.keys().filter(|it| is_writer(**it));
        writers.map(|it| self.origin_of(*it)).map(|origin| (origin, self.last_of(origin)))
    }

    /// Records a writer's new entry, and returns it. `table` is the table's incarnation.
    pub fn append_as(
        &mut self,
        (writer, table): (u32, u64),
        now: Millis,
        id: StreamId,
        fields: Vec<Bytes>,
    ) -> Entry {
        let slot = slot_of(writer);
        self.appended.entry(writer).or_default();
        let shared = Appended { last: StreamId::new(0, table), count: 0 };
        let incarnation = self.appended.entry(slot).or_insert(shared).last;
        let may_repeat = !is_unique(incarnation) && id.millis() != now.0;
        if may_repeat || id <= self.last_of(origin_in(slot, incarnation)) {
            let hash = table ^ xxh3_64(&id.0.to_be_bytes());
            let hash = fields.iter().fold(hash, |hash, it| xxh3_64_with_seed(it, hash));
            self.begin_incarnation(slot, StreamId::new(now.0, hash));
        }
        // Readers must wait for an ended origin before they take the entries that continue it.
        let current = Vec::from_iter(self.writers().map(|it| it.0));
        let ended = self.origins().filter(|(origin, last)| *last < id && !current.contains(origin));
        let continued = ended.map(|(_, last)| last).max().unwrap_or_default();
        let entry = self.append(self.origin_of(writer), id, fields);
        Entry { previous: entry.previous.max(continued), ..entry }
    }

    /// Sets the last ID, as `XSETID` does. If that lowers it, the writer's next origin is decided now,
    /// so that groups can get a cursor for it.
    pub fn set_last(&mut self, (writer, table): (u32, u64), now: Millis, id: StreamId) {
        let before = self.clone();
        for (origin, appended) in &mut self.appended {
            if !Derived::Incarnation.includes(*origin) {
                appended.last = id.min(appended.last);
            }
        }
        self.last = id;
        self.inherit_incarnations(&before);
        if id < before.last {
            self.begin_incarnation(slot_of(writer), StreamId::new(now.0, table));
        }
    }

    /// Takes over the unique incarnations of a header that this one replaces, and ends those whose
    /// last ID it lacks. An older header from another datacenter cannot revive them then.
    pub fn inherit_incarnations(&mut self, replaced: &Self) {
        for (slot, incarnation) in replaced.lasts() {
            if Derived::Incarnation.includes(slot) && is_unique(incarnation) {
                let origin = origin_in(slot, incarnation);
                let has_ended = self.last_of(origin) < replaced.last_of(origin);
                self.cover(slot, incarnation.next().filter(|_| has_ended).unwrap_or(incarnation));
            }
        }
    }

    fn begin_incarnation(&mut self, slot: u32, lowest: StreamId) {
        self.cover(slot, self.last_of(slot).next().unwrap_or_default().max(lowest));
    }
}
