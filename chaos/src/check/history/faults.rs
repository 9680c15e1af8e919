//! Checks that the faults which a user's commands injected took effect.

use std::collections::BTreeSet;

use super::CheckResult;
use crate::history::{FaultEffect, History};
use crate::run::Verdict;

/// How many faults without an effect the result names. The report lists all of them.
const MAX_NAMED: usize = 5;

/// Returns `None` if the runner injected the faults itself.
pub(super) fn check(history: &History) -> Option<CheckResult> {
    let (mut all, mut observed) = (0, 0);
    let (mut missing, mut unverified) = (Vec::new(), BTreeSet::new());
    for fault in &history.faults {
        let Some(effect) = &fault.effect else { continue };
        all += 1;
        match effect {
            FaultEffect::Observed(_) => observed += 1,
            FaultEffect::Missing(why) => {
                missing.push(format!("fault {} `{}` had no effect: {why}", fault.id.0, fault.text));
            }
            FaultEffect::Unverified(_) => {
                unverified.insert(fault.kind.as_str());
            }
        }
    }
    if all == 0 {
        return None;
    }
    if let more @ 1.. = missing.len().saturating_sub(MAX_NAMED) {
        missing.truncate(MAX_NAMED);
        missing.push(format!("and {more} more"));
    }
    let mut detail = format!("{observed} of {all} observed");
    if !unverified.is_empty() {
        detail += &format!("; cannot be verified: {}", Vec::from_iter(unverified).join(", "));
    }
    detail.extend(missing.iter().map(|text| format!("; {text}")));
    let verdict = match missing.is_empty() {
        true => Verdict::Pass,
        false => Verdict::Unknown(missing.join("; ")),
    };
    Some(CheckResult { detail, ..CheckResult::new("faults", all, verdict) })
}
