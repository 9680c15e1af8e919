//! The figures, as a table or as JSON.

use hdrhistogram::Histogram;
use serde_json::{Value, json};

use super::args::BenchArgs;
use super::door::Connector;
use super::figures::{Figures, UNIT_NANOS};
use crate::cli::output::{Failure, Output, table};
use crate::cli::show::count;

const QUANTILES: [(&str, f64); 5] =
    [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999), ("p99.99", 0.9999)];

/// What was seen in each interval: a line at a time for people, all of them in the end for programs.
pub(super) struct Intervals {
    output: Output,
    /// Seconds since the measurement began.
    at: f64,
    parts: Vec<Value>,
}

impl Intervals {
    pub(super) fn new(output: Output) -> Self {
        Self { output, at: 0.0, parts: Vec::new() }
    }

    pub(super) fn add(&mut self, part: &Figures) -> Result<(), Failure> {
        let begun = self.at;
        self.at += part.seconds;
        if self.output.json {
            self.parts.push(json!({
                "from_seconds": begun,
                "seconds": part.seconds,
                "get": latencies(&part.gets, part.seconds),
                "put": latencies(&part.puts, part.seconds),
                "errors": part.failed(),
                "errors_by_name": part.errors,
            }));
            return Ok(());
        }
        if begun == 0.0 {
            self.output.line(format_args!(
                "{:>8} {:>9} {:>9} {:>9} {:>9} {:>9} {:>9} {:>8}",
                "time s", "gets/s", "p50 ms", "p99 ms", "puts/s", "p50 ms", "p99 ms", "failed"
            ))?;
        }
        let of = |histogram: &Histogram<u32>| {
            let at = |quantile| match histogram.is_empty() {
                true => "-".to_owned(),
                false => millis(units(histogram.value_at_quantile(quantile))),
            };
            let rate = per_second(histogram.len(), part.seconds);
            format!("{rate:>9.0} {:>9} {:>9}", at(0.5), at(0.99))
        };
        let (gets, puts) = (of(&part.gets), of(&part.puts));
        self.output.line(format_args!("{:>8.1} {gets} {puts} {:>8}", self.at, part.failed()))
    }
}

pub(super) fn print(
    args: &BenchArgs,
    connector: &Connector,
    figures: &Figures,
    intervals: &Intervals,
    output: Output,
) -> Result<(), Failure> {
    let errors = figures.failed();
    let rate = per_second(figures.answered(), figures.seconds);
    if output.json {
        let mut document = for_programs(args, connector, figures);
        if args.every.is_some() {
            document["intervals"] = Value::from(intervals.parts.clone());
        }
        return output.line(document);
    }
    let mut rows = table([
        "",
        "requests",
        "per second",
        "mean",
        "p50",
        "p90",
        "p99",
        "p99.9",
        "p99.99",
        "max",
    ]);
    for (name, histogram) in [("get", &figures.gets), ("put", &figures.puts)] {
        if histogram.is_empty() {
            continue;
        }
        let mut row = vec![
            name.to_owned(),
            histogram.len().to_string(),
            format!("{:.0}", per_second(histogram.len(), figures.seconds)),
            millis(histogram.mean()),
        ];
        let at = |(_, q): &(&str, f64)| millis(units(histogram.value_at_quantile(*q)));
        row.extend(QUANTILES.iter().map(at));
        row.push(millis(units(histogram.max())));
        rows.add_row(row);
    }
    output.line(rows)?;
    output.line(format_args!(
        "{rate:.0} requests/s on {} ({}, {} clients, pipeline {}), {:.1} s, latencies in ms",
        args.door.name(),
        mode(args),
        args.clients,
        args.pipeline,
        figures.seconds,
    ))?;
    if figures.unsent > 0 {
        output.line(format_args!(
            "target rate not reached: {} not sent",
            count(figures.unsent, "scheduled request")
        ))?;
    }
    for (name, failed) in &figures.errors {
        output.line(format_args!("{} failed: {name}", count(failed, "request")))?;
    }
    match errors {
        0 => Ok(()),
        errors => Err(Failure::Partial(format!("{} failed", count(errors, "request")))),
    }
}

fn for_programs(args: &BenchArgs, connector: &Connector, figures: &Figures) -> Value {
    let answered = figures.answered();
    json!({
        "door": args.door.name(),
        "mode": mode(args),
        "clients": args.clients,
        "pipeline": args.pipeline,
        "target_rate": args.rate,
        "keys": args.keys,
        "value_bytes": args.value_bytes,
        "consistency": args.consistency.map(|level| level.name()),
        "addresses": connector.addresses(),
        "seconds": figures.seconds,
        "requests": answered,
        "requests_per_second": per_second(answered, figures.seconds),
        "get": latencies(&figures.gets, figures.seconds),
        "put": latencies(&figures.puts, figures.seconds),
        "unsent": figures.unsent,
        "errors": figures.failed(),
        "errors_by_name": figures.errors,
    })
}

fn mode(args: &BenchArgs) -> String {
    args.rate.map_or_else(|| "closed loop".to_owned(), |rate| format!("open loop at {rate}/s"))
}

fn latencies(histogram: &Histogram<u32>, seconds: f64) -> Value {
    let mut object = json!({
        "requests": histogram.len(),
        "requests_per_second": per_second(histogram.len(), seconds),
        "mean_ms": to_millis(histogram.mean()),
        "max_ms": to_millis(units(histogram.max())),
    });
    for (name, quantile) in QUANTILES {
        let value = to_millis(units(histogram.value_at_quantile(quantile)));
        object[format!("{name}_ms")] = Value::from(value);
    }
    object
}

#[expect(clippy::cast_precision_loss, reason = "figures for people")]
fn per_second(count: u64, seconds: f64) -> f64 {
    count as f64 / seconds.max(f64::EPSILON)
}

#[expect(clippy::cast_precision_loss, reason = "figures for people")]
fn units(value: u64) -> f64 {
    value as f64
}

#[expect(clippy::cast_precision_loss, reason = "the unit is a small constant")]
fn to_millis(units: f64) -> f64 {
    units * UNIT_NANOS as f64 / 1e6
}

fn millis(units: f64) -> String {
    format!("{:.3}", to_millis(units))
}
