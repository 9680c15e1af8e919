//! Writes streams as 0.1.1 did: a writer has no incarnations, and is the origin of all its entries.

use std::ops::Range;

use bytes::Bytes;
use meridian_crdt::typed::stream::{
    Entry, Group, HEADER, Header, Section, StreamId, StreamRow, subkey_at,
};
use meridian_service::{
    ListCommand, ListOutcome, Outcome, Request, RequestError, Slot, StreamAccess, StreamRows,
};
use meridian_types::Millis;

use super::cases::EU;
use super::world::World;

/// Where a header keeps incarnations (`docs/formats/typed-rows.md`).
const INCARNATIONS: Range<u32> = 1 << 25..1 << 26;

/// Takes the incarnation that a command has begun out of the rows that it writes.
pub(super) struct WithoutIncarnations<'a> {
    slot: &'a mut dyn Slot,
    writer: u32,
}

impl<'a> WithoutIncarnations<'a> {
    pub(super) fn new(slot: &'a mut dyn Slot) -> Self {
        Self { slot, writer: 0 }
    }

    fn convert(&self, rows: &mut [StreamRow]) {
        let Some((_, value)) = rows.iter().find(|row| row.0 == HEADER) else { return };
        let mut header = Header::decode(value).unwrap();
        let origin = header.origin_of(self.writer);
        if origin == self.writer {
            return;
        }
        header.appended.retain(|origin, _| !INCARNATIONS.contains(origin));
        if let Some(appended) = header.appended.remove(&origin) {
            let own = header.appended.entry(self.writer).or_default();
            (own.last, own.count) = (appended.last, own.count + appended.count);
        }
        for row in rows.iter_mut().filter(|row| !row.1.is_empty()) {
            match Section::of(&row.0) {
                Some(Section::Header) => *row = header.to_row(),
                Some(Section::Entry) => {
                    *row = Entry { origin: self.writer, ..Entry::decode(row).unwrap() }.to_row();
                }
                Some(Section::Group) => {
                    let mut group = Group::decode(&row.1).unwrap();
                    group.cursors.remove(&origin);
                    *row = group.to_row();
                }
                _ => {}
            }
        }
    }
}

impl Slot for WithoutIncarnations<'_> {
    fn run(&mut self, request: Request) -> Result<Outcome, RequestError> {
        self.slot.run(request)
    }

    fn list(&mut self, command: &ListCommand) -> Result<ListOutcome, RequestError> {
        self.slot.list(command)
    }

    fn stream(&mut self, key: &Bytes, access: &StreamAccess) -> Result<StreamRows, RequestError> {
        let mut access = access.clone();
        if let StreamAccess::Write(rows) = &mut access {
            self.convert(rows);
        }
        let found = self.slot.stream(key, &access)?;
        if access == StreamAccess::Open {
            self.writer = found.writer.origin;
        }
        Ok(found)
    }

    fn label(&mut self, key: &Bytes, text: Bytes) {
        self.slot.label(key, text);
    }

    fn make_repeatable(&mut self, seed: u64, began: Millis) {
        self.slot.make_repeatable(seed, began);
    }

    fn time(&self) -> Millis {
        self.slot.time()
    }
}

#[test]
fn the_rows_are_those_of_the_release() {
    let mut world = World::before_upgrade();
    world.each(EU, "XADD s 5-6 f v;XADD s 7 f w");
    let entry_at =
        |id| Entry { id, origin: 1, previous: StreamId::MIN, fields: Vec::new() }.position();
    for (position, value) in [
        (HEADER, &b"\x01\x07\0\0\0\0\x01\x07\0\x02"[..]),
        (entry_at(StreamId::new(5, 6)), b"\x01\0\0\x01f\x01v"),
        (entry_at(StreamId::new(7, 0)), b"\x01\x05\x06\x01f\x01w"),
    ] {
        let row = &world.dcs[EU].rows[&("s".into(), subkey_at(&position))];
        assert_eq!(row.entries()[0].value.as_deref(), Some(value));
    }
}
