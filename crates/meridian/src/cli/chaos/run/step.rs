//! One command of the user's application, with the end of its output.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Write};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use meridian_chaos::history::{Exit, Phase, Step};
use meridian_chaos::live::Start;
use meridian_chaos::sim::Micros;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;
use tokio::process::{Child, Command};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout};

use crate::escape;

/// The most output of a step that is kept.
const MAX_OUTPUT_BYTES: usize = 64 << 10;

/// How long the rest of the output may take. A process in the background can keep the pipe open.
const DRAIN: Duration = Duration::from_millis(500);

/// Runs in a step's process group, and kills the group when its input closes. That also happens if
/// this process is killed. It ignores the signals with which a script may end its own children.
const WATCHDOG: &str = "trap '' HUP INT TERM; read -r line; kill -s KILL 0";

/// Starts the steps of one run. What they leave in the background lives until this is dropped, so
/// that a setup step can start a server.
pub(super) struct Launcher {
    environment: BTreeMap<String, String>,
    watchdogs: Vec<Child>,
}

/// A step that has started.
pub(super) struct Running {
    phase: Phase,
    command: String,
    exit: JoinHandle<(Instant, Exit)>,
    /// Dropping it kills the step.
    running: oneshot::Sender<()>,
    tail: Arc<Mutex<Tail>>,
    copying: JoinHandle<()>,
}

impl Launcher {
    pub(super) fn new(environment: BTreeMap<String, String>) -> Self {
        Self { environment, watchdogs: Vec::new() }
    }

    /// Starts a program with its arguments, which reports show as `command`. Its output also goes
    /// to standard error.
    pub(super) fn start(
        &mut self,
        phase: Phase,
        command: String,
        (program, arguments): (&str, &[String]),
    ) -> Result<Running> {
        let (reader, writer) = io::pipe()?;
        let child = Command::new(program)
            .args(arguments)
            .envs(&self.environment)
            .stdin(Stdio::null())
            .stdout(writer.try_clone()?)
            .stderr(writer)
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("cannot start {phase} `{program}`"))?;
        let watchdog = Command::new("/bin/sh")
            .args(["-c", WATCHDOG])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(group_of(&child).context("the step has no id")?.as_raw_nonzero().get())
            .spawn();
        self.watchdogs.push(watchdog.with_context(|| format!("cannot supervise {phase}"))?);
        let (tail, (running, stop)) = (Arc::default(), oneshot::channel());
        let copying =
            tokio::spawn(copy(Receiver::from_owned_fd(reader.into())?, Arc::clone(&tail)));
        let exit = tokio::spawn(attend(child, stop));
        Ok(Running { phase, command, exit, running, tail, copying })
    }
}

impl Running {
    /// Waits for the step, and kills it at the deadline or on an interrupt. A step that ends before
    /// the run has a `start` ends at zero.
    pub(super) async fn finish(
        mut self,
        deadline: Instant,
        start: Option<&Start>,
        mut interrupt: watch::Receiver<bool>,
    ) -> Step {
        let ended = tokio::select! {
            biased;
            ended = &mut self.exit => Some(ended),
            () = sleep_until(deadline) => None,
            Ok(_) = interrupt.wait_for(|interrupted| *interrupted) => None,
        };
        drop(self.running);
        let ended = match ended {
            Some(ended) => ended,
            None => self.exit.await,
        };
        let (instant, mut exit) = ended.unwrap_or((deadline, Exit::Killed));
        if exit == Exit::Killed && *interrupt.borrow() {
            exit = Exit::Interrupted;
        }
        let _ = timeout(DRAIN, self.copying).await;
        let ended = start.map_or(Micros::ZERO, |start| start.at(instant));
        let output = self.tail.lock().text();
        Step::new(self.phase, self.command, ended, exit, output)
    }
}

#[derive(Default)]
struct Tail {
    bytes: VecDeque<u8>,
    dropped: usize,
}

impl Tail {
    fn push(&mut self, bytes: &[u8]) {
        self.bytes.extend(bytes);
        let excess = self.bytes.len().saturating_sub(MAX_OUTPUT_BYTES);
        self.bytes.drain(..excess);
        self.dropped += excess;
    }

    fn text(&mut self) -> String {
        let text = String::from_utf8_lossy(self.bytes.make_contiguous()).replace("\r\n", "\n");
        match (self.dropped, escape::message(&text)) {
            (0, text) => text.to_string(),
            (dropped, text) => format!("[{dropped} earlier bytes are left out]\n{text}"),
        }
    }
}

async fn copy(mut pipe: Receiver, tail: Arc<Mutex<Tail>>) {
    let mut buffer = vec![0; 8 << 10];
    while let Ok(length @ 1..) = pipe.read(&mut buffer).await {
        tail.lock().push(&buffer[..length]);
        // The reports need the output even if nobody reads ours.
        let _ = io::stderr().write_all(&buffer[..length]);
    }
}

async fn attend(mut child: Child, stop: oneshot::Receiver<()>) -> (Instant, Exit) {
    let status = tokio::select! {
        status = child.wait() => status.ok(),
        _ = stop => None,
    };
    let exit = match status {
        Some(status) if status.success() => Exit::Passed,
        Some(status) => Exit::Failed(status.to_string()),
        None => {
            kill_group(&mut child).await;
            Exit::Killed
        }
    };
    (Instant::now(), exit)
}

/// Kills a child that leads a process group, and the processes that it started.
pub(super) async fn kill_group(child: &mut Child) {
    if let Some(group) = group_of(child) {
        // It may just have exited.
        let _ = kill_process_group(group, Signal::KILL);
    }
    let _ = child.wait().await;
}

/// `None` once the child has been waited for, when its id may belong to another process.
fn group_of(child: &Child) -> Option<Pid> {
    Pid::from_raw(i32::try_from(child.id()?).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_end_of_long_output_is_kept() {
        let mut tail = Tail::default();
        tail.push(&vec![b'a'; MAX_OUTPUT_BYTES]);
        tail.push(b"\xff\x1bend");
        let text = tail.text();
        assert!(text.starts_with("[5 earlier bytes are left out]\na") && text.ends_with("end"));
        assert!(!text.contains('\x1b') && tail.bytes.len() == MAX_OUTPUT_BYTES);
    }
}
