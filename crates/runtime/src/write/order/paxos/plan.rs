//! Evaluates the writes of one Paxos round in order. Only the last state is stored.

use meridian_service::{Condition, Mistyped, Precondition, ReadValue, RequestError};
use meridian_types::{Hlc, Millis, WriteId};

use super::retries::Submitted;
use super::state::{Expected, State};
use crate::replica::{Edit, Update, is_repeatable};

/// A client's write.
#[derive(Clone, Debug)]
pub(super) struct Write {
    pub(super) id: WriteId,
    pub(super) condition: Option<Condition>,
    /// The round turns it into [`Self::expected`], because that may need a merge.
    pub(super) precondition: Option<Box<Precondition>>,
    pub(super) expected: Option<Expected>,
    pub(super) edit: Edit,
    /// Set if the coordinator retries after an unknown outcome.
    pub(super) submitted: Option<Submitted>,
}

impl Write {
    /// Whether a client's write must not run again even if it changed nothing: a repeat could find
    /// a newer value. A delete that reports whether the key existed runs as a conditional one.
    pub(super) fn is_final(&self, step: &Step) -> bool {
        let is_final = match self.edit {
            Edit::Put { .. } => false,
            Edit::Delete => self.condition == Some(Condition::Present) && !step.existed,
            Edit::Touch(_) => true,
        };
        is_final && is_repeatable(Some(self.id))
    }
}

/// The result of one write.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Step {
    pub(super) applied: bool,
    /// Whether the key existed before.
    pub(super) existed: bool,
    pub(super) after: State,
}

/// What a round changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Changed {
    Nothing,
    Expiry,
    Value,
}

/// The writes of a round so far.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) state: State,
    pub(super) changed: Changed,
    now: Millis,
}

impl Plan {
    pub(super) const fn new(state: State, now: Millis) -> Self {
        Self { state, changed: Changed::Nothing, now }
    }

    /// Evaluates the next write. `stamp` must differ from that of every other write to the key.
    pub(super) fn step(&mut self, write: &Write, stamp: Hlc) -> Result<Step, RequestError> {
        let existed = self.state.exists();
        let update = self.evaluate(write)?;
        let applied = update.is_some();
        update.into_iter().for_each(|update| self.apply(update, stamp));
        Ok(Step { applied, existed, after: self.state.clone() })
    }

    fn evaluate(&self, write: &Write) -> Result<Option<Update>, RequestError> {
        if write.expected.as_ref().is_some_and(|expected| !self.state.is(expected)) {
            return Ok(None);
        }
        let current = (&self.state.values[..], self.state.merges);
        let update = write.edit.clone().evaluate(write.condition, current, self.now)?;
        let renews = matches!(write.edit, Edit::Touch(_)) && update != Some(Update::Delete);
        if renews && self.state.is_collection {
            return Err(Mistyped::OtherKind.into());
        }
        Ok(update)
    }

    fn apply(&mut self, update: Update, stamp: Hlc) {
        let values = match update {
            Update::Put { value, expires } if expires.is_none_or(|at| self.now < at) => {
                vec![ReadValue { value, stamp, expires }]
            }
            Update::Put { .. } | Update::Delete => Vec::new(),
            Update::Renew(expires) => {
                self.state.values.iter_mut().for_each(|value| value.expires = expires);
                (self.state.dots, self.state.outline_version) = (Vec::new(), None);
                self.changed = self.changed.max(Changed::Expiry);
                return;
            }
        };
        (self.state, self.changed) = (State { values, stamp, ..State::default() }, Changed::Value);
    }

    /// The one update that has the effect of all steps, if they have changed the key.
    pub(super) fn update(&self) -> Update {
        match (self.state.values.first().cloned(), self.changed) {
            (None, _) => Update::Delete,
            (Some(last), Changed::Expiry) => Update::Renew(last.expires),
            (Some(ReadValue { value, expires, .. }), _) => Update::Put { value, expires },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(value: &'static str, expires: Option<Option<Millis>>) -> Write {
        let edit = Edit::Put { value: value.into(), expires };
        Write {
            id: WriteId::from_bytes([0; 16]),
            condition: None,
            precondition: None,
            expected: None,
            edit,
            submitted: None,
        }
    }

    fn saw(version: u64) -> Expected {
        Expected::Version(version, <_>::default())
    }

    fn applied(plan: &mut Plan, write: &Write, stamp: u64) -> bool {
        plan.step(write, Hlc(stamp)).unwrap().applied
    }

    #[test]
    fn of_conditional_writes_in_one_round_the_first_wins() {
        let absent = Write { condition: Some(Condition::Absent), ..put("a", Some(None)) };
        let swap = Write { expected: Some(saw(0)), ..put("a", Some(None)) };
        for write in [absent, swap] {
            let mut plan = Plan::new(State::default(), Millis(10));
            assert!(applied(&mut plan, &write, 1) && !applied(&mut plan, &write, 2));
            assert_eq!(plan.state.stamp, Hlc(1));
        }
    }

    #[test]
    fn expiry_is_kept_changed_and_observed_within_a_round() {
        let mut plan = Plan::new(State::default(), Millis(10));
        assert!(applied(&mut plan, &put("a", Some(Some(Millis(20)))), 1));
        assert!(applied(&mut plan, &put("b", None), 2));
        assert_eq!(plan.state.values[0].expires, Some(Millis(20)));
        let touch = |at| Write { edit: Edit::Touch(Some(Millis(at))), ..put("", None) };
        assert!(!applied(&mut plan, &touch(20), 3) && applied(&mut plan, &touch(10), 4));
        assert!(!plan.state.exists() && plan.changed == Changed::Value);
        assert!(!applied(&mut plan, &touch(30), 5));
    }

    #[test]
    fn a_collected_tombstone_matches_readers_of_an_absent_key_only() {
        let mut plan = Plan::new(State::default(), Millis(10));
        applied(&mut plan, &put("a", None), 1);
        let saw_value = saw(plan.state.version());
        applied(&mut plan, &Write { edit: Edit::Delete, ..put("", None) }, 2);
        let saw_tombstone = saw(plan.state.version());
        assert!(!plan.state.is(&saw_value) && !plan.state.is(&saw(0)));
        assert!(State::default().is(&saw_tombstone) && !State::default().is(&saw_value));
    }
}
