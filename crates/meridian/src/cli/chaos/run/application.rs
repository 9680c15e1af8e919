//! The user's application, which runs beside the built-in clients.

use std::collections::BTreeMap;
use std::process::{ExitStatus, Stdio};

use anyhow::{Context, Result};
use meridian_chaos::history::History;
use meridian_chaos::live::Start;
use meridian_chaos::scenario::Scenario;
use meridian_types::NodeId;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use crate::dev::Addresses;

pub(super) struct Application {
    exit: JoinHandle<Exit>,
    /// Dropping it kills the application.
    running: oneshot::Sender<()>,
}

/// How the application ended.
pub(super) enum Exit {
    Exited(Instant, ExitStatus),
    /// The runner killed it, or lost track of it.
    Unfinished,
}

impl Application {
    /// Starts the command, if there is one. Its output goes to standard error.
    pub(super) fn start(
        command: &[String],
        scenario: &Scenario,
        addresses: &BTreeMap<NodeId, Addresses>,
    ) -> Result<Option<Self>> {
        let Some((program, arguments)) = command.split_first() else { return Ok(None) };
        let child = Command::new(program)
            .args(arguments)
            .envs(environment(scenario, addresses))
            .stdin(Stdio::null())
            .stdout(std::io::stderr())
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("cannot start the application `{program}`"))?;
        let (running, stop) = oneshot::channel();
        Ok(Some(Self { exit: tokio::spawn(attend(child, stop)), running }))
    }

    /// Waits for the application, and kills it at the deadline or on an interrupt.
    pub(super) async fn finish(
        mut self,
        deadline: Instant,
        mut interrupt: watch::Receiver<bool>,
    ) -> Exit {
        tokio::select! {
            biased;
            exit = &mut self.exit => return exit.unwrap_or(Exit::Unfinished),
            () = sleep_until(deadline) => {}
            Ok(_) = interrupt.wait_for(|interrupted| *interrupted) => {}
        }
        drop(self.running);
        self.exit.await.unwrap_or(Exit::Unfinished)
    }
}

impl Exit {
    pub(super) fn record(self, history: &mut History, start: &Start) {
        match self {
            Self::Exited(_, status) if status.success() => {}
            Self::Exited(instant, status) => {
                history
                    .crashes
                    .push((start.at(instant), format!("the application failed ({status})")));
            }
            Self::Unfinished => {
                let why = "the application did not exit within `heal` and was killed";
                history.incomplete.get_or_insert_with(|| why.to_owned());
            }
        }
    }
}

async fn attend(mut child: Child, stop: oneshot::Receiver<()>) -> Exit {
    tokio::select! {
        status = child.wait() => {
            return status.map_or(Exit::Unfinished, |status| Exit::Exited(Instant::now(), status));
        }
        _ = stop => {}
    }
    kill_group(&mut child).await;
    Exit::Unfinished
}

/// Kills a child that leads a process group, and the processes that it started.
pub(super) async fn kill_group(child: &mut Child) {
    // The child has not been waited for, so its id is still its own.
    if let Some(group) = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)) {
        // It may just have exited.
        let _ = kill_process_group(group, Signal::KILL);
    }
    let _ = child.wait().await;
}

/// Comma-separated addresses for each protocol, of the cluster and of each datacenter.
fn environment(
    scenario: &Scenario,
    addresses: &BTreeMap<NodeId, Addresses>,
) -> BTreeMap<String, String> {
    let topology = scenario.shape.topology();
    let mut lists: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (id, Addresses { grpc, resp, rest }) in addresses {
        let dc = topology.dc_of(*id).and_then(|dc| topology.dc_name(dc)).unwrap_or_default();
        let dc = dc.to_uppercase().replace('-', "_");
        for (protocol, address) in [("GRPC", grpc), ("RESP", resp), ("REST", rest)] {
            for name in [format!("CHAOS_{protocol}"), format!("CHAOS_{protocol}_{dc}")] {
                lists.entry(name).or_default().extend((!address.is_empty()).then_some(&**address));
            }
        }
    }
    let seconds = scenario.sim.to_millis().div_ceil(1_000).to_string();
    let lists = lists.into_iter().map(|(name, list)| (name, list.join(",")));
    lists.chain([("CHAOS_SECONDS".to_owned(), seconds)]).collect()
}
