//! Steps about fields of a map, which hold anything that a key holds, but for another map.
//!
//! Whatever is no value has a head row of its field before it, written first. So a field without one holds a
//! value or nothing, and nobody need go through its rows to know that.

use bytes::Bytes;
use meridian_crdt::typed::{Element, Kind, Operation, Part};
use meridian_service::{Mistyped, Only, RequestError, Step, StepOutcome};
use meridian_store::Field;

use super::lead::{HEAD, Leading, VALUE, holds, removes};

impl Leading<'_> {
    /// Deletes a field, whatever it holds.
    pub(super) fn clear_field(
        &mut self,
        n: usize,
        only: &Only,
        field: &Bytes,
    ) -> Result<StepOutcome, RequestError> {
        let existed = self.key.fields.get(field).is_some_and(|found| found.kind.is_some());
        let applied = holds(only, existed.then_some(&Element::On), &Operation::Clear);
        if applied {
            self.delete_field(Some(n), field)?;
        }
        let changed = applied && existed;
        Ok(StepOutcome { applied, existed, changed, element: None })
    }

    /// Changes what a field holds, if it is that, or becomes it.
    pub(super) fn change_field(
        &mut self,
        n: usize,
        step: &Step,
        field: &Bytes,
    ) -> Result<StepOutcome, RequestError> {
        let Part::Row(wanted, _) = step.operation.subkey(None).part else {
            return self.change_element(n, step);
        };
        let found = self.key.fields.get(field).cloned();
        if self.was_done(n) || wanted == Kind::Value && found.is_none() {
            return self.change_element(n, step);
        }
        let Field { kind, has_head } = found.unwrap_or_default();
        let is_other = kind.is_some_and(|kind| kind != wanted);
        if is_other {
            if !matches!(step.operation, Operation::Set(_)) {
                return Err(Mistyped::OtherKind.into());
            }
            if !matches!(step.only, Only::Always | Only::Present) {
                return Ok(StepOutcome { existed: true, ..StepOutcome::default() });
            }
            self.delete_field(None, field)?;
        } else if wanted != Kind::Value && !has_head && !removes(&step.operation) {
            self.begin_anew()?;
            // It clears nothing: members may be here already, and their head row on its way.
            self.operate(Some(field.clone()), Operation::Expire(None), (usize::MAX, HEAD))?;
            let found = Field { kind: None, has_head: true };
            self.key.fields.insert(field.clone(), found);
        }
        let only = if is_other { Only::Always } else { step.only.clone() };
        let done = self.change_element(n, &Step { only, ..step.clone() })?;
        if let Some(found) = self.key.fields.get_mut(field).filter(|_| done.applied) {
            match removes(&step.operation) {
                false => found.kind = Some(wanted),
                true if wanted == Kind::Value => found.kind = None,
                // Whether others are left is not known.
                true => {}
            }
        }
        Ok(StepOutcome { existed: done.existed || is_other, ..done })
    }

    /// Deletes all that a field holds; for a step, or to make room for what it becomes.
    fn delete_field(&mut self, step: Option<usize>, field: &Bytes) -> Result<(), RequestError> {
        let Some(found) = self.key.fields.get_mut(field) else { return Ok(()) };
        let Some(kind) = found.kind.take() else { return Ok(()) };
        for operation in Operation::deleting(kind, found.has_head) {
            let part = if operation == Operation::Clear { HEAD } else { VALUE };
            self.operate(Some(field.clone()), operation, (step.unwrap_or(usize::MAX), part))?;
        }
        for place in self.of_fields.get(field).into_iter().flatten() {
            self.key.elements[*place] = None;
        }
        Ok(())
    }
}
