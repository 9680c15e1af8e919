//! The figures that explain a dip: throughput, errors and the traffic between datacenters.

use std::collections::{BTreeMap, BTreeSet};

use meridian_service::Effect;

use super::chart::{Color, Line};
use super::{duration, seconds};
use crate::check::percentile;
use crate::history::{History, Request};
use crate::sim::Micros;

/// Up to this many nodes, each has its own line. There are no more patterns.
const MAX_NODE_LINES: usize = 6;

/// Successful requests per second, by node or else by datacenter.
pub(super) fn throughput(history: &History, interval: Micros) -> Vec<Line> {
    let by_node = history.nodes.len() <= MAX_NODE_LINES;
    let served = history
        .traffic()
        .filter(|it| it.ended.0 < history.healed.0 / interval.0 * interval.0)
        .map(|it| ((it.dc, by_node.then_some(it.node)), it.ended, it.failure.is_none().into()));
    rates(served, interval, Micros::ZERO, |(dc, node)| {
        let line = Line::of_dc(history, dc);
        let Some(node) = node else { return line };
        let pattern = history.nodes.range(..node).filter(|(_, it)| it.1 == dc).count();
        Line { label: history.node_name(node), pattern, ..line }
    })
}

/// Failed requests per second, by code.
pub(super) fn errors(history: &History, interval: Micros) -> Vec<Line> {
    let failed = history.traffic().filter_map(|it| Some((it.failure?.code, it.ended, 1)));
    rates(failed, interval, history.healed, error_line(history))
}

/// Gives a code the same colour in all charts.
pub(super) fn error_line(history: &History) -> impl Fn(&str) -> Line {
    let built_in = history.traffic().filter_map(|it| Some(it.failure?.code));
    let codes = history.application.requests.iter().filter_map(|it| it.error).chain(built_in);
    let codes = BTreeSet::from_iter(codes);
    move |code| Line::new(code, Color::Error(codes.iter().take_while(|it| **it < code).count()))
}

/// How long the slowest failed request of each interval took, by code.
pub(super) fn failed_latency(history: &History, interval: Micros) -> Vec<Line> {
    let mut codes = BTreeMap::<_, BTreeMap<u64, u64>>::new();
    for (failure, request) in history.traffic().filter_map(|it| Some((it.failure?, it))) {
        let longest =
            codes.entry(failure.code).or_default().entry(request.ended.0 / interval.0).or_default();
        *longest = (request.ended - request.began).0.max(*longest);
    }
    lines(codes, interval, Micros::ZERO, error_line(history), |longest| longest.map(|it| it as f64))
}

/// Bytes per second, by direction, in the colour of the sender.
pub(super) fn wan(history: &History, interval: Micros) -> Vec<Line> {
    let samples = history.wan.iter().map(|it| ((it.from, it.to), it.at - Micros(1), it.bytes));
    rates(samples, interval.max(Micros::from_secs(1)), Micros::ZERO, |(from, to)| Line {
        label: format!("{} → {}", history.dc_name(from), history.dc_name(to)),
        pattern: history.dcs.range(..to).filter(|(dc, _)| **dc != from).count(),
        ..Line::of_dc(history, from)
    })
}

/// Amounts per second. `style` gets the key of each series.
pub(super) fn rates<K: Ord>(
    amounts: impl Iterator<Item = (K, Micros, u64)>,
    interval: Micros,
    until: Micros,
    style: impl Fn(K) -> Line,
) -> Vec<Line> {
    let mut series = BTreeMap::<_, BTreeMap<u64, u64>>::new();
    for (key, at, amount) in amounts {
        let sum = series.entry(key).or_default().entry(at.0 / interval.0).or_default();
        *sum = sum.saturating_add(amount);
    }
    lines(series, interval, until, style, |sum| Some(sum.unwrap_or(0) as f64 / seconds(interval)))
}

/// A point for each interval up to the last with data, and at least up to `until`.
fn lines<K>(
    series: BTreeMap<K, BTreeMap<u64, u64>>,
    interval: Micros,
    until: Micros,
    style: impl Fn(K) -> Line,
    value: impl Fn(Option<u64>) -> Option<f64>,
) -> Vec<Line> {
    let last =
        series.values().flat_map(BTreeMap::keys).copied().fold(until.0 / interval.0, u64::max);
    let line = |(key, known): (K, BTreeMap<u64, u64>)| {
        let point = |nth| {
            (Micros(nth * interval.0) + Micros(interval.0 / 2), value(known.get(&nth).copied()))
        };
        Line { points: (0..=last).map(point).collect(), ..style(key) }
    };
    series.into_iter().map(line).collect()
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
