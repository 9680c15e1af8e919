//! The process in the foreground: starts the nodes and the links between their datacenters, takes
//! commands, reports deaths, stops everything.

mod catch_up;
mod cluster;
mod converge;
mod notice;
mod start;

use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use anyhow::Context;
use futures::future::OptionFuture;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout, timeout_at};

use super::args::DevArgs;
use super::control::{Asked, Command, Reply};
use super::folder::suggest;
use super::process::Ended;
use super::{report, temporary};
use crate::cli::output::{Failure, Output};
use cluster::Cluster;
use start::Readiness;
pub(super) use start::wait_for_life;

/// How long nodes may take to stop before they are killed: a flush of full memtables fits.
const STOP_PATIENCE: Duration = Duration::from_secs(15);

/// How long callers may take to read their last answer.
const ANSWER_PATIENCE: Duration = Duration::from_secs(1);

/// What reaches the supervisor.
struct Inbox {
    ended: mpsc::Receiver<Ended>,
    asked: mpsc::Receiver<Asked>,
    ready: oneshot::Receiver<Readiness>,
    /// Closes the control door.
    door: AbortHandle,
}

/// Runs a cluster until it is told to stop.
pub(super) async fn run(args: &DevArgs, output: Output) -> Result<(), Failure> {
    crate::logging::start("warn", meridian_options::LogFormat::Text)?;
    let begun = Instant::now();
    let dismissed = dismissal(args)?;
    let (mut cluster, mut inbox) = start::start(args, output).await?;
    let served = serve(&mut cluster, &mut inbox, dismissed, begun, output).await;
    let asked = match &served {
        Ok(asked) => asked.is_some(),
        Err(_) => false,
    };
    output.note(if asked { "stopping (`meridian dev stop`) ..." } else { "stopping ..." });
    let killed = match args.temporary {
        true => kill(&mut cluster, &mut inbox).await,
        false => stop(&mut cluster, &mut inbox).await,
    };
    let stopped = match killed.as_slice() {
        _ if args.temporary => "all nodes stopped; their data is deleted".to_owned(),
        [] => "all nodes stopped cleanly".to_owned(),
        names => format!("stopped; killed after the shutdown timeout: {}", names.join(", ")),
    };
    output.note(&stopped);
    // The folder is free before anybody hears that the cluster has stopped.
    drop(cluster);
    inbox.door.abort();
    if let Some(reply) = served? {
        // The caller may be gone; otherwise it has its answer before this process ends.
        let _ = reply.send(Reply::Done(stopped));
        let answered = async { while inbox.asked.recv().await.is_some() {} };
        let _ = timeout(ANSWER_PATIENCE, answered).await;
    }
    Ok(())
}

/// Resolves at a signal to stop, or when the parent of a temporary cluster is gone. It listens from
/// this call on, so that a signal during the start leaves nothing behind.
fn dismissal(args: &DevArgs) -> Result<impl Future<Output = ()>, Failure> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let parent = args.temporary.then(temporary::watch_parent).transpose()?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            Some(_) = OptionFuture::from(parent) => {}
        }
    })
}

/// Until it is dismissed or a command ends it; the one who asked for the end.
async fn serve(
    cluster: &mut Cluster,
    inbox: &mut Inbox,
    dismissed: impl Future<Output = ()>,
    begun: Instant,
    output: Output,
) -> Result<Option<oneshot::Sender<Reply>>, Failure> {
    let mut dismissed = pin!(dismissed);
    loop {
        tokio::select! {
            () = &mut dismissed => return Ok(None),
            Some(ended) = inbox.ended.recv() => {
                let expected = cluster.ended(&ended);
                if !expected {
                    report_death(&ended, cluster.folder.path(), output);
                    if !cluster.ready {
                        let context = format!("{} failed to start: {}", ended.name, ended.how);
                        return Err(anyhow::anyhow!(context).into());
                    }
                }
            }
            readiness = &mut inbox.ready, if !cluster.ready => {
                let readiness = readiness.context("the startup monitor failed")?;
                if !readiness.silent.is_empty() {
                    let names = readiness.silent.join(", ");
                    return Err(Failure::Other(anyhow::anyhow!(
                        "no response from {names} within {} s; their logs are in {}",
                        start::START_PATIENCE.as_secs(),
                        cluster.folder.path().display()
                    )));
                }
                cluster.ready = true;
                report::up(&cluster.status(), output)?;
                for (name, why) in readiness.unwell {
                    output.warn(format_args!("{name} is up but degraded: {}", why.trim()));
                }
                output.note(format_args!("up in {:.1} s", begun.elapsed().as_secs_f64()));
            }
            Some((command, reply)) = inbox.asked.recv() => {
                if command == Command::Stop {
                    return Ok(Some(reply));
                }
                cluster.command(command, reply);
            }
        }
    }
}

fn report_death(ended: &Ended, folder: &Path, output: Output) {
    let Ended { name, how, tail, .. } = ended;
    let mut lines = vec![format!("{name} exited: {how}; last log lines:")];
    lines.extend(tail.iter().map(|line| format!("  [{name}] {line}")));
    lines.push(format!("restart it with: {}", suggest(folder, "dev start", &[name.as_str()])));
    output.warn(lines.join("\n"));
}

/// Terminates every node, and kills those that do not end; their names.
async fn stop(cluster: &mut Cluster, inbox: &mut Inbox) -> Vec<String> {
    cluster.terminate_all();
    let deadline = Instant::now() + STOP_PATIENCE;
    while cluster.any_running() {
        match timeout_at(deadline, inbox.ended.recv()).await {
            Ok(Some(ended)) => {
                cluster.ended(&ended);
            }
            Ok(None) => break,
            Err(_elapsed) => return kill(cluster, inbox).await,
        }
    }
    Vec::new()
}

/// Kills every node that still runs, and waits until they have ended; their names.
async fn kill(cluster: &mut Cluster, inbox: &mut Inbox) -> Vec<String> {
    let killed = cluster.kill_all();
    while cluster.any_running() {
        let Some(ended) = inbox.ended.recv().await else { break };
        cluster.ended(&ended);
    }
    killed
}
