//! The sections of the HTML report about the user's application.

use std::collections::BTreeMap;
use std::io;

use meridian_types::DcId;

use super::chart::{Line, Scale};
use super::html::Page;
use super::traffic::round_up;
use super::{Escaped, dips, duration, findings, seconds};
use crate::check::percentile;
use crate::history::{Exchange, Exit, Expectation, Findings, History};
use crate::sim::Micros;

/// The keys of a table that are shown before a click.
const OPEN_KEYS: usize = 3;

/// The requests that an interval of a chart should have in each datacenter.
const MIN_REQUESTS: u64 = 10;

/// The fewest intervals of a chart, so that faults can be told apart.
const MIN_INTERVALS: u64 = 20;

impl Page<'_> {
    pub(super) fn findings(&mut self) -> io::Result<()> {
        let (history, application) = (self.history, &self.history.application);
        for findings in &application.findings {
            let rules_out = |it: &Expectation| matches!(it, Expectation::Without(kind) if findings.kind.is_ruled_out_by(*kind));
            let (class, verb) = match history.expectations.iter().any(rules_out) {
                true => ("violation", "Failed"),
                false => ("finding", "Found"),
            };
            writeln!(
                self.out,
                "<section class=\"{class}\"><h2>{verb}: {}</h2><p>{}</p><p><b>Remedy:</b> {}</p>",
                Escaped(&findings.title()),
                with_code(findings.kind.cause()),
                with_code(&findings.remedy()),
            )?;
            self.keys(findings)?;
            writeln!(self.out, "</section>")?;
        }
        if application.findings.is_empty() && !application.steps.is_empty() {
            let text = match history.incomplete {
                Some(_) => "The run ended before it had examined the application's data.",
                None => {
                    "No discarded write, sibling, failed merge, double grant, undone delete or \
                     repeated write was found."
                }
            };
            writeln!(self.out, "<p>{text}</p>")?;
        }
        for gap in &application.gaps {
            writeln!(self.out, r#"<p class="note">Not seen: {}.</p>"#, Escaped(&gap.text))?;
        }
        Ok(())
    }

    fn keys(&mut self, findings: &Findings) -> io::Result<()> {
        let (history, examples) = (self.history, &findings.examples);
        let (first, rest) = examples.split_at(examples.len().min(OPEN_KEYS));
        for (keys, is_folded) in [(first, false), (rest, true)] {
            if keys.is_empty() {
                continue;
            } else if is_folded {
                write!(self.out, "<details><summary>{} more</summary>", keys.len())?;
            }
            let rows = keys.iter().flat_map(|finding| {
                finding.writes.iter().enumerate().map(move |(nth, write)| {
                    let [fate, dc, time, faults, value] = findings::cells(history, write);
                    let (key, note) = match nth {
                        0 => (finding.key.clone(), finding.reason.clone()),
                        _ => (String::new(), write.difference.clone()),
                    };
                    let is_lost = ["discarded", "undone"].contains(&fate.as_str());
                    let class = if is_lost { "write lost" } else { "write" };
                    (class, [key, fate, dc, time, faults, value, note])
                })
            });
            let headings = [
                "Key",
                "Write",
                "DC",
                "Time",
                "During",
                "Value",
                "Reason, or change from the first",
            ];
            self.table(headings, rows)?;
            if is_folded {
                writeln!(self.out, "</details>")?;
            }
        }
        Ok(())
    }

    /// Longer for an application with few requests, whose rate would otherwise be noise.
    fn application_interval(&self) -> Micros {
        let (end, history) = (self.timeline.end().0, self.history);
        let per_dc = history.application.requests.len() / history.dcs.len().max(1);
        let intervals = (per_dc as u64 / MIN_REQUESTS).max(MIN_INTERVALS);
        self.rate_interval().max(Micros(round_up(end / intervals)))
    }

    /// The charts and totals of the application's requests, and the output of its steps.
    pub(super) fn application(&mut self) -> io::Result<()> {
        let (history, interval) = (self.history, self.application_interval());
        let (steps, requests) = (&history.application.steps, &history.application.requests);
        if steps.is_empty() {
            return Ok(());
        }
        writeln!(self.out, "<h2>Your application</h2>")?;
        if !requests.is_empty() {
            writeln!(
                self.out,
                "<p class=\"note\">By the datacenter that got the request, in intervals of {}. Each \
                 retry counts. Latency includes failed requests: p99 solid, median dashed.</p>\
                 <div class=\"charts\">",
                duration(interval)
            )?;
            for (title, scale, lines) in [
                ("Successful requests per second", Scale::Count, throughput(history, interval)),
                ("Latency", Scale::LogTime, latency(history, interval)),
                ("Errors per second", Scale::Count, errors(history, interval)),
            ] {
                if !lines.is_empty() {
                    self.timeline.chart(self.out, title, scale, &lines)?;
                }
            }
            writeln!(self.out, "</div>")?;
            let headings = ["Operation", "Sent", "Median", "p99", "Max", "Errors"];
            self.table(headings, totals(requests).into_iter().map(|cells| ("", cells)))?;
        }
        for step in steps {
            let (open, result) = match &step.exit {
                Exit::Passed => ("", "passed"),
                Exit::Failed(status) => (" open", status.as_str()),
                Exit::Killed => (" open", "killed"),
                Exit::Interrupted => (" open", "interrupted"),
            };
            writeln!(
                self.out,
                "<details{open}><summary>Output of {}: <code>{}</code> ({} at {:.1} s)</summary>\
                 <pre>{}</pre></details>",
                step.phase,
                Escaped(&step.command),
                Escaped(result),
                seconds(Micros(step.ended_us)),
                Escaped(&step.output)
            )?;
        }
        writeln!(self.out, r#"<h2 class="part">The cluster, as the built-in clients saw it</h2>"#)
    }
}

/// One of our own sentences as HTML, with the text in backticks as code.
fn with_code(text: &str) -> String {
    let part = |(nth, part)| match nth % 2 {
        0 => Escaped(part).to_string(),
        _ => format!("<code>{}</code>", Escaped(part)),
    };
    text.split('`').enumerate().map(part).collect()
}

fn dc_of(history: &History, request: &Exchange) -> Option<DcId> {
    history.nodes.get(&request.node).map(|(_, dc)| *dc)
}

fn throughput(history: &History, interval: Micros) -> Vec<Line> {
    let requests = history.application.requests.iter();
    let served =
        requests.filter_map(|it| Some((dc_of(history, it)?, it.ended, it.error.is_none().into())));
    dips::rates(served, interval, Micros::ZERO, |dc| Line::of_dc(history, dc))
}

fn errors(history: &History, interval: Micros) -> Vec<Line> {
    let requests = history.application.requests.iter();
    let failed = requests.filter_map(|it| Some((it.error?, it.ended, 1)));
    dips::rates(failed, interval, history.healed, dips::error_line(history))
}

fn latency(history: &History, interval: Micros) -> Vec<Line> {
    let mut dcs: BTreeMap<DcId, BTreeMap<u64, Vec<Micros>>> = BTreeMap::new();
    for request in &history.application.requests {
        let Some(dc) = dc_of(history, request) else { continue };
        let times = dcs.entry(dc).or_default().entry(request.began.0 / interval.0).or_default();
        times.push(request.ended - request.began);
    }
    let mut lines = Vec::new();
    for (dc, mut intervals) in dcs {
        intervals.values_mut().for_each(|times| times.sort_unstable());
        for (ppm, is_dashed) in [(990_000, false), (500_000, true)] {
            let points = (0..=intervals.keys().last().copied().unwrap_or(0)).map(|nth| {
                let middle = Micros(nth * interval.0) + Micros(interval.0 / 2);
                let time = intervals.get(&nth).and_then(|times| percentile(times, ppm));
                (middle, time.map(|time| time.0 as f64))
            });
            lines.push(Line { is_dashed, points: points.collect(), ..Line::of_dc(history, dc) });
        }
    }
    lines
}

fn totals(requests: &[Exchange]) -> Vec<[String; 6]> {
    let mut operations: BTreeMap<&str, (Vec<Micros>, BTreeMap<&str, u64>)> = BTreeMap::new();
    for request in requests {
        let (times, errors) = operations.entry(request.operation).or_default();
        times.push(request.ended - request.began);
        request.error.into_iter().for_each(|error| *errors.entry(error).or_default() += 1);
    }
    let mut rows = Vec::new();
    for (operation, (mut times, errors)) in operations {
        times.sort_unstable();
        let [median, p99, max] = [500_000, 990_000, 1_000_000]
            .map(|ppm| percentile(&times, ppm).map(duration).unwrap_or_default());
        let errors = Vec::from_iter(errors.iter().map(|(name, count)| format!("{count} {name}")));
        rows.push([
            operation.to_owned(),
            times.len().to_string(),
            median,
            p99,
            max,
            errors.join(", "),
        ]);
    }
    rows
}
