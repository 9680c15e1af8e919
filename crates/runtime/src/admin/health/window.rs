//! Turns totals that are sampled every second into rates over the recent past.

use std::collections::VecDeque;

use meridian_health::{Performance, ResourceUse};
use meridian_telemetry::{RequestTotals, SystemSample};
use meridian_types::Millis;

/// The totals at one moment.
pub(super) struct Sample {
    pub(super) at: Millis,
    pub(super) system: SystemSample,
    pub(super) requests: RequestTotals,
    pub(super) hints_dropped: u64,
}

/// The samples of the window, oldest first.
#[derive(Default)]
pub(super) struct Window(VecDeque<Sample>);

/// What happened between the first and the last sample.
#[derive(Clone, Default)]
pub(crate) struct Recent {
    pub(super) seconds: f64,
    pub(super) latest: SystemSample,
    pub(super) node: ResourceUse,
    pub(super) performance: Performance,
    /// The total at the start of the window.
    pub(super) earlier_hints_dropped: u64,
}

impl Window {
    /// Adds a sample, and keeps as few older ones as cover `length_ms`.
    pub(super) fn push(&mut self, last: Sample, length_ms: u64) -> Recent {
        while self.0.get(1).is_some_and(|second| last.at.since(second.at) >= length_ms) {
            self.0.pop_front();
        }
        let recent = between(self.0.front().unwrap_or(&last), &last);
        self.0.push_back(last);
        recent
    }
}

fn between(first: &Sample, last: &Sample) -> Recent {
    let seconds = last.at.since(first.at) as f64 / 1e3;
    let per_second = |increase: f64| (seconds > 0.0).then(|| increase / seconds);
    let rate = |total: fn(&SystemSample) -> Option<u64>| {
        per_second(total(&last.system)?.saturating_sub(total(&first.system)?) as f64)
    };
    let cpu = last.system.cpu_seconds.zip(first.system.cpu_seconds);
    let busy_cores = cpu.and_then(|(now, then)| per_second(now - then));
    let node = ResourceUse {
        cpu_cores: last.system.cpu_cores,
        cpu_percent: busy_cores.zip(last.system.cpu_cores).map(|(busy, all)| 100.0 * busy / all),
        memory_bytes: last.system.resident_bytes,
        disk_read_bytes_per_second: rate(|it| it.disk_read_bytes),
        disk_written_bytes_per_second: rate(|it| it.disk_written_bytes),
        network_received_bytes_per_second: rate(|it| it.network_received_bytes),
        network_sent_bytes_per_second: rate(|it| it.network_sent_bytes),
    };
    let requests = last.requests.requests.saturating_sub(first.requests.requests);
    let errors = last.requests.failures.saturating_sub(first.requests.failures).min(requests);
    let latencies = last.requests.single_key.since(&first.requests.single_key);
    let latency_ms = |share| latencies.quantile(share).map(|time| time.as_secs_f64() * 1e3);
    let performance = Performance {
        requests,
        requests_per_second: per_second(requests as f64).unwrap_or(0.0),
        errors,
        error_percent: 100.0 * errors as f64 / requests.max(1) as f64,
        single_key_requests: latencies.count(),
        latency_p50_ms: latency_ms(0.5),
        latency_p99_ms: latency_ms(0.99),
        latency_p999_ms: latency_ms(0.999),
    };
    let earlier_hints_dropped = first.hints_dropped;
    Recent { seconds, latest: last.system, node, performance, earlier_hints_dropped }
}
