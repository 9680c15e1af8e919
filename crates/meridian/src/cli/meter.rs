//! The progress of long work: a bar on a terminal, otherwise occasional lines.

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};

use super::output::Output;

const LOG_EVERY: Duration = Duration::from_secs(10);

pub(crate) struct Meter {
    output: Output,
    bar: ProgressBar,
    logged: Instant,
}

impl Meter {
    /// `total` is the amount of work, if that is known.
    pub(crate) fn new(total: Option<u64>, output: Output) -> Self {
        let is_shown = !output.json && std::io::stderr().is_terminal();
        let bar = if is_shown { ProgressBar::no_length() } else { ProgressBar::hidden() };
        let template = match total {
            Some(total) => {
                bar.set_length(total);
                "{bar:40} {percent:>3}%  {msg}  {eta} left"
            }
            None => "{spinner} {msg}",
        };
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style);
        }
        Self { output, bar, logged: Instant::now() }
    }

    pub(crate) fn show(&mut self, done: u64, text: String) {
        if self.bar.is_hidden() && self.logged.elapsed() >= LOG_EVERY {
            self.logged = Instant::now();
            let percent = self.bar.length().and_then(|total| (done * 100).checked_div(total));
            let percent = percent.map(|percent| format!("{percent}%: ")).unwrap_or_default();
            self.output.note(format_args!("{percent}{text}"));
        }
        self.bar.set_position(done);
        self.bar.set_message(text);
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

/// The seconds since `begun`, and how many of `count` that makes per second.
pub(super) fn rate(count: u64, begun: Instant) -> (f64, f64) {
    let seconds = begun.elapsed().as_secs_f64();
    (seconds, count as f64 / seconds.max(f64::EPSILON))
}
