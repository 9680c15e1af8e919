//! Shows the progress of a backup command, and stops it cleanly on a signal.

use std::io::IsTerminal;
use std::pin::pin;
use std::time::{Duration, Instant};

use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use meridian_backup::{BackupError, Connection, FAILING, Job, Progress};
use meridian_client::operations::{BackupStatus, ReportBackupRequest};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use super::connection::Cluster;
use crate::cli::output::{Failure, Output, say};

const REDRAW_EVERY: Duration = Duration::from_millis(200);

/// The interval between progress lines when standard error is not a terminal.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// The interval between reports to the cluster, and the time limit of one.
const REPORT_EVERY: Duration = Duration::from_secs(2);

struct Display {
    output: Output,
    bar: ProgressBar,
    stage: &'static str,
    stage_begun: Instant,
    logged: Instant,
}

impl Display {
    fn new(output: Output) -> Self {
        let is_shown = !output.json && std::io::stderr().is_terminal();
        let bar = if is_shown { ProgressBar::new(0) } else { ProgressBar::hidden() };
        if let Ok(style) = ProgressStyle::with_template("{bar:30} {msg}  {eta} left") {
            bar.set_style(style);
        }
        Self { output, bar, stage: "", stage_begun: Instant::now(), logged: Instant::now() }
    }

    fn update(&mut self, job: &Job) {
        for note in job.take_notes() {
            match self.output.json {
                true => say(json!({ "note": note })),
                false => self.bar.suspend(|| say(note)),
            }
        }
        let progress @ Progress { stage, done, total, bytes, .. } = job.progress();
        if stage.is_empty() {
            return;
        }
        if std::mem::replace(&mut self.stage, stage) != stage {
            self.stage_begun = Instant::now();
            self.bar.reset();
        }
        let rate = HumanBytes(bytes / self.stage_begun.elapsed().as_secs().max(1));
        let text = format!("{}, {rate}/s", describe(&progress));
        if self.bar.is_hidden() && self.logged.elapsed() >= LOG_EVERY {
            self.logged = Instant::now();
            self.output.note(&text);
        }
        self.bar.set_length(total);
        self.bar.set_position(done);
        self.bar.set_message(text);
    }
}

fn describe(Progress { stage, done, total, bytes, .. }: &Progress) -> String {
    let percent = (done * 100).checked_div(*total).map(|percent| format!("{percent}%, "));
    format!("{stage}: {}{}", percent.unwrap_or_default(), HumanBytes(*bytes))
}

/// Runs a command, and tells the cluster its state for the console.
pub(super) async fn reported<T>(
    (cluster, job): (&Cluster, &Job),
    (name, location): (&str, &str),
    command: impl Future<Output = Result<T, BackupError>>,
    summary: fn(&T) -> String,
) -> Result<T, BackupError> {
    let report = async |state: &str, detail: String| {
        let mut status = BackupStatus::default();
        (status.command, status.location) = (name.to_owned(), location.to_owned());
        (status.state, status.detail) = (state.to_owned(), detail);
        status.recovery_point_age_ms = job.recovery_point_age_ms();
        let request = ReportBackupRequest { status: Some(status) };
        // The command does not depend on its reports.
        drop(tokio::time::timeout(REPORT_EVERY, cluster.admin(&request)).await);
    };
    let keep_reporting = async {
        loop {
            tokio::time::sleep(REPORT_EVERY).await;
            match job.failure() {
                Some(why) => report("failed", format!("{FAILING}: {why}")).await,
                None => report("running", describe(&job.progress())).await,
            }
        }
    };
    let result = tokio::select! {
        result = Box::pin(command) => result,
        never = keep_reporting => never,
    };
    match &result {
        Ok(outcome) => report("done", summary(outcome)).await,
        Err(error) => report("failed", error.to_string()).await,
    }
    result
}

/// Runs a command. The first SIGINT or SIGTERM lets it save its progress; a second one ends it.
pub(super) async fn watch<T>(
    job: &Job,
    output: Output,
    command: impl Future<Output = Result<T, BackupError>>,
) -> Result<T, Failure> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let (mut display, mut redraw) = (Display::new(output), tokio::time::interval(REDRAW_EVERY));
    let (mut command, mut is_stopping) = (pin!(command), false);
    let result = loop {
        tokio::select! {
            result = &mut command => break result,
            _ = redraw.tick() => {
                display.update(job);
                continue;
            }
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        if std::mem::replace(&mut is_stopping, true) {
            break Err(BackupError::Stopped);
        }
        job.stop();
    };
    display.update(job);
    display.bar.finish_and_clear();
    Ok(result?)
}
