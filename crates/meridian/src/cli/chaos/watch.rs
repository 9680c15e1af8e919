//! What is said while seeds run: failures as they come, how far it is, and how long it will take.

use std::io::IsTerminal;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use meridian_chaos::run::{Case, Outcome, Seeds, Verdict};
use serde_json::json;
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use super::tally::Tally;
use crate::cli::output::{Failure, Output, say};
use crate::cli::runtime;

/// How often it is said how far it is where there is no terminal to draw on.
const SAY_EVERY: Duration = Duration::from_secs(60);

/// What shells say of a process that an interruption ended.
const INTERRUPTED: i32 = 130;

/// Tells whoever waits.
pub(super) struct Watch {
    bar: ProgressBar,
    /// When it was last said in a line.
    said: Duration,
    output: Output,
}

impl Watch {
    pub(super) fn new(seeds: Seeds, output: Output) -> Self {
        let bar = ProgressBar::with_draw_target(Some(seeds.count()), ProgressDrawTarget::hidden());
        if !output.json && std::io::stderr().is_terminal() {
            bar.set_draw_target(ProgressDrawTarget::stderr());
        }
        let template = "{bar:40} {pos}/{len} seeds  {per_sec}  {msg}  {eta} left";
        // The template is a constant; one that were wrong would leave the default bar.
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style);
        }
        Self { bar, said: Duration::ZERO, output }
    }

    /// A seed is over: whoever waits for hours wants to know at once what it found.
    pub(super) fn ended(&self, case: &Case, outcome: &Outcome) -> Result<(), Failure> {
        let (verdict, invariant, what) = match &outcome.verdict {
            Verdict::Pass => return Ok(()),
            Verdict::Fail(violation) => {
                ("fails", Some(violation.invariant.name()), violation.to_string())
            }
            Verdict::Unknown(why) => ("unknown", None, why.clone()),
        };
        let (seed, replay) = (case.seed, case.replay());
        if self.output.json {
            let line = json!({
                "seed": seed, "verdict": verdict, "invariant": invariant, "what": what,
                "replay": replay,
            });
            return self.output.line(line);
        }
        // The summary has the details.
        let what = what.lines().next().unwrap_or_default();
        self.bar.suspend(|| say(format_args!("seed {seed}: {verdict}: {what}\n  {replay}")));
        Ok(())
    }

    /// Another seed is counted.
    pub(super) fn counted(&mut self, tally: &Tally) {
        let (failed, unknown) = (tally.failed.len(), tally.unknown.len());
        self.bar.set_message(format!("{failed} failed, {unknown} unknown"));
        self.bar.inc(1);
        let elapsed = self.bar.elapsed();
        if !self.bar.is_hidden() || elapsed < self.said + SAY_EVERY {
            return;
        }
        self.said = elapsed;
        let (run, of) = (self.bar.position(), self.bar.length().unwrap_or_default());
        let rate = run as f64 / elapsed.as_secs_f64();
        let left = (of - run) as f64 / rate;
        if self.output.json {
            say(json!({
                "run": run, "of": of, "failed": failed, "unknown": unknown,
                "seeds_per_second": rate, "seconds_left": left,
            }));
        } else {
            let minutes = left / 60.0;
            say(format_args!(
                "{run} of {of} seeds, {rate:.1}/s, {minutes:.0} minutes left; {failed} \
                 failed, {unknown} unknown"
            ));
        }
    }

    pub(super) fn over(&self) {
        self.bar.finish_and_clear();
    }
}

/// Whether somebody wants it to end. The first signal ends it in order, the second at once.
pub(super) struct Interruption {
    came: watch::Receiver<bool>,
    /// Listens for as long as this lives.
    _listening: Runtime,
}

impl Interruption {
    pub(super) fn watched() -> Result<Self, Failure> {
        let ((heard, came), listening) = (watch::channel(false), runtime()?);
        let entered = listening.enter();
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        drop(entered);
        listening.spawn(async move {
            loop {
                tokio::select! {
                    _ = interrupt.recv() => {}
                    _ = terminate.recv() => {}
                }
                if heard.send_replace(true) {
                    std::process::exit(INTERRUPTED);
                }
            }
        });
        Ok(Self { came, _listening: listening })
    }

    pub(super) fn came(&self) -> bool {
        *self.came.borrow()
    }

    pub(super) fn receiver(&self) -> watch::Receiver<bool> {
        self.came.clone()
    }
}
