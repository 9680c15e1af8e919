//! A command or transaction is all or nothing, whatever its client was told.
//!
//! A read of one hash slot in the writer's datacenter never sees part of it. After the cluster has
//! converged no read does, even across slots. Excuses: none.

use super::events::{Event, Events, Part};
use super::{Anomaly, Report, TableFacts, Treatment};
use crate::history::{Call, Command, DataType, Op};
use crate::sim::Micros;

pub(super) fn check<'a>(
    calls: &[&'a Call],
    table: &TableFacts,
    report: &mut Report,
) -> Result<(), Anomaly<'a>> {
    let events = Events::new(calls, table);
    let is_snapshot = |call: &Call| {
        let is_paged = call.commands.iter().any(|it| it.op != Op::Read);
        !is_paged && (call.is_final || !Command::cross_slots(&call.commands))
    };
    for &call in calls.iter().filter(|call| call.only_reads() && call.result.is_ok()) {
        let mut treatment = Treatment::Exempt;
        let reads = events.all.iter().filter(|event| event.call.id == call.id);
        let reads: Vec<_> = reads.filter_map(|event| Some((event, event.read()?))).collect();
        let writers = calls.iter().filter(|it| it.commands.len() > 1 && is_snapshot(call));
        for &writer in writers.filter(|it| call.is_final || it.dc == call.dc) {
            treatment = Treatment::Judged;
            let (mut shown, mut missing) = (Vec::new(), Vec::new());
            for (write, part) in events.writes().filter(|(it, _)| it.call.id == writer.id) {
                match reads.iter().find(|(reader, _)| reader.command.key == part.key) {
                    Some((reader, parts)) if !parts.contains(&part) => {
                        missing.push((*reader, write, part));
                    }
                    // A member's value does not identify its write.
                    Some(_) if write.command.data != DataType::Set => shown.push(part),
                    Some(_) | None => {}
                }
            }
            report.checked += u64::from(!shown.is_empty());
            let is_torn = |shown: &Part| {
                missing.iter().any(|missing| !may_be_gone_alone(&events, *missing, *shown))
            };
            if shown.iter().any(is_torn) {
                let property = "a command or transaction is all or nothing";
                return Err(Anomaly { property, call, cause: Some(writer) });
            }
        }
        report.coverage.count(treatment, 1);
    }
    Ok(())
}

/// Whether some call may have removed the missing write and left the one that is shown.
fn may_be_gone_alone<'a>(
    events: &Events<'a, '_>,
    (reader, write, missing): (&Event<'a>, &Event<'a>, Part),
    shown: Part,
) -> bool {
    let removes = |event: &Event<'a>, part| {
        (event.deletes(part) || events.overwrites(event, part)) && events.may_replace(event, write)
    };
    let spares_shown = |call: &Call| {
        // Each slot orders the calls that cross slots for itself.
        Command::cross_slots(&call.commands) && call.id != write.call.id
            || !events.all.iter().any(|it| it.call.id == call.id && removes(it, shown))
    };
    // Deleting the range of a concurrent write uncovers the value that had lost to it.
    let is_uncovered = |winner: &Event<'a>| {
        let is_range = |it: &Event<'a>| matches!(it.command.op, Op::RemoveRange(..));
        let uncovers =
            |it: &Event<'a>| is_range(it) && it.deletes(shown) && events.may_replace(it, winner);
        events.overwrites(winner, missing)
            && !events.must_see(winner, write)
            && events.all.iter().any(uncovers)
    };
    // A put of an item replaces its tombstone, and so the values that the tombstone had replaced.
    // It can arrive from another datacenter before the delete does.
    let is_overtaken = |delete: &Event<'a>| {
        let is_remote = |it: &Event<'a>| !reader.call.is_final && it.call.dc != reader.call.dc;
        let replaces_tombstone = |put: &Event<'a>| {
            put.assigns(missing)
                && is_remote(put)
                && put.may_follow(delete, Micros::ZERO)
                && reader.may_follow(put, Micros::ZERO)
        };
        delete.command.data == DataType::Partition
            && delete.deletes(missing)
            && is_remote(delete)
            && events.all.iter().any(replaces_tombstone)
    };
    let removed = |event: &Event<'a>| {
        removes(event, missing)
            && reader.may_follow(event, Micros::ZERO)
            && (spares_shown(event.call) || is_uncovered(event) || is_overtaken(event))
    };
    events.all.iter().any(removed) || events.may_have_expired(write, reader)
}
