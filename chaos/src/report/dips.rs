//! The figures that explain a dip: throughput, errors and the traffic between datacenters.

use std::collections::BTreeMap;

use meridian_service::Effect;

use super::chart::Line;
use super::{duration, seconds};
use crate::check::percentile;
use crate::history::{History, Request};
use crate::sim::Micros;

/// Up to this many nodes, each has its own line. There are no more colours.
const MAX_NODE_LINES: usize = 6;

/// Successful requests per second, by node or else by datacenter.
pub(super) fn throughput(history: &History, interval: Micros) -> Vec<Line> {
    let label = |it: &Request| match history.nodes.len() <= MAX_NODE_LINES {
        true => history.node_name(it.node),
        false => history.dc_name(it.dc),
    };
    let served = history.traffic().map(|it| (label(&it), it.ended, it.failure.is_none().into()));
    rates(
        served.filter(|it| it.1.0 < history.healed.0 / interval.0 * interval.0),
        interval,
        Micros::ZERO,
    )
}

/// Failed requests per second, by code.
pub(super) fn errors(history: &History, interval: Micros) -> Vec<Line> {
    let failed =
        history.traffic().filter_map(|it| Some((it.failure?.code.to_owned(), it.ended, 1)));
    rates(failed, interval, history.healed)
}

/// How long the slowest failed request of each interval took, by code.
pub(super) fn failed_latency(history: &History, interval: Micros) -> Vec<Line> {
    let mut codes = BTreeMap::<_, BTreeMap<u64, u64>>::new();
    for (failure, request) in history.traffic().filter_map(|it| Some((it.failure?, it))) {
        let longest = codes
            .entry(failure.code.to_owned())
            .or_default()
            .entry(request.ended.0 / interval.0)
            .or_default();
        *longest = (request.ended - request.began).0.max(*longest);
    }
    lines(codes, interval, Micros::ZERO, |longest| longest.map(|it| it as f64))
}

/// Bytes per second, by direction.
pub(super) fn wan(history: &History, interval: Micros) -> Vec<Line> {
    let samples = history.wan.iter().map(|it| {
        (
            format!("{} → {}", history.dc_name(it.from), history.dc_name(it.to)),
            it.at - Micros(1),
            it.bytes,
        )
    });
    rates(samples, interval.max(Micros::from_secs(1)), Micros::ZERO)
}

fn rates(
    amounts: impl Iterator<Item = (String, Micros, u64)>,
    interval: Micros,
    until: Micros,
) -> Vec<Line> {
    let mut series = BTreeMap::<_, BTreeMap<u64, u64>>::new();
    for (label, at, amount) in amounts {
        let sum = series.entry(label).or_default().entry(at.0 / interval.0).or_default();
        *sum = sum.saturating_add(amount);
    }
    lines(series, interval, until, |sum| Some(sum.unwrap_or(0) as f64 / seconds(interval)))
}

/// A point for each interval up to the last with data, and at least up to `until`.
fn lines(
    series: BTreeMap<String, BTreeMap<u64, u64>>,
    interval: Micros,
    until: Micros,
    value: impl Fn(Option<u64>) -> Option<f64>,
) -> Vec<Line> {
    let last =
        series.values().flat_map(BTreeMap::keys).copied().fold(until.0 / interval.0, u64::max);
    let line = |(color, (label, known)): (usize, (String, BTreeMap<u64, u64>))| {
        let point = |nth| {
            (Micros(nth * interval.0) + Micros(interval.0 / 2), value(known.get(&nth).copied()))
        };
        Line { label, color, is_dashed: false, points: (0..=last).map(point).collect() }
    };
    series.into_iter().enumerate().map(line).collect()
}

pub(super) const ERROR_COLUMNS: [&str; 8] =
    ["Node", "Code", "Errors", "Unknown", "First sent", "Last sent", "Median", "Max"];

/// One row for each node and error code.
pub(super) fn error_rows(history: &History) -> Vec<[String; 8]> {
    let mut groups = BTreeMap::<_, Vec<Request>>::new();
    for (failure, request) in history.traffic().filter_map(|it| Some((it.failure?, it))) {
        groups.entry((request.node, failure.code)).or_default().push(request);
    }
    let row = |((node, code), requests): ((_, &str), Vec<Request>)| {
        let mut took = Vec::from_iter(requests.iter().map(|it| it.ended - it.began));
        took.sort_unstable();
        let unknown =
            requests.iter().flat_map(|it| it.failure).filter(|it| it.effect == Effect::Unknown);
        let sent = requests.iter().map(|it| it.began);
        let [first, last, median, max] =
            [sent.clone().min(), sent.max(), percentile(&took, 500_000), took.last().copied()]
                .map(|it| duration(it.unwrap_or_default()));
        [
            history.node_name(node),
            code.to_owned(),
            took.len().to_string(),
            unknown.count().to_string(),
            first,
            last,
            median,
            max,
        ]
    };
    groups.into_iter().map(row).collect()
}
