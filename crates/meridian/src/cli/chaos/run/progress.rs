//! Shows a run's progress on standard error: a bar on a terminal, otherwise lines.

use std::io::IsTerminal;

use indicatif::{ProgressBar, ProgressStyle};
use meridian_chaos::fault::Edge;
use meridian_chaos::live::Event;
use meridian_chaos::scenario::Scenario;
use meridian_chaos::sim::Micros;

use crate::cli::output::Output;

/// Seconds between two lines of counts when there is no bar.
const LINE_EVERY: u64 = 10;

pub(super) struct Progress {
    bar: ProgressBar,
    output: Output,
}

impl Progress {
    pub(super) fn new(scenario: &Scenario, output: Output) -> Self {
        let Scenario { name, about, sim, workload, .. } = scenario;
        let about = if about.is_empty() { String::new() } else { format!(": {about}") };
        output.note(format_args!("{name}{about} ({} clients, {sim})", workload.clients));
        let bar = match output.json || !std::io::stderr().is_terminal() {
            true => ProgressBar::hidden(),
            false => ProgressBar::new(sim.to_millis() / 1_000),
        };
        if let Ok(style) = ProgressStyle::with_template("{bar:30} {pos}/{len} s  {msg}") {
            bar.set_style(style);
        }
        Self { bar, output }
    }

    pub(super) fn show(&self, at: Micros, event: &Event) {
        let (seconds, tenths) = (at.to_millis() / 1_000, at.to_millis() / 100 % 10);
        let line = match event {
            Event::Fault { text, edge: Edge::Begin } => format!("fault: {text}"),
            Event::Fault { text, edge: Edge::End } => format!("ended: {text}"),
            Event::Effect { text, effect } => format!("check: {text}: {effect}"),
            Event::Converging(objects) => {
                format!("reading {objects} objects until all nodes agree")
            }
            Event::Calls { succeeded, failed } => {
                format!("{succeeded} calls succeeded, {failed} failed")
            }
            Event::Read(objects) => format!("{objects} objects read"),
            _ => return,
        };
        if matches!(event, Event::Calls { .. } | Event::Read(_)) {
            self.bar.set_length(self.bar.length().unwrap_or(0).max(seconds));
            self.bar.set_position(seconds);
            self.bar.set_message(line.clone());
            if !self.bar.is_hidden() || seconds == 0 || seconds % LINE_EVERY != 0 {
                return;
            }
        }
        self.bar.suspend(|| self.output.note(format_args!("{seconds:>5}.{tenths} s  {line}")));
    }

    pub(super) fn finish(&self) {
        self.bar.finish_and_clear();
    }
}
