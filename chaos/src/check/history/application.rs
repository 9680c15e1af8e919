//! Judges the steps of the user's application, and the findings that a scenario rules out.

use super::{CheckResult, failed};
use crate::history::{Exit, Expectation, FindingKind, Findings, History, Phase, Step};
use crate::report::findings_text;
use crate::run::Verdict;
use crate::scenario::InvariantName;
use crate::sim::Micros;

/// The lines of a step's output that its violation quotes. The reports have more.
const QUOTED_LINES: usize = 10;

/// One result for each step that ran.
pub(super) fn steps(history: &History) -> Vec<CheckResult> {
    let result = |Step { phase, ended_us, exit, output, .. }: &Step| {
        let verdict = match exit {
            Exit::Passed => Verdict::Pass,
            Exit::Failed(status) => {
                let last = Vec::from_iter(output.lines().rev().take(QUOTED_LINES));
                let quoted: String = last.iter().rev().map(|line| format!("\n  {line}")).collect();
                let what = format!("{phase} failed ({status}){quoted}");
                failed(InvariantName::Application, Micros(*ended_us), what)
            }
            Exit::Interrupted => Verdict::Unknown(format!("{phase} was interrupted")),
            Exit::Killed => {
                Verdict::Unknown(format!("{phase} did not exit within `heal` and was killed"))
            }
        };
        let mut result = CheckResult::new(phase.check(), 1, verdict);
        result.output.clone_from(output);
        if *phase == Phase::Run && result.verdict == Verdict::Pass {
            let requests = &history.application.requests;
            let errors = requests.iter().filter(|request| request.error.is_some()).count();
            result.detail = format!("{errors} of {} requests failed", requests.len());
        }
        result
    };
    history.application.steps.iter().map(result).collect()
}

/// Whether the application's data is free of the findings that an expectation rules out.
pub(super) fn without(
    expectation: &Expectation,
    history: &History,
    kind: Option<FindingKind>,
) -> CheckResult {
    let application = &history.application;
    let (found, accepted): (Vec<_>, Vec<_>) =
        application.findings.iter().partition(|it| it.kind.is_ruled_out_by(kind));
    let kinds = FindingKind::ALL.into_iter().filter(|it| it.is_ruled_out_by(kind));
    let gap = application.gaps.iter().find(|gap| kinds.clone().any(|it| gap.may_hide(it)));
    let titles = |all: &[&Findings]| Vec::from_iter(all.iter().map(|it| it.title())).join("; ");
    let verdict = if !found.is_empty() {
        failed(InvariantName::Application, history.healed, titles(&found))
    } else if let Some(why) = &history.incomplete {
        Verdict::Unknown(format!("the run is incomplete: {why}"))
    } else if application.steps.is_empty() {
        Verdict::Unknown(format!("`{expectation}` needs an application: `chaos run -- COMMAND`"))
    } else {
        gap.map_or(Verdict::Pass, |gap| Verdict::Unknown(gap.text.clone()))
    };
    let output = Vec::from_iter(found.iter().map(|it| findings_text(history, it, usize::MAX)));
    let mut result = CheckResult::new(expectation, 1, verdict);
    result.output = output.join("\n\n");
    // A bare pass of `no findings` would deny those that it accepts.
    if kind.is_none() && result.verdict == Verdict::Pass && !accepted.is_empty() {
        result.detail = format!("apart from {}", titles(&accepted));
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::FindingKind::{DoubleGrantedUpdates, DoubleGrants};
    use crate::history::Gap;

    #[test]
    fn a_gap_in_updates_leaves_only_their_own_expectation_inconclusive() {
        for (hidden, expected) in
            [(DoubleGrants, [false; 3]), (DoubleGrantedUpdates, [true, true, false])]
        {
            let (mut history, text) = (History::default(), String::new);
            let step = Step::new(Phase::Run, text(), Micros::ZERO, Exit::Passed, text());
            history.application.steps.push(step);
            history.application.gaps.push(Gap { hides: vec![hidden], text: text() });
            let passes = [None, Some(DoubleGrants), Some(DoubleGrantedUpdates)].map(|kind| {
                without(&Expectation::Without(kind), &history, kind).verdict == Verdict::Pass
            });
            assert_eq!(passes, expected, "{hidden:?}");
        }
    }
}
