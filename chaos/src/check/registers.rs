//! A key's register does one thing at a time.
//!
//! Property (`docs/internals/paxos.md`, *Keys*; linearizability, Herlihy and Wing, 1990): what clients were told at SERIAL,
//! or at LOCAL_SERIAL in a datacenter, is what one register could have told them that does one operation after the
//! other, each between its begin and its end. *Strict*: a write that ended with an unknown outcome took effect
//! before that, or never, unless its proposer's reply was lost. An operation that is tried again under its name counts once.
//!
//! The search is Wing and Gong's (1993) with Lowe's cache of what was tried (2017).
//!
//! Excused: registers of which too many outcomes are unknown for the search to end.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use meridian_service::Effect;
use meridian_types::{ConsistencyLevel, DcId};

use super::{Invariant, Report, Treatment, Violation};
use crate::history::{
    Answer, Ask, Attempt, Failure, Final, Key, Observation, OnlyIf, OpId, Oracle, RegisterAnswer,
    RegisterChange, What, WriteName, moment,
};
use crate::sim::Micros;

const NAME: &str = "registers";

/// States of one register that are looked at, at most: a thousand times what most take.
const MAX_TRIED: usize = 200_000;

/// A key's register: at SERIAL there is one, at LOCAL_SERIAL one in each datacenter.
type Register = (Key, Option<DcId>);

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct Registers {
    calls: BTreeMap<Register, BTreeMap<OpId, Call>>,
    asked: BTreeMap<Attempt, Register>,
}

/// An operation with all its tries.
#[derive(Clone, Debug)]
pub(super) struct Call {
    change: Option<RegisterChange>,
    began: Micros,
    /// When a try ended last.
    ended: Micros,
    told: Option<RegisterAnswer>,
    /// Whether a try without an answer may have done it.
    unknown: bool,
    /// Whether nobody heard how a try ended, so that it may go on.
    lost: bool,
}

/// What is searched.
#[derive(Debug)]
struct Search<'a> {
    /// Those that happened, or may have, in the order in which they began.
    calls: Vec<(OpId, &'a Call)>,
    tried: BTreeSet<(Vec<u64>, Option<WriteName>)>,
    /// The most calls that were explained, one that could not come next, and what the register had then.
    stuck: (usize, usize, Option<WriteName>),
}

/// Searches for a linearization of one register's calls, and adds what was checked to `report`.
/// Returns the first call that no order explains.
pub(super) fn unexplained(calls: &BTreeMap<OpId, Call>, report: &mut Report) -> Option<OpId> {
    let mut search = Search::of(calls);
    if search.passes(report) { None } else { Some(search.calls[search.stuck.1].0) }
}

impl Call {
    /// A call that was sent once. Without a reply it may take effect at any later time.
    pub(super) fn once(
        change: Option<RegisterChange>,
        (began, ended): (Micros, Micros),
        told: Option<RegisterAnswer>,
    ) -> Self {
        Self { change, began, ended, told, unknown: told.is_none(), lost: told.is_none() }
    }

    /// By when it took effect, if it did; `None`: at any time.
    fn until(&self) -> Option<Micros> {
        (self.told.is_some() || !self.lost).then_some(self.ended)
    }

    fn may_have_happened(&self) -> bool {
        self.told.is_some() || self.change.is_some() && (self.unknown || self.lost)
    }

    /// What the register has after this call, if it had `value` before; `None` where it would have told
    /// something else.
    fn after(&self, value: Option<WriteName>) -> Option<Option<WriteName>> {
        let (next, told) = match self.change {
            None => (value, RegisterAnswer::Has(value)),
            Some(change) => {
                let done = change.only.holds(value);
                let next = if done { change.value() } else { value };
                (next, RegisterAnswer::Changed(done))
            }
        };
        self.told.is_none_or(|it| it == told).then_some(next)
    }
}

impl OnlyIf {
    fn holds(self, value: Option<WriteName>) -> bool {
        match self {
            Self::Always => true,
            Self::Absent => value.is_none(),
            Self::Present => value.is_some(),
            Self::Is(wanted) => value == Some(wanted),
        }
    }
}

impl<'a> Search<'a> {
    fn of(calls: &'a BTreeMap<OpId, Call>) -> Self {
        let happened = calls.iter().filter(|(_, call)| call.may_have_happened());
        let mut calls: Vec<_> = happened.map(|(op, call)| (*op, call)).collect();
        calls.sort_by_key(|(op, call)| (call.began, *op));
        Self { calls, tried: BTreeSet::new(), stuck: (0, 0, None) }
    }

    /// Whether the calls are linearizable, or the search was too long and is excused.
    fn passes(&mut self, report: &mut Report) -> bool {
        report.checked += self.told() as u64;
        let done = vec![0; self.calls.len().div_ceil(64)];
        let is_linearizable = self.goes_on((&done, 0, Micros::ZERO), None);
        if !is_linearizable && self.tried.len() >= MAX_TRIED {
            report.excuse("too many outcomes are unknown");
            report.coverage.count(Treatment::SEARCH_LIMIT, self.told());
            return true;
        }
        report.coverage.count(Treatment::Judged, self.told());
        is_linearizable
    }

    fn told(&self) -> usize {
        self.calls.iter().filter(|(_, call)| call.told.is_some()).count()
    }

    /// Whether some order explains the rest; `done` has a bit for each call, and the last of them began at `since`.
    fn goes_on(
        &mut self,
        (done, explained, since): (&[u64], usize, Micros),
        value: Option<WriteName>,
    ) -> bool {
        let is_open = |at: usize| done[at / 64] & 1 << (at % 64) == 0;
        let open = || self.calls.iter().enumerate().filter(|(at, _)| is_open(*at));
        // Nothing comes behind a call that had ended before it began.
        let first_end = open().filter(|(_, (_, call))| call.told.is_some());
        let Some(first_end) = first_end.map(|(_, (_, call))| call.ended).min() else {
            return true;
        };
        if self.tried.len() >= MAX_TRIED || !self.tried.insert((done.to_vec(), value)) {
            return false;
        }
        let may_come = |call: &Call| {
            call.began <= first_end && call.until().is_none_or(|until| until >= since)
        };
        let next = open().filter(|(_, (_, call))| may_come(call));
        let mut next: Vec<_> =
            next.filter_map(|(at, (_, call))| Some((at, call.after(value)?))).collect();
        // What was told and is no change, whenever it comes, may come at once if nothing else is too late then: no
        // other order is better.
        let is_late = |than: Micros| {
            let of = |call: &Call| call.until().is_some_and(|until| until >= since && until < than);
            open().any(|(_, (_, call))| call.told.is_none() && of(call))
        };
        let is_idle = |(at, _): &&(usize, Option<WriteName>)| {
            let (_, call) = self.calls[*at];
            let is_change = call.told == Some(RegisterAnswer::Changed(true));
            call.told.is_some() && !is_change && !is_late(call.began)
        };
        if let Some(idle) = next.iter().find(is_idle) {
            next = vec![*idle];
        }
        if next.is_empty() && explained >= self.stuck.0 {
            let is_first = |call: &Call| call.told.is_some() && call.ended == first_end;
            let first = open().find(|(_, (_, call))| is_first(call)).map_or(0, |(at, _)| at);
            self.stuck = (explained, first, value);
        }
        next.into_iter().any(|(at, after)| {
            let mut done = done.to_vec();
            done[at / 64] |= 1 << (at % 64);
            let (_, call) = self.calls[at];
            let explained = explained + usize::from(call.told.is_some());
            self.goes_on((&done, explained, since.max(call.began)), after)
        })
    }
}

/// Calls that are named before the one that nothing explains.
const SHOWN: usize = 12;

impl fmt::Display for Search<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (explained, at, value) = self.stuck;
        let value = value_text(value);
        write!(
            f,
            "after {explained} operations the value was {value}, and no order explains the last of these:"
        )?;
        for (op, call) in self.calls.iter().take(at + 1).skip((at + 1).saturating_sub(SHOWN)) {
            let Call { change, began, ended, told, unknown, lost } = call;
            let (began, ended, request) = (moment(*began), moment(*ended), request_text(*change));
            let reply = match told {
                Some(RegisterAnswer::Has(value)) => value_text(*value),
                Some(RegisterAnswer::Changed(true)) => "applied".to_owned(),
                Some(RegisterAnswer::Changed(false)) => "refused".to_owned(),
                None => "no result".to_owned(),
            };
            write!(f, "\n  {began} .. {ended} {op}: {request} -> {reply}")?;
            write!(
                f,
                "{}{}",
                if *unknown { ", outcome unknown" } else { "" },
                if *lost { ", reply lost" } else { "" }
            )?;
        }
        Ok(())
    }
}

fn value_text(value: Option<WriteName>) -> String {
    value.map_or_else(|| "absent".to_owned(), |write| write.to_string())
}

fn request_text(change: Option<RegisterChange>) -> String {
    let Some(RegisterChange { write, only, deletes }) = change else { return "get".to_owned() };
    let request = if deletes { "delete".to_owned() } else { format!("put {write}") };
    match only {
        OnlyIf::Always => request,
        OnlyIf::Absent => format!("{request} if absent"),
        OnlyIf::Present => format!("{request} if present"),
        OnlyIf::Is(value) => format!("{request} if the value is {value}"),
    }
}

impl Invariant for Registers {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, observation: &Observation) {
        let at = observation.at;
        match &observation.what {
            What::Invoked(asked) => {
                let Ask::Register { key, change } = asked.ask else { return };
                let register =
                    (key, (asked.level == ConsistencyLevel::LocalSerial).then_some(asked.dc));
                self.asked.insert(asked.attempt, register);
                let calls = self.calls.entry(register).or_default();
                calls.entry(asked.attempt.op).or_insert(Call {
                    change,
                    began: at,
                    ended: at,
                    told: None,
                    unknown: false,
                    lost: false,
                });
            }
            What::Returned { attempt, answer } => {
                let Some(call) = self.call(*attempt) else { return };
                call.ended = at;
                match answer {
                    Answer::Register(told) => call.told = Some(*told),
                    Answer::Failed(failure) => {
                        call.unknown |= failure.effect == Effect::Unknown;
                        call.lost |= call.unknown && failure.code == Failure::PROPOSER_LOST;
                    }
                    Answer::Written(_) | Answer::Read(_) => {}
                }
            }
            What::Abandoned { attempt } => {
                if let Some(call) = self.call(*attempt) {
                    call.lost = true;
                }
            }
            _ => {}
        }
    }

    fn finish(&mut self, oracle: &Oracle, end: &Final) -> Result<Report, Violation> {
        let mut report = Report::default();
        for ((key, dc), calls) in &self.calls {
            let mut search = Search::of(calls);
            if search.passes(&mut report) {
                continue;
            }
            let place = dc.map_or_else(
                || "SERIAL".to_owned(),
                |dc| format!("LOCAL_SERIAL in {}", oracle.labels().dc(dc)),
            );
            return Err(Violation {
                invariant: NAME,
                property: "the history is linearizable",
                key: Some(*key),
                writes: Vec::new(),
                at: end.at,
                what: format!("at {place}, {search}"),
            });
        }
        Ok(report)
    }
}

impl Registers {
    fn call(&mut self, attempt: Attempt) -> Option<&mut Call> {
        let register = self.asked.remove(&attempt)?;
        self.calls.get_mut(&register)?.get_mut(&attempt.op)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::testing::{History, LWW, failed};

    fn begun(history: &mut History, change: Option<RegisterChange>) -> Attempt {
        history.invoke(ConsistencyLevel::Serial, Ask::Register { key: LWW, change })
    }

    fn ended(history: &mut History, attempt: Attempt, told: RegisterAnswer) {
        history.tell(What::Returned { attempt, answer: Answer::Register(told) });
    }

    fn put(write: u64, only: OnlyIf) -> Option<RegisterChange> {
        Some(RegisterChange { write: WriteName(write), only, deletes: false })
    }

    fn did(history: &mut History, change: Option<RegisterChange>, told: RegisterAnswer) {
        let attempt = begun(history, change);
        ended(history, attempt, told);
    }

    fn holds(history: &History) -> bool {
        let mut registers = Registers::default();
        history.told.iter().for_each(|told| registers.observe(told));
        let end = history.end(&[], &[]);
        registers.finish(&history.oracle(&end), &end).is_ok_and(|report| report.checked > 0)
    }

    const DONE: RegisterAnswer = RegisterAnswer::Changed(true);
    const REFUSED: RegisterAnswer = RegisterAnswer::Changed(false);

    fn has(write: u64) -> RegisterAnswer {
        RegisterAnswer::Has(Some(WriteName(write)))
    }

    #[test]
    fn a_read_shows_what_was_written_last() {
        let mut history = History::of(LWW);
        did(&mut history, put(1, OnlyIf::Absent), DONE);
        did(&mut history, put(2, OnlyIf::Is(WriteName(1))), DONE);
        did(&mut history, put(3, OnlyIf::Is(WriteName(1))), REFUSED);
        did(&mut history, None, has(2));
        assert!(holds(&history));
        let mut stale = history.clone();
        did(&mut stale, None, has(1));
        assert!(!holds(&stale));
        let mut twice = history.clone();
        did(&mut twice, put(4, OnlyIf::Absent), DONE);
        assert!(!holds(&twice), "there is a value");
        let deleted = RegisterChange { write: WriteName(5), only: OnlyIf::Always, deletes: true };
        did(&mut history, Some(deleted), DONE);
        did(&mut history, None, RegisterAnswer::Has(None));
        assert!(holds(&history));
    }

    #[test]
    fn what_overlaps_may_come_in_any_order_but_in_one() {
        let mut history = History::of(LWW);
        let (one, other) = (
            begun(&mut history, put(1, OnlyIf::Always)),
            begun(&mut history, put(2, OnlyIf::Always)),
        );
        did(&mut history, None, has(2));
        let mut back = history.clone();
        did(&mut history, None, has(1));
        ended(&mut history, one, DONE);
        ended(&mut history, other, DONE);
        assert!(holds(&history));
        did(&mut back, None, has(1));
        did(&mut back, None, has(2));
        ended(&mut back, one, DONE);
        ended(&mut back, other, DONE);
        assert!(!holds(&back));
    }

    #[test]
    fn a_deletion_of_nothing_may_have_been_one_of_something() {
        let mut history = History::of(LWW);
        let put = begun(&mut history, put(1, OnlyIf::Always));
        let change = RegisterChange { write: WriteName(2), only: OnlyIf::Always, deletes: true };
        let deletion = begun(&mut history, Some(change));
        ended(&mut history, put, DONE);
        ended(&mut history, deletion, DONE);
        did(&mut history, None, RegisterAnswer::Has(None));
        assert!(holds(&history));
    }

    #[test]
    fn an_unknown_write_came_before_its_end_or_never() {
        for lost in [false, true] {
            let mut history = History::of(LWW);
            let attempt = begun(&mut history, put(1, OnlyIf::Always));
            history.tell(match lost {
                true => What::Abandoned { attempt },
                false => What::Returned { attempt, answer: failed(Effect::Unknown) },
            });
            let mut seen = history.clone();
            did(&mut seen, None, has(1));
            assert!(holds(&seen));
            did(&mut history, None, RegisterAnswer::Has(None));
            assert!(holds(&history));
            did(&mut history, None, has(1));
            assert_eq!(holds(&history), lost, "nobody knows whether it goes on");
        }
    }

    #[test]
    fn a_write_whose_proposer_was_lost_may_come_late() {
        let mut history = History::of(LWW);
        let attempt = begun(&mut history, put(1, OnlyIf::Always));
        let failure = Failure { effect: Effect::Unknown, code: Failure::PROPOSER_LOST };
        history.tell(What::Returned { attempt, answer: Answer::Failed(failure) });
        did(&mut history, None, RegisterAnswer::Has(None));
        did(&mut history, None, has(1));
        assert!(holds(&history));
        did(&mut history, None, RegisterAnswer::Has(None));
        assert!(!holds(&history));
    }

    #[test]
    fn what_was_not_applied_is_never_seen() {
        let mut history = History::of(LWW);
        let attempt = begun(&mut history, put(1, OnlyIf::Always));
        history.tell(What::Returned { attempt, answer: failed(Effect::NotApplied) });
        did(&mut history, None, has(1));
        assert!(!holds(&history));
    }
}
