//! Evaluates the writes of one Paxos round in order. Only the last state is stored.

use meridian_service::{Condition, ReadValue, RequestError};
use meridian_types::{Hlc, Millis, WriteId};

use super::state::{Expected, State};
use crate::paxos::Make;

/// A client's write.
#[derive(Clone, Debug)]
pub(super) struct Write {
    pub(super) id: WriteId,
    pub(super) condition: Option<Condition>,
    pub(super) expected: Option<Expected>,
    pub(super) make: Make,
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
    /// The expiry of the last write.
    pub(super) expires: Option<Millis>,
    now: Millis,
}

impl Plan {
    pub(super) const fn new(state: State, now: Millis) -> Self {
        Self { state, changed: Changed::Nothing, expires: None, now }
    }

    /// Evaluates the next write. `stamp` must differ from that of every other write to the key.
    pub(super) fn step(&mut self, write: &Write, stamp: Hlc) -> Result<Step, RequestError> {
        let existed = self.state.exists();
        let holds = write.condition.is_none_or(|it| it.holds(existed));
        let is_expected = write.expected.as_ref().is_none_or(|it| self.state.is(it));
        let applied = holds && is_expected && self.apply(&write.make, stamp)?;
        Ok(Step { applied, existed, after: self.state.clone() })
    }

    /// Returns whether the key changed.
    fn apply(&mut self, make: &Make, stamp: Hlc) -> Result<bool, RequestError> {
        let values = match make {
            Make::Nothing => Vec::new(),
            // A deadline in the past deletes, so that no concurrent renewal undoes it.
            Make::Touch { expires: Some(at) } if *at <= self.now && self.state.exists() => {
                Vec::new()
            }
            Make::Put { value, expires } => {
                self.expires = match (expires, &self.state.values[..]) {
                    (Some(expires), _) => *expires,
                    (None, []) => None,
                    (None, [kept]) => kept.expires,
                    (None, several) => return Err(RequestError::Siblings { count: several.len() }),
                };
                vec![ReadValue { value: value.clone(), stamp, expires: self.expires }]
            }
            Make::Touch { expires } => return self.touch(*expires),
        };
        self.state = State { values, stamp, ..State::default() };
        self.changed = Changed::Value;
        let now = self.now;
        self.state.values.retain(|value| value.expires.is_none_or(|at| now < at));
        Ok(true)
    }

    fn touch(&mut self, expires: Option<Millis>) -> Result<bool, RequestError> {
        if self.state.is_collection {
            return Err(meridian_service::Mistyped::OtherKind.into());
        }
        if self.state.values.iter().all(|value| value.expires == expires) {
            return Ok(false);
        }
        self.state.values.iter_mut().for_each(|value| value.expires = expires);
        self.state.dots.clear();
        (self.changed, self.expires) = (self.changed.max(Changed::Expiry), expires);
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(value: &'static str, expires: Option<Option<Millis>>) -> Write {
        let make = Make::Put { value: value.into(), expires };
        Write { id: WriteId::from_bytes([0; 16]), condition: None, expected: None, make }
    }

    fn applied(plan: &mut Plan, write: &Write, stamp: u64) -> bool {
        plan.step(write, Hlc(stamp)).unwrap().applied
    }

    #[test]
    fn of_conditional_writes_in_one_round_the_first_wins() {
        let absent = Write { condition: Some(Condition::Absent), ..put("a", Some(None)) };
        let swap = Write { expected: Some(Expected::Version(0)), ..put("a", Some(None)) };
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
        let touch = |at| Write { make: Make::Touch { expires: Some(Millis(at)) }, ..put("", None) };
        assert!(!applied(&mut plan, &touch(20), 3) && applied(&mut plan, &touch(10), 4));
        assert!(!plan.state.exists() && plan.changed == Changed::Value);
        assert!(!applied(&mut plan, &touch(30), 5));
    }

    #[test]
    fn a_collected_tombstone_matches_readers_of_an_absent_key_only() {
        let mut plan = Plan::new(State::default(), Millis(10));
        applied(&mut plan, &put("a", None), 1);
        let saw_value = Expected::Version(plan.state.version());
        applied(&mut plan, &Write { make: Make::Nothing, ..put("", None) }, 2);
        let saw_tombstone = Expected::Version(plan.state.version());
        assert!(!plan.state.is(&saw_value) && !plan.state.is(&Expected::Version(0)));
        assert!(State::default().is(&saw_tombstone) && !State::default().is(&saw_value));
    }
}
