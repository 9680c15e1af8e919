//! The pages of a partition or an index hold only what was asked for, and items are in order.
//!
//! Which values they must and must not show is a matter of visibility. Excuses: none.

use std::collections::BTreeSet;

use super::{Anomaly, Report, Treatment};
use crate::history::{Call, Command, DataType, Op, Reply};

pub(super) fn applies(calls: &[&Call]) -> bool {
    let mut commands = calls.iter().flat_map(|call| &call.commands);
    commands.any(|it| matches!(it.data, DataType::Partition | DataType::Indexed))
}

pub(super) fn check<'a>(calls: &[&'a Call], report: &mut Report) -> Result<(), Anomaly<'a>> {
    for &call in calls.iter().filter(|call| call.only_reads()) {
        for (command, reply) in call.commands.iter().zip(call.result.iter().flatten()) {
            let Reply::Elements(all) = reply else { continue };
            report.checked += 1;
            report.coverage.count(Treatment::Judged, 1);
            if let Some(property) = violated(*command, all) {
                return Err(Anomaly { property, call, cause: None });
            }
        }
    }
    Ok(())
}

fn violated(command: Command, all: &[(u8, i64)]) -> Option<&'static str> {
    let Command { data, op, .. } = command;
    let is_sorted = match op {
        Op::ReadRange(first, last) if first > last => all.iter().rev().is_sorted_by_key(|it| it.0),
        _ => all.is_sorted_by_key(|it| it.0),
    };
    // A key that changes or has siblings can match in several pages of an index.
    let may_repeat = data == DataType::Indexed;
    if !all.chunk_by(|a, b| a.0 == b.0).all(|siblings| siblings.iter().any(|it| op.selects(*it))) {
        Some("a page holds only what matches")
    } else if !is_sorted || !may_repeat && BTreeSet::from_iter(all).len() < all.len() {
        Some("pages are in order and repeat nothing")
    } else {
        None
    }
}
