//! Builds the deltas that give a key the [`Timeline`]s of a backup.
//!
//! Each stage becomes a sibling entry. A string's entry carries its deadline. In a collection, an
//! entry that ends with the key or after it is written under that deadline, and one that ends earlier
//! is named by a rule of its own.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_types::{DcId, Hlc, Millis};

use super::timeline::{Stage, Timeline, is_before};
use super::{Expiry, is_string};
use crate::typed::bounded::{self, Counter};
use crate::typed::decimal::Decimal;
use crate::typed::number::CellWrite;
use crate::typed::stream::{self, HEADER, Header, Section};
use crate::typed::{Cell, Element, Head, Kind, Mask, Part, Refused, Registers, Seen, Subkey};
use crate::{ConflictPolicy, Context, Delta, Dot, DotSet, Entry, Row, VnodeClock};

/// What one stage of a number contributes.
enum Share {
    Assignment(Bytes),
    Increment(Decimal),
}

/// The entries that a stream lacked. Its groups need a restore mark to find them.
struct Brought {
    /// Covers their IDs.
    header: Header,
    dots: Context,
    /// When the last of them ends, and the key's deadline.
    until: Option<Millis>,
    key_deadline: Option<Millis>,
}

/// The writes to one key. They must be stored together, and a repetition replaces them.
pub struct Rebuild<'a> {
    head: Row,
    expiry: Expiry,
    mask: Mask,
    clock: &'a VnodeClock,
    /// Returns the dot and timestamp of the next delta.
    mint: &'a mut dyn FnMut() -> (Dot, Hlc),
    /// The entries that each rule names, by its deadline.
    rules: BTreeMap<Option<Millis>, DotSet>,
    horizon: Option<Millis>,
    fields: BTreeSet<Bytes>,
    /// The live header, if the key is a stream.
    header: Header,
    brought: Option<Brought>,
    deltas: Vec<(Subkey, Delta)>,
}

impl<'a> Rebuild<'a> {
    /// Starts from the key's stored head row.
    ///
    /// # Errors
    /// A value that no head encodes to.
    pub fn new(
        mut head: Row,
        clock: &'a VnodeClock,
        now: Millis,
        mint: &'a mut dyn FnMut() -> (Dot, Hlc),
    ) -> Result<Self, Refused> {
        let mut expiry = Expiry::at(head.entries(), now)?;
        let (mask, mut deltas) = (Mask::from(Head::of(head.entries())?.cleared), Vec::new());
        // A deadline in the release format would end the new elements too.
        if expiry.whole_key.is_some() {
            let ((dot, stamp), spared) = (mint(), &DotSet::default());
            let seen = Seen { row: &head, masks: &[&mask], clock, dot, stamp, spared };
            if let Some(delta) = expiry.prepare(&seen, !expiry.has_ended())? {
                head.apply(ConflictPolicy::Typed, delta.clone());
                expiry = Expiry::at(head.entries(), now)?;
                deltas.push((Subkey::head(None), delta));
            }
        }
        let (rules, fields) = (BTreeMap::new(), BTreeSet::new());
        Ok(Self {
            head,
            expiry,
            mask,
            clock,
            mint,
            rules,
            horizon: None,
            fields,
            header: Header::default(),
            brought: None,
            deltas,
        })
    }

    /// Takes the stored row of a stream's header, which must precede the stream's elements.
    ///
    /// # Errors
    /// A stored value cannot be decoded.
    #[doc(hidden)]
    pub fn take_header(&mut self, row: &Row) -> Result<(), Refused> {
        let live = self.live_value(&Subkey::of_list(HEADER), row)?;
        self.header = live.as_ref().map(Header::decode).transpose()?.unwrap_or_default();
        Ok(())
    }

    fn live_value(&self, subkey: &Subkey, row: &Row) -> Result<Option<Bytes>, Refused> {
        Ok(match Element::of(subkey, &self.expiry.shown(&self.mask, subkey, row)?)? {
            Some(Element::Value(value)) => Some(value),
            _ => None,
        })
    }

    /// Adds an element. `row` is its stored row, and `field_head` the head row of its field, if any.
    ///
    /// # Errors
    /// A stored value cannot be decoded.
    pub fn add(
        &mut self,
        (subkey, row): (&Subkey, &Row),
        field_head: &Row,
        Timeline { key_deadline, stages }: &Timeline,
    ) -> Result<(), Refused> {
        let now = self.expiry.now;
        let stages = &stages[stages.partition_point(|it| it.until.is_some_and(|at| at <= now))..];
        if stages.is_empty() {
            return Ok(());
        }
        let field_mask = Mask::from(Head::of(field_head.entries())?.cleared);
        self.add_field_head(subkey, field_head, &field_mask);
        if !subkey.is_cell() {
            // Replacing the anchor of a stream's group would discard the group's progress.
            let section = Section::of_row(subkey);
            let replaced = if section == Some(Section::Group) { &[] } else { row.entries() };
            let live = if section.is_some() { self.live_value(subkey, row)? } else { None };
            for Stage { value, until } in stages {
                let saved = (subkey.list_position().cloned().unwrap_or_default(), value.clone());
                let value = stream::restored(&saved, live.as_ref(), &self.header)?;
                let equal = replaced.iter().filter(|it| it.value.as_ref() == Some(&value));
                let context = equal.map(|entry| entry.dot).collect();
                let own = (self.mint)();
                for added in stream::added_by(&saved, live.as_ref())? {
                    // The mark's header would replace a header that its context named.
                    let dot = (section == Some(Section::Entry)).then_some(own.0);
                    self.bring(added, dot, *until, *key_deadline);
                }
                self.push(subkey, (own, value, context), *until, *key_deadline);
            }
            return Ok(());
        }
        let is_score = matches!(subkey.part, Part::Row(Kind::SortedSet, _));
        for (share, until) in shares(subkey, stages, *key_deadline) {
            let (dot, stamp) = (self.mint)();
            let value = match share {
                Share::Assignment(value) => {
                    let (masks, spared) = (&[&self.mask, &field_mask], &DotSet::default());
                    let seen = Seen { row, masks, clock: self.clock, dot, stamp, spared };
                    let write = match is_score {
                        true => CellWrite::of_score(&seen, 0),
                        false => CellWrite::of_value(&seen, 0),
                    };
                    write.assign(value)?.flatten().unwrap_or_default()
                }
                Share::Increment(amount) => {
                    let mut cell = Cell::default();
                    cell.add(amount, dot, 0);
                    cell.to_bytes((stamp, dot))
                }
            };
            let context = row.reader_context(self.clock);
            self.push(subkey, ((dot, stamp), value, context), until, *key_deadline);
        }
        Ok(())
    }

    /// Adds a bounded counter with one pool for each stage, unless its stored `row` has a live one.
    ///
    /// # Errors
    /// A value is not a counter.
    pub fn add_counter(
        &mut self,
        row: &Row,
        timeline: &Timeline,
        holders: &[DcId],
    ) -> Result<(), Refused> {
        let mut ended = self.mask.dots().clone();
        ended.union_with(self.expiry.expired().dots());
        if Counter::of(row.entries(), |dot| ended.contains(dot))?.exists() {
            return Ok(());
        }
        let (now, id, mut later) =
            (self.expiry.now, Mask::from(ended).digest(), Counter::default());
        for Stage { value, until } in timeline.stages.iter().rev() {
            if until.is_some_and(|at| at <= now) {
                break;
            }
            let (saved, (dot, stamp)) = (Counter::decode(value)?, (self.mint)());
            let pool =
                saved.restored_above(&later, (id ^ until.map_or(0, |at| at.0), dot), holders);
            // A pool ends only by a rule that names its creation.
            if until.is_some() {
                self.rules.entry(*until).or_default().insert(dot);
                if is_before(*until, timeline.key_deadline) {
                    self.rules.entry(timeline.key_deadline).or_default();
                }
            }
            let entry = Entry { dot, stamp, expires: None, value: Some(pool.to_bytes()) };
            self.deltas.push((bounded::subkey(), Delta { entry, context: Context::default() }));
            later = saved;
        }
        Ok(())
    }

    fn bring(
        &mut self,
        (origin, id): (u32, stream::StreamId),
        dot: Option<Dot>,
        until: Option<Millis>,
        key_deadline: Option<Millis>,
    ) {
        let (header, dots) = (self.header.only_generation(), Context::default());
        let brought = self.brought.get_or_insert(Brought { header, dots, until, key_deadline });
        brought.header.cover(origin, id);
        if let Some(dot) = dot {
            brought.dots.insert(dot);
        }
        if is_before(brought.until, until) {
            brought.until = until;
        }
    }

    /// A field has a head row before it holds anything but a value.
    fn add_field_head(&mut self, subkey: &Subkey, stored: &Row, mask: &Mask) {
        let needs_head = !matches!(subkey.part, Part::Row(Kind::Value, _));
        if let Some(field) = &subkey.field
            && needs_head
            && self.fields.insert(field.clone())
        {
            let (dot, stamp) = (self.mint)();
            let value = Some(Head { cleared: mask.dots().clone(), expires: None }.to_bytes());
            let entry = Entry { dot, stamp, expires: None, value };
            let delta = Delta { entry, context: stored.reader_context(self.clock) };
            self.deltas.push((Subkey::head(Some(field.clone())), delta));
        }
    }

    /// Adds an entry that ends at `until`.
    fn push(
        &mut self,
        subkey: &Subkey,
        ((dot, stamp), value, context): ((Dot, Hlc), Bytes, Context),
        until: Option<Millis>,
        key_deadline: Option<Millis>,
    ) {
        let mut expires = until;
        if !is_string(subkey) {
            // A key without a TTL needs a rule only to outlast the shorter ones.
            if key_deadline.map_or(until.is_some(), |at| at > self.expiry.now) {
                self.rules.entry(key_deadline).or_default();
            }
            if is_before(until, key_deadline) {
                self.rules.entry(expires.take()).or_default().insert(dot);
            }
            self.horizon = self.horizon.max(expires);
        }
        let entry = Entry { dot, stamp, expires, value: Some(value) };
        self.deltas.push((subkey.clone(), Delta { entry, context }));
    }

    /// Returns the deltas, in the order of their dots.
    #[must_use]
    pub fn finish(mut self) -> Vec<(Subkey, Delta)> {
        if let Some(Brought { mut header, dots, until, key_deadline }) = self.brought.take() {
            let own = (self.mint)();
            header.mark_restored(own.0, Some(header.highest()));
            self.push(
                &Subkey::of_list(HEADER),
                (own, header.to_row().1, dots),
                until,
                key_deadline,
            );
        }
        let mut rules: Vec<_> = self.rules.into_iter().map(Some).collect();
        if rules.is_empty() && self.horizon.is_some() {
            rules.push(None);
        }
        for rule in rules {
            let ((dot, stamp), spared) = ((self.mint)(), &DotSet::default());
            let (row, masks, clock) = (&self.head, &[&self.mask], self.clock);
            let seen = Seen { row, masks, clock, dot, stamp, spared };
            let delta = self.expiry.extend_rule(&seen, rule, self.horizon.unwrap_or_default());
            self.deltas.push((Subkey::head(None), delta));
        }
        self.deltas
    }
}

impl Timeline {
    /// Whether a row with this subkey can have these values.
    #[must_use]
    pub fn fits(&self, subkey: &Subkey) -> bool {
        let is_valid = |Stage { value, .. }: &Stage| match subkey.part {
            _ if subkey.is_bounded() => Counter::decode(value).is_ok(),
            Part::Head | Part::Row(Kind::Map, _) => false,
            Part::Row(Kind::Value | Kind::MvRegister, _) => true,
            Part::Row(Kind::Flag | Kind::Set | Kind::GSet, _) => value.is_empty(),
            Part::Row(Kind::GCounter, _) => Decimal::parse(value).is_some(),
            Part::Row(Kind::SortedSet, _) => score_of(value).is_some_and(|it| !it.is_nan()),
            Part::Row(Kind::HyperLogLog, _) => Registers::from_bytes(value).is_ok(),
        };
        self.stages.iter().all(is_valid)
    }
}

fn score_of(value: &[u8]) -> Option<f64> {
    value.try_into().ok().map(f64::from_be_bytes)
}

/// Splits the stages of a cell into parts that add up to each stage's value while they last.
///
/// A text that is not a number must be the assignment, because it hides the increments. Otherwise a
/// string assigns the stage whose deadline it reports, and a collection its last one.
fn shares(
    subkey: &Subkey,
    stages: &[Stage],
    key_deadline: Option<Millis>,
) -> Vec<(Share, Option<Millis>)> {
    let number = |stage: &Stage| match subkey.part {
        Part::Row(Kind::SortedSet, _) => score_of(&stage.value).and_then(Decimal::of_float),
        _ => Decimal::parse(&stage.value),
    };
    let text = stages.iter().rposition(|stage| number(stage).is_none());
    let stages = &stages[text.unwrap_or(0)..];
    let assigned = match text {
        Some(_) => Some(0),
        None if is_string(subkey) => stages.iter().position(|stage| stage.until == key_deadline),
        None => Some(stages.len() - 1),
    };
    let share = |(at, stage): (usize, &Stage)| {
        let next = stages.get(at + 1).and_then(number);
        let share = match (number(stage), next, assigned == Some(at)) {
            (None, ..) | (_, None, true) => Share::Assignment(stage.value.clone()),
            (Some(value), Some(next), true) => {
                Share::Assignment(value.minus(&next).to_string().into())
            }
            (Some(value), next, false) => Share::Increment(value.minus(&next.unwrap_or_default())),
        };
        (share, stage.until)
    };
    stages.iter().enumerate().map(share).collect()
}
