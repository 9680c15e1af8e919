//! Line charts over the time of a run, as inline SVG.

use std::io::{self, Write};

use meridian_types::DcId;

use super::traffic::round_up;
use super::{Escaped, duration, seconds};
use crate::history::History;
use crate::sim::Micros;

const WIDTH: f64 = 540.0;
const HEIGHT: f64 = 182.0;
const LEFT: f64 = 54.0;
const RIGHT: f64 = WIDTH - 14.0;
const TOP: f64 = 20.0;

/// About the width of a character of a label.
const CHARACTER: f64 = 6.0;
const BOTTOM: f64 = HEIGHT - 22.0;

/// The number of `.s0`, `.s1`, ... classes in the style sheet, and of `.e0`, `.e1`, ....
const COLORS: usize = 6;

/// The dashes that tell lines of one colour apart.
const PATTERNS: [&str; 6] = ["none", "7 4", "1 4", "9 4 1 4", "14 4", "3 7"];

/// The vertical axis. Times are in microseconds.
#[derive(Clone, Copy, Debug)]
pub(super) enum Scale {
    Percent,
    Count,
    Time,
    LogTime,
}

/// Datacenters and errors have palettes of their own, so that neither is mistaken for the other.
#[derive(Clone, Copy, Debug)]
pub(super) enum Color {
    Datacenter(usize),
    Error(usize),
}

#[derive(Debug)]
pub(super) struct Line {
    pub(super) label: String,
    pub(super) color: Color,
    /// An index of [`PATTERNS`].
    pub(super) pattern: usize,
    /// A thin line that accompanies another one, and has no entry in the legend.
    pub(super) is_dashed: bool,
    /// A point without a value interrupts the line.
    pub(super) points: Vec<(Micros, Option<f64>)>,
}

impl Line {
    pub(super) fn new(label: &str, color: Color) -> Self {
        Self { label: label.to_owned(), color, pattern: 0, is_dashed: false, points: Vec::new() }
    }

    /// The colour follows from the name, which a saved history keeps, unlike the id.
    pub(super) fn of_dc(history: &History, dc: DcId) -> Self {
        let name = history.dc_name(dc);
        Self::new(&name, Color::Datacenter(history.dcs.values().filter(|it| **it < name).count()))
    }

    /// The class that gives it its colour.
    fn class(&self) -> String {
        let (palette, nth) = match self.color {
            Color::Datacenter(nth) => ('s', nth),
            Color::Error(nth) => ('e', nth),
        };
        format!("{palette}{}", nth % COLORS)
    }

    /// The attributes of a path that looks like this line.
    fn style(&self) -> String {
        let dashed = if self.is_dashed { " dashed" } else { "" };
        let (color, pattern) = (self.class(), PATTERNS[self.pattern % PATTERNS.len()]);
        format!(r#"class="line {color}{dashed}" stroke-dasharray="{pattern}""#)
    }
}

/// What all charts of a report share: the time axis and the faults.
#[derive(Debug)]
pub(super) struct Timeline<'a> {
    history: &'a History,
    end: Micros,
}

impl<'a> Timeline<'a> {
    pub(super) fn of(history: &'a History) -> Self {
        let requests = history.traffic().map(|request| request.ended);
        let requests = requests.chain(history.application.requests.iter().map(|it| it.ended));
        let faults = history.faults.iter().map(|fault| fault.ended);
        let lag = history
            .lag
            .iter()
            .map(|sample| sample.at)
            .chain(history.wan.iter().map(|sample| sample.at));
        let end = requests.chain(faults).chain(lag).chain(history.converged).max();
        Self { history, end: end.unwrap_or_default().max(history.healed).max(Micros::from_secs(1)) }
    }

    pub(super) fn end(&self) -> Micros {
        self.end
    }

    fn x(&self, at: Micros) -> f64 {
        LEFT + (RIGHT - LEFT) * at.min(self.end).0 as f64 / self.end.0 as f64
    }

    pub(super) fn chart(
        &self,
        out: &mut dyn Write,
        title: &str,
        scale: Scale,
        lines: &[Line],
    ) -> io::Result<()> {
        let title = Escaped(title);
        write!(out, "<figure><figcaption><b>{title}</b>")?;
        for line in lines.iter().filter(|line| !line.is_dashed) {
            let (style, label) = (line.style(), Escaped(&line.label));
            write!(out, r#" <span class="key"><svg viewBox="0 0 24 8"><path {style} "#)?;
            write!(out, r#"d="M1 4H23"/></svg>{label}</span>"#)?;
        }
        write!(
            out,
            r#"</figcaption><svg viewBox="0 0 {WIDTH} {HEIGHT}" role="img" aria-label="{title}">"#
        )?;
        self.draw_time(out)?;
        let values = lines.iter().flat_map(|line| &line.points).filter_map(|(_, value)| *value);
        let axis = Axis::new(scale, values);
        for tick in &axis.ticks {
            let (y, label) = (axis.y(*tick as f64), axis.label(*tick));
            write!(out, r#"<path class="grid" d="M{LEFT} {y:.1}H{RIGHT}"/>"#)?;
            let (x, y) = (LEFT - 6.0, y + 4.0);
            write!(out, r#"<text x="{x}" y="{y:.1}" text-anchor="end">{label}</text>"#)?;
        }
        lines.iter().try_for_each(|line| self.draw_line(out, &axis, line))?;
        writeln!(out, "</svg></figure>")
    }

    /// Draws the fault windows, the moment of convergence and the labels of the time axis.
    fn draw_time(&self, out: &mut dyn Write) -> io::Result<()> {
        for fault in &self.history.faults {
            let (x, text, height) = (self.x(fault.began), Escaped(&fault.text), BOTTOM - TOP);
            let width = (self.x(fault.ended) - x).max(1.0);
            write!(out, r#"<rect class="fault" x="{x:.1}" y="{TOP}" width="{width:.1}" "#)?;
            write!(out, r#"height="{height}"><title>{text}</title></rect>"#)?;
        }
        self.label_faults(out)?;
        if let Some(x) = self.history.converged.map(|at| self.x(at)) {
            write!(out, r#"<path class="converged" d="M{x:.1} {TOP}V{BOTTOM}"/>"#)?;
        }
        let step = round_up(self.end.0 / 8);
        for at in (0..=self.end.0 / step).map(|tick| Micros(tick * step)) {
            let (x, y, label) = (self.x(at), HEIGHT - 6.0, seconds(at));
            write!(out, r#"<text x="{x:.1}" y="{y}" text-anchor="middle">{label} s</text>"#)?;
        }
        Ok(())
    }

    /// Gives each fault the longest label that fits before the next one.
    fn label_faults(&self, out: &mut dyn Write) -> io::Result<()> {
        let (mut faults, mut next) = (Vec::from_iter(&self.history.faults), WIDTH);
        faults.sort_by_key(|it| it.began);
        for fault in faults.into_iter().rev() {
            let (x, y) = (self.x(fault.began), TOP - 5.0);
            let labels = [&*fault.text, &fault.kind, ""].map(|it| format!("{} {it}", fault.id.0));
            if let Some(label) = labels.iter().find(|it| x + CHARACTER * it.len() as f64 <= next) {
                write!(out, r#"<text x="{x:.1}" y="{y}">{}</text>"#, Escaped(label))?;
                next = x;
            }
        }
        Ok(())
    }

    fn draw_line(&self, out: &mut dyn Write, axis: &Axis, line: &Line) -> io::Result<()> {
        write!(out, r#"<path {} d=""#, line.style())?;
        let mut command = 'M';
        for (at, value) in &line.points {
            if let Some(value) = value {
                write!(out, "{command}{:.1} {:.1}", self.x(*at), axis.y(*value))?;
            }
            command = if value.is_some() { 'L' } else { 'M' };
        }
        write!(out, r#""><title>{}</title></path>"#, Escaped(&line.label))?;
        // A path does not show a point that has no neighbour.
        let (class, radius) = (line.class(), if line.is_dashed { 2 } else { 3 });
        for run in line.points.split(|(_, value)| value.is_none()) {
            if let [(at, Some(value))] = run {
                let (x, y) = (self.x(*at), axis.y(*value));
                write!(
                    out,
                    r#"<circle class="point {class}" cx="{x:.1}" cy="{y:.1}" r="{radius}"/>"#
                )?;
            }
        }
        Ok(())
    }
}

struct Axis {
    scale: Scale,
    /// At least two, ascending. The first and the last are the ends of the axis.
    ticks: Vec<u64>,
}

impl Axis {
    fn new(scale: Scale, values: impl Iterator<Item = f64>) -> Self {
        let least: f64 = if matches!(scale, Scale::Count) { 1.0 } else { 1_000.0 };
        let (low, high) =
            values.fold((f64::MAX, least), |(low, high), it| (low.min(it), high.max(it)));
        let powers = (1..=18).map(|exponent| 10_u64.pow(exponent));
        let ticks = match scale {
            Scale::Percent => vec![0, 25, 50, 75, 100],
            Scale::Time | Scale::Count => {
                let mut steps = powers.flat_map(|power| [power / 4, power / 2, power]);
                let step = steps.find(|step| *step as f64 * 4.0 >= high).unwrap_or(u64::MAX / 4);
                (0..=4).map(|tick| tick * step).collect()
            }
            Scale::LogTime => {
                let low = low.min(high / 1.5);
                powers.filter(|it| *it as f64 > low / 10.0 && (*it as f64) < high * 10.0).collect()
            }
        };
        Self { scale, ticks }
    }

    fn y(&self, value: f64) -> f64 {
        let position = |value: f64| match self.scale {
            Scale::LogTime => value.max(1.0).log10(),
            Scale::Percent | Scale::Count | Scale::Time => value,
        };
        let end = |tick: Option<&u64>| position(tick.copied().unwrap_or_default() as f64);
        let (low, high) = (end(self.ticks.first()), end(self.ticks.last()));
        let share = (position(value) - low) / (high - low).max(1.0);
        BOTTOM - (BOTTOM - TOP) * share.clamp(0.0, 1.0)
    }

    fn label(&self, tick: u64) -> String {
        match self.scale {
            Scale::Percent => format!("{tick}%"),
            Scale::Count if tick < 10_000 => tick.to_string(),
            Scale::Count if tick < 1_000_000 => format!("{} k", tick as f64 / 1e3),
            Scale::Count => format!("{} M", tick as f64 / 1e6),
            Scale::Time | Scale::LogTime => duration(Micros(tick)),
        }
    }
}
