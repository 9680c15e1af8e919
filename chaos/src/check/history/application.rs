//! Judges the steps of the user's application, and the findings that a scenario rules out.

use super::{CheckResult, failed};
use crate::history::{Exit, Expectation, FindingKind, History, Phase, Step};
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

/// Whether the application's data is free of a kind of finding, or of all.
pub(super) fn without(
    expectation: &Expectation,
    history: &History,
    kind: Option<FindingKind>,
) -> CheckResult {
    let (application, matches) = (&history.application, |it| kind.is_none_or(|kind| kind == it));
    let found = Vec::from_iter(application.findings.iter().filter(|it| matches(it.kind)));
    let gap = application.gaps.iter().find(|gap| gap.hides.iter().copied().any(matches));
    let verdict = if !found.is_empty() {
        let titles = Vec::from_iter(found.iter().map(|it| it.title())).join("; ");
        failed(InvariantName::Application, history.healed, titles)
    } else if let Some(why) = &history.incomplete {
        Verdict::Unknown(format!("the run is incomplete: {why}"))
    } else if application.steps.is_empty() {
        Verdict::Unknown(format!("`{expectation}` needs an application: `chaos run -- COMMAND`"))
    } else {
        gap.map_or(Verdict::Pass, |gap| Verdict::Unknown(gap.text.clone()))
    };
    let output = Vec::from_iter(found.iter().map(|it| findings_text(history, it, usize::MAX)));
    CheckResult { output: output.join("\n\n"), ..CheckResult::new(expectation, 1, verdict) }
}
