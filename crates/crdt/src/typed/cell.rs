//! A value that every datacenter can assign and increment at the same time.
//!
//! The assignment with the highest timestamp wins. Increments are kept per actor beside it
//! ([`Counts`]), and an assignment or deletion resets those that it observed. Every write repeats the
//! whole cell, so a concurrent increment carries a copy of an assignment that may have been replaced
//! or cleared meanwhile. The copy keeps its original dot, by which readers recognise it.

use bytes::Bytes;
use meridian_types::Hlc;
use meridian_types::varint::{DecodeError, Reader};

use super::TOMBSTONE_EXPIRY;
use super::counts::Counts;
use super::decimal::Decimal;
use super::slots::Slots;
use crate::codec::check_version;
use crate::{Actor, CounterSet, Dot, DotSet, Entry};

/// Why an operation changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The value is a text that is no number. Nothing was changed.
    #[error("the value is not a number")]
    NotANumber,
    /// The number would be beyond its range. Nothing was changed.
    #[error("the number would be out of range")]
    Overflow,
    /// The stored bytes are none that this kind of row can have. Nothing was changed.
    #[error("cannot decode a stored value: {0}")]
    Corrupt(#[from] DecodeError),
}

/// An assigned value. The release format marks a deleted one with `None`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Text {
    /// The write that assigned it.
    by: Writer,
    bytes: Option<Bytes>,
}

impl Text {
    fn rank(&self) -> (Writer, bool) {
        (self.by, self.bytes.is_none())
    }
}

/// A write's timestamp and dot, which order assignments.
pub(super) type Writer = (Hlc, Dot);

/// The value of a row that holds a text, a number or a score: a join of everything that its writers
/// had seen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cell {
    // INVARIANT: not in `replaced`.
    text: Option<Text>,
    /// The numeric assignments that were overwritten or deleted. Increments may still carry them.
    replaced: DotSet,
    counts: Counts,
    slots: Slots,
}

impl Cell {
    /// What siblings make together.
    ///
    /// # Errors
    /// A value that no cell encodes to.
    pub fn of<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> Result<Self, DecodeError> {
        Ok(Self::merge(entries, |_| false)?.0)
    }

    /// The [`Self::value`] of siblings. Most rows hold one plain text, which needs no decoding.
    pub(super) fn value_of<'a>(
        entries: impl IntoIterator<Item = &'a Entry>,
    ) -> Result<Option<Bytes>, DecodeError> {
        let mut entries = entries.into_iter().peekable();
        let Some(first) = entries.next() else { return Ok(None) };
        match first.value.as_ref().filter(|_| entries.peek().is_none()) {
            Some(cell) if cell.first() == Some(&(VERSION | TEXT)) => Ok(Some(cell.slice(1..))),
            Some(cell) if first.expires != Some(TOMBSTONE_EXPIRY) => {
                Self::from_bytes(cell, (first.stamp, first.dot))
                    .as_ref()
                    .map(Self::value)
                    .map_err(|it| *it)
            }
            _ => Ok(Self::of(std::iter::once(first).chain(entries))?.value()),
        }
    }

    /// Joins siblings without the writes that `is_cleared` names, also where a surviving sibling
    /// repeats them. Returns the assignments that lost, too.
    fn merge<'a>(
        entries: impl IntoIterator<Item = &'a Entry>,
        is_cleared: impl Fn(Dot) -> bool,
    ) -> Result<(Self, Vec<Text>), DecodeError> {
        let (mut all, mut lost) = (None::<Self>, Vec::new());
        for entry in entries {
            let Some(value) = &entry.value else { continue };
            let mut cell = Self::from_bytes(value, (entry.stamp, entry.dot))?;
            if entry.expires == Some(TOMBSTONE_EXPIRY) {
                // The increments of a boundary only tell how much a mask has observed.
                cell.counts.keep_observed(&is_cleared);
            } else if is_cleared(entry.dot) {
                cell.text = None;
                cell.reset();
            } else if cell.is_current() {
                // A release-format cell keeps its text: clients have been shown sums that include it.
                cell.text.take_if(|text| is_cleared(text.by.1));
                cell.counts.reset(&is_cleared);
            }
            match &mut all {
                None => all = Some(cell),
                Some(all) => {
                    lost.extend(cell.text.take());
                    all.join_counts(cell);
                }
            }
        }
        let mut all = all.unwrap_or_default();
        if !lost.is_empty() || all.text.as_ref().is_some_and(|it| all.replaced.contains(it.by.1)) {
            lost.extend(all.text.take());
            lost.retain(|text| !all.replaced.contains(text.by.1));
            lost.sort_by_key(Text::rank);
            all.text = lost.pop();
            lost.retain(|text| all.text.as_ref().is_some_and(|winner| winner.by != text.by));
        }
        Ok((all, lost))
    }

    /// What a reader sees of siblings under a mask.
    pub(super) fn under<'a>(
        entries: impl IntoIterator<Item = &'a Entry>,
        is_cleared: impl Fn(Dot) -> bool,
    ) -> Result<Self, DecodeError> {
        Ok(Self::merge(entries, is_cleared)?.0)
    }

    /// The state that a write in the current format continues from. It keeps the runs of cleared
    /// entries, because their actors go on with them.
    pub(super) fn for_write(
        entries: &[Entry],
        is_cleared: impl Fn(Dot) -> bool,
        is_score: bool,
    ) -> Result<Self, DecodeError> {
        let (mut cell, lost) = Self::merge(entries, is_cleared)?;
        lost.iter().for_each(|text| cell.note_replaced(text, is_score));
        Ok(cell)
    }

    /// Whether the text is from one of these writes.
    pub(super) fn has_text_by(&self, is_one: impl Fn(Dot) -> bool) -> bool {
        self.text.as_ref().is_some_and(|text| is_one(text.by.1))
    }

    /// Makes the text that of the write `own`.
    pub(super) fn adopt_text(&mut self, own: Writer) {
        if let Some(text) = &mut self.text {
            text.by = own;
        }
    }

    /// Joins another state.
    pub fn join(&mut self, mut other: Self) {
        let texts = [self.text.take(), other.text.take()];
        self.join_counts(other);
        let left = texts.into_iter().flatten().filter(|text| !self.replaced.contains(text.by.1));
        self.text = left.max_by_key(Text::rank);
    }

    /// Joins everything but the text.
    fn join_counts(&mut self, other: Self) {
        self.replaced.union_with(&other.replaced);
        self.slots.join(&other.slots);
        self.counts.join(other.counts);
        self.counts.reset_folded(|dot| self.slots.is_reset(dot));
        self.slots.take(false, |actor| self.counts.is_folded(actor));
    }

    /// Whether there is nothing to show: nothing was written that was not deleted, and nothing was
    /// counted since.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.text().is_none() && !self.counts()
    }

    /// Whether the cell needs the current format.
    pub(super) fn is_current(&self) -> bool {
        !self.counts.is_empty() || !self.replaced.is_empty()
    }

    /// One dot for each actor's increments that have not been reset.
    pub(super) fn counting_dots(&self) -> impl Iterator<Item = Dot> {
        self.slots.live_dots().chain(self.counts.live_dots())
    }

    fn counts(&self) -> bool {
        self.counting_dots().next().is_some()
    }

    /// The write that assigned the value.
    pub(super) fn writer(&self) -> Option<Writer> {
        self.text.as_ref().filter(|text| text.bytes.is_some()).map(|text| text.by)
    }

    pub(super) fn text(&self) -> Option<&Bytes> {
        self.text.as_ref()?.bytes.as_ref()
    }

    /// The value: what was last written, or the number that was counted on it. A text that is no
    /// number hides what was counted beside it.
    #[must_use]
    pub fn value(&self) -> Option<Bytes> {
        match self.counts().then(|| self.decimal()).flatten() {
            Some(number) => Some(number.to_text().into()),
            None => self.text().cloned(),
        }
    }

    /// The value as an exact number; 0 if there is none.
    pub(super) fn decimal(&self) -> Option<Decimal> {
        let counted = self.counts.sum();
        let written = match self.text() {
            None => Decimal::default(),
            // Release-format increments add only to integers.
            Some(text) if counted.is_none() && self.counts() => i128::from(parsed(text)?).into(),
            Some(text) => Decimal::parse(text)?,
        };
        let slots = Decimal::from(self.slots.whole());
        Some(written.plus(&slots).plus(&counted.unwrap_or_default()))
    }

    /// The value, if it is a whole number or there is none yet.
    #[must_use]
    pub fn number(&self) -> Option<i128> {
        match self.text() {
            Some(text) if !self.counts() => parsed(text).map(i128::from),
            _ => self.decimal()?.to_whole(),
        }
    }

    /// The value as the score of a member of a sorted set.
    #[must_use]
    pub fn score(&self) -> Option<f64> {
        let assigned = self.assigned_score().filter(|_| !self.is_empty())?;
        let exact = self.counts.sum().and_then(|sum| Some(Decimal::of_float(assigned)?.plus(&sum)));
        Some(exact.map_or(assigned, |exact| exact.to_float()))
    }

    /// The score before it is rounded to a double; `None` if it is infinite.
    pub(super) fn exact_score(&self) -> Option<Decimal> {
        let assigned = Decimal::of_float(self.assigned_score()?)?;
        Some(assigned.plus(&self.counts.sum().unwrap_or_default()))
    }

    /// The assigned score plus the release-format increments.
    fn assigned_score(&self) -> Option<f64> {
        let bits = self.text().map_or(Some([0; 8]), |text| text.as_ref().try_into().ok())?;
        Some(self.slots.score(f64::from_be_bytes(bits)))
    }

    /// Assigns a value and resets the increments.
    fn write(&mut self, bytes: Bytes, (stamp, dot): Writer) {
        // A stamp that was too far ahead to be followed must not win over what replaces it.
        let above = self.text.as_ref().map_or(Hlc::ZERO, |text| text.by.0.next());
        self.text = Some(Text { by: (stamp.max(above), dot), bytes: Some(bytes) });
        self.reset();
    }

    /// Replaces the value with another one or with nothing, in the current format.
    pub(super) fn replace(&mut self, bytes: Option<Bytes>, own: Writer, is_score: bool) {
        // The commands of a transaction share one dot per row, and nobody sees their earlier states.
        self.counts.retract(own.1);
        if let Some(text) = self.text.clone().filter(|text| text.by.1 != own.1) {
            self.note_replaced(&text, is_score);
        }
        match bytes {
            Some(bytes) => self.write(bytes, own),
            None => {
                self.text = None;
                self.reset();
            }
        }
    }

    /// Records an assignment as replaced, if an increment can carry a copy of it.
    fn note_replaced(&mut self, text: &Text, is_score: bool) {
        let is_number = |bytes: &Bytes| Decimal::parse(bytes).is_some();
        if is_score || self.was_counted_on() || text.bytes.as_ref().is_none_or(is_number) {
            let Dot { actor, counter } = text.by.1;
            self.replaced.insert_counters(actor, &CounterSet::up_to(counter));
        }
    }

    fn reset(&mut self) {
        self.slots.reset();
        self.counts.reset(|_| true);
    }

    /// Whether the cell has increments, even reset ones. A deletion must then record how much it
    /// saw, which a plain tombstone cannot.
    pub(super) fn was_counted_on(&self) -> bool {
        self.slots.were_used() || !self.counts.is_empty()
    }

    /// Adds an increment in the current format; see [`Counts::add`].
    pub(super) fn add(&mut self, amount: Decimal, own: Dot, lane: u64) {
        self.counts.add(amount, own, lane);
    }

    /// See [`Counts::may_be_thinned`].
    pub(super) fn may_be_thinned(&self) -> bool {
        self.counts.may_be_thinned()
    }

    /// The cell with nothing but some of its runs; see [`Counts::into_runs`].
    pub(super) fn into_runs(self, is_wanted: impl Fn(Actor) -> bool) -> Self {
        Self { counts: self.counts.into_runs(is_wanted), ..Self::default() }
    }

    /// See [`Counts::into_checkpoint`].
    pub(super) fn into_checkpoint(self, dot: Dot) -> Option<(Dot, u64, Self)> {
        let (opened, next, counts) = self.counts.into_checkpoint(dot)?;
        Some((opened, next, Self { counts, ..Self::default() }))
    }

    /// See [`Counts::detach`].
    pub(super) fn detach(&mut self, void: Dot) -> Option<bool> {
        self.counts.detach(void)
    }

    /// Folds what the cell records of the incarnations that `retired` has closed, and returns whether
    /// there was anything. Every write that this replica lacks must have seen all their writes.
    pub(super) fn fold(&mut self, retired: &DotSet, is_score: bool) -> bool {
        let mut changed = false;
        for (node, incarnation) in retired.closings() {
            let through = Actor { node, incarnation };
            let is_retired = |actor: Actor| actor.node == node && actor <= through;
            let actors = self.slots.actors().chain(self.counts.actors());
            // Folding a single run saves too little to rewrite every counter after a crash.
            let least = if self.counts.has_folded(node) { 1 } else { 2 };
            if actors.filter(|actor| is_retired(*actor)).count() >= least {
                let slots = self.slots.take(is_score, is_retired);
                self.counts.fold(through, slots);
                changed = true;
            }
            // The range of replaced assignments must end below the one that is still current.
            let current =
                self.text.as_ref().map(|text| text.by.1.actor).filter(|it| is_retired(*it));
            let replaced = self.replaced.actors().map(|(actor, _)| actor);
            let goes = |actor: &Actor| is_retired(*actor) && current.is_none_or(|it| *actor < it);
            let goes: Vec<Actor> = replaced.filter(goes).collect();
            if let Some(last) = goes.last()
                && (goes.len() > 1 || self.replaced.closed(node).is_some())
            {
                changed |= self.replaced.close(node, last.incarnation);
            }
        }
        changed
    }

    /// The incarnations whose retirement may give [`Self::fold`] something to do: those that are
    /// not the only one of their node.
    pub(super) fn foldable_actors(&self) -> Vec<Actor> {
        let counting = || self.slots.actors().chain(self.counts.actors());
        let replaced = || self.replaced.actors().map(|(actor, _)| actor);
        let is_up_to = |last: Actor| move |it: &Actor| it.node == last.node && *it <= last;
        let counting = counting().filter(|it| {
            self.counts.has_folded(it.node) || counting().filter(is_up_to(*it)).count() > 1
        });
        let replaced = replaced().filter(|it| {
            self.replaced.closed(it.node).is_some() || replaced().filter(is_up_to(*it)).count() > 1
        });
        counting.chain(replaced).collect()
    }
}

/// Whether an entry of a cell's row is a text and nothing else.
pub(super) fn is_plain(entry: &Entry) -> bool {
    entry.value.as_ref().and_then(|value| value.first()) == Some(&(VERSION | TEXT))
}

/// Whether an entry of a cell's row is a number that was only incremented, and has
/// [tidy counts](Counts::are_tidy). This builds no cell, because a replica asks after each increment.
pub(super) fn is_tidy_counter(entry: &Entry) -> bool {
    let Some([CURRENT, rest @ ..]) = entry.value.as_deref() else { return false };
    let mut reader = Reader::new(rest);
    let mut is_tidy = || -> Result<bool, DecodeError> {
        Slots::decode(&mut reader, true, false)?;
        Ok(decode_replaced(&mut reader)?.is_empty() && Counts::are_tidy(&mut reader)?)
    };
    entry.expires != Some(TOMBSTONE_EXPIRY) && is_tidy() == Ok(true) && reader.remaining() == 0
}

fn decode_replaced(reader: &mut Reader<'_>) -> Result<DotSet, DecodeError> {
    let version = reader.u8(WHAT)?;
    check_version(WHAT, version)?;
    DotSet::decode(reader, version)
}

/// A text that is a whole number.
fn parsed(text: &[u8]) -> Option<i64> {
    let number: i64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    // One spelling, as Redis has it: no sign but a minus, no zeros before the number.
    (number.to_string().as_bytes() == text).then_some(number)
}

const VERSION: u8 = 0x01;
/// Adds what slots knew of clears.
const AFTER_CLEARS: u8 = 0x02;
/// Adds replaced assignments and runs.
const CURRENT: u8 = 0x03;
const VERSION_BITS: u8 = 0x0f;
/// The text runs to the end.
const TEXT: u8 = 0x10;
/// There was a text, and it is deleted.
const DELETED: u8 = 0x20;
/// The text is from another write than the entry.
const OTHER: u8 = 0x40;
const SLOTS: u8 = 0x80;
const WHAT: &str = "cell";
/// Room for one actor's run of small increments.
const USUAL_COUNTS_BYTES: usize = 95;

/// The cell of a text that replaces only earlier texts, of which no increment can carry a copy.
pub(super) fn plain_assignment(text: &[u8], replaced: &[Entry], stamp: Hlc) -> Option<Bytes> {
    let leaves_no_trace = |entry: &Entry| match entry.value.as_deref() {
        None => true,
        Some([header, old @ ..]) => {
            *header == VERSION | TEXT && entry.stamp < stamp && Decimal::parse(old).is_none()
        }
        Some([]) => false,
    };
    replaced.iter().all(leaves_no_trace).then(|| {
        let mut cell = Vec::with_capacity(1 + text.len());
        cell.push(VERSION | TEXT);
        cell.extend_from_slice(text);
        cell.into()
    })
}

/// Whether an entry of a cell's row has the current format.
pub(super) fn is_current(entry: &Entry) -> bool {
    let header = entry.value.as_ref().and_then(|value| value.first());
    header.is_some_and(|header| header & VERSION_BITS == CURRENT)
}

impl Cell {
    fn version(&self) -> u8 {
        match (self.is_current(), self.slots.know_clears()) {
            (true, _) => CURRENT,
            (false, true) => AFTER_CLEARS,
            (false, false) => VERSION,
        }
    }

    /// The canonical bytes, for the entry of this write.
    #[must_use]
    pub(crate) fn to_bytes(&self, own: Writer) -> Bytes {
        let version = self.version();
        let rest = if version == VERSION { 0 } else { USUAL_COUNTS_BYTES };
        let mut out = Vec::with_capacity(1 + rest + self.text().map_or(0, Bytes::len));
        let mut header = version;
        out.push(header);
        if let Some(text) = &self.text {
            header |= if text.bytes.is_some() { TEXT } else { DELETED };
            if text.by != own {
                header |= OTHER;
                out.extend_from_slice(&text.by.0.0.to_be_bytes());
                text.by.1.encode(&mut out);
            }
        }
        header |= if self.slots.is_empty() { 0 } else { SLOTS };
        self.slots.encode(&mut out, version != VERSION);
        if version == CURRENT {
            out.push(self.replaced.version());
            self.replaced.encode(&mut out);
            self.counts.encode(&mut out);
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
        if !(VERSION..=CURRENT).contains(&version) {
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
        let slots = Slots::decode(&mut reader, version != VERSION, header & SLOTS != 0)?;
        let mut cell = Self { slots, ..Self::default() };
        if version == CURRENT {
            cell.replaced = decode_replaced(&mut reader)?;
            cell.counts = Counts::decode(&mut reader)?;
        }
        let rest = bytes.slice(reader.position()..);
        let is_sound = (written == TEXT || rest.is_empty())
            && (written == 0 || !cell.replaced.contains(by.1))
            && !cell.slots.actors().any(|actor| cell.counts.is_folded(actor))
            && cell.version() == version;
        let text = Text { by, bytes: (written == TEXT).then_some(rest) };
        cell.text = (written != 0).then_some(text);
        if is_sound { Ok(cell) } else { Err(reader.invalid(WHAT)) }
    }
}
