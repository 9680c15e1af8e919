//! Deleting a collection with one small write.
//!
//! `DEL` writes to the head row what its leading replica had: its exact clock. Each replica keeps a
//! mask of all that head rows ever told it, hides it from readers whenever it comes, and removes it
//! when compaction passes. The rules, and why each is needed, are in `docs/internals/collections.md`; the model
//! `cleared` checks them on this code.

use bytes::Bytes;
use meridian_types::varint::DecodeError;
use meridian_types::{Millis, Mutation, broken};
use xxhash_rust::xxh3::xxh3_64;

use crate::typed::items::{self, Deleted, Position};
use crate::typed::{Cell, Head, Part, Subkey, bounded, cell};
use crate::{Dot, DotSet, Entry, Row, VnodeClock};

/// What a replica hides of a key: kept beside its head row, and not replicated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mask {
    hidden: DotSet,
}

impl Mask {
    /// Hides what a head says was cleared; whether that is news. To be called after every change of
    /// the head row, in one step with it: its entries may go, and the mask must not.
    pub fn learn(&mut self, head: &Head) -> bool {
        let is_news = !head.cleared.is_subset(&self.hidden);
        if is_news {
            self.hidden.union_with(&head.cleared);
        }
        is_news
    }

    /// Whether there is nothing to hide.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.hidden.is_empty()
    }

    /// Whether a write was cleared.
    #[must_use]
    pub fn hides(&self, dot: Dot) -> bool {
        self.hidden.contains(dot)
    }

    /// A digest of what it hides; 0 if that is nothing.
    pub(super) fn digest(&self) -> u64 {
        if self.is_empty() { 0 } else { xxh3_64(&self.hidden.to_bytes()) }
    }

    /// The dots that it hides: what a write to the head row repeats, and its canonical bytes are what
    /// a replica stores.
    #[must_use]
    pub fn dots(&self) -> &DotSet {
        &self.hidden
    }

    /// What a write to the head row clears that deletes everything which a replica with this clock
    /// has, but for what is `spared`: as if that had not arrived yet.
    #[must_use]
    pub fn clearing(&self, clock: &VnodeClock, spared: &DotSet) -> DotSet {
        let seen = match broken(Mutation::ClearBase) {
            true => clock.dots().base(),
            false => clock.dots().difference(spared),
        };
        let mut cleared = self.hidden.clone();
        cleared.union_with(&seen);
        cleared
    }

    /// A row as it is compared with that of another replica: without what is hidden, which replicas
    /// remove at different times.
    #[must_use]
    pub fn left_of(&self, row: &Row) -> Row {
        let left = row.entries().iter().filter(|entry| !self.hides(entry.dot));
        Row::new(left.cloned(), row.context().clone())
    }

    /// A row as a reader sees it. Unlike [`Self::left_of`], this also removes the cleared assignments
    /// and increments that a surviving increment repeats. The result must not be stored or sent.
    ///
    /// # Errors
    /// A value that the row cannot have.
    pub fn shown(&self, subkey: &Subkey, row: &Row) -> Result<Row, DecodeError> {
        if subkey.is_bounded() && !self.is_empty() {
            return bounded::shown(self, row);
        }
        let left = self.left_of(row);
        if self.is_empty() || !subkey.is_cell() || !row.entries().iter().any(cell::is_current) {
            return Ok(left);
        }
        let hidden = || row.entries().iter().filter(|entry| self.hides(entry.dot));
        let shown = left.entries().iter().map(|entry| {
            if entry.value.is_none() {
                return Ok(entry.clone());
            }
            // A hidden sibling may record how much of a run the clear saw.
            let cell = Cell::under(hidden().chain([entry]), |dot| self.hides(dot))?;
            Ok(Entry { value: Some(cell.to_bytes((entry.stamp, entry.dot))), ..entry.clone() })
        });
        Ok(Row::new(shown.collect::<Result<Vec<_>, DecodeError>>()?, row.context().clone()))
    }

    /// Decides what may be removed from the rows of the key.
    ///
    /// # Errors
    /// A head row with a value that no head encodes to.
    pub fn purge<K: Fn(Dot) -> bool>(
        &self,
        head: &Row,
        is_known: K,
    ) -> Result<Purge<'_, K>, DecodeError> {
        let mut waits = DotSet::default();
        for entry in head.entries().iter().filter(|entry| !is_known(entry.dot)) {
            waits.union_with(&Head::from_entry(entry)?.cleared);
        }
        Ok(Purge { mask: self, waits, is_known })
    }

    /// Hides no more what a replica with this clock has: nothing of it comes again. Only right when
    /// the head row clears nothing any more, and no row of the key has an entry that is hidden; and
    /// where there are numbers, when all has arrived that was written before everybody had the clear,
    /// for they must not go on from before it.
    pub fn lift(&mut self, clock: &VnodeClock) {
        self.hidden = self.hidden.difference(clock.dots());
    }
}

/// What compaction removes from the rows of a key, one by one and in any order.
#[derive(Clone, Debug)]
pub struct Purge<'a, K> {
    mask: &'a Mask,
    /// What clears say that somebody may not have yet.
    waits: DotSet,
    is_known: K,
}

impl<K: Fn(Dot) -> bool> Purge<'_, K> {
    /// Whether a hidden entry may go: every replica durably has it, and has what cleared it.
    pub fn removes(&self, entry: &Entry) -> bool {
        let dot = entry.dot;
        self.mask.hides(dot) && !self.waits.contains(dot) && (self.is_known)(dot)
    }
}

/// What is hidden of the rows of a key, for whoever goes along them: by the key's head row, and within a map
/// by that of the field that a row belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hiding {
    key: Mask,
    /// The field whose rows come now, and what is hidden of them by both.
    field: Option<(Bytes, Mask)>,
    /// The range tombstones, if the key is a partition.
    ranges: Option<Deleted>,
}

impl Hiding {
    /// Behind the head row of a key.
    #[must_use]
    pub const fn by(key: Mask) -> Self {
        Self { key, field: None, ranges: None }
    }

    /// Goes to a row of a partition, and returns the entries that a reader sees of it at `now`. The
    /// row of the range tombstones shows none, and must come first.
    ///
    /// # Errors
    /// The range tombstones are malformed.
    pub fn item<'r>(
        &mut self,
        subkey: &[u8],
        row: &'r Row,
        now: Millis,
    ) -> Result<Vec<&'r Entry>, DecodeError> {
        match Position::of_encoded(subkey) {
            Some(Position::Item(policy, sort_key)) => {
                let hidden = self.hidden_at(sort_key);
                let visible = items::visible(policy, row, &hidden, now);
                return Ok(visible.filter_map(|entry| row.entry(entry.dot)).collect());
            }
            Some(Position::Deleted) => self.ranges = Some(Deleted::of(row)?),
            None => {}
        }
        Ok(Vec::new())
    }

    /// As [`Self::item`], but returns the [values](items::values).
    ///
    /// # Errors
    /// The range tombstones are malformed.
    pub fn item_values(
        &mut self,
        subkey: &[u8],
        row: &Row,
        now: Millis,
    ) -> Result<Vec<Entry>, DecodeError> {
        match Position::of_encoded(subkey) {
            Some(Position::Item(policy, sort_key)) => {
                Ok(items::values(policy, row, &self.hidden_at(sort_key), now))
            }
            _ => self.item(subkey, row, now).map(|_| Vec::new()),
        }
    }

    /// What the range tombstones hide of an item.
    #[doc(hidden)]
    #[must_use]
    pub fn hidden_at(&self, sort_key: &[u8]) -> DotSet {
        self.ranges.as_ref().map(|it| it.at(sort_key)).unwrap_or_default()
    }

    /// Goes to a row that holds this. The head row of a field lies before its others: who begins behind it
    /// goes there first.
    ///
    /// # Errors
    /// A value that no head row has.
    pub fn go_to(&mut self, subkey: &Subkey, row: &Row) -> Result<(), DecodeError> {
        match (&subkey.field, &subkey.part) {
            (Some(field), Part::Head) => {
                // Also where the key was cleared since: it may hide what has not arrived yet.
                let mut cleared = Head::of(row.entries())?.cleared;
                cleared.union_with(&self.key.hidden);
                self.field = Some((field.clone(), Mask::from(cleared)));
            }
            (Some(field), _) if self.field.as_ref().is_some_and(|(of, _)| of == field) => {}
            _ => self.field = None,
        }
        Ok(())
    }

    /// What is hidden of the field whose rows come now, if it has a head row.
    #[must_use]
    pub fn of_field(&self) -> Option<(&Bytes, &Mask)> {
        self.field.as_ref().map(|(field, mask)| (field, mask))
    }

    /// What is hidden here.
    #[must_use]
    pub fn mask(&self) -> &Mask {
        self.field.as_ref().map_or(&self.key, |(_, mask)| mask)
    }

    /// Whether nobody needs this head row of a field: the key was cleared since, with all that it hides.
    ///
    /// # Errors
    /// As [`Self::go_to`].
    pub fn covers(&self, head: &Row) -> Result<bool, DecodeError> {
        let is_cleared = head.entries().iter().all(|entry| self.key.hides(entry.dot));
        Ok(is_cleared && Head::of(head.entries())?.cleared.is_subset(&self.key.hidden))
    }
}

impl From<DotSet> for Mask {
    /// The mask that a replica stored.
    fn from(hidden: DotSet) -> Self {
        Self { hidden }
    }
}

impl Row {
    /// Removes entries that every replica durably has (rule 8). Their dots stay covered until the
    /// clock's base covers them. Whether there were any.
    pub fn forget(&mut self, clock: &VnodeClock, goes: impl Fn(&Entry) -> bool) -> bool {
        let (gone, kept): (Vec<Entry>, Vec<Entry>) = self.entries().iter().cloned().partition(goes);
        if gone.is_empty() {
            return false;
        }
        let mut row = Self::new(kept, self.context().clone());
        row.remember(&gone.iter().map(|entry| entry.dot).collect());
        row.strip(clock);
        *self = row;
        true
    }
}
