//! A command sees every write that a read at its level would have seen when the command began.
//!
//! This holds across datacenters, for SERIAL beside other levels, and for commands that write
//! nothing. Every reply is checked in both directions: what it shows must not have been deleted,
//! overwritten or expired, and what it lacks must have been. Concurrent commands may merge either
//! way. At every level a session also sees its own writes and those that it has read.
//! Excuses: none.

use super::events::{Event, Events, Part};
use super::{Anomaly, Report, TableFacts};
use crate::history::{Call, Op, Reply};
use crate::sim::Micros;

pub(super) fn check<'a>(
    calls: &[&'a Call],
    table: &TableFacts,
    report: &mut Report,
) -> Result<(), Anomaly<'a>> {
    let events = Events::new(calls, table);
    for reader in &events.all {
        let (Some(reply), key) = (reader.reply, reader.command.key) else { continue };
        let element = match reader.command.op {
            Op::Assign(element, _) | Op::Add(element, _) | Op::Remove(element) => Some(element),
            _ => None,
        };
        let view = View { events: &events, reader, element };
        let parts = |all: &[(u8, i64)]| -> Vec<Part> {
            all.iter().flat_map(|it| Part::all_of(key, *it)).collect()
        };
        match (reply, reader.command.op) {
            (Reply::Applied(true), Op::CompareAndSet(old, _)) => view.shows(&parts(&[(0, old)]))?,
            (Reply::Done | Reply::Applied(_) | Reply::SoldOut | Reply::NoneLeftHere, _) => continue,
            (_, Op::RemoveRange(..)) => view.shows_only(&[])?,
            (Reply::Existed(true), _) => view.shows_one_of(|part| view.covers(part))?,
            (Reply::Elements(all), Op::Pop) if !all.is_empty() => view.shows(&parts(all))?,
            (Reply::Elements(all), _) => view.shows_only(&parts(all))?,
            (Reply::Sum(sum), Op::Add(element, by)) if *sum != by => {
                view.shows_only(&parts(&[(element, sum.wrapping_sub(by))]))?;
            }
            (Reply::Existed(false) | Reply::Sum(_), _) => view.shows_only(&[])?,
        }
        report.checked += 1;
        report.coverage.count(events.treatment(reader), 1);
    }
    Ok(())
}

/// What one command saw of a key, or of one element.
struct View<'a, 'b> {
    events: &'b Events<'a, 'b>,
    reader: &'b Event<'a>,
    element: Option<u8>,
}

impl<'a> View<'a, '_> {
    fn covers(&self, part: Part) -> bool {
        let op = self.reader.command.op;
        // A range delete tells only which items it did not find.
        let is_untold = matches!(op, Op::RemoveRange(..)) && self.reader.deletes(part);
        part.key == self.reader.command.key
            && self.element.is_none_or(|it| it == part.element)
            && op.selects((part.element, part.value))
            && !is_untold
    }

    fn anomaly(&self, property: &'static str, cause: Option<&Event<'a>>) -> Anomaly<'a> {
        Anomaly { property, call: self.reader.call, cause: cause.map(|event| event.call) }
    }

    fn shows(&self, shown: &[Part]) -> Result<(), Anomaly<'a>> {
        shown.iter().try_for_each(|shown| self.shows_one_of(|part| part == *shown))
    }

    /// Checks that one of the matching writes may still have been there.
    fn shows_one_of(&self, matches: impl Fn(Part) -> bool) -> Result<(), Anomaly<'a>> {
        let mut anomaly = self.anomaly("a reply shows only what was written, once", None);
        for (write, part) in self.events.writes() {
            if matches(part) && self.reader.may_follow(write, Micros::ZERO) {
                match self.why_gone(write, part) {
                    Some(why) => anomaly = why,
                    None => return Ok(()),
                }
            }
        }
        Err(anomaly)
    }

    fn why_gone(&self, write: &Event<'a>, part: Part) -> Option<Anomaly<'a>> {
        let Self { events, reader, .. } = self;
        for event in &events.all {
            let property = if events.overwrites(event, part) {
                "an overwritten value stays overwritten"
            } else if event.deletes(part) && !events.may_have_expired(write, event) {
                "a deleted value stays deleted"
            } else {
                continue;
            };
            if events.must_see(reader, event) && events.must_replace(event, write) {
                return Some(self.anomaly(property, Some(event)));
            }
        }
        let expired = events.must_have_expired(write, reader);
        expired.then(|| self.anomaly("an expired value stays expired", Some(write)))
    }

    /// Checks a reply that lists everything which the command saw.
    fn shows_only(&self, shown: &[Part]) -> Result<(), Anomaly<'a>> {
        self.shows(shown)?;
        for (write, part) in self.events.writes() {
            if self.covers(part)
                && !shown.contains(&part)
                && self.events.must_see(self.reader, write)
                && !self.may_be_gone(write, part, shown)
            {
                let property = match write.command.op {
                    Op::Update(_) => "an acknowledged update is never lost",
                    _ => "a write is visible until it is replaced, deleted or expired",
                };
                return Err(self.anomaly(property, Some(write)));
            }
        }
        Ok(())
    }

    fn may_be_gone(&self, write: &Event<'a>, part: Part, shown: &[Part]) -> bool {
        let Self { events, reader, .. } = self;
        // An assignment explains the absence of another only if it is accounted for itself.
        let took_its_place = |event: &Event<'a>| {
            part.is_increment
                || event.written().is_some_and(|it| shown.contains(&it) || !self.covers(it))
                || events.may_have_expired(event, reader)
        };
        let removed = |event: &Event<'a>| {
            (event.deletes(part) || events.overwrites(event, part) && took_its_place(event))
                && reader.may_follow(event, Micros::ZERO)
                && events.may_replace(event, write)
        };
        events.all.iter().any(removed) || events.may_have_expired(write, reader)
    }
}
