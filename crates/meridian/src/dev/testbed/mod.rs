//! The local cluster of `meridian chaos run`: the processes and proxies of `meridian dev`, controlled
//! by a fault schedule.

mod clients;
mod clock;
mod config;
mod disk;
mod faults;
mod layout;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures::future::join_all;
use meridian_chaos::fault::{Fault, NodeFault};
use meridian_chaos::history::FaultId;
use meridian_chaos::scenario::Scenario;
use meridian_chaos::schedule::Schedule;
use meridian_topology::NodeInfo;
use meridian_types::NodeId;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

use super::folder::Folder;
use super::network::{Handle, Network, Proxied};
use super::ports::{PortChoice, Ports, local};
use super::process::{Ended, Order, Plan, Process};
use super::supervisor::wait_for_life;
use crate::allocator::use_small_pages;
use crate::cli::SourceArgs;
use clients::{ADVERTISED_HOST, Clients};
use clock::Clock;
use disk::Disk;

/// How long a node may take to exit after a signal.
const EXIT_PATIENCE: Duration = Duration::from_secs(60);

/// Exits that wait to be recorded.
const WAITING_ENDS: usize = 64;

/// Nodes are no longer restarted after this many crashes.
const MAX_CRASHES: usize = 10;

/// How to start the nodes.
pub(crate) struct Settings<'a> {
    /// An empty directory.
    pub(crate) folder: &'a Path,
    /// The node executable. `None`: this one.
    pub(crate) binary: Option<&'a Path>,
    /// The executable that each node runs until its first `stop` fault.
    pub(crate) upgrade_from: Option<&'a Path>,
    /// Configuration keys of all nodes.
    pub(crate) set: &'a [(String, String)],
    /// Whether the user's application will connect.
    pub(crate) has_application: bool,
    /// Becomes true when topology changes should no longer be waited for.
    pub(crate) interrupt: watch::Receiver<bool>,
}

/// A node's client addresses.
pub(crate) struct Addresses {
    pub(crate) grpc: String,
    pub(crate) resp: String,
    pub(crate) rest: String,
}

struct Node {
    info: NodeInfo,
    ports: Ports,
    plan: Plan,
    /// Only for nodes that a clock fault affects.
    clock: Option<Arc<Clock>>,
    /// Only for nodes whose disk is slowed or stalled.
    disk: Option<Disk>,
    state: tokio::sync::Mutex<State>,
}

#[derive(Default)]
struct State {
    process: Option<Process>,
    /// The executable to run until the node is upgraded.
    old_program: Option<PathBuf>,
    /// Active faults that keep the node down.
    held: u32,
    /// Active faults that keep it paused.
    paused: u32,
}

#[derive(Default)]
struct Exits {
    /// Nodes that were told to exit and have not yet.
    expected: BTreeSet<String>,
    /// Bits that were flipped in each node's files. A node exits when it finds a corrupt SSTable.
    flipped: BTreeMap<String, u32>,
    unexpected: Vec<(Instant, String)>,
}

/// What must be undone when a fault ends.
enum Undo {
    Link(Handle),
    Drift(AbortHandle),
}

/// A running cluster. Call [`Self::stop`] before deleting its directory.
pub(crate) struct Testbed {
    folder: Folder,
    scenario: Arc<Scenario>,
    nodes: BTreeMap<NodeId, Node>,
    network: Arc<Network>,
    pub(crate) clients: Clients,
    pub(crate) password: Option<String>,
    ended: mpsc::Sender<Ended>,
    exits: Arc<Mutex<Exits>>,
    /// Nodes that exited by themselves and should be started again.
    restarts: tokio::sync::Mutex<mpsc::Receiver<String>>,
    undo: Mutex<BTreeMap<FaultId, Undo>>,
    /// Nodes that were killed for good.
    dead: Mutex<BTreeSet<String>>,
    interrupt: watch::Receiver<bool>,
}

impl Testbed {
    /// Writes the configuration and starts the proxies, but no node.
    pub(crate) async fn prepare(
        scenario: &Arc<Scenario>,
        schedule: &Schedule,
        settings: Settings<'_>,
    ) -> Result<Self> {
        let topology = scenario.shape.topology();
        let newcomers = newcomers(schedule);
        config::check(scenario, schedule, &newcomers)?;
        let file = config::write_topology(scenario, &newcomers, settings.folder)?;
        let mut folder = Folder::take(settings.folder, false, file.to_str())?;
        let program = match settings.binary {
            Some(binary) => binary.to_owned(),
            None => std::env::current_exe().context("cannot locate the meridian executable")?,
        };
        let names: Vec<_> = topology.nodes().iter().map(|node| node.name.clone()).collect();
        let mut ports = folder.choose_ports(&names, Some(PortChoice::Auto), None)?;
        let network = Network::start(topology, &ports, Proxied { all: true, wan: true }).await?;
        let all = ports.clone();
        ports.retain(|name, _| {
            topology.node_named(name).is_some_and(|it| !newcomers.contains(&it.id))
        });
        let (mut nodes, mut password, mut clients) = (BTreeMap::new(), None, Clients::default());
        for info in topology.nodes() {
            let (name, is_new) = (&info.name, newcomers.contains(&info.id));
            let config = folder.write_config(name, all[name], &network.peers(name, &ports))?;
            clients.add((info.id, all[name]), schedule, settings.has_application).await?;
            let advertised = settings.has_application.then_some(ADVERTISED_HOST);
            let mut set = config::settings(scenario, is_new.then_some(info), advertised);
            set.extend_from_slice(settings.set);
            let mut plan = Plan::of_node(name, program.clone(), &config, &set);
            let options = SourceArgs { config: Some(config), set }.load()?.options;
            password = options.doors.password.map(|secret| secret.expose().to_owned());
            let clock = Clock::of(scenario, schedule, info.id, &folder.node(name))?;
            (plan.environment, plan.quiet) =
                (clock.iter().flat_map(|it| it.environment()).collect(), true);
            let disk = Disk::of(schedule, info.id, &folder.node(name))?;
            disk.iter().for_each(|it| it.preload(&mut plan.environment));
            let old_program = settings.upgrade_from.map(Path::to_owned);
            let state = State { held: u32::from(is_new), old_program, ..State::default() }.into();
            nodes.insert(
                info.id,
                Node { info: info.clone(), ports: all[name], plan, clock, disk, state },
            );
        }
        let (ended, receiver) = mpsc::channel(WAITING_ENDS);
        let exits = Arc::<Mutex<Exits>>::default();
        let (restart, restarts) = mpsc::channel(WAITING_ENDS);
        tokio::spawn(record_exits(receiver, Arc::clone(&exits), restart));
        Ok(Self {
            folder,
            scenario: Arc::clone(scenario),
            nodes,
            network,
            clients,
            password,
            ended,
            exits,
            restarts: restarts.into(),
            undo: Mutex::default(),
            dead: Mutex::default(),
            interrupt: settings.interrupt,
        })
    }

    /// Starts the initial nodes and waits until each responds.
    pub(crate) async fn start(&self) -> Result<()> {
        use_small_pages();
        let started = join_all(self.nodes.values().map(|node| self.start_node(node))).await;
        for (node, started) in self.nodes.values().zip(started) {
            if !started? {
                let log = std::fs::read_to_string(&node.plan.log).unwrap_or_default();
                let last = log.lines().next_back().unwrap_or("its log is empty");
                bail!("{} failed to start: {last}", node.info.name);
            }
        }
        Ok(())
    }

    /// Restarts the nodes that exit by themselves, as a service manager would. Returns only if it
    /// cannot.
    pub(crate) async fn supervise(&self, restarting: impl Fn(&str)) -> anyhow::Error {
        let mut restarts = self.restarts.lock().await;
        while let Some(name) = restarts.recv().await {
            let Some(node) = self.nodes.values().find(|it| it.info.name == name) else { continue };
            restarting(&name);
            node.state.lock().await.process.take_if(|process| *process.ended.borrow());
            if let Err(error) = self.start_node(node).await {
                return error;
            }
        }
        std::future::pending().await
    }

    /// Kills all nodes and waits until they have exited.
    pub(crate) async fn stop(&self) -> Result<()> {
        let stopped = join_all(self.nodes.values().map(|node| self.hold(node, Order::Kill))).await;
        stopped.into_iter().collect()
    }

    /// The nodes that exited by themselves: when, and how.
    pub(crate) fn crashes(&self) -> Vec<(Instant, String)> {
        self.exits.lock().unexpected.clone()
    }

    fn data(&self, node: &Node) -> PathBuf {
        self.folder.node(&node.info.name).join("data")
    }

    /// Starts a node unless it runs or a fault keeps it down. Returns false if it did not respond.
    async fn start_node(&self, node: &Node) -> Result<bool> {
        let mut state = node.state.lock().await;
        if state.held > 0 || state.process.is_some() {
            return Ok(true);
        }
        let program = state.old_program.as_ref().unwrap_or(&node.plan.program).clone();
        let process = Process::start(&Plan { program, ..node.plan.clone() }, self.ended.clone())?;
        let (ended, is_paused) = (process.ended.clone(), state.paused > 0);
        if is_paused {
            process.order(Order::Pause);
        }
        state.process = Some(process);
        drop(state);
        Ok(is_paused || wait_for_life(local(node.ports.rest), ended).await)
    }

    /// Ends a node's process and keeps it down until [`Self::release`].
    async fn hold(&self, node: &Node, order: Order) -> Result<()> {
        let mut state = node.state.lock().await;
        state.held += 1;
        let Some(mut process) = state.process.take() else { return Ok(()) };
        if *process.ended.borrow() {
            return Ok(());
        }
        self.exits.lock().expected.insert(node.info.name.clone());
        // A paused process would not handle SIGTERM.
        let _ = process.order(order) && process.order(Order::Resume);
        if timeout(EXIT_PATIENCE, process.ended.wait_for(|ended| *ended)).await.is_err() {
            process.order(Order::Kill);
            bail!("{} did not exit within {} s", node.info.name, EXIT_PATIENCE.as_secs());
        }
        Ok(())
    }

    /// A node that then fails to start is recorded as a crash.
    async fn release(&self, node: &Node) -> Result<()> {
        let mut state = node.state.lock().await;
        state.held = state.held.saturating_sub(1);
        drop(state);
        self.start_node(node).await.map(|_| ())
    }
}

/// The nodes that the cluster begins without.
fn newcomers(schedule: &Schedule) -> BTreeSet<NodeId> {
    let joins = schedule.planned().iter().filter_map(|planned| match planned.fault {
        Fault::Node { node, what: NodeFault::Join {} } => Some(node),
        _ => None,
    });
    joins.collect()
}

async fn record_exits(
    mut ended: mpsc::Receiver<Ended>,
    exits: Arc<Mutex<Exits>>,
    restart: mpsc::Sender<String>,
) {
    while let Some(Ended { name, how, tail }) = ended.recv().await {
        let mut exits = exits.lock();
        if exits.expected.remove(&name) {
            continue;
        }
        let found_damage = tail.last().is_some_and(|line| line.contains("is corrupt"));
        match exits.flipped.get_mut(&name).filter(|bits| found_damage && **bits > 0) {
            Some(bits) => *bits -= 1,
            None => {
                let text = format!("{name} exited ({how}); last log lines:\n{}", tail.join("\n"));
                exits.unexpected.push((Instant::now(), text));
            }
        }
        if exits.unexpected.len() <= MAX_CRASHES {
            // A node that is not restarted fails the convergence check.
            let _ = restart.try_send(name);
        }
    }
}
