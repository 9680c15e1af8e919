//! The contracts of lists that are used as queues.
//!
//! Clients push distinct values to the right of key 0, move them from its left to other keys, and pop
//! from the left of any key. Objects with a write below a quorum are not judged. Excuses: none.

use std::collections::BTreeSet;

use meridian_types::ConsistencyLevel;

use super::{Anomaly, Contract, Report, TableFacts, Treatment};
use crate::history::{Call, Command, DataType, Op, Reply};

/// The key to which clients push.
const QUEUE: u8 = 0;

pub(super) fn applies(calls: &[&Call]) -> bool {
    calls.iter().flat_map(|call| &call.commands).any(|it| it.data == DataType::List)
}

/// One command of a call.
#[derive(Clone, Debug)]
struct Event<'a> {
    call: &'a Call,
    key: u8,
    op: Op,
    /// The values in the reply; `None` if the outcome is unknown.
    values: Option<Vec<i64>>,
}

impl Event<'_> {
    fn returned(&self, value: i64) -> bool {
        self.values.as_ref().is_some_and(|values| values.contains(&value))
    }

    fn takes_from(&self, key: u8) -> bool {
        self.key == key && matches!(self.op, Op::Pop | Op::Move(_))
    }

    /// Whether it may have removed this value from its key.
    fn may_have_taken(&self, key: u8, value: i64) -> bool {
        self.takes_from(key) && (self.values.is_none() || self.returned(value))
    }
}

struct Queue<'a, 'b> {
    events: Vec<Event<'a>>,
    table: &'b TableFacts,
}

pub(super) fn check<'a>(
    contract: Contract,
    calls: &[&'a Call],
    table: &TableFacts,
    report: &mut Report,
) -> Result<(), Anomaly<'a>> {
    let has_weak_write = calls.iter().any(|call| !call.only_reads() && !table.is_durable(call));
    let mut events = Vec::new();
    for &call in calls {
        for (at, &Command { key, op, .. }) in call.commands.iter().enumerate() {
            let values = call.result.as_ref().ok().map(|replies| match replies.get(at) {
                Some(Reply::Elements(all)) => all.iter().map(|it| it.1).collect(),
                _ => Vec::new(),
            });
            events.push(Event { call, key, op, values });
        }
    }
    let queue = Queue { events, table };
    for event in queue.events.iter().filter(|event| event.values.is_some()) {
        let is_weak_read = || {
            !event.call.is_final
                && !table.is_durable(event.call)
                && !queue.pushes().any(|(push, _)| queue.must_see(event, push))
        };
        let treatment = match contract {
            Contract::Atomicity if !event.call.is_final => Treatment::Exempt,
            _ if has_weak_write => Treatment::BELOW_QUORUM,
            Contract::Visibility if is_weak_read() => Treatment::BELOW_QUORUM,
            _ => Treatment::Judged,
        };
        report.coverage.count(treatment, 1);
        match contract {
            _ if has_weak_write => continue,
            Contract::Visibility => queue.check_visibility(event)?,
            Contract::Order => queue.check_order(event)?,
            _ => queue.check_copies(event)?,
        }
        report.checked += 1;
    }
    Ok(())
}

fn anomaly<'a>(property: &'static str, event: &Event<'a>, cause: &Event<'a>) -> Anomaly<'a> {
    Anomaly { property, call: event.call, cause: Some(cause.call) }
}

impl<'a> Queue<'a, '_> {
    fn pushes(&self) -> impl Iterator<Item = (&Event<'a>, i64)> {
        self.events.iter().filter_map(|event| match event.op {
            Op::Assign(_, value) => Some((event, value)),
            _ => None,
        })
    }

    fn count(&self, matches: impl Fn(&Event<'a>) -> bool) -> usize {
        self.events.iter().filter(|event| matches(event)).count()
    }

    /// Whether `earlier` was acknowledged before `later` began, by a replica that `later` consults.
    fn must_see(&self, later: &Event<'_>, earlier: &Event<'_>) -> bool {
        let call = later.call;
        earlier.values.is_some()
            && earlier.call.ended < call.began
            && (call.is_final || self.table.overlaps(earlier.call, call.level, call.dc))
    }

    /// Nothing is invented or resurrected, and an element stays until it is taken.
    fn check_visibility(&self, event: &Event<'a>) -> Result<(), Anomaly<'a>> {
        let in_time = |other: &Event<'_>| other.call.began <= event.call.ended;
        let values = event.values.as_deref().unwrap_or_default();
        for &value in values {
            if !self.pushes().any(|(push, pushed)| pushed == value && in_time(push)) {
                let property = "a list returns only what was pushed";
                return Err(Anomaly { property, call: event.call, cause: None });
            }
            let mut taken =
                self.events.iter().filter(|it| it.takes_from(QUEUE) && it.returned(value));
            if let Some(take) = taken.find(|it| event.key == QUEUE && self.must_see(event, it)) {
                return Err(anomaly("a popped element stays popped", event, take));
            }
        }
        // A pop that returns an element says nothing about the others.
        if event.op != Op::Read && (!event.takes_from(event.key) || !values.is_empty()) {
            return Ok(());
        }
        let added = self.events.iter().filter(|it| self.must_see(event, it));
        let added = added.filter_map(|it| match it.op {
            Op::Assign(_, value) if it.key == event.key => Some((it, value)),
            Op::Move(to) if to == event.key => Some((it, *it.values.as_ref()?.first()?)),
            _ => None,
        });
        // Each take with an unknown outcome accounts for one element.
        let takes = |it: &Event<'_>| it.takes_from(event.key) && in_time(it);
        let (unknown, mut missing) =
            (self.count(|it| takes(it) && it.values.is_none()), BTreeSet::new());
        for (write, value) in added.filter(|(_, value)| !values.contains(value)) {
            if self.count(|it| takes(it) && it.returned(value)) == 0 {
                missing.insert(value);
            }
            if missing.len() > unknown {
                return Err(anomaly(
                    "an element stays in its list until it is popped",
                    event,
                    write,
                ));
            }
        }
        Ok(())
    }

    /// All replicas have one order, pops follow it, and a datacenter pops an element once.
    fn check_order(&self, event: &Event<'a>) -> Result<(), Anomaly<'a>> {
        let values = event.values.as_deref().filter(|_| event.key == QUEUE).unwrap_or_default();
        for (at, &value) in values.iter().enumerate() {
            let Some((push, _)) = self.pushes().find(|(_, pushed)| *pushed == value) else {
                continue;
            };
            for (earlier, first) in self.pushes().filter(|(it, _)| self.must_see(push, it)) {
                let is_skipped = event.takes_from(QUEUE)
                    && self.must_see(event, earlier)
                    && self.count(|it| {
                        it.may_have_taken(QUEUE, first) && it.call.began <= event.call.ended
                    }) == 0;
                if is_skipped || values[at..].contains(&first) {
                    return Err(anomaly("elements keep the order of their pushes", event, earlier));
                }
            }
        }
        for other in self.events.iter().filter(|it| it.key == QUEUE && it.call.id != event.call.id)
        {
            let theirs = other.values.as_deref().unwrap_or_default();
            let common = values.iter().filter(|value| theirs.contains(value));
            if !common.clone().eq(theirs.iter().filter(|value| values.contains(value))) {
                return Err(anomaly("a list has the same order everywhere", event, other));
            }
            let takes_here = |it: &Event<'_>| {
                it.takes_from(QUEUE)
                    && it.call.dc == event.call.dc
                    && self.table.overlaps(it.call, ConsistencyLevel::LocalQuorum, it.call.dc)
            };
            if takes_here(event) && takes_here(other) && common.count() > 0 {
                return Err(anomaly("a datacenter pops an element once", event, other));
            }
        }
        Ok(())
    }

    /// After convergence, a move has neither lost its element nor left a copy.
    fn check_copies(&self, read: &Event<'a>) -> Result<(), Anomaly<'a>> {
        // Judge each final read once.
        let mut keys = self.events.iter().filter(|it| it.call.id == read.call.id);
        if !read.call.is_final || keys.next().is_some_and(|first| first.key != read.key) {
            return Ok(());
        }
        let is_pop = |it: &Event<'_>| it.op == Op::Pop;
        let (unknown_pops, mut lost) = (self.count(|it| is_pop(it) && it.values.is_none()), 0);
        for (push, value) in self.pushes() {
            let ends = self.events.iter().filter(|it| it.call.id == read.call.id || is_pop(it));
            let copies = ends.flat_map(|it| it.values.iter().flatten()).filter(|it| **it == value);
            let copies = copies.count();
            lost += usize::from(copies == 0 && push.values.is_some());
            if lost > unknown_pops {
                return Err(anomaly("a move does not lose its element", read, push));
            }
            let is_queued = self
                .count(|it| it.call.id == read.call.id && it.key == QUEUE && it.returned(value))
                > 0;
            // Datacenters may each take the same element, and each pop it once it is moved.
            let pops =
                self.events.iter().filter(|it| is_pop(it) && it.key != QUEUE && it.returned(value));
            let place = |call: &Call| {
                let is_local = self.table.overlaps(call, ConsistencyLevel::LocalQuorum, call.dc);
                (call.dc, (!is_local).then_some(call.id))
            };
            let takes = self.events.iter().filter(|it| it.may_have_taken(QUEUE, value));
            let takes = takes.map(|it| place(it.call)).collect::<BTreeSet<_>>().len();
            let again = pops.map(|it| place(it.call)).collect::<BTreeSet<_>>().len().max(1);
            if copies > if is_queued { 1 } else { takes * again } {
                return Err(anomaly("a move removes its element from the source", read, push));
            }
        }
        Ok(())
    }
}
