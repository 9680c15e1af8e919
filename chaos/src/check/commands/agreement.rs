//! After the cluster has converged, all reads of a key return the same.
//!
//! Keys whose deadline may have passed between those reads are not compared. Excuses: none.

use std::collections::BTreeMap;

use super::{Anomaly, Report, TableFacts, Treatment};
use crate::history::{Call, Op};

pub(super) fn check<'a>(
    calls: &[&'a Call],
    table: &TableFacts,
    report: &mut Report,
) -> Result<(), Anomaly<'a>> {
    let expires_between = |key: u8, first: &Call, second: &Call| {
        let commands = calls.iter().flat_map(|call| &call.commands);
        commands.filter(|command| command.key == key).any(|command| match command.op {
            Op::AssignUntil(_, at) | Op::Expire(at) => {
                first.began <= at + table.skew && at <= first.ended.max(second.ended) + table.skew
            }
            _ => false,
        })
    };
    let mut previous = BTreeMap::new();
    for &call in calls.iter().filter(|call| call.is_final) {
        for (command, reply) in call.commands.iter().zip(call.result.iter().flatten()) {
            let Some((other, expected)) = previous.insert(command.key, (call, reply)) else {
                continue;
            };
            report.checked += 1;
            let may_differ = expires_between(command.key, other, call);
            report
                .coverage
                .count(if may_differ { Treatment::Exempt } else { Treatment::Judged }, 1);
            if reply != expected && !may_differ {
                let property = "all nodes return the same after convergence";
                return Err(Anomaly { property, call, cause: Some(other) });
            }
        }
    }
    Ok(())
}
