//! Latency and availability by datacenter, consistency level and interval of time.

use std::collections::BTreeMap;

use meridian_service::Effect;
use meridian_types::{ConsistencyLevel, DcId};

use crate::check::percentile;
use crate::history::History;
use crate::sim::Micros;

/// The fewest intervals of a chart, so that faults can be told apart.
const MIN_INTERVALS: u64 = 30;

/// The most intervals of a chart, which bounds the size of the report.
const MAX_INTERVALS: u64 = 120;

/// The fewest requests that an interval should have on average, so that lines are not noise.
const MIN_REQUESTS: u64 = 5;

/// The requests of some datacenter, level and time.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// Of the successful requests; sorted once [`Traffic::of`] returns.
    latencies: Vec<Micros>,
    pub(super) not_applied: u64,
    pub(super) unknown: u64,
}

impl Tally {
    pub(super) fn sent(&self) -> u64 {
        self.latencies.len() as u64 + self.not_applied + self.unknown
    }

    /// The percentage of requests that succeeded, rounded down to two decimals.
    pub(super) fn availability(&self) -> Option<f64> {
        Some((self.latencies.len() as u64 * 10_000).checked_div(self.sent())? as f64 / 100.0)
    }

    pub(super) fn latency(&self, percent: u32) -> Option<Micros> {
        percentile(&self.latencies, percent * 10_000)
    }
}

/// The requests of one datacenter at one level.
#[derive(Debug, Default)]
pub(super) struct Stream {
    pub(super) total: Tally,
    /// By the middle of the interval in which they were sent.
    pub(super) intervals: BTreeMap<Micros, Tally>,
}

#[derive(Debug)]
pub(super) struct Traffic {
    pub(super) interval: Micros,
    pub(super) levels: BTreeMap<ConsistencyLevel, BTreeMap<DcId, Stream>>,
}

impl Traffic {
    pub(super) fn of(history: &History) -> Self {
        let (mut end, mut counts) = (Micros::ZERO, BTreeMap::<_, u64>::new());
        for request in history.traffic() {
            end = end.max(request.began);
            *counts.entry((request.level, request.dc)).or_default() += 1;
        }
        let average = counts.values().sum::<u64>().checked_div(counts.len() as u64).unwrap_or(0);
        let intervals = (average / MIN_REQUESTS).clamp(MIN_INTERVALS, MAX_INTERVALS);
        let interval = round_up((end.0 / intervals).max(100_000));
        let mut levels: BTreeMap<_, BTreeMap<_, Stream>> = BTreeMap::new();
        for request in history.traffic() {
            let stream = levels.entry(request.level).or_default().entry(request.dc).or_default();
            let middle = Micros(request.began.0 / interval * interval) + Micros(interval / 2);
            for tally in [&mut stream.total, stream.intervals.entry(middle).or_default()] {
                match request.failure.map(|failure| failure.effect) {
                    None => tally.latencies.push(request.ended - request.began),
                    Some(Effect::NotApplied) => tally.not_applied += 1,
                    Some(Effect::Unknown) => tally.unknown += 1,
                }
            }
        }
        for stream in levels.values_mut().flat_map(BTreeMap::values_mut) {
            let tallies = stream.intervals.values_mut().chain([&mut stream.total]);
            tallies.for_each(|tally| tally.latencies.sort_unstable());
        }
        Self { interval: Micros(interval), levels }
    }
}

/// The next number that is 1, 2 or 5 times a power of ten.
pub(super) fn round_up(number: u64) -> u64 {
    let power = 10_u64.pow(number.max(1).ilog10());
    let steps = [1, 2, 5, 10].map(|factor| power.saturating_mul(factor));
    steps.into_iter().find(|step| *step >= number).unwrap_or(number)
}
