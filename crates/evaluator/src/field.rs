//! Steps on the fields of a map. A field holds any data type except a map.
//!
//! A field gets a head row before it holds anything but a value, so one point read proves that a
//! field has no other rows.

use bytes::Bytes;
use meridian_crdt::typed::{Element, Kind, Operation, Part};
use meridian_service::{Mistyped, Only, Step, StepOutcome};

use crate::change::{Changing, holds, removes};
use crate::{Snapshot, Stop};

impl<S: Snapshot> Changing<'_, '_, S> {
    /// Deletes a field, whatever it holds.
    pub(crate) fn clear_field(&mut self, field: &Bytes, only: &Only) -> Result<StepOutcome, Stop> {
        let kind = self.overlay.field_kind(self.key, field, None)?;
        let existed = kind.is_some();
        let applied = holds(only, existed.then_some(&Element::On), &Operation::Clear);
        if let Some(kind) = kind.filter(|_| applied) {
            self.delete_field(field, kind)?;
        }
        Ok(StepOutcome { applied, existed, changed: applied && existed, element: None })
    }

    /// Changes an element of a field. Only `Set` may replace a field of another type.
    pub(crate) fn change_field(&mut self, field: &Bytes, step: &Step) -> Result<StepOutcome, Stop> {
        let subkey = step.operation.subkey(Some(field.clone()));
        let Part::Row(wanted, _) = subkey.part else {
            return self.change_element(step, &step.only);
        };
        let kind = self.overlay.field_kind(self.key, field, Some(&subkey))?;
        if let Some(other) = kind.filter(|kind| *kind != wanted) {
            if !matches!(step.operation, Operation::Set(_)) {
                return Err(Mistyped::OtherKind.into());
            }
            if !matches!(step.only, Only::Always | Only::Present) {
                return Ok(StepOutcome { existed: true, ..StepOutcome::default() });
            }
            self.delete_field(field, other)?;
            return Ok(StepOutcome { existed: true, ..self.change_element(step, &Only::Always)? });
        }
        let needs_head = wanted != Kind::Value && !removes(&step.operation);
        if needs_head && self.overlay.field_needs_head(self.key, field)? {
            self.drop_old_expiry()?;
            // This head row clears nothing: another replica's members may precede its head row.
            self.overlay.write(self.key, Some(field), &Operation::Expire(None))?;
        }
        self.change_element(step, &step.only)
    }

    fn delete_field(&mut self, field: &Bytes, kind: Kind) -> Result<(), Stop> {
        let has_head = self.overlay.field_has_head(self.key, field)?;
        self.overlay.reset_counters(self.key, Some(field), kind)?;
        Operation::deleting(kind, has_head)
            .try_for_each(|operation| self.overlay.write(self.key, Some(field), &operation))
    }
}
