//! Two keys in memory. The model knows nothing of sessions or replicas, and of a level only whether
//! it is serial.

use super::operation::{Answer, Collection, DONE, If, Op, Siblings, Ttl, sorted};
use super::refusals::{INVALID_ARGUMENT, SIBLINGS, WRONG_TYPE};
use super::setting::{Policy, Protocol};

/// An answer, or the code of an error that changes nothing.
pub(super) type Expected<T = Answer> = Result<T, &'static str>;

/// The live keys of the table that scans read.
pub(super) const SCANNED: [u64; 3] = [1, 2, 3];

/// A sibling, or an element of a collection.
#[derive(Clone, Copy, PartialEq)]
struct Entry {
    value: u64,
    hours: Option<u64>,
    /// The step that wrote it.
    written: u32,
}

#[derive(Clone, Default, PartialEq)]
struct Key {
    collection: Option<Collection>,
    entries: Vec<Entry>,
    /// The last step that changed anything, even if only the TTL.
    changed: u32,
    /// The last entry that a stream's group has delivered, and those that are not acknowledged.
    delivered: u64,
    pending: Vec<u64>,
}

#[derive(Clone)]
pub(super) struct Model {
    policy: Policy,
    default_hours: Option<u64>,
    keys: [Key; 2],
    step: u32,
    /// The first key when its version or context was read.
    seen: Key,
    protocol: Protocol,
    serial: bool,
}

impl Model {
    pub(super) fn new(policy: Policy, default_hours: Option<u64>) -> Self {
        let (keys, seen) = Default::default();
        Self { policy, default_hours, keys, step: 0, seen, protocol: Protocol::Rest, serial: false }
    }

    pub(super) fn run(&mut self, op: Op, protocol: Protocol, serial: bool) -> Expected {
        // At the serial levels, items behave as at the others.
        let serial = serial && !op.is_on_items();
        let mut next = Self { protocol, serial, step: self.step + 1, ..self.clone() };
        let answer = next.evaluate(op)?;
        for (key, before) in next.keys.iter_mut().zip(&self.keys) {
            key.entries.retain(|entry| entry.hours != Some(0));
            key.collection = key.collection.filter(|_| !key.entries.is_empty());
            if key != before {
                key.changed = next.step;
            }
        }
        *self = next;
        Ok(answer)
    }

    /// What a read of the whole key returns.
    pub(super) fn contents(&self, key: usize) -> Answer {
        let stored = &self.keys[key];
        match stored.collection {
            Some(kind) => Answer::Collection(kind, stored.elements(), stored.hours()),
            None => Answer::Values(self.visible(key)),
        }
    }

    fn evaluate(&mut self, op: Op) -> Expected {
        if !self.holds(op) {
            return Ok(Answer::Applied(false));
        }
        match op {
            Op::Get => return self.get(0).map(Answer::Values),
            Op::MultiGet => {
                let row = |key| Ok(self.get(key)?.iter().map(|it| it.0).collect());
                return (0..2).map(row).collect::<Expected<_>>().map(Answer::Rows);
            }
            // Paxos can replace or delete a collection, but reads only strings. A touch with a past
            // deadline is a delete.
            Op::Watch | Op::Touch(Ttl::Unset | Ttl::Hours(_))
                if self.serial && self.keys[0].collection.is_some() =>
            {
                return Err(WRONG_TYPE);
            }
            Op::GetContext | Op::GetVersion | Op::Watch => self.seen = self.keys[0].clone(),
            Op::Put(value, ttl, condition) => self.write(0, Some(value), ttl, condition)?,
            Op::Delete(condition) => self.write(0, None, Ttl::Unset, condition)?,
            Op::Batch(values, ttl) | Op::AtomicBatch(values, ttl) | Op::Commit(values, ttl, _) => {
                (0..2).try_for_each(|key| self.write(key, values[key], ttl, If::Always))?;
            }
            Op::Touch(ttl) => {
                self.only_ttl(0)?;
                return Ok(Answer::Applied(self.keys[0].expire(hours(ttl))));
            }
            // An item keeps the longest TTL of its siblings.
            Op::Item(&Op::Put(value, Ttl::Keep, condition)) => {
                let hours = longest(&self.visible(0));
                self.write(0, Some(value), hours.map_or(Ttl::Unset, Ttl::Hours), condition)?;
            }
            Op::Item(Op::MultiGet) => {
                return Ok(self.found(|key| self.keys[key].entries.first().map(|_| 0)));
            }
            Op::Item(&Op::Touch(ttl)) => _ = self.keys[0].expire(hours(ttl)),
            Op::GetItems => {
                return Ok(
                    self.found(|key| (key == 1 && !self.visible(key).is_empty()).then_some(0))
                );
            }
            Op::Order(amount, value) => match self.add_bounded(amount)? {
                Answer::Numbers(_) => self.write(1, Some(value), Ttl::Unset, If::Always)?,
                refused => return Ok(refused),
            },
            Op::Item(op) => return self.evaluate(*op),
            Op::DeleteRange(start) => self.keys[start..].fill(Key::default()),
            Op::Query(_, low, high) => {
                let values = |key| self.visible(key).into_iter().map(|it| it.0);
                return Ok(self.found(|key| values(key).find(|it| (low..=high).contains(it))));
            }
            Op::AddBounded(amount) => return self.add_bounded(amount),
            Op::CreateGroup => _ = self.typed(0, Some(Collection::Stream))?,
            Op::Rename => self.keys[1] = std::mem::take(&mut self.keys[0]),
            _ => {
                let numbers = self.numbers(op)?;
                if op.ttl() != Ttl::Unset {
                    self.keys[0].expire(hours(op.ttl()));
                }
                return Ok(Answer::Numbers(numbers));
            }
        }
        Ok(DONE)
    }

    fn numbers(&mut self, op: Op) -> Expected<Vec<u64>> {
        Ok(match op {
            Op::CountItems => {
                vec![self.keys.iter().filter(|it| !it.entries.is_empty()).count() as u64]
            }
            Op::Scan => SCANNED.into(),
            Op::Increment(_) | Op::Script => vec![self.increment(0)?],
            Op::Multi(second, _) => vec![self.increment(0)?, self.increment(second)?],
            Op::GetSet(value) => {
                let before = self.typed(0, None)?.elements();
                self.write(0, Some(value), Ttl::Unset, If::Always)?;
                before
            }
            Op::Add(kind, value, _) => vec![self.add(0, kind, value)?],
            Op::Remove(kind, value) => vec![self.typed(0, Some(kind))?.remove(value)],
            Op::Pop(kind) => Vec::from_iter(self.typed(0, Some(kind))?.pop()),
            Op::Elements(kind) => self.typed(0, Some(kind))?.elements(),
            Op::Count(kind) => vec![self.typed(0, Some(kind))?.entries.len() as u64],
            Op::ReadGroup => Vec::from_iter(self.keys[0].deliver()),
            Op::Acknowledge(id) => {
                vec![self.keys[0].pending.extract_if(.., |it| *it == id).count() as u64]
            }
            Op::Move => {
                let moved = self.typed(0, Some(Collection::List))?.pop();
                moved.map(|value| self.add(1, Collection::List, value)).transpose()?;
                Vec::from_iter(moved)
            }
            _ => unreachable!("{op:?} returns no numbers"),
        })
    }

    /// The keys that have a rank, in its order.
    fn found(&self, rank: impl Fn(usize) -> Option<u64>) -> Answer {
        let ranked = sorted((0..2).filter_map(|key| Some((rank(key)?, key))).collect());
        Answer::Found(ranked.into_iter().map(|(_, key)| (key, self.visible(key))).collect())
    }

    fn add_bounded(&mut self, amount: i64) -> Expected {
        let value = self.typed(0, Some(Collection::Bounded))?.elements().pop().unwrap_or(0);
        let Some(sum) = value.checked_add_signed(amount) else { return Ok(Answer::Applied(false)) };
        self.keys[0].entries = vec![self.entry(0, sum)];
        Ok(Answer::Numbers(vec![sum]))
    }

    fn holds(&self, op: Op) -> bool {
        let (key, is_delete) = (&self.keys[0], matches!(op, Op::Delete(_)));
        match op.condition() {
            If::Always => true,
            If::Absent => key.entries.is_empty(),
            If::Present => !key.entries.is_empty(),
            If::Context if self.serial => key.changed == self.seen.changed,
            If::Context if matches!(self.policy, Policy::Siblings | Policy::Merge) => true,
            // Without siblings it covers the value, or its absence, and a delete loses nothing there.
            If::Context if key.entries.is_empty() => self.seen.entries.is_empty() || is_delete,
            If::Context => key.entries.iter().all(|it| self.seen.has(it)),
            // `WATCH` covers the key, as in Redis, whereas an ETag covers a value without its TTL.
            If::Version if self.protocol == Protocol::Resp => key.changed == self.seen.changed,
            If::Version => {
                !key.entries.is_empty() && key.entries.iter().all(|it| self.seen.has(it))
            }
        }
    }

    fn visible(&self, key: usize) -> Siblings {
        let mut values =
            sorted(self.keys[key].entries.iter().map(|it| (it.value, it.hours)).collect());
        if self.policy == Policy::Merge {
            // The function is `max`, and the result lives as long as any sibling.
            let longest = longest(&values);
            return Vec::from_iter(values.pop().map(|it| (it.0, longest)));
        }
        values
    }

    fn get(&self, key: usize) -> Expected<Siblings> {
        match self.visible(key) {
            _ if self.keys[key].collection.is_some() => Err(WRONG_TYPE),
            values if values.len() > 1 && self.protocol == Protocol::Resp => Err(SIBLINGS),
            values => Ok(values),
        }
    }

    /// The key's TTL, which unresolved siblings do not have.
    fn only_ttl(&self, key: usize) -> Expected<Option<u64>> {
        match self.visible(key)[..] {
            [_, _, ..] if self.policy == Policy::Siblings => Err(SIBLINGS),
            [(_, hours), ..] => Ok(hours),
            [] => Ok(None),
        }
    }

    fn write(&mut self, key: usize, value: Option<u64>, ttl: Ttl, condition: If) -> Expected<()> {
        let hours = match ttl {
            Ttl::Keep => self.only_ttl(key)?,
            _ => hours(ttl).or(self.default_hours),
        };
        let has_siblings =
            self.policy == Policy::Merge || self.policy == Policy::Siblings && !self.serial;
        let replaces = value.is_none() || matches!(condition, If::Context | If::Version);
        let outlives =
            |(_, own): &(u64, Option<u64>)| own.is_some() != hours.is_some() || *own > hours;
        // A round stores one merged value, which has one deadline.
        if self.serial && has_siblings && !replaces && self.visible(key).iter().any(outlives) {
            return Err(INVALID_ARGUMENT);
        }
        let key = &mut self.keys[key];
        key.collection = None;
        key.entries.retain(|entry| match condition {
            _ if !has_siblings => false,
            If::Context | If::Version => !self.seen.has(entry),
            _ => value.is_some(),
        });
        key.entries.extend(value.map(|value| Entry { value, hours, written: self.step }));
        Ok(())
    }

    /// The key, if it is absent or has this type.
    fn typed(&mut self, key: usize, collection: Option<Collection>) -> Expected<&mut Key> {
        let key = &mut self.keys[key];
        if !key.entries.is_empty() && key.collection != collection {
            return Err(WRONG_TYPE);
        }
        key.collection = collection;
        Ok(key)
    }

    /// An entry with the key's TTL, or in a new key with the table's default.
    fn entry(&self, key: usize, value: u64) -> Entry {
        let hours = self.keys[key].entries.first().map_or(self.default_hours, |it| it.hours);
        Entry { value, hours, written: self.step }
    }

    fn increment(&mut self, key: usize) -> Expected<u64> {
        let sum = self.typed(key, None)?.entries.first().map_or(0, |it| it.value) + 1;
        self.keys[key].entries = vec![self.entry(key, sum)];
        Ok(sum)
    }

    /// Returns the length of a list, the ID of a stream's entry, or else the number of new elements.
    fn add(&mut self, key: usize, kind: Collection, value: u64) -> Expected<u64> {
        let entry = self.entry(key, value);
        let key = self.typed(key, Some(kind))?;
        if kind == Collection::List {
            key.entries.push(entry);
            return Ok(key.entries.len() as u64);
        }
        let replaced = key.remove(value);
        key.entries.push(entry);
        key.entries.sort_by_key(|it| it.value);
        Ok(if kind == Collection::Stream { value } else { 1 - replaced })
    }
}

impl Key {
    fn has(&self, entry: &Entry) -> bool {
        self.entries.iter().any(|it| it.written == entry.written)
    }

    fn elements(&self) -> Vec<u64> {
        self.entries.iter().map(|it| it.value).collect()
    }

    fn hours(&self) -> Option<u64> {
        self.entries.first()?.hours
    }

    /// Returns whether the TTL changed.
    fn expire(&mut self, hours: Option<u64>) -> bool {
        let changed = self.entries.iter().any(|it| it.hours != hours);
        self.entries.iter_mut().for_each(|it| it.hours = hours);
        changed
    }

    fn remove(&mut self, value: u64) -> u64 {
        self.entries.extract_if(.., |it| it.value == value).count() as u64
    }

    fn deliver(&mut self) -> Option<u64> {
        self.delivered = self.elements().into_iter().find(|it| *it > self.delivered)?;
        self.pending.push(self.delivered);
        Some(self.delivered)
    }

    fn pop(&mut self) -> Option<u64> {
        (!self.entries.is_empty()).then(|| self.entries.remove(0).value)
    }
}

fn longest(values: &Siblings) -> Option<u64> {
    values.iter().map(|it| it.1).max_by_key(|it| it.unwrap_or(u64::MAX))?
}

fn hours(ttl: Ttl) -> Option<u64> {
    match ttl {
        Ttl::Hours(hours) => Some(hours),
        Ttl::Past => Some(0),
        Ttl::Unset | Ttl::Keep => None,
    }
}
