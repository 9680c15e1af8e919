//! Typed rows as early 0.1.0 writes them: cells of versions 1 and 2, and a deadline for the whole key.
//!
//! An actor continues a slot only while it is sure to find all its increments there. A clear takes
//! states away, whether this replica knows the clear or only the writer of a sibling did, so a slot
//! records what was known of both when it was opened.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_crdt::typed::{Head, Operation, Refused, Seen};
use meridian_crdt::{Delta, Dot, Entry};
use meridian_types::Hlc;
use meridian_types::varint::{Reader, put_u64};
use xxhash_rust::xxh3::xxh3_64;

use super::{WHAT, put_dot, read_dot};

const FIRST: u8 = 0x01;
const AFTER_CLEARS: u8 = 0x02;
const TEXT: u8 = 0x10;
const DELETED: u8 = 0x20;
const OTHER: u8 = 0x40;
const SLOTS: u8 = 0x80;

/// As [`Operation::delta`]. The row must have no entry of a later format, and no amount may be zero.
pub(crate) fn delta(operation: &Operation, seen: &Seen<'_>) -> Result<Option<Delta>, Refused> {
    let value = match operation {
        Operation::Set(bytes) => Some(Cell::before(seen).assign(seen, bytes.clone())),
        Operation::Score(_, score) => {
            Some(Cell::before(seen).assign(seen, score.to_be_bytes().to_vec().into()))
        }
        Operation::Add(by) => {
            Some(Cell::before(seen).count(seen, *by < 0, |total| total + by.unsigned_abs()))
        }
        Operation::Grow(by) => return delta(&Operation::Add((*by).into()), seen),
        Operation::Raise(_, by) => {
            let add = |total| (f64::from_bits(total) + by.abs()).to_bits();
            Some(Cell::before(seen).count(seen, *by < 0.0, add))
        }
        Operation::Delete | Operation::Unscore(_) => {
            if meridian_crdt::typed::Cell::of(seen.row.entries())?.is_empty() {
                return Ok(None);
            }
            Cell::of(seen.row.entries()).delete(seen, matches!(operation, Operation::Unscore(_)))
        }
        Operation::Expire(expires @ Some(_)) => {
            Some(Head { cleared: seen.masks[0].dots().clone(), expires: *expires }.to_bytes())
        }
        Operation::AddFloat(_) => panic!("no model needs the fractions of that release"),
        _ => return operation.delta(seen),
    };
    let entry = Entry { dot: seen.dot, stamp: seen.stamp, expires: None, value };
    Ok(Some(Delta { entry, context: seen.row.reader_context(seen.clock) }))
}

struct Text {
    stamp: Hlc,
    dot: Dot,
    /// `None` if it was deleted.
    bytes: Option<Bytes>,
}

#[derive(Clone, Copy, Default)]
struct Slot {
    /// What was added and removed, and how much of both the last reset saw.
    totals: [u64; 4],
    opened_after: u64,
}

#[derive(Default)]
struct Cell {
    text: Option<Text>,
    slots: BTreeMap<Dot, Slot>,
    /// Rises when a write replaces a cleared state and omits its slots.
    left_out: u64,
}

impl Cell {
    fn of<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> Self {
        let mut cell = Self::default();
        entries.into_iter().for_each(|entry| cell.join(entry));
        cell
    }

    fn join(&mut self, entry: &Entry) {
        let Some(value) = &entry.value else { return };
        let mut reader = Reader::new(value);
        let header = reader.u8(WHAT).unwrap();
        assert!([FIRST, AFTER_CLEARS].contains(&(header & 0x0f)), "a later format");
        let knows_clears = header & AFTER_CLEARS != 0;
        let (stamp, dot) = match header & OTHER {
            0 => (entry.stamp, entry.dot),
            _ => (Hlc(reader.fixed_u64(WHAT).unwrap()), read_dot(&mut reader)),
        };
        if knows_clears {
            self.left_out = self.left_out.max(reader.u64(WHAT).unwrap());
        }
        let slots = if header & SLOTS == 0 { 0 } else { reader.u64(WHAT).unwrap() };
        for _ in 0..slots {
            let slot = self.slots.entry(read_dot(&mut reader)).or_default();
            slot.totals = slot.totals.map(|total| total.max(reader.u64(WHAT).unwrap()));
            if knows_clears {
                slot.opened_after = slot.opened_after.max(reader.fixed_u64(WHAT).unwrap());
            }
        }
        let bytes = (header & TEXT != 0).then(|| value.slice(reader.position()..));
        let text = (header & (TEXT | DELETED) != 0).then_some(Text { stamp, dot, bytes });
        let texts = self.text.take().into_iter().chain(text);
        self.text = texts.max_by_key(|it| (it.stamp, it.dot, it.bytes.is_none()));
    }

    /// The state that an assignment or an increment continues from.
    fn before(seen: &Seen<'_>) -> Self {
        let is_cleared = |entry: &&Entry| seen.masks.iter().any(|mask| mask.hides(entry.dot));
        let (cleared, left): (Vec<_>, Vec<_>) = seen.row.entries().iter().partition(is_cleared);
        let (mut cell, cleared) = (Self::of(left), Self::of(cleared));
        if cleared.was_counted_on() {
            cell.left_out = cell.left_out.max(cleared.left_out + 1);
        }
        cell
    }

    fn was_counted_on(&self) -> bool {
        !self.slots.is_empty() || self.left_out > 0
    }

    fn reset(&mut self) {
        self.slots.values_mut().for_each(|slot| slot.totals.copy_within(..2, 2));
    }

    fn assign(mut self, seen: &Seen<'_>, bytes: Bytes) -> Bytes {
        let above = self.text.as_ref().map_or(Hlc::ZERO, |text| text.stamp.next());
        self.text = Some(Text { stamp: seen.stamp.max(above), dot: seen.dot, bytes: Some(bytes) });
        self.reset();
        self.encode(seen)
    }

    fn count(mut self, seen: &Seen<'_>, is_negative: bool, add: impl Fn(u64) -> u64) -> Bytes {
        let hidden = seen.masks.iter().fold(0, |all: u64, mask| {
            all.rotate_left(1) ^ if mask.is_empty() { 0 } else { xxh3_64(&mask.dots().to_bytes()) }
        });
        let opened_after = hidden.wrapping_add(self.left_out);
        let is_own = |(dot, slot): &(&Dot, &Slot)| {
            dot.actor == seen.dot.actor && slot.opened_after == opened_after
        };
        let name = self.slots.iter().rfind(is_own).map_or(seen.dot, |(dot, _)| *dot);
        let slot = self.slots.entry(name).or_insert(Slot { opened_after, ..Slot::default() });
        let total = &mut slot.totals[usize::from(is_negative)];
        *total = add(*total);
        self.encode(seen)
    }

    /// `None` if a plain tombstone is enough, because no increment can repeat the value.
    fn delete(mut self, seen: &Seen<'_>, is_score: bool) -> Option<Bytes> {
        let text = self.text.as_mut().and_then(|text| text.bytes.take());
        let is_number = text.is_some_and(|it| String::from_utf8_lossy(&it).parse::<i64>().is_ok());
        self.reset();
        (self.was_counted_on() || is_number && !is_score).then(|| self.encode(seen))
    }

    fn encode(&self, seen: &Seen<'_>) -> Bytes {
        let knows_clears = self.left_out > 0 || self.slots.values().any(|it| it.opened_after != 0);
        let mut out = vec![if knows_clears { AFTER_CLEARS } else { FIRST }];
        if let Some(text) = &self.text {
            out[0] |= if text.bytes.is_some() { TEXT } else { DELETED };
            if (text.stamp, text.dot) != (seen.stamp, seen.dot) {
                out[0] |= OTHER;
                out.extend_from_slice(&text.stamp.0.to_be_bytes());
                put_dot(&mut out, text.dot);
            }
        }
        if knows_clears {
            put_u64(&mut out, self.left_out);
        }
        if !self.slots.is_empty() {
            out[0] |= SLOTS;
            put_u64(&mut out, self.slots.len() as u64);
        }
        for (dot, slot) in &self.slots {
            put_dot(&mut out, *dot);
            slot.totals.iter().for_each(|total| put_u64(&mut out, *total));
            if knows_clears {
                out.extend_from_slice(&slot.opened_after.to_be_bytes());
            }
        }
        out.extend(self.text.iter().flat_map(|text| &text.bytes).flatten());
        out.into()
    }
}
