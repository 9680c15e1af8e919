//! Evaluates the most common programs without an overlay: one unconditional write of one row, on a
//! key that has no head row.
//!
//! The result is exactly that of an [`crate::Evaluation`], which alone reports errors.

use std::num::NonZeroI64;
use std::ops::Bound;

use bytes::Bytes;
use meridian_command::{Action, KeyCommand, ValueCommand};
use meridian_crdt::typed::{Element, Expiry, Kind, Mask, Operation, Seen, Subkey, increment};
use meridian_crdt::{Delta, DotSet};
use meridian_service::{
    Change, ChangeOutcome, Only, Outcome, PutOutcome, Results, Shows, Step, StepOutcome,
};
use meridian_types::{Limits, Millis, RowName};

use crate::check::check_element;
use crate::overlay::{Write, encode, single_row};
use crate::{Settings, Snapshot, new_deadline};

/// The results and the only write of a program; `None` if it needs an [`crate::Evaluation`].
pub fn write_one_row<S: Snapshot>(
    snapshot: &mut S,
    settings: &Settings<'_>,
    commands: &[KeyCommand],
) -> Option<(Results, Vec<Write<S::Key>>)> {
    if settings.read_only || settings.is_unconfirmed {
        return None;
    }
    let expiry = &Expiry::without_head(settings.now);
    let mut writer =
        RowWriter { snapshot, settings, expiry, kind: None, done: StepOutcome::default() };
    let (outcome, writes) = match commands {
        [KeyCommand::Value(put)] if put.table == *settings.table => writer.put(put),
        [KeyCommand::Change(change)] if change.table == *settings.table => writer.change(change),
        _ => None,
    }?;
    Some((Results::Outcomes(outcome), writes))
}

type Written<S> = Option<(Vec<Outcome>, Vec<Write<<S as Snapshot>::Key>>)>;

struct RowWriter<'a, S> {
    snapshot: &'a mut S,
    settings: &'a Settings<'a>,
    expiry: &'a Expiry,
    /// The key's type before the write.
    kind: Option<Kind>,
    done: StepOutcome,
}

impl<S: Snapshot> RowWriter<'_, S> {
    fn put(
        &mut self,
        command @ ValueCommand { key, action, context, .. }: &ValueCommand,
    ) -> Written<S> {
        let Action::Put { value, expiry } = action else { return None };
        let deadline = new_deadline(*expiry, self.settings.default_expiry);
        if command.has_condition()
            || context.is_some()
            || deadline.flatten().is_some_and(|at| at <= self.settings.now)
        {
            return None;
        }
        let (set, subkey) = (Operation::Set(value.clone()), single_row(None, Kind::Value));
        let writes = self.write((key, &subkey), &set, deadline)?;
        let (existed, stamp) = (Some(self.kind.is_some()), writes[0].delta.entry.stamp);
        Some((
            vec![Outcome::Put(PutOutcome { applied: true, existed, context: None, stamp })],
            writes,
        ))
    }

    fn change(&mut self, change: &Change) -> Written<S> {
        let Change { condition: None, pop: None, steps, shows, .. } = change else { return None };
        let [Step { field, operation, only: Only::Always }] = &steps[..] else { return None };
        match (operation, field, shows) {
            (Operation::Set(_), _, Shows::Nothing)
            | (Operation::Insert(_), None, Shows::Nothing)
            | (Operation::Add(_), _, Shows::Nothing | Shows::After) => {}
            _ => return None,
        }
        let subkey = operation.subkey(field.clone());
        if change.kind.is_some() && change.kind != subkey.kind() {
            return None;
        }
        let writes = self.write((&change.key, &subkey), operation, None)?;
        self.done.element.take_if(|_| *shows == Shows::Nothing);
        let (steps, stamp) = (vec![std::mem::take(&mut self.done)], writes[0].delta.entry.stamp);
        let outcome = ChangeOutcome { applied: true, kind: self.kind, steps, stamp };
        Some((vec![Outcome::Changed(outcome)], writes))
    }

    /// `deadline` is as [`new_deadline`] returns it.
    fn write(
        &mut self,
        (name, subkey): (&Bytes, &Subkey),
        operation: &Operation,
        deadline: Option<Option<Millis>>,
    ) -> Option<Vec<Write<S::Key>>> {
        let (limits, row_limits) = (&self.settings.limits, Limits::TYPED_ROW);
        limits.check_key(name).and(check_element(name, subkey, operation, limits)).ok()?;
        let (key, encoded) = (self.snapshot.locate(name).ok()?, encode(subkey));
        let is_absent = |head: &[u8]| matches!(&self.snapshot.row(&key, head), Ok(it) if it.entries().is_empty());
        // The subkey of a field's value is that of the field's head row, and one byte more.
        if !is_absent(b"") || subkey.field.is_some() && !is_absent(encoded.split_last()?.1) {
            return None;
        }
        let stored = self.snapshot.row(&key, &encoded).ok();
        let row = stored.as_ref().filter(|row| !self.expiry.may_hide(row))?;
        let (dot, stamp) = (self.snapshot.first_dot().ok()?, self.snapshot.next_stamp());
        let (clock, spared) = (self.snapshot.clock(), &DotSet::default());
        let seen = Seen { row, masks: &[], clock, dot, stamp, spared };
        let mut delta = apply(&seen, (subkey, operation), self.settings.lane, &mut self.done)?;
        self.kind = self.kind_of(&key, &encoded, subkey.kind().filter(|_| self.done.existed))?;
        delta.entry.expires = match (self.kind, deadline) {
            (Some(_), _) if self.kind != subkey.kind() => return None,
            (Some(Kind::Value), None) => {
                self.expiry.deadline(&Mask::default(), subkey, row).ok()?
            }
            (None, None) if subkey.kind() == Some(Kind::Value) => self.settings.default_expiry,
            // The TTL of a new collection needs a head row.
            (None, None) if self.settings.default_expiry.is_some() => return None,
            _ => deadline.flatten(),
        };
        let (name, bytes) = (RowName::join(name, &encoded), delta.entry.value.as_ref()?.len());
        row_limits.check_key(&name).and(row_limits.check_value(bytes)).ok()?;
        if subkey.kind() != Some(Kind::Value) {
            self.snapshot.set_witness(&key, &encoded);
        }
        Some(vec![Write { key, name, delta, stored }])
    }

    /// The key's type, if the row `own`, which shows `at_most`, or the first other row decides it.
    fn kind_of(&self, key: &S::Key, own: &Bytes, at_most: Option<Kind>) -> Option<Option<Kind>> {
        if at_most == Some(Kind::Value) || self.snapshot.is_known_empty(key, at_most) {
            return Some(at_most);
        }
        let end = at_most.map(|kind| encode(&single_row(None, kind)));
        let mut rows =
            self.snapshot.scan(key, (b"", Mask::default()), (Bound::Unbounded, end.as_deref()));
        let Some(first) = rows.find(|row| !matches!(row, Ok((subkey, _)) if subkey == own)) else {
            return Some(at_most);
        };
        let (subkey, row) = first.ok().filter(|(_, row)| !self.expiry.may_hide(row))?;
        let subkey = Subkey::from_bytes(&subkey).ok()?;
        Element::of(&subkey, &row).ok()?.map(|_| subkey.kind())
    }
}

fn apply(
    seen: &Seen<'_>,
    (subkey, operation): (&Subkey, &Operation),
    lane: u64,
    done: &mut StepOutcome,
) -> Option<Delta> {
    if let Operation::Add(by) = operation {
        let (delta, existed, sum) = increment(seen, lane, NonZeroI64::new(*by)?).ok()?;
        let sum = i64::try_from(sum).ok()?.to_string();
        let element = Some(Element::Value(sum.into()));
        *done = StepOutcome { applied: true, existed, changed: true, element };
        return Some(delta);
    }
    let before = Element::of(subkey, seen.row).ok()?;
    (done.applied, done.existed) = (true, before.is_some());
    done.changed = match (&before, operation) {
        (Some(Element::Value(old)), Operation::Set(new)) => old != new,
        _ => !done.existed,
    };
    operation.delta_in_lane(seen, lane).ok()?
}
