//! Checks a user's [`Expectation`]s. One that no request tested is inconclusive.

use std::collections::BTreeMap;

use meridian_types::{ConsistencyLevel, DcId};

use super::{CheckResult, application, failed, progress, worst};
use crate::history::{Expectation, FaultWindow, History, Request};
use crate::report::duration;
use crate::run::Verdict;
use crate::scenario::InvariantName;
use crate::sim::Micros;

const MILLION: u64 = 1_000_000;

/// How long a fault counts after its end, while its node reconnects and takes its vnodes back.
const RECOVERY: Micros = Micros::from_secs(3);

/// The requests of one datacenter at one level.
#[derive(Default)]
struct Served {
    sent: u64,
    /// Of the successful ones, sorted.
    latencies: Vec<Micros>,
    slowest: Option<Request>,
    first_failed: Option<Request>,
}

pub(super) fn check(history: &History) -> Vec<CheckResult> {
    let describe =
        |it: Request| format!("{} on {} at {}", it.kind, history.node_name(it.node), it.began);
    let first_failure = |served: &Served| {
        let text =
            |it: Request| Some(format!(" (first: `{}` for {})", it.failure?.code, describe(it)));
        served.first_failed.and_then(text).unwrap_or_default()
    };
    let one = |expectation: &Expectation| match expectation {
        Expectation::Converges(within) => converged(expectation, history, Some(*within)),
        Expectation::Throughput { ppm, during } => {
            progress::throughput(expectation, history, *ppm, during.as_deref())
        }
        Expectation::Without(kind) => application::without(expectation, history, *kind),
        Expectation::Lag(under) => progress::lag(expectation, history, *under),
        Expectation::WanBytes(under) => progress::wan_bytes(expectation, history, *under),
        Expectation::Available { level, ppm, dc } => {
            in_each_dc(expectation, history, (*level, dc.as_deref()), |served| {
                let (succeeded, sent) = (served.latencies.len() as u64, served.sent);
                // Rounded down, so that a miss never prints as the target.
                let share = (succeeded * 10_000).checked_div(sent)?;
                let text = format!("{}.{:02}% ({succeeded} of {sent})", share / 100, share % 100);
                let is_met = succeeded * MILLION >= sent * u64::from(*ppm);
                Some((is_met, if is_met { text } else { text + &first_failure(served) }))
            })
        }
        Expectation::Latency { level, ppm, under, dc } => {
            in_each_dc(expectation, history, (*level, dc.as_deref()), |served| {
                let latency = percentile(&served.latencies, *ppm)?;
                Some((latency < *under, duration(latency)))
            })
        }
        Expectation::Succeeds { level, within, dc, .. } => {
            in_each_dc(expectation, history, (*level, dc.as_deref()), |served| {
                let (slowest, sent) = (served.slowest?, served.sent);
                let (errors, stall) =
                    (sent - served.latencies.len() as u64, slowest.ended - slowest.began);
                let text = format!(
                    "{errors} of {sent} failed{}, longest {} ({})",
                    first_failure(served),
                    duration(stall),
                    describe(slowest)
                );
                Some((errors == 0 && stall <= *within, text))
            })
        }
    };
    history.expectations.iter().map(one).collect()
}

/// Whether the faults during a request make it one that the expectation is about.
fn counts(expectation: &Expectation, history: &History, request: &Request) -> bool {
    let Expectation::Succeeds { during, .. } = expectation else { return true };
    let is_active =
        |it: &&FaultWindow| it.began <= request.ended && request.began <= it.ended + RECOVERY;
    let mut active = history.faults.iter().filter(is_active);
    active.clone().all(|it| !it.nodes.is_empty() && !it.nodes.contains(&request.node))
        && during.as_ref().is_none_or(|kind| active.any(|it| it.kind == *kind))
}

/// The nearest-rank percentile of sorted times, given in millionths.
pub(crate) fn percentile(sorted: &[Micros], ppm: u32) -> Option<Micros> {
    let rank = (sorted.len() as u64 * u64::from(ppm)).div_ceil(MILLION);
    sorted.get(usize::try_from(rank.saturating_sub(1)).ok()?).copied()
}

/// Whether the replicas converged, and did so in time if there is a limit.
pub(super) fn converged(
    name: impl ToString,
    history: &History,
    within: Option<Micros>,
) -> CheckResult {
    let fail = |what| failed(InvariantName::Convergence, history.healed, what);
    let Some(time) = history.time_to_converge() else {
        let verdict = match &history.incomplete {
            Some(why) => Verdict::Unknown(format!("the run is incomplete: {why}")),
            None => fail("the replicas did not converge in the time allowed".to_owned()),
        };
        return CheckResult::new(name, 1, verdict);
    };
    let detail = format!("converged after {}", duration(time));
    let verdict = match within.filter(|within| time > *within) {
        Some(within) => fail(format!("{detail}, but the limit is {within}")),
        None => Verdict::Pass,
    };
    CheckResult { detail, ..CheckResult::new(name, 1, verdict) }
}

/// `measure` returns whether a datacenter meets the expectation, and the measured value.
fn in_each_dc(
    expectation: &Expectation,
    history: &History,
    (level, only): (ConsistencyLevel, Option<&str>),
    measure: impl Fn(&Served) -> Option<(bool, String)>,
) -> CheckResult {
    let dcs = history.dcs.iter().filter(|(_, name)| only.is_none_or(|only| only == *name));
    let mut dcs: BTreeMap<DcId, Served> = dcs.map(|(dc, _)| (*dc, Served::default())).collect();
    if dcs.is_empty() {
        let why = format!("the cluster has no datacenter `{}`", only.unwrap_or_default());
        return CheckResult::new(expectation, 0, Verdict::Unknown(why));
    }
    for request in
        history.traffic().filter(|it| it.level == level && counts(expectation, history, it))
    {
        if let Some(served) = dcs.get_mut(&request.dc) {
            served.sent += 1;
            served.slowest =
                served.slowest.into_iter().chain([request]).max_by_key(|it| it.ended - it.began);
            let failed = served.first_failed.into_iter().chain(request.failure.map(|_| request));
            served.first_failed = failed.min_by_key(|it| it.began);
            served
                .latencies
                .extend(request.failure.is_none().then(|| request.ended - request.began));
        }
    }
    let (mut verdicts, mut details) = (Vec::new(), Vec::new());
    for (dc, served) in &mut dcs {
        served.latencies.sort_unstable();
        let (name, measured) = (history.dc_name(*dc), measure(served));
        details.push(format!("{name} {}", measured.as_ref().map_or("no data", |(_, text)| text)));
        verdicts.push(match measured {
            Some((true, _)) => Verdict::Pass,
            Some((false, text)) => {
                let what = format!("expected that {expectation}, but {name} had {text}");
                failed(InvariantName::Availability, history.healed, what)
            }
            None => Verdict::Unknown(format!("no request in {name} tested that {expectation}")),
        });
    }
    let sent = dcs.values().map(|served| served.sent).sum();
    CheckResult {
        detail: details.join(", "),
        ..CheckResult::new(expectation, sent, worst(verdicts.iter()))
    }
}
