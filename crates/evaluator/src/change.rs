//! Runs the steps of a change.

use meridian_crdt::typed::{Element, Kind, Operation, Selection, Span, Subkey};
use meridian_service::{
    ChangeOutcome, Condition, End, Mistyped, Only, Pop, RequestError, Shows, Step, StepOutcome,
    WriteCondition,
};

use crate::budget::MAX_REPLY_BYTES;
use crate::overlay::{KeyId, Overlay, single_row};
use crate::{Snapshot, Stop};

/// The parts of a checked [`meridian_service::Change`] that the evaluator needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan<'p> {
    pub(crate) kind: Option<Kind>,
    pub(crate) replaces: bool,
    pub(crate) condition: WriteCondition,
    pub(crate) steps: &'p [Step],
    pub(crate) pop: Option<Pop>,
    pub(crate) shows: Shows,
}

/// A change in progress.
pub(crate) struct Changing<'c, 'a, S: Snapshot> {
    pub(crate) overlay: &'c mut Overlay<'a, S>,
    pub(crate) key: KeyId,
    /// The key's type. A collection keeps it, and its expiry, until the change is over, even if a
    /// step removes its last element.
    pub(crate) kind: Option<Kind>,
    /// Whether the last step has already applied the TTL of the next one.
    pub(crate) has_changed_ttl: bool,
    /// The step after the current one.
    next: Option<&'c Step>,
    shows: Shows,
}

impl<S: Snapshot> Overlay<'_, S> {
    pub(crate) fn change(&mut self, key: KeyId, plan: Plan<'_>) -> Result<ChangeOutcome, Stop> {
        let pop = plan.kind.zip(plan.pop.map(|pop| self.selection_of(pop)));
        if let Some((kind, selection)) = &pop {
            self.open_index(key, *kind, selection)?;
        }
        let likely = plan.steps.first().map(likely_row);
        let kind = self.kind(key, likely.as_ref())?;
        let holds = match plan.condition {
            None => true,
            Some(Condition::Absent) => kind.is_none(),
            Some(Condition::Present) => kind.is_some(),
        };
        if !holds {
            return Ok(ChangeOutcome { kind, ..ChangeOutcome::default() });
        }
        let shows = if pop.is_some() { Shows::Before } else { plan.shows };
        let is_other = kind.is_some() && plan.kind.is_some_and(|wanted| kind != Some(wanted))
            // A list has the kind of a register, but not its row.
            || [kind, plan.kind] == [Some(Kind::MvRegister); 2]
                && self.visible(key, &single_row(None, Kind::MvRegister))?.is_none();
        let mut changing = Changing { shows, ..Changing::new(self, key, kind) };
        if is_other {
            if !plan.replaces {
                return Err(Mistyped::OtherKind.into());
            }
            changing.delete()?;
        }
        let steps = match pop {
            Some((kind, selection)) => changing.pop(kind, &selection)?,
            None => {
                let (mut steps, mut bytes) = (Vec::with_capacity(plan.steps.len()), 0);
                for (at, step) in plan.steps.iter().enumerate() {
                    changing.next = plan.steps.get(at + 1);
                    let done = changing.step(step)?;
                    bytes += done.element.as_ref().map_or(0, value_bytes);
                    if bytes > MAX_REPLY_BYTES {
                        return Err(Stop::Failed(RequestError::AnswerFull {
                            limit: MAX_REPLY_BYTES,
                        }));
                    }
                    steps.push(done);
                }
                steps
            }
        };
        Ok(ChangeOutcome { applied: true, kind, steps, stamp: self.request_stamp() })
    }

    fn selection_of(&mut self, Pop { end, count }: Pop) -> Selection {
        let span = match end {
            End::Random => Span::Random {
                seed: self.seed.unwrap_or_else(|| self.snapshot.random()),
                repeats: false,
            },
            End::Lowest | End::Highest => Span::All,
        };
        Selection { span, reversed: end == End::Highest, skip: 0, count: count as u64 }
    }
}

/// The size of the stored values in a step's result. A member only repeats the request.
fn value_bytes(element: &Element) -> usize {
    match element {
        Element::Value(value) => value.len(),
        Element::Versions(versions) => versions.iter().map(|it| it.len()).sum(),
        _ => 0,
    }
}

/// The row that most likely proves the key's type before a step.
fn likely_row(step: &Step) -> Subkey {
    match &step.operation {
        Operation::Clear => Operation::Delete.subkey(step.field.clone()),
        operation => operation.subkey(step.field.clone()),
    }
}

impl<'c, 'a, S: Snapshot> Changing<'c, 'a, S> {
    pub(crate) const fn new(
        overlay: &'c mut Overlay<'a, S>,
        key: KeyId,
        kind: Option<Kind>,
    ) -> Self {
        Self { overlay, key, kind, has_changed_ttl: false, next: None, shows: Shows::Nothing }
    }

    fn step(&mut self, step: &Step) -> Result<StepOutcome, Stop> {
        self.overlay.budget.charge(1, 0);
        self.overlay.budget.check()?;
        match (&step.operation, &step.field) {
            (Operation::Clear, None) => {
                let existed = self.kind.is_some();
                let applied = holds(&step.only, existed.then_some(&Element::On), &step.operation);
                if applied {
                    self.delete()?;
                }
                Ok(StepOutcome { applied, existed, changed: applied && existed, element: None })
            }
            (Operation::Expire(at), _) => self.expire(*at, &step.only),
            (Operation::Clear, Some(field)) => self.clear_field(field, &step.only),
            (_, Some(field)) => self.change_field(field, step),
            (_, None) => self.change_element(step, &step.only),
        }
    }

    fn pop(&mut self, kind: Kind, selection: &Selection) -> Result<Vec<StepOutcome>, Stop> {
        let mut popped = Vec::new();
        if self.kind.is_none() {
            return Ok(popped);
        }
        for member in self.overlay.select(self.key, kind, selection)?.members {
            let removal = match member {
                Element::Member(name) => Operation::Remove(name),
                Element::Scored(name, _) => Operation::Unscore(name),
                _ => continue,
            };
            popped.push(self.change_element(&Step::new(removal), &Only::Present)?);
        }
        popped.retain(|step| step.existed);
        Ok(popped)
    }

    /// Applies a step to its row if `only` holds.
    pub(crate) fn change_element(&mut self, step: &Step, only: &Only) -> Result<StepOutcome, Stop> {
        let Step { field, operation, .. } = step;
        let subkey = operation.subkey(field.clone());
        self.overlay.unload();
        let row = self.overlay.load(self.key, &subkey)?;
        let before = self.overlay.take_visible(self.key, row)?.map(|it| it.element);
        let (existed, removes) = (before.is_some(), removes(operation));
        let applied = holds(only, before.as_ref(), operation);
        if !applied || removes && !existed {
            let element = before.filter(|_| self.shows != Shows::Nothing);
            return Ok(StepOutcome { applied, existed, changed: false, element });
        }
        if matches!(operation, Operation::Insert(_) | Operation::Score(..) | Operation::Raise(..)) {
            self.overlay.keep_change(self.key, row)?;
        }
        let known = self.overlay.keys[self.key].known_kind();
        match removes {
            true => self.overlay.write(self.key, field.as_ref(), operation)?,
            false => self.add(step, self.next)?,
        }
        let after = self.overlay.take_visible(self.key, row)?.map(|it| it.element);
        if after.is_some() {
            self.kind = subkey.kind();
            self.overlay.keys[self.key].keep_kind(known, self.kind);
            if self.kind != Some(Kind::Value) {
                self.overlay.set_witness(self.key, row);
            }
        }
        let changed = before != after;
        if !changed
            && matches!(
                operation,
                Operation::Add(_) | Operation::AddFloat(_) | Operation::Absorb(..)
            )
        {
            self.overlay.abort_watches(self.key)?;
        }
        let element = match self.shows {
            Shows::Nothing => None,
            Shows::Before => before,
            Shows::After => after,
        };
        Ok(StepOutcome { applied: true, existed, changed, element })
    }

    /// Deletes the key, whatever its type.
    pub(crate) fn delete(&mut self) -> Result<(), Stop> {
        let Some(kind) = self.kind.take() else { return Ok(()) };
        let has_more = kind != Kind::Value || self.overlay.has_rows_beside_value(self.key)?;
        self.overlay.reset_counters(self.key, None, kind)?;
        Operation::deleting(kind, has_more)
            .try_for_each(|operation| self.overlay.write(self.key, None, &operation))
    }
}

/// Whether an operation removes an element.
pub(crate) fn removes(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::Delete | Operation::Remove(_) | Operation::Unscore(_) | Operation::Switch(false)
    )
}

/// Whether a step's precondition holds for its element.
pub(crate) fn holds(only: &Only, before: Option<&Element>, operation: &Operation) -> bool {
    let score = match before {
        Some(Element::Scored(_, score)) => Some(*score),
        _ => None,
    };
    let next = match operation {
        Operation::Score(_, next) => Some(*next),
        Operation::Raise(_, by) => score.map(|score| score + by),
        _ => None,
    };
    match only {
        Only::Always => true,
        Only::Absent => before.is_none(),
        Only::Present => before.is_some(),
        Only::Value(value) => matches!(before, Some(Element::Value(is)) if is == value),
        Only::Higher => score.is_none_or(|score| next > Some(score)),
        Only::Lower => score.is_none_or(|score| next < Some(score)),
        Only::PresentAndHigher => score.is_some_and(|score| next > Some(score)),
        Only::PresentAndLower => score.is_some_and(|score| next < Some(score)),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn a_new_score_is_compared_with_the_current_one() {
        let member = Bytes::from_static(b"m");
        let before = Element::Scored(member.clone(), 2.0);
        let score = |score| Operation::Score(member.clone(), score);
        assert!(holds(&Only::Higher, Some(&before), &score(3.0)));
        assert!(!holds(&Only::Higher, Some(&before), &score(2.0)));
        assert!(!holds(&Only::Lower, Some(&before), &score(2.0)));
        assert!(holds(&Only::Lower, Some(&before), &Operation::Raise(member.clone(), -1.0)));
        assert!(holds(&Only::Higher, None, &score(0.0)), "a missing member passes both");
        assert!(holds(&Only::PresentAndHigher, Some(&before), &score(3.0)));
        assert!(!holds(&Only::PresentAndLower, Some(&before), &score(3.0)));
        assert!(!holds(&Only::PresentAndHigher, None, &score(0.0)));
    }
}
