//! A bounded counter is never oversold, ends at its exact value, and can then be sold out.
//!
//! A change with an unknown outcome counts whole or not at all. Excuses: none.

use std::collections::BTreeSet;

use super::{Anomaly, Report, TableFacts, Treatment};
use crate::history::{Call, DataType, Op, Reply};

pub(super) fn applies(calls: &[&Call]) -> bool {
    calls.iter().flat_map(|call| &call.commands).any(|it| it.data == DataType::Bounded)
}

pub(super) fn check<'a>(
    calls: &[&'a Call],
    table: &TableFacts,
    report: &mut Report,
) -> Result<(), Anomaly<'a>> {
    for &call in calls {
        let Ok([reply]) = call.result.as_deref() else { continue };
        report.checked += 1;
        report.coverage.count(Treatment::Judged, 1);
        let begun = Vec::from_iter(calls.iter().copied().filter(|it| it.began <= call.ended));
        if let Some(property) = violated(call, reply, &begun, table) {
            return Err(Anomaly { property, call, cause: None });
        }
    }
    Ok(())
}

/// `begun` are the calls that began before the reply.
fn violated(
    call: &Call,
    reply: &Reply,
    begun: &[&Call],
    table: &TableFacts,
) -> Option<&'static str> {
    let total = |sign: i64, counts: &dyn Fn(&Call) -> bool| -> i64 {
        begun.iter().filter(|it| counts(it)).map(|it| (sign * change(it)).max(0)).sum()
    };
    let is_done = |it: &Call| it.result.is_ok() && it.ended <= call.ended;
    let is_before = |it: &Call| it.result.is_ok() && it.ended <= call.began;
    let is_seen = |it: &Call| {
        is_before(it) && table.is_durable(it) && table.overlaps(it, call.level, call.dc)
    };
    let was_sellable = |read: &&Call| {
        let value = read.result.iter().flatten().next().map_or(0, Reply::balance);
        let taken = || total(-1, &|it| it.began >= read.ended);
        read.is_final && is_before(read) && value >= taken() - amount(call)
    };
    let value = if let Reply::Sum(sum) = reply { *sum } else { reply.balance() };
    match reply {
        _ if total(-1, &is_done) > total(1, &|_| true) => {
            Some("a bounded counter is never oversold")
        }
        _ if value < 0 => Some("a bounded counter never shows less than its bound"),
        _ if call.is_final && !possible_values(begun, table).contains(&value) => {
            Some("a bounded counter ends at the sum of its changes")
        }
        Reply::SoldOut | Reply::NoneLeftHere if begun.iter().any(was_sellable) => {
            Some("all that is left can be taken after healing")
        }
        Reply::SoldOut if total(1, &is_seen) - total(-1, &|_| true) + amount(call) >= 0 => {
            Some("a counter is sold out only if too little is left")
        }
        _ => None,
    }
}

fn amount(call: &Call) -> i64 {
    if let Some(Op::Add(_, by)) = call.commands.first().map(|it| it.op) { by } else { 0 }
}

/// What a call added, or may have added.
fn change(call: &Call) -> i64 {
    match call.result.as_deref() {
        Ok([Reply::SoldOut | Reply::NoneLeftHere]) => 0,
        _ => amount(call),
    }
}

fn possible_values(calls: &[&Call], table: &TableFacts) -> BTreeSet<i64> {
    calls.iter().fold(BTreeSet::from([0]), |before, call| {
        let is_certain = call.result.is_ok() && table.is_durable(call);
        let without = before.iter().copied().filter(|_| !is_certain);
        before.iter().map(|sum| sum + change(call)).chain(without).collect()
    })
}
