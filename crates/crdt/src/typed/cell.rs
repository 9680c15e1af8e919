//! A value that is written and counted on at the same time, from everywhere.
//!
//! What was last written is a register: the highest stamp wins. What is added to it is counted in
//! *slots*: one for each actor, which alone adds to it, so a slot only grows and its highest state is
//! the true one. Whoever writes a new value notes in every slot how much of it that value has seen.
//! So a write and an increment that did not know of each other both keep their meaning, and an
//! increment that arrives twice counts once.
//!
//! A slot is named by the dot that opened it. An actor goes on in it only as long as it surely finds
//! there all that it ever counted: going on from an earlier state would give a number a second meaning.
//! Two things take states away, and after each of them an actor opens another slot: a clear that this
//! replica knows, whoever wrote what it hides, and one that only the writer of a sibling knew, who
//! replaced what was hidden and did not take it over. A slot notes what was known of both when it was
//! opened.

use bytes::Bytes;
use meridian_types::Hlc;
use meridian_types::varint::{DecodeError, Reader, put_u64};

use crate::{Dot, Entry};

/// Why an operation changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The value is a text that is no number. Nothing was changed.
    #[error("the value is not a number")]
    NotANumber,
    /// The number, or what one actor ever added to it, would be beyond its range. Nothing was changed.
    #[error("the number would be out of range")]
    Overflow,
    /// The stored bytes are none that this kind of row can have. Nothing was changed.
    #[error("cannot decode a stored value: {0}")]
    Corrupt(#[from] DecodeError),
}

/// What one actor counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Slot {
    added: u64,
    removed: u64,
    /// What of both the last written value has seen.
    // INVARIANT: at most what there is.
    added_seen: u64,
    removed_seen: u64,
    /// What was known of clears when it was opened: see [`Cell::count`]. 0 before any.
    opened_after: u64,
}

impl Slot {
    fn join(&mut self, other: &Self) {
        self.added = self.added.max(other.added);
        self.removed = self.removed.max(other.removed);
        self.added_seen = self.added_seen.max(other.added_seen);
        self.removed_seen = self.removed_seen.max(other.removed_seen);
        self.opened_after = self.opened_after.max(other.opened_after);
    }

    fn counts(&self) -> bool {
        self.added > self.added_seen || self.removed > self.removed_seen
    }
}

/// A written value; `None` once it is deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Text {
    /// The write that it is from. A deletion keeps it, so that it takes nothing else away.
    by: Writer,
    bytes: Option<Bytes>,
}

impl Text {
    fn rank(&self) -> (Writer, bool) {
        (self.by, self.bytes.is_none())
    }
}

/// A write's stamp and dot: what the last one has most of.
pub(super) type Writer = (Hlc, Dot);

/// The value of a row that holds a text, a number or a score: a join of everything that its writers
/// had seen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cell {
    text: Option<Text>,
    // INVARIANT: sorted, no dot twice, no slot that counted nothing.
    slots: Vec<(Dot, Slot)>,
    /// Goes up when a write replaces a state and leaves its slots out, because they were cleared: then it is
    /// higher than in that state.
    left_out: u64,
}

/// How a cell counts: whole numbers, or the bits of a double, whose order is that of the numbers as
/// long as they are not negative.
pub(super) enum Amount {
    Whole(i64),
    Score(f64),
}

impl Cell {
    /// What siblings make together.
    ///
    /// # Errors
    /// A value that no cell encodes to.
    pub fn of<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> Result<Self, DecodeError> {
        let mut all = Self::default();
        for entry in entries {
            if let Some(value) = &entry.value {
                all.join(Self::from_bytes(value, (entry.stamp, entry.dot))?);
            }
        }
        Ok(all)
    }

    /// Joins another state.
    pub fn join(&mut self, other: Self) {
        let is_newer =
            |text: &Text| self.text.as_ref().is_none_or(|mine| mine.rank() < text.rank());
        if other.text.as_ref().is_some_and(is_newer) {
            self.text = other.text;
        }
        for (dot, slot) in other.slots {
            self.slot(dot).join(&slot);
        }
        self.left_out = self.left_out.max(other.left_out);
    }

    /// Notes that the next write replaces a state that was cleared.
    pub(super) fn leave_out(&mut self, cleared: &Self) {
        if cleared.was_counted_on() {
            self.left_out = self.left_out.max(cleared.left_out.saturating_add(1));
        }
    }

    fn slot(&mut self, dot: Dot) -> &mut Slot {
        let at = match self.slots.binary_search_by_key(&dot, |(dot, _)| *dot) {
            Ok(at) => at,
            Err(at) => {
                self.slots.insert(at, (dot, Slot::default()));
                at
            }
        };
        &mut self.slots[at].1
    }

    /// Whether there is nothing to show: nothing was written that was not deleted, and nothing was
    /// counted since.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.text().is_none() && !self.counts()
    }

    fn knows_clears(&self) -> bool {
        self.left_out > 0 || self.slots.iter().any(|(_, slot)| slot.opened_after != 0)
    }

    fn counts(&self) -> bool {
        self.slots.iter().any(|(_, slot)| slot.counts())
    }

    pub(super) fn text(&self) -> Option<&Bytes> {
        self.text.as_ref()?.bytes.as_ref()
    }

    /// The value: what was last written, or the number that was counted on it. A text that is no
    /// number hides what was counted beside it.
    #[must_use]
    pub fn value(&self) -> Option<Bytes> {
        match self.number() {
            Some(number) if self.counts() => Some(number.to_string().into()),
            _ => self.text().cloned(),
        }
    }

    /// The value, if it is a whole number or there is none yet.
    #[must_use]
    pub fn number(&self) -> Option<i128> {
        let written = match self.text() {
            Some(text) => i128::from(parsed(text)?),
            None => 0,
        };
        let counted = self.slots.iter().map(|(_, slot)| {
            let added = i128::from(slot.added - slot.added_seen);
            added - i128::from(slot.removed - slot.removed_seen)
        });
        Some(written + counted.sum::<i128>())
    }

    /// The value as the score of a member of a sorted set.
    #[must_use]
    pub fn score(&self) -> Option<f64> {
        let written = match self.text() {
            Some(text) => f64::from_bits(u64::from_be_bytes(text.as_ref().try_into().ok()?)),
            None if self.counts() => 0.0,
            None => return None,
        };
        // In the order of the slots: sums of doubles depend on it.
        let counted = self.slots.iter().map(|(_, slot)| {
            let [added, removed, added_seen, removed_seen] =
                [slot.added, slot.removed, slot.added_seen, slot.removed_seen].map(f64::from_bits);
            (added - added_seen) - (removed - removed_seen)
        });
        Some(counted.fold(written, |sum, counted| sum + counted))
    }

    /// Writes a value, which has seen all that was counted.
    pub(super) fn write(&mut self, bytes: Bytes, (stamp, dot): Writer) {
        // A stamp that was too far ahead to be followed must not win over what replaces it.
        let above = self.text.as_ref().map_or(Hlc::ZERO, |text| text.by.0.next());
        self.text = Some(Text { by: (stamp.max(above), dot), bytes: Some(bytes) });
        self.see_all();
    }

    /// Deletes the value and all that was counted.
    pub(super) fn delete(&mut self) {
        if let Some(text) = &mut self.text {
            text.bytes = None;
        }
        self.see_all();
    }

    fn see_all(&mut self) {
        for (_, slot) in &mut self.slots {
            (slot.added_seen, slot.removed_seen) = (slot.added, slot.removed);
        }
    }

    /// Whether somebody has counted on this value, so that a deletion must say how much it has seen:
    /// a marker would take slots away that their actors go on with.
    pub(super) fn was_counted_on(&self) -> bool {
        !self.slots.is_empty() || self.left_out > 0
    }

    /// Counts, in the slot of the actor whose dot this is; in a new one if anything was cleared since the
    /// old one was opened. `hidden` is the digest of all that is hidden here, 0 if that is nothing.
    pub(super) fn count(&mut self, by: &Amount, own: Dot, hidden: u64) -> Result<(), Refused> {
        let after = hidden.wrapping_add(self.left_out);
        let is_own =
            |(dot, slot): &&(Dot, Slot)| dot.actor == own.actor && slot.opened_after == after;
        let name = self.slots.iter().rfind(is_own).map_or(own, |(dot, _)| *dot);
        let mut next = self.clone();
        let slot = next.slot(name);
        slot.opened_after = after;
        match *by {
            Amount::Whole(n) => {
                let total = if n < 0 { &mut slot.removed } else { &mut slot.added };
                *total = total.checked_add(n.unsigned_abs()).ok_or(Refused::Overflow)?;
                let number = next.number().ok_or(Refused::NotANumber)?;
                i64::try_from(number).ok().ok_or(Refused::Overflow)?;
            }
            Amount::Score(by) => {
                let total = if by < 0.0 { &mut slot.removed } else { &mut slot.added };
                let sum = f64::from_bits(*total) + by.abs();
                if !sum.is_finite() {
                    return Err(Refused::Overflow);
                }
                *total = sum.to_bits();
            }
        }
        *self = next;
        Ok(())
    }
}

/// A text that is a whole number.
pub(super) fn parsed(text: &[u8]) -> Option<i64> {
    let number: i64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    // One spelling, as Redis has it: no sign but a minus, no zeros before the number.
    (number.to_string().as_bytes() == text).then_some(number)
}

const VERSION: u8 = 0x01;
/// Says also what was known of clears.
const AFTER_CLEARS: u8 = 0x02;
const VERSION_BITS: u8 = 0x0f;
/// The text runs to the end.
const TEXT: u8 = 0x10;
/// There was a text, and it is deleted.
const DELETED: u8 = 0x20;
/// The text is from another write than the entry.
const OTHER: u8 = 0x40;
const SLOTS: u8 = 0x80;
const WHAT: &str = "cell";
/// Fewest bytes of a slot: its dot and four numbers.
const SLOT_MIN_BYTES: usize = 10 + 4;

impl Cell {
    /// The canonical bytes, for the entry of this write.
    #[must_use]
    pub(crate) fn to_bytes(&self, own: Writer) -> Bytes {
        let is_after_clears = self.knows_clears();
        let (mut header, mut out) = (if is_after_clears { AFTER_CLEARS } else { VERSION }, vec![0]);
        if let Some(text) = &self.text {
            header |= if text.bytes.is_some() { TEXT } else { DELETED };
            if text.by != own {
                header |= OTHER;
                out.extend_from_slice(&text.by.0.0.to_be_bytes());
                text.by.1.encode(&mut out);
            }
        }
        if is_after_clears {
            put_u64(&mut out, self.left_out);
        }
        if !self.slots.is_empty() {
            header |= SLOTS;
            put_u64(&mut out, self.slots.len() as u64);
            for (dot, slot) in &self.slots {
                dot.encode(&mut out);
                for n in [slot.added, slot.removed, slot.added_seen, slot.removed_seen] {
                    put_u64(&mut out, n);
                }
                if is_after_clears {
                    out.extend_from_slice(&slot.opened_after.to_be_bytes());
                }
            }
        }
        out.extend_from_slice(self.text().map_or(&b""[..], Bytes::as_ref));
        out[0] = header;
        out.into()
    }

    /// Reads a cell back from the entry of this write. The text is a view into `bytes`.
    ///
    /// # Errors
    /// Bytes that no cell encodes to.
    pub(crate) fn from_bytes(bytes: &Bytes, own: Writer) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let header = reader.u8(WHAT)?;
        let version = header & VERSION_BITS;
        if version != VERSION && version != AFTER_CLEARS {
            return Err(DecodeError::UnknownVersion { what: WHAT, version });
        }
        let written = header & (TEXT | DELETED);
        if written == TEXT | DELETED || written == 0 && header & OTHER != 0 {
            return Err(reader.invalid(WHAT));
        }
        let by = match header & OTHER {
            0 => own,
            _ => (Hlc(reader.fixed_u64(WHAT)?), Dot::decode(&mut reader)?),
        };
        if header & OTHER != 0 && by == own {
            return Err(reader.invalid(WHAT));
        }
        let is_after_clears = version == AFTER_CLEARS;
        let left_out = if is_after_clears { reader.u64(WHAT)? } else { 0 };
        let slots =
            if header & SLOTS == 0 { Vec::new() } else { slots(&mut reader, is_after_clears)? };
        let rest = bytes.slice(reader.position()..);
        if written != TEXT && !rest.is_empty() {
            return Err(reader.invalid(WHAT));
        }
        let text = Text { by, bytes: (written == TEXT).then_some(rest) };
        let cell = Self { text: (written != 0).then_some(text), slots, left_out };
        if is_after_clears == cell.knows_clears() { Ok(cell) } else { Err(reader.invalid(WHAT)) }
    }
}

fn slots(reader: &mut Reader<'_>, is_after_clears: bool) -> Result<Vec<(Dot, Slot)>, DecodeError> {
    let count = reader.count(SLOT_MIN_BYTES, WHAT)?;
    let mut slots: Vec<(Dot, Slot)> = Vec::with_capacity(count);
    for _ in 0..count {
        let dot = Dot::decode(reader)?;
        let [added, removed, added_seen, removed_seen] =
            [reader.u64(WHAT)?, reader.u64(WHAT)?, reader.u64(WHAT)?, reader.u64(WHAT)?];
        let opened_after = if is_after_clears { reader.fixed_u64(WHAT)? } else { 0 };
        let is_sound = added_seen <= added && removed_seen <= removed && (added | removed) > 0;
        if !is_sound || slots.last().is_some_and(|(last, _)| *last >= dot) {
            return Err(reader.invalid(WHAT));
        }
        slots.push((dot, Slot { added, removed, added_seen, removed_seen, opened_after }));
    }
    if slots.is_empty() { Err(reader.invalid(WHAT)) } else { Ok(slots) }
}
