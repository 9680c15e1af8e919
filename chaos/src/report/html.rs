//! The HTML report: one file without scripts or external resources.

use std::collections::BTreeMap;
use std::io::{self, Write};

use meridian_types::DcId;

use super::chart::{Line, Scale, Timeline};
use super::traffic::{Stream, Tally, Traffic, round_up};
use super::{Escaped, dips, duration, seconds, verdict_name};
use crate::check::{CheckResult, Judgement, ProofLine};
use crate::history::History;
use crate::run::Verdict;
use crate::sim::Micros;

/// The most points of a line of replication lag.
const MAX_LAG_POINTS: u64 = 240;

/// The most points of a line of rates. Shorter intervals would show noise.
const MAX_RATE_POINTS: u64 = 100;

/// Writes the report.
///
/// # Errors
/// The writer failed.
pub fn write_html(history: &History, judgement: &Judgement, out: &mut dyn Write) -> io::Result<()> {
    let (name, verdict) = (Escaped(&history.scenario), verdict_name(&judgement.verdict));
    writeln!(
        out,
        r#"<!DOCTYPE html>
<html lang="en"><head><meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">
<title>{name}: {verdict}</title><style>{}</style></head><body>
<h1>{name} <span id="verdict" class="badge {verdict}">{verdict}</span></h1>"#,
        include_str!("style.css")
    )?;
    let mut page = Page { history, timeline: Timeline::of(history), out };
    let traffic = Traffic::of(history);
    page.summary(judgement)?;
    // Findings have their own sections, whether or not they fail the run.
    for (check, violation) in judgement.violations().filter(|it| !it.0.is_about_findings(history)) {
        page.violation(check, &violation.what)?;
    }
    page.findings()?;
    page.application()?;
    page.dips()?;
    page.traffic_charts(&traffic)?;
    page.lag()?;
    page.checks(judgement)?;
    page.totals(&traffic)?;
    page.faults()?;
    writeln!(page.out, "</body></html>")
}

pub(super) struct Page<'a> {
    pub(super) history: &'a History,
    pub(super) timeline: Timeline<'a>,
    pub(super) out: &'a mut dyn Write,
}

/// The class of a table row, and the text of its cells.
type Row<const N: usize> = (&'static str, [String; N]);

impl Page<'_> {
    pub(super) fn table<const N: usize>(
        &mut self,
        headings: [&str; N],
        rows: impl IntoIterator<Item = Row<N>>,
    ) -> io::Result<()> {
        write!(self.out, r#"<div class="scroll"><table><tr>"#)?;
        headings.iter().try_for_each(|heading| write!(self.out, "<th>{heading}</th>"))?;
        for (class, cells) in rows {
            write!(self.out, "</tr>\n<tr class=\"{class}\">")?;
            cells.iter().try_for_each(|cell| write!(self.out, "<td>{}</td>", Escaped(cell)))?;
        }
        writeln!(self.out, "</tr></table></div>")
    }

    fn summary(&mut self, judgement: &Judgement) -> io::Result<()> {
        let history = self.history;
        writeln!(self.out, r#"<p class="note"><code>{}</code></p>"#, Escaped(&history.source))?;
        if let Verdict::Unknown(why) = &judgement.verdict {
            writeln!(self.out, "<p>{}</p>", Escaped(why))?;
        }
        let missing = if history.incomplete.is_some() { "not measured" } else { "not reached" };
        write!(self.out, "<dl>")?;
        let has_steps = !history.application.steps.is_empty();
        let operations = if has_steps { "built-in operations" } else { "operations" };
        for (label, value) in [
            (operations, (history.calls.len() + history.requests.len()).to_string()),
            ("duration", duration(history.healed)),
            ("nodes", history.nodes.len().to_string()),
            ("faults", history.faults.len().to_string()),
            ("time to converge", history.time_to_converge().map_or(missing.to_owned(), duration)),
            ("seed", history.seed.to_string()),
        ] {
            write!(self.out, "<div><dt>{label}</dt><dd>{value}</dd></div>")?;
        }
        writeln!(self.out, "</dl>")
    }

    fn violation(&mut self, check: &CheckResult, what: &str) -> io::Result<()> {
        let title = check.title();
        writeln!(self.out, r#"<section class="violation"><h2>Failed: {}</h2>"#, Escaped(&title))?;
        if check.proof.is_empty() {
            if !what.contains(&check.detail) {
                writeln!(self.out, "<p>{}</p>", Escaped(&check.detail))?;
            }
            return writeln!(self.out, "<pre>{}</pre></section>", Escaped(what));
        }
        writeln!(self.out, "<p>{}. The first case:</p>", Escaped(&check.detail))?;
        self.calls(check.proof.iter().filter(|line| line.is_essential))?;
        writeln!(
            self.out,
            "<p class=\"note\"><code>e0</code> is an element, \
             <code>v3</code> the value that call 3 assigned, and <code>i5</code> what call 5 added.\
             </p><details><summary>All {} calls on these keys up to then</summary>",
            check.proof.len()
        )?;
        self.calls(check.proof.iter())?;
        writeln!(self.out, "</details></section>")
    }

    fn calls<'b>(&mut self, lines: impl Iterator<Item = &'b ProofLine>) -> io::Result<()> {
        let history = self.history;
        let time = |at| format!("{:.6} s", seconds(at));
        let rows = lines.map(|ProofLine { call, is_essential }| {
            let level = match (call.is_final, call.session) {
                (true, _) => format!("{}, final", call.level),
                (false, Some(session)) => format!("{}, session {}", call.level, session.0),
                (false, None) => call.level.to_string(),
            };
            let node = history.node_name(call.node);
            let cells = [time(call.began), time(call.ended), node, level, call.summary()];
            (if *is_essential { "call proof" } else { "call" }, cells)
        });
        self.table(["Sent", "Ended", "Node", "Level", "Call and reply"], rows)
    }

    pub(super) fn rate_interval(&self) -> Micros {
        Micros(round_up(self.timeline.end().0 / MAX_RATE_POINTS))
    }

    fn dips(&mut self) -> io::Result<()> {
        let (history, interval) = (self.history, self.rate_interval());
        writeln!(
            self.out,
            "<h2>Throughput and errors</h2><p class=\"note\">By the time of the reply, in intervals of {}. \
             Faults have their numbers from the last table.</p><div class=\"charts\">",
            duration(interval)
        )?;
        for (title, scale, lines) in [
            ("Successful requests per second", Scale::Count, dips::throughput(history, interval)),
            ("WAN bytes per second", Scale::Count, dips::wan(history, interval)),
            ("Errors per second", Scale::Count, dips::errors(history, interval)),
            ("Longest failed request", Scale::LogTime, dips::failed_latency(history, interval)),
        ] {
            if !lines.is_empty() {
                self.timeline.chart(self.out, title, scale, &lines)?;
            }
        }
        writeln!(self.out, "</div>")?;
        let rows = dips::error_rows(history);
        if rows.is_empty() {
            return writeln!(self.out, "<p>No request of the built-in clients failed.</p>");
        }
        self.table(dips::ERROR_COLUMNS, rows.into_iter().map(|cells| ("", cells)))
    }

    fn traffic_charts(&mut self, traffic: &Traffic) -> io::Result<()> {
        writeln!(
            self.out,
            "<h2>Availability and latency</h2><p class=\"note\">By the coordinator's datacenter and \
             the time of sending, in intervals of {}. Faults are shaded, and the dotted line marks \
             convergence. Latency is that of successful requests: p99 solid, median dashed.</p>\
             <div class=\"charts\">",
            duration(traffic.interval)
        )?;
        for (level, dcs) in &traffic.levels {
            let lines = |is_dashed, value: &dyn Fn(&Tally) -> Option<f64>| -> Vec<Line> {
                let line = |(dc, stream): (&DcId, &Stream)| Line {
                    is_dashed,
                    points: stream.intervals.iter().map(|(at, it)| (*at, value(it))).collect(),
                    ..Line::of_dc(self.history, *dc)
                };
                dcs.iter().map(line).collect()
            };
            let availability = lines(false, &Tally::availability);
            let mut latency = lines(false, &|tally| Some(tally.latency(99)?.0 as f64));
            latency.extend(lines(true, &|tally| Some(tally.latency(50)?.0 as f64)));
            let title = format!("{level} availability");
            self.timeline.chart(self.out, &title, Scale::Percent, &availability)?;
            self.timeline.chart(self.out, &format!("{level} latency"), Scale::LogTime, &latency)?;
        }
        writeln!(self.out, "</div>")
    }

    fn lag(&mut self) -> io::Result<()> {
        if self.history.lag.is_empty() {
            return Ok(());
        }
        let step = round_up(self.timeline.end().0 / MAX_LAG_POINTS);
        let mut worst: BTreeMap<DcId, BTreeMap<DcId, BTreeMap<Micros, Micros>>> = BTreeMap::new();
        for sample in &self.history.lag {
            let points = worst.entry(sample.to).or_default().entry(sample.from).or_default();
            let point = points.entry(Micros(sample.at.0 / step * step)).or_default();
            *point = sample.lag.max(*point);
        }
        writeln!(
            self.out,
            "<h2>Replication lag</h2><p class=\"note\">The age of the oldest write that had not \
             arrived from another datacenter.</p><div class=\"charts\">"
        )?;
        for (to, sources) in &worst {
            let line = |(from, points): (&DcId, &BTreeMap<Micros, Micros>)| Line {
                label: format!("from {}", self.history.dc_name(*from)),
                points: points.iter().map(|(at, lag)| (*at, Some(lag.0 as f64))).collect(),
                ..Line::of_dc(self.history, *from)
            };
            let lines: Vec<_> = sources.iter().map(line).collect();
            let title = format!("Lag in {}", self.history.dc_name(*to));
            self.timeline.chart(self.out, &title, Scale::Time, &lines)?;
        }
        writeln!(self.out, "</div>")
    }

    fn checks(&mut self, judgement: &Judgement) -> io::Result<()> {
        writeln!(self.out, "<h2>Checks</h2>")?;
        let (idle, checks): (Vec<_>, Vec<_>) = judgement.checks.iter().partition(|it| it.is_idle());
        let rows = checks.into_iter().map(|check| {
            let CheckResult { name, table, verdict, checked, detail, .. } = check.clone();
            let (result, table) = (verdict_name(&verdict), table.unwrap_or_default());
            let (times, excused) = (checked.times.to_string(), checked.excused().to_string());
            let [judged, unjudged, exempt] = checked.coverage.cells();
            (
                result,
                [result.to_owned(), name, table, times, excused, judged, unjudged, exempt, detail],
            )
        });
        let header = [
            "Result", "Check", "Table", "Checked", "Excused", "Judged", "Unjudged", "Exempt",
            "Detail",
        ];
        self.table(header, rows)?;
        if idle.is_empty() {
            return Ok(());
        }
        let titles = Vec::from_iter(idle.into_iter().map(CheckResult::title)).join(", ");
        let summary = "Checks that had nothing to check";
        writeln!(self.out, "<details><summary>{summary}</summary>{}</details>", Escaped(&titles))
    }

    fn totals(&mut self, traffic: &Traffic) -> io::Result<()> {
        writeln!(self.out, "<h2>Requests</h2>")?;
        let mut rows = Vec::new();
        for (level, dcs) in &traffic.levels {
            for (dc, Stream { total, .. }) in dcs {
                let latency = |percent| total.latency(percent).map(duration).unwrap_or_default();
                let cells = [
                    level.to_string(),
                    self.history.dc_name(*dc),
                    total.sent().to_string(),
                    format!("{:.2}%", total.availability().unwrap_or_default()),
                    total.not_applied.to_string(),
                    total.unknown.to_string(),
                    latency(50),
                    latency(99),
                    latency(100),
                ];
                rows.push(("", cells));
            }
        }
        let headings =
            ["Level", "DC", "Sent", "Available", "Not applied", "Unknown", "Median", "p99", "Max"];
        self.table(headings, rows)
    }

    fn faults(&mut self) -> io::Result<()> {
        if self.history.faults.is_empty() {
            return Ok(());
        }
        writeln!(self.out, "<h2>Faults</h2>")?;
        let rows = self.history.faults.iter().map(|fault| {
            let began = format!("{:.3} s", seconds(fault.began));
            let length = duration(fault.ended - fault.began);
            let effect = fault.effect.as_ref().map(|it| format!(" ({it})")).unwrap_or_default();
            ("", [fault.id.0.to_string(), began, length, format!("{}{effect}", fault.text)])
        });
        self.table(["Number", "Began", "Lasted", "Fault"], rows)
    }
}
