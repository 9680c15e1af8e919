//! Checks that healthy nodes keep their throughput, and that backlogs drain in bounded time and bytes.

use std::ops::Range;

use meridian_types::{DcId, NodeId};

use super::{CheckResult, failed};
use crate::history::{Expectation, FaultWindow, History};
use crate::report::duration;
use crate::run::Verdict;
use crate::scenario::InvariantName;
use crate::sim::Micros;

/// The time that a cluster gets to react to a fault.
const REACTION: Micros = Micros::from_secs(3);

/// A rate over a shorter time is noise.
const MIN_WINDOW: Micros = Micros::from_secs(1);

/// Whether a measurement meets the expectation, and its description.
type Measured = (bool, String);

pub(super) fn throughput(
    expectation: &Expectation,
    history: &History,
    ppm: u32,
    kind: Option<&str>,
) -> CheckResult {
    let calm = history.ready..history.faults.iter().map(|it| it.began).min().unwrap_or_default();
    let measure = |fault: &FaultWindow| {
        let overlapping =
            history.faults.iter().filter(|it| it.began < fault.ended && fault.began < it.ended);
        let impaired = Vec::from_iter(overlapping.flat_map(|it| it.nodes.iter().copied()));
        let before = rate(history, &impaired, calm.clone()).filter(|it| *it > 0.0)?;
        let during =
            rate(history, &impaired, fault.began + REACTION..fault.ended.min(history.healed))?;
        let text = format!("{during:.0} of {before:.0} requests/s during `{}`", fault.text);
        Some((during / before >= f64::from(ppm) / 1e6, text))
    };
    let faults = history
        .faults
        .iter()
        .filter(|it| !it.nodes.is_empty() && kind.is_none_or(|kind| it.kind == kind));
    let needs = "requests to healthy nodes for 1 s before the first fault, and a fault of 4 s";
    result(
        (expectation, InvariantName::Availability),
        history,
        faults.filter_map(measure).collect(),
        needs,
    )
}

/// The successful requests per second of all nodes but the `impaired`.
fn rate(history: &History, impaired: &[NodeId], window: Range<Micros>) -> Option<f64> {
    let served = history.traffic().filter(|it| {
        it.failure.is_none() && window.contains(&it.ended) && !impaired.contains(&it.node)
    });
    let length = window.end - window.start;
    (length >= MIN_WINDOW).then(|| served.count() as f64 * 1e6 / length.0 as f64)
}

pub(super) fn lag(expectation: &Expectation, history: &History, under: Micros) -> CheckResult {
    let worst = history.lag.iter().max_by_key(|it| it.lag).map(|it| {
        let (from, to) = (history.dc_name(it.from), history.dc_name(it.to));
        (
            it.lag < under,
            format!("{to} was {} behind {from} at {}", duration(it.lag), duration(it.at)),
        )
    });
    result(
        (expectation, InvariantName::Convergence),
        history,
        Vec::from_iter(worst),
        "two datacenters",
    )
}

/// All that reaches a datacenter counts, because a write may take a detour through a third one.
pub(super) fn wan_bytes(expectation: &Expectation, history: &History, under: u64) -> CheckResult {
    // The first sample after convergence has the last bytes of the backlog.
    let end =
        history.converged.and_then(|end| history.wan.iter().map(|it| it.at).find(|at| *at >= end));
    let measure = |(dc, name): (&DcId, &String)| {
        let calls = history.calls.iter().filter(|it| !it.only_reads()).map(|it| it.dc);
        let requests = history.requests.iter().filter(|it| !matches!(it.kind, "read" | "scan"));
        let writes = calls.chain(requests.map(|it| it.dc)).filter(|from| from != dc).count() as u64;
        let samples = history.wan.iter().filter(|it| {
            it.to == *dc && it.at > history.ready && end.is_none_or(|end| it.at <= end)
        });
        let each = samples.map(|it| it.bytes).reduce(u64::saturating_add)?.checked_div(writes)?;
        Some((each < under, format!("{name} received {each} bytes for each of {writes} writes")))
    };
    let needs = "writes, and links between datacenters that the run controls";
    result(
        (expectation, InvariantName::Convergence),
        history,
        history.dcs.iter().filter_map(measure).collect(),
        needs,
    )
}

fn result(
    (expectation, invariant): (&Expectation, InvariantName),
    history: &History,
    measured: Vec<Measured>,
    needs: &str,
) -> CheckResult {
    if measured.is_empty() {
        let why = format!("nothing tested that {expectation}; that needs {needs}");
        return CheckResult::new(expectation, 0, Verdict::Unknown(why));
    }
    let verdict = measured.iter().find(|(is_met, _)| !is_met).map_or(Verdict::Pass, |(_, text)| {
        failed(invariant, history.healed, format!("expected that {expectation}, but: {text}"))
    });
    let texts = Vec::from_iter(measured.into_iter().map(|(_, text)| text));
    CheckResult {
        detail: texts.join(", "),
        ..CheckResult::new(expectation, texts.len() as u64, verdict)
    }
}
