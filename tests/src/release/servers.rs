//! A cluster of `meridian server` processes, each of which can run a different binary.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tempfile::TempDir;

use super::rest;
use crate::{Node, eventually};

/// A wall clock that libfaketime shifts by a fixed offset.
pub struct FakeClock {
    library: String,
    offset_seconds: i128,
}

impl FakeClock {
    /// A clock that reads `unix_seconds` now, or `None` if `faketime` is not installed.
    #[must_use]
    pub fn starting_at(unix_seconds: u64) -> Option<Self> {
        // The wrapper forks, so signals would miss the node. Only its library is used.
        let arguments = ["-m", "-f", "+0", "printenv", "LD_PRELOAD"];
        // It fails if a killed process with the same id has left its semaphore behind.
        let mut tries = (0..10).flat_map(|_| Command::new("faketime").args(arguments).output());
        let output = tries.find(|output| output.status.success())?;
        let library = String::from_utf8(output.stdout).ok()?.trim().to_owned();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).ok()?.as_secs();
        let offset_seconds = i128::from(unix_seconds) - i128::from(now);
        Some(Self { library, offset_seconds })
    }
}

/// The nodes of a cluster.
#[derive(Clone, Copy)]
pub enum Topology {
    /// `local-1`.
    OneNode,
    /// `local-1` to `local-3`.
    ThreeNodes,
    /// `east-1` and `west-1`.
    TwoDatacenters,
}

const TWO_DATACENTERS: &str = "
name = 'two-datacenters'
about = 'two datacenters with one node each'
replication = { east = 1, west = 1 }
datacenters = [
    { name = 'east', nodes = [{ name = 'east-1', rack = 'a' }] },
    { name = 'west', nodes = [{ name = 'west-1', rack = 'a' }] },
]
";

impl Topology {
    const fn names(self) -> &'static [&'static str] {
        match self {
            Self::OneNode => &["local-1"],
            Self::ThreeNodes => &["local-1", "local-2", "local-3"],
            Self::TwoDatacenters => &["east-1", "west-1"],
        }
    }

    /// The value of `cluster.topology` for nodes that run in `folder`.
    fn setting(self, folder: &Path) -> Result<&'static str> {
        Ok(match self {
            Self::OneNode => "one-node",
            Self::ThreeNodes => "three-node",
            Self::TwoDatacenters => {
                fs::write(folder.join("topology.toml"), TWO_DATACENTERS)?;
                "topology.toml"
            }
        })
    }
}

/// A cluster whose nodes a test starts and stops one by one.
pub struct Servers {
    /// The nodes, whether they are running or not.
    pub nodes: Vec<Node>,
    /// The login for commands and readiness checks, if the cluster has users.
    pub token: Option<String>,
    /// The clock of the processes that start from now on, unless it is the real one.
    pub clock: Option<FakeClock>,
    processes: Vec<Option<Child>>,
    folder: TempDir,
}

impl Servers {
    /// As [`Self::with_topology`], for three nodes.
    ///
    /// # Errors
    /// As [`Self::with_topology`].
    pub fn configure(settings: &str, clock: Option<FakeClock>) -> Result<Self> {
        Self::with_topology(Topology::ThreeNodes, settings, clock)
    }

    /// Configures the nodes on free ports without starting them. `settings` are TOML lines with dotted
    /// keys. A node's data directory is `data/<name>` in [`Self::folder`].
    ///
    /// # Errors
    /// No port is free, or the files cannot be written.
    pub fn with_topology(
        topology: Topology,
        settings: &str,
        clock: Option<FakeClock>,
    ) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let (names, topology) = (topology.names(), topology.setting(folder.path())?);
        let links = names.iter().map(|_| free_address()).collect::<Result<Vec<_>>>()?;
        let peers = names.iter().zip(&links).map(|(name, link)| format!("{name} = '{link}'"));
        let peers = Vec::from_iter(peers).join(", ");
        let mut nodes = Vec::new();
        for (&name, listen) in names.iter().zip(&links) {
            let (resp, rest, grpc) = (free_address()?, free_address()?, free_address()?);
            let config = format!(
                "node = {{ name = '{name}', data_dir = 'data/{name}' }}\n\
                 cluster = {{ topology = '{topology}', secret = 'release compatibility tests' }}\n\
                 listen = {{ resp = '{resp}', rest = '{rest}', grpc = '{grpc}' }}\n\
                 peers = {{ {peers} }}\n\
                 internode.listen = '{listen}'\n\
                 replication.request_timeout_ms = 30000\n\
                 {settings}\n"
            );
            fs::write(folder.path().join(format!("{name}.toml")), config)?;
            let datacenter = name.split_once('-').context("no datacenter")?.0.to_owned();
            nodes.push(Node { name: name.to_owned(), datacenter, resp, rest, grpc });
        }
        let processes = nodes.iter().map(|_| None).collect();
        Ok(Self { nodes, token: None, processes, clock, folder })
    }

    /// The temporary directory with the configuration files, logs and data.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Starts every stopped node with `binary`, and waits until all nodes see each other and none is
    /// rebuilding.
    ///
    /// # Errors
    /// A node exits or the cluster does not become ready. The error includes the logs.
    pub async fn start(&mut self, binary: &Path) -> Result<()> {
        for index in 0..self.nodes.len() {
            self.start_node(index, binary)?;
        }
        let mut exited = false;
        let ready = eventually("the cluster is ready", || {
            exited = self.processes.iter_mut().flatten().any(has_exited);
            std::future::ready(
                exited || self.nodes.iter().all(|it| is_ready(it, self.token.as_deref())),
            )
        });
        ready.await.with_context(|| self.logs())?;
        ensure!(!exited, "a node exited:\n{}", self.logs());
        Ok(())
    }

    /// Starts a node unless it is running, and does not wait for it.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn start_node(&mut self, index: usize, binary: &Path) -> Result<()> {
        if self.processes[index].is_none() {
            self.processes[index] = Some(self.spawn(binary, &self.nodes[index].name)?);
        }
        Ok(())
    }

    fn spawn(&self, binary: &Path, name: &str) -> Result<Child> {
        let log = self.folder().join(format!("{name}.log"));
        let log = File::options().create(true).append(true).open(log)?;
        let mut command =
            self.command(binary, &format!("server --stop-with-input --config {name}.toml"))?;
        Ok(command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log).spawn()?)
    }

    /// A command that runs in [`Self::folder`] by the cluster's clock, and contacts the first node.
    ///
    /// # Errors
    /// The binary does not exist.
    pub fn command(&self, binary: &Path, words: &str) -> Result<Command> {
        let mut command = Command::new(fs::canonicalize(binary)?);
        command.args(words.split(' ')).current_dir(self.folder());
        command.env("MERIDIAN_ADDRESS", &self.nodes[0].grpc).env("MERIDIAN_TIMEOUT", "1m");
        command.envs(self.token.iter().map(|token| ("MERIDIAN_TOKEN", token)));
        if let Some(FakeClock { library, offset_seconds }) = &self.clock {
            command.env("LD_PRELOAD", library).env("FAKETIME", format!("{offset_seconds:+}"));
            command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").env("NO_FAKE_STAT", "1");
        }
        Ok(command)
    }

    /// Runs a [`Self::command`] and parses its JSON output.
    ///
    /// # Errors
    /// The command fails.
    pub fn run(&self, binary: &Path, words: &str) -> Result<Value> {
        let output = self.command(binary, words)?.arg("--json").output()?;
        ensure!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice(&output.stdout).with_context(|| format!("the output of {words}"))
    }

    /// Splits every vnode into `parts`, and waits until all nodes have done so.
    ///
    /// # Errors
    /// A node does not split.
    pub async fn split(&self, parts: u64) -> Result<()> {
        let before = rest(&self.nodes[0], "GET /v1/vnodes", "")?["vnodes"].as_u64();
        let vnodes = parts * before.context("no vnode count")?;
        let request = format!(r#"{{"vnodes": {vnodes}}}"#);
        let has_split = |node: &Node| {
            rest(node, "POST /v1/vnodes/split", &request)
                .is_ok_and(|it| it["vnodes_before"] == vnodes)
        };
        eventually("every node has split", async || self.nodes.iter().all(has_split)).await
    }

    /// Shuts a node down cleanly.
    ///
    /// # Errors
    /// The node is not running, does not exit, or exits with a failure.
    pub async fn stop(&mut self, index: usize) -> Result<()> {
        let process = self.processes[index].as_mut().context("the node is not running")?;
        drop(process.stdin.take());
        eventually("the node exits", || std::future::ready(has_exited(process))).await?;
        let status = process.wait()?;
        self.processes[index] = None;
        ensure!(status.success(), "the node ended with {status}:\n{}", self.logs());
        Ok(())
    }

    /// Shuts every node down cleanly.
    ///
    /// # Errors
    /// As [`Self::stop`].
    pub async fn stop_all(&mut self) -> Result<()> {
        for index in 0..self.nodes.len() {
            self.stop(index).await?;
        }
        Ok(())
    }

    /// Sends a signal such as `STOP` to a node.
    ///
    /// # Errors
    /// The node is not running.
    pub fn signal(&self, index: usize, signal: &str) -> Result<()> {
        let pid = self.processes[index].as_ref().context("the node is not running")?.id();
        let status = Command::new("sh").arg("-c").arg(format!("kill -{signal} {pid}")).status()?;
        ensure!(status.success(), "cannot send {signal} to process {pid}");
        Ok(())
    }

    /// Kills every running node with SIGKILL.
    pub fn kill(&mut self) {
        for mut process in self.processes.iter_mut().filter_map(Option::take) {
            // These calls fail only if the process has already ended.
            drop(process.kill());
            drop(process.wait());
        }
    }

    /// The logs of all nodes, for failure messages.
    #[must_use]
    pub fn logs(&self) -> String {
        let log = |Node { name, .. }: &Node| {
            let text = fs::read_to_string(self.folder().join(format!("{name}.log")));
            format!("--- {name}\n{}", text.unwrap_or_default())
        };
        self.nodes.iter().map(log).collect()
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        self.kill();
    }
}

fn has_exited(process: &mut Child) -> bool {
    !matches!(process.try_wait(), Ok(None))
}

fn is_ready(node: &Node, token: Option<&str>) -> bool {
    let login = token.map(|it| format!("\r\nAuthorization: Bearer {it}")).unwrap_or_default();
    let view = rest(node, &format!("GET /v1/cluster{login}"), "").unwrap_or_default();
    view["nodes"].as_array().is_some_and(|nodes| {
        nodes.iter().all(|node| node["alive"] == true && node["unsound_vnodes"] == 0)
    })
}

/// Picks a port below the ephemeral range and the ranges of `meridian dev`, so that neither takes it
/// while its node is stopped.
///
/// # Errors
/// No port is free.
pub fn free_address() -> Result<String> {
    const FIRST: u32 = 2_000;
    const COUNT: u32 = 3_000;
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let start = std::process::id() % 30 * 100;
    (0..COUNT)
        .map(|_| FIRST + (start + NEXT.fetch_add(1, Ordering::Relaxed)) % COUNT)
        .map(|port| format!("127.0.0.1:{port}"))
        .find(|address| TcpListener::bind(address).is_ok())
        .context("no free port")
}
