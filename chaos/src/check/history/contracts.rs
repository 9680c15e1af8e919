//! Applies every [`Contract`] to every object of a history.

use super::{CheckResult, ProofLine, failed, is_wanted};
use crate::check::commands::Anomaly;
use crate::check::explain::proof_text;
use crate::check::{Contract, Report, TableFacts, Treatment};
use crate::history::{Call, History, Labels};
use crate::run::{Checked, Verdict};
use crate::scenario::{Expect, InvariantName};

/// The most calls of one object that are checked. The contracts take polynomial time in this.
const MAX_CALLS: usize = 200;

/// How many earlier writes are shown with a reply that no single call contradicts.
const RECENT_WRITES: usize = 3;

/// Returns one result for each table and each contract that applies to some of its calls.
pub(super) fn check(history: &History, labels: &Labels) -> Vec<CheckResult> {
    let mut calls: Vec<_> = history.calls.iter().filter(|call| call.may_have_run()).collect();
    calls.sort_unstable_by_key(|call| (call.object, call.began, call.id));
    let mut results = Vec::new();
    for calls in calls.chunk_by(|a, b| a.object.table == b.object.table) {
        let table = calls[0].object.table;
        let (objects, too_long): (Vec<_>, Vec<_>) =
            calls.chunk_by(|a, b| a.object == b.object).partition(|it| it.len() <= MAX_CALLS);
        let unchecked = |why| CheckResult::new(InvariantName::Vacuous, 0, Verdict::Unknown(why));
        let mut of_table = Vec::new();
        match history.tables.get(&table) {
            Some((_, facts)) => {
                let wanted =
                    Contract::ALL.into_iter().filter(|it| is_wanted(history, it.invariant()));
                of_table.extend(
                    wanted.filter_map(|it| check_table(history, labels, it, facts, &objects)),
                );
            }
            None => of_table.push(unchecked("the table's settings are not recorded".to_owned())),
        }
        if !too_long.is_empty() {
            let count = too_long.len();
            let mut result = unchecked(format!("{count} objects have more than {MAX_CALLS} calls"));
            let skipped = too_long.iter().map(|calls| calls.len()).sum();
            result
                .checked
                .coverage
                .count(Treatment::Unjudged("too many calls on one object"), skipped);
            of_table.push(result);
        }
        let table = Some(history.table_name(table));
        results.extend(of_table.into_iter().map(|it| CheckResult { table: table.clone(), ..it }));
    }
    results
}

fn check_table(
    history: &History,
    labels: &Labels,
    contract: Contract,
    facts: &TableFacts,
    objects: &[&[&Call]],
) -> Option<CheckResult> {
    let mut report = Report::default();
    let anomalies: Vec<_> = objects
        .iter()
        .filter_map(|calls| Some((contract.find(calls, facts, &mut report).err()?, *calls)))
        .collect();
    let checked = Checked::from(report);
    let verdict = checked.coverage.verdict(contract.invariant(), &history.unjudged);
    let mut result = CheckResult::new(contract.name(), 0, verdict);
    if let Some((anomaly, calls)) = anomalies.iter().min_by_key(|(it, _)| it.call.ended) {
        result.proof = proof(anomaly, calls, facts);
        result.detail = format!(
            "{} of {} groups of keys violate: {}",
            anomalies.len(),
            objects.len(),
            anomaly.property
        );
        let what = proof_text(labels, anomaly.property, &result.proof).unwrap_or_default();
        result.verdict = failed(contract.invariant(), anomaly.call.ended, what);
    } else if !checked.applies() {
        return None;
    } else if let excused @ 1.. = checked.excused()
        && result.verdict == Verdict::Pass
    {
        result.detail = format!("{excused} objects have too many unknown outcomes to search");
        let allowed = u64::from(Expect::default().excused_max_permille);
        if excused * 1_000 > objects.len() as u64 * allowed {
            result.verdict = Verdict::Unknown(result.detail.clone());
        }
    }
    Some(CheckResult { checked, ..result })
}

fn proof<'a>(anomaly: &Anomaly<'a>, calls: &[&'a Call], facts: &TableFacts) -> Vec<ProofLine> {
    let Anomaly { call: wrong, cause, .. } = *anomaly;
    let earlier = calls.iter().filter(|call| call.began <= wrong.ended && call.id != wrong.id);
    let writes = earlier.rev().filter(|call| !call.only_reads());
    let others: Vec<_> = match cause {
        Some(cause) => {
            [cause].into_iter().chain(anomaly.witness(calls, facts)).map(|it| it.id).collect()
        }
        None => {
            // A write with an unknown outcome can take effect long after it was sent.
            let unknown = writes.clone().filter(|call| call.result.is_err()).take(RECENT_WRITES);
            writes.take(RECENT_WRITES).chain(unknown).map(|call| call.id).collect()
        }
    };
    let lines = calls.iter().filter_map(|&call| {
        let is_essential = call.id == wrong.id || others.contains(&call.id);
        let is_shown = is_essential || call.began <= wrong.ended;
        is_shown.then(|| ProofLine { call: call.clone(), is_essential })
    });
    lines.collect()
}
