//! The contracts of a stream with one group.
//!
//! Its entries obey the rules of a list from which nothing is popped. Nothing is acknowledged, so
//! all of them are pending once the group was read to its end. Excuses: none.

use std::collections::BTreeSet;

use super::{Anomaly, Contract, Report, TableFacts, Treatment, lists};
use crate::history::{Call, Command, DataType, Op, Reply};

pub(super) fn applies(calls: &[&Call]) -> bool {
    calls.iter().flat_map(|call| &call.commands).any(|it| it.data == DataType::Stream)
}

fn has(call: &Call, op: Op) -> bool {
    call.commands.iter().any(|it| it.op == op)
}

fn values(call: &Call) -> impl Iterator<Item = i64> {
    let replies = call.result.iter().flatten();
    replies.flat_map(|it| if let Reply::Elements(all) = it { &all[..] } else { &[] }).map(|it| it.1)
}

pub(super) fn check<'a>(
    contract: Contract,
    calls: &[&'a Call],
    table: &TableFacts,
    report: &mut Report,
) -> Result<(), Anomaly<'a>> {
    let (deliveries, others): (Vec<&Call>, Vec<&Call>) =
        calls.iter().partition(|it| has(it, Op::Pop) || it.commands == [Command::REDELIVER]);
    lists::check(contract, &others, table, report)?;
    if contract != Contract::Visibility {
        return Ok(());
    }
    let add_of = |value| others.iter().copied().find(|it| has(it, Op::Assign(0, value)));
    for &call in deliveries.iter().filter(|it| it.result.is_ok()) {
        report.checked += 1;
        report.coverage.count(Treatment::Judged, 1);
        if values(call).any(|value| add_of(value).is_none_or(|add| add.began > call.ended)) {
            return Err(Anomaly {
                property: "a group delivers only what was added",
                call,
                cause: None,
            });
        }
        let reads = others.iter().copied().filter(|it| it.is_final && it.ended <= call.began);
        let stored: BTreeSet<_> = reads.flat_map(values).collect();
        if call.commands == [Command::REDELIVER]
            && let Some(&skipped) = stored.difference(&values(call).collect()).next()
        {
            let property = "a group delivers every entry at least once";
            return Err(Anomaly { property, call, cause: add_of(skipped) });
        }
    }
    Ok(())
}
