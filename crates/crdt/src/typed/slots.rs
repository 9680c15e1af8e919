//! Increments as early 0.1.0 stored them. They are only read, reset and folded.
//!
//! A slot holds one actor's running totals and is named by the dot that opened it. Slots of scores hold
//! the bits of doubles, which sort like the numbers because they are never negative.

use meridian_types::varint::{DecodeError, Reader, put_u64};

use super::decimal::Decimal;
use crate::{Actor, Dot};

const WHAT: &str = "cell";
/// The smallest encoded slot: its dot and four numbers.
const SLOT_MIN_BYTES: usize = 10 + 4;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Slot {
    added: u64,
    removed: u64,
    /// How much of both totals the last reset saw.
    // INVARIANT: at most the totals.
    added_seen: u64,
    removed_seen: u64,
    /// What was known of clears when the slot was opened; 0 before any.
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

    fn is_live(&self) -> bool {
        self.added > self.added_seen || self.removed > self.removed_seen
    }

    fn whole(&self) -> i128 {
        i128::from(self.added - self.added_seen) - i128::from(self.removed - self.removed_seen)
    }

    fn score(&self) -> f64 {
        let [added, removed, added_seen, removed_seen] =
            [self.added, self.removed, self.added_seen, self.removed_seen].map(f64::from_bits);
        (added - added_seen) - (removed - removed_seen)
    }
}

/// The slots of a cell.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Slots {
    // INVARIANT: sorted, no dot twice, no slot that counted nothing.
    slots: Vec<(Dot, Slot)>,
    /// Rises when a write replaces a cleared state and omits its slots.
    left_out: u64,
}

impl Slots {
    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(super) fn were_used(&self) -> bool {
        !self.slots.is_empty() || self.left_out > 0
    }

    pub(super) fn know_clears(&self) -> bool {
        self.left_out > 0 || self.slots.iter().any(|(_, slot)| slot.opened_after != 0)
    }

    /// The opening dots of the slots that hold increments which were not reset.
    pub(super) fn live_dots(&self) -> impl Iterator<Item = Dot> {
        self.slots.iter().filter(|(_, slot)| slot.is_live()).map(|(dot, _)| *dot)
    }

    pub(super) fn actors(&self) -> impl Iterator<Item = Actor> {
        self.slots.iter().map(|(dot, _)| dot.actor)
    }

    /// Whether the slot that `dot` opened is here and wholly reset.
    pub(super) fn is_reset(&self, dot: Dot) -> bool {
        self.slots.iter().any(|(name, slot)| *name == dot && !slot.is_live())
    }

    pub(super) fn whole(&self) -> i128 {
        self.slots.iter().map(|(_, slot)| slot.whole()).sum()
    }

    /// Adds the slots to a score in their order, on which a sum of doubles depends.
    pub(super) fn score(&self, written: f64) -> f64 {
        self.slots.iter().fold(written, |sum, (_, slot)| sum + slot.score())
    }

    fn slot(&mut self, dot: Dot) -> &mut Slot {
        let at = self.slots.binary_search_by_key(&dot, |(dot, _)| *dot).unwrap_or_else(|at| {
            self.slots.insert(at, (dot, Slot::default()));
            at
        });
        &mut self.slots[at].1
    }

    pub(super) fn join(&mut self, other: &Self) {
        for (dot, slot) in &other.slots {
            self.slot(*dot).join(slot);
        }
        self.left_out = self.left_out.max(other.left_out);
    }

    pub(super) fn reset(&mut self) {
        for (_, slot) in &mut self.slots {
            (slot.added_seen, slot.removed_seen) = (slot.added, slot.removed);
        }
    }

    /// Removes the slots of some actors, and returns the amounts that were not reset.
    pub(super) fn take(
        &mut self,
        is_score: bool,
        goes: impl Fn(Actor) -> bool,
    ) -> Vec<(Dot, Decimal)> {
        let amount = |slot: Slot| match is_score {
            true => Decimal::of_float(slot.score()).unwrap_or_default(),
            false => slot.whole().into(),
        };
        let taken = self.slots.extract_if(.., |(dot, _)| goes(dot.actor));
        taken.filter(|(_, slot)| slot.is_live()).map(|(dot, slot)| (dot, amount(slot))).collect()
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>, with_clears: bool) {
        if with_clears {
            put_u64(out, self.left_out);
        }
        if self.slots.is_empty() {
            return;
        }
        put_u64(out, self.slots.len() as u64);
        for (dot, slot) in &self.slots {
            dot.encode(out);
            for n in [slot.added, slot.removed, slot.added_seen, slot.removed_seen] {
                put_u64(out, n);
            }
            if with_clears {
                out.extend_from_slice(&slot.opened_after.to_be_bytes());
            }
        }
    }

    pub(super) fn decode(
        reader: &mut Reader<'_>,
        with_clears: bool,
        with_slots: bool,
    ) -> Result<Self, DecodeError> {
        let left_out = if with_clears { reader.u64(WHAT)? } else { 0 };
        let count = if with_slots { reader.count(SLOT_MIN_BYTES, WHAT)? } else { 0 };
        let mut slots: Vec<(Dot, Slot)> = Vec::with_capacity(count);
        for _ in 0..count {
            let dot = Dot::decode(reader)?;
            let [added, removed, added_seen, removed_seen] =
                [reader.u64(WHAT)?, reader.u64(WHAT)?, reader.u64(WHAT)?, reader.u64(WHAT)?];
            let opened_after = if with_clears { reader.fixed_u64(WHAT)? } else { 0 };
            let is_sound = added_seen <= added && removed_seen <= removed && (added | removed) > 0;
            if !is_sound || slots.last().is_some_and(|(last, _)| *last >= dot) {
                return Err(reader.invalid(WHAT));
            }
            slots.push((dot, Slot { added, removed, added_seen, removed_seen, opened_after }));
        }
        if with_slots && slots.is_empty() {
            return Err(reader.invalid(WHAT));
        }
        Ok(Self { slots, left_out })
    }
}
