//! Transfers keep the total of their accounts at zero, whatever their clients were told.
//!
//! This applies if all writes to accounts are transfers in one datacenter's order. Excuses: none.

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::ConsistencyLevel;

use super::{Anomaly, Report, TableFacts, Treatment};
use crate::history::{Call, Command, DataType, Op};

pub(super) fn applies(calls: &[&Call]) -> bool {
    calls.iter().flat_map(|call| &call.commands).any(|it| it.data == DataType::Account)
}

pub(super) fn check<'a>(
    calls: &[&'a Call],
    table: &TableFacts,
    report: &mut Report,
) -> Result<(), Anomaly<'a>> {
    let (transfers, readers): (Vec<&Call>, Vec<&Call>) =
        calls.iter().partition(|call| changes(call).next().is_some());
    let is_ordered = |call: &Call| {
        transfers.first().is_some_and(|first| first.dc == call.dc)
            && table.overlaps(call, ConsistencyLevel::LocalQuorum, call.dc)
    };
    let is_bank = transfers.iter().all(|call| is_ordered(call) && is_balanced(call));
    let accounts: BTreeSet<_> =
        transfers.iter().flat_map(|call| changes(call)).map(|it| it.key).collect();
    for call in readers {
        let Ok(replies) = &call.result else { continue };
        let read = call.commands.iter().zip(replies).filter(|it| it.0.data == DataType::Account);
        let balances: BTreeMap<_, _> = read.map(|(it, reply)| (it.key, reply.balance())).collect();
        let is_judged = is_bank
            && (call.is_final || is_ordered(call))
            && accounts.iter().all(|key| balances.contains_key(key));
        report.coverage.count(if is_judged { Treatment::Judged } else { Treatment::Exempt }, 1);
        report.checked += u64::from(is_judged);
        if is_judged && balances.into_values().map(i128::from).sum::<i128>() != 0 {
            return Err(Anomaly { property: "transfers keep the total", call, cause: None });
        }
    }
    Ok(())
}

fn changes(call: &Call) -> impl Iterator<Item = &Command> {
    call.commands.iter().filter(|it| it.data == DataType::Account && it.op != Op::Read)
}

fn is_balanced(call: &Call) -> bool {
    let amount = |command: &Command| match command.op {
        Op::Add(_, by) => Some(by),
        Op::AssignFrom(source, by) if source == command.key => Some(by),
        _ => None,
    };
    changes(call).map(amount).sum::<Option<i64>>() == Some(0)
}
