//! The cluster while it runs: nodes, links, and the commands that change them.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use meridian_chaos::fault::{WayFault, Ways};
use meridian_chaos::scenario::Place;
use meridian_chaos::sim::Micros;
use meridian_topology::Shape;
use tokio::sync::{mpsc, oneshot};

use super::start::wait_for_answer;
use super::{catch_up, converge, notice};
use crate::cli::credentials::Credentials;
use crate::dev::control::{Command, NodeStatus, Reply, Status};
use crate::dev::folder::{Folder, suggest};
use crate::dev::network::{Network, Pair};
use crate::dev::ports::{Ports, local};
use crate::dev::process::{Ended, Order, Plan, Process};
use crate::dev::tls::ClientFiles;

/// The shortest interval of a flapping partition.
const MIN_FLAP: Duration = Duration::from_millis(10);

/// One node, running or not.
pub(super) struct Node {
    pub(super) datacenter: String,
    pub(super) rack: String,
    pub(super) ports: Ports,
    pub(super) plan: Plan,
    pub(super) state: State,
}

pub(super) enum State {
    Running {
        process: Process,
        paused: bool,
        end_expected: bool,
        /// Who wants to know when it has ended.
        killers: Vec<oneshot::Sender<()>>,
    },
    Ended(String),
}

impl State {
    pub(super) fn running(process: Process) -> Self {
        Self::Running { process, paused: false, end_expected: false, killers: Vec::new() }
    }
}

pub(super) struct Cluster {
    pub(super) folder: Folder,
    pub(super) shape: Shape,
    pub(super) wan: bool,
    pub(super) credentials: Credentials,
    pub(super) tls: Option<ClientFiles>,
    pub(super) ready: bool,
    pub(super) nodes: Vec<Node>,
    pub(super) network: Arc<Network>,
    pub(super) ended: mpsc::Sender<Ended>,
}

impl Cluster {
    /// Carries out a command and answers; a start answers once the node does.
    pub(super) fn command(&mut self, command: Command, reply: oneshot::Sender<Reply>) {
        let result = match command {
            Command::Status => Ok(Reply::Status(self.status())),
            Command::Cut { from, to, one_way, wait, flap } => {
                match self.cut(&from, &to, one_way, flap) {
                    Ok((ways, said)) if wait => {
                        let pairs: Vec<_> = Ways { both: true, ..ways }.pairs().collect();
                        let views = self.views(&pairs);
                        return answer_after(said, reply, async move {
                            notice::wait(&views, notice::Wanted::Gone).await.map(|()| None)
                        });
                    }
                    cut => cut.map(|(_, said)| Reply::Done(said)),
                }
            }
            Command::Impair { from, to, one_way, what } => self.impair(&from, &to, one_way, &what),
            Command::Heal { between, wait } => match self.heal(between) {
                Ok(said) if wait => {
                    let views = self.views(&self.network.open_pairs());
                    let (datacenters, credentials) = (self.datacenters(), self.credentials.clone());
                    return answer_after(said, reply, async move {
                        notice::wait(&views, notice::Wanted::There).await?;
                        catch_up::wait(&datacenters, &credentials).await
                    });
                }
                said => said.map(Reply::Done),
            },
            Command::Converge => match self.converge() {
                Ok(wait) => return answer_with(reply, wait),
                Err(why) => Err(why),
            },
            Command::Kill { node } => match self.kill(&node) {
                Ok(wait) => return answer_with(reply, wait),
                Err(why) => Err(why),
            },
            Command::Pause { node } => self.pause(&node, true),
            Command::Resume { node } => self.pause(&node, false),
            Command::Start { node } => match self.start(&node) {
                Ok(wait) => return answer_with(reply, wait),
                Err(why) => Err(why),
            },
            Command::Stop => Err("only the supervisor can stop the cluster".to_owned()),
        };
        // A caller that left does not read the answer.
        let _ = reply.send(result.unwrap_or_else(Reply::Refused));
    }

    fn cut(
        &self,
        from: &str,
        to: &str,
        one_way: bool,
        flap: Option<Micros>,
    ) -> Result<(Ways, String), String> {
        let ways = self.network.between(from, to, !one_way)?;
        let handle = self.network.impair(&ways, &WayFault::Cut {})?;
        if let Some(interval) = flap {
            self.network.flap(handle, Duration::from_micros(interval.0).max(MIN_FLAP));
        }
        let arrow = if one_way { "→" } else { "↔" };
        let state = if flap.is_some() { "flapping" } else { "partitioned" };
        let heal = suggest(self.folder.path(), "dev heal", &[]);
        Ok((ways, format!("{from} {arrow} {to} is {state}; undo with `{heal}`")))
    }

    fn impair(
        &self,
        from: &str,
        to: &str,
        one_way: bool,
        what: &WayFault,
    ) -> Result<Reply, String> {
        self.network.impair(&self.network.between(from, to, !one_way)?, what)?;
        let arrow = if one_way { "→" } else { "↔" };
        let heal = suggest(self.folder.path(), "dev heal", &[]);
        Ok(Reply::Done(match what {
            WayFault::Reset {} => format!("closed the connections between {from} and {to}"),
            _ => format!("{from} {arrow} {to} is {what}; undo with `{heal}`"),
        }))
    }

    fn heal(&self, between: Option<(String, String)>) -> Result<String, String> {
        let Some((a, b)) = between else {
            self.network.heal(None);
            return Ok("all links healed".to_owned());
        };
        self.network.heal(Some(&self.network.between(&a, &b, true)?));
        Ok(format!("{a} ↔ {b} healed"))
    }

    /// Each running sender of these links, with its running receivers.
    fn views(&self, pairs: &[Pair]) -> Vec<notice::View> {
        let running = || self.nodes.iter().filter(|node| node.is_running());
        let is_link = |from: &Node, to: &Node| {
            let names = (from.plan.name.as_str(), to.plan.name.as_str());
            pairs.iter().any(|(a, b)| (self.network.name(*a), self.network.name(*b)) == names)
        };
        let views = running().map(|node| notice::View {
            node: node.plan.name.clone(),
            rest: local(node.ports.rest),
            credentials: self.credentials.clone(),
            others: running()
                .filter(|to| is_link(node, to))
                .map(|to| to.plan.name.clone())
                .collect(),
        });
        views.filter(|view| !view.others.is_empty()).collect()
    }

    fn datacenters(&self) -> Vec<catch_up::Datacenter> {
        let describe = |name: &String| {
            let nodes = self.nodes.iter().filter(|node| node.datacenter == *name);
            let (running, stopped): (Vec<_>, Vec<_>) = nodes.partition(|node| node.is_running());
            catch_up::Datacenter {
                name: name.clone(),
                running: running.iter().map(|node| local(node.ports.grpc)).collect(),
                stopped: stopped.len(),
                cut_from: self.network.cut_from(name),
            }
        };
        let names = BTreeSet::from_iter(self.nodes.iter().map(|node| &node.datacenter));
        names.into_iter().map(describe).collect()
    }

    fn converge(&self) -> Result<impl Answer + use<>, String> {
        let datacenters = self.datacenters();
        if let Some(cut) = datacenters.iter().find(|it| !it.cut_from.is_empty()) {
            return Err(format!("cannot converge while {} is partitioned; heal it", cut.name));
        }
        if let Some(node) = self.nodes.iter().find(|node| !node.is_running()) {
            let name = &node.plan.name;
            return Err(format!("cannot converge while {name} is not running; start or resume it"));
        }
        let listener = |node: &Node| (node.plan.name.clone(), local(node.ports.rest));
        let listeners = self.nodes.iter().map(listener).collect();
        let views = self.views(&self.network.open_pairs());
        Ok(converge::wait(listeners, views, datacenters, self.credentials.clone()))
    }

    /// Answers once the processes have ended, so that a start may follow at once.
    fn kill(&mut self, target: &str) -> Result<impl Answer + use<>, String> {
        let mut ends = Vec::new();
        for node in self.select(target)? {
            if let State::Running { process, end_expected, killers, .. } = &mut node.state {
                order(process, Order::Kill, &node.plan.name)?;
                *end_expected = true;
                let (killer, end) = oneshot::channel();
                killers.push(killer);
                ends.push(end);
            }
        }
        if ends.is_empty() {
            return Err(format!("{target} is not running"));
        }
        let start = suggest(self.folder.path(), "dev start", &[target]);
        let said = format!("{target} killed; restart it with `{start}`");
        Ok(async move {
            join_all(ends).await;
            Ok(said)
        })
    }

    fn pause(&mut self, target: &str, pause: bool) -> Result<Reply, String> {
        let mut answer = Err(format!("{target} is not running"));
        let (what, now) = if pause { (Order::Pause, "paused") } else { (Order::Resume, "resumed") };
        for node in self.select(target)? {
            if let State::Running { process, paused, .. } = &mut node.state {
                order(process, what, &node.plan.name)?;
                *paused = pause;
                answer = Ok(Reply::Done(format!("{target} {now}")));
            }
        }
        answer
    }

    /// Starts the stopped nodes of a target, and answers once they do.
    fn start(&mut self, target: &str) -> Result<impl Answer + use<>, String> {
        let (ended, credentials) = (self.ended.clone(), self.credentials.clone());
        let mut stopped = self.select(target)?;
        stopped.retain(|node| matches!(node.state, State::Ended(_)));
        if stopped.is_empty() {
            return Err(format!("{target} is already running"));
        }
        let mut started = Vec::new();
        for node in stopped {
            // Another process on these ports would pass for the node.
            node.ports.check_free(&node.plan.name).map_err(|error| error.to_string())?;
            let process = Process::start(&node.plan, ended.clone());
            let process = process.map_err(|error| format!("{error:#}"))?;
            started.push((node.plan.name.clone(), local(node.ports.rest), process.ended.clone()));
            node.state = State::running(process);
        }
        let said = format!("{target} is up");
        Ok(async move {
            for (name, rest, ended) in started {
                if !wait_for_answer(rest, ended, &credentials).await {
                    return Err(format!("{name} failed to start; see its log"));
                }
            }
            Ok(said)
        })
    }

    /// The nodes of a target, as a scenario names it.
    fn select(&mut self, target: &str) -> Result<Vec<&mut Node>, String> {
        let ids = target.parse::<Place>().and_then(|place| place.select(self.shape.topology()));
        let ids = ids.map_err(|error| error.to_string())?;
        let names = BTreeSet::from_iter(ids.into_iter().map(|id| self.network.name(id)));
        Ok(self.nodes.iter_mut().filter(|node| names.contains(&*node.plan.name)).collect())
    }

    /// Takes note of a node's end; whether somebody had asked for it.
    pub(super) fn ended(&mut self, ended: &Ended) -> bool {
        let Some(node) = self.nodes.iter_mut().find(|node| node.plan.name == ended.name) else {
            return false;
        };
        // Dropping the old state wakes its killers.
        let before = std::mem::replace(&mut node.state, State::Ended(ended.how.clone()));
        matches!(before, State::Running { end_expected: true, .. })
    }

    pub(super) fn any_running(&self) -> bool {
        self.nodes.iter().any(|node| matches!(node.state, State::Running { .. }))
    }

    /// Asks every node to stop; a paused one goes on first, for it could not hear otherwise.
    pub(super) fn terminate_all(&mut self) {
        for node in &mut self.nodes {
            if let State::Running { process, end_expected, .. } = &mut node.state {
                *end_expected = true;
                // One that takes no orders is killed at the deadline.
                let _ = process.order(Order::Resume) && process.order(Order::Terminate);
            }
        }
    }

    /// Kills every node that still runs; their names.
    pub(super) fn kill_all(&self) -> Vec<String> {
        let running = self.nodes.iter().filter_map(|node| match &node.state {
            State::Running { process, .. } => Some((node.plan.name.clone(), process)),
            State::Ended(_) => None,
        });
        running
            .map(|(name, process)| {
                // One that has ended meanwhile needs no order.
                let _ = process.order(Order::Kill);
                name
            })
            .collect()
    }

    pub(super) fn status(&self) -> Status {
        Status {
            folder: self.folder.path().to_owned(),
            shape: self.shape.name().to_owned(),
            wan: self.wan,
            temporary: self.folder.is_temporary(),
            ready: self.ready,
            nodes: self.nodes.iter().map(Node::status).collect(),
            links: self.network.status(),
            faults: self.network.faults(),
            tls: self.tls.clone(),
        }
    }
}

fn order(process: &Process, order: Order, name: &str) -> Result<(), String> {
    let taken = process.order(order).then_some(());
    taken.ok_or_else(|| format!("{name} cannot be signalled right now; try again"))
}

/// The rest of a command, which runs beside the supervisor: what was done, or why not.
trait Answer: Future<Output = Result<String, String>> + Send + 'static {}

impl<F: Future<Output = Result<String, String>> + Send + 'static> Answer for F {}

fn answer_with(reply: oneshot::Sender<Reply>, answer: impl Answer) {
    tokio::spawn(async move {
        // A caller that left does not read the answer.
        let _ = reply.send(answer.await.map_or_else(Reply::Refused, Reply::Done));
    });
}

/// Answers with `said` once `wait` has ended, and adds its remark or error.
fn answer_after(
    said: String,
    reply: oneshot::Sender<Reply>,
    wait: impl Future<Output = Result<Option<String>, String>> + Send + 'static,
) {
    answer_with(reply, async move {
        match wait.await {
            Ok(None) => Ok(said),
            Ok(Some(remark)) => Ok(format!("{said}; {remark}")),
            Err(why) => Err(format!("{said}; but {why}")),
        }
    });
}

impl Node {
    fn is_running(&self) -> bool {
        matches!(self.state, State::Running { paused: false, .. })
    }

    pub(super) fn status(&self) -> NodeStatus {
        let (state, pid) = match &self.state {
            State::Running { process, paused: true, .. } => {
                ("paused".to_owned(), Some(process.pid))
            }
            State::Running { process, .. } => ("running".to_owned(), Some(process.pid)),
            State::Ended(how) => (how.clone(), None),
        };
        let Ports { links, resp, rest, grpc } = self.ports;
        NodeStatus {
            name: self.plan.name.clone(),
            datacenter: self.datacenter.clone(),
            rack: self.rack.clone(),
            state,
            pid,
            resident_bytes: pid.and_then(resident_bytes),
            resp: local(resp),
            rest: local(rest),
            grpc: local(grpc),
            links: local(links),
        }
    }
}

/// Memory of a process, where the system tells (Linux: /proc).
fn resident_bytes(pid: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib << 10)
}
