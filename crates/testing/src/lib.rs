//! A temporary Meridian cluster for a test, as a thin layer over `meridian dev --temporary`.
//! See docs/testing.md.
#![deny(missing_docs)]

use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, Command, Stdio};
use std::time::Duration;

use meridian_client::{Client, ClientError, ClientOptions};
use serde::Deserialize;
use tokio::sync::oneshot;

/// Tests often share a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

/// How much of the error output of a failed start is kept.
const MAX_LOG_BYTES: usize = 16 << 10;

/// Why the fixture failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterError {
    /// The `meridian` program could not be run.
    #[error("cannot run meridian; put it on the PATH or set MERIDIAN_BINARY: {0}")]
    Program(#[from] io::Error),
    /// A command failed, or an argument names nothing in the cluster.
    #[error("{0}")]
    Failed(String),
    /// A client could not connect.
    #[error(transparent)]
    Client(#[from] ClientError),
}

/// A node, with its listeners as `host:port`.
#[derive(Clone, Debug, Deserialize)]
#[non_exhaustive]
pub struct Node {
    /// Its name, such as `us-1`.
    pub name: String,
    /// The name of its datacenter.
    pub datacenter: String,
    /// The gRPC listener.
    pub grpc: String,
    /// The REST listener.
    pub rest: String,
    /// The Redis listener.
    pub resp: String,
}

#[derive(Debug, Deserialize)]
struct Status {
    folder: PathBuf,
    nodes: Vec<Node>,
}

/// `meridian dev`, which cleans up when its input ends, even if this process is killed.
#[derive(Debug)]
struct Supervisor(Child);

impl Drop for Supervisor {
    fn drop(&mut self) {
        // `wait` closes the input first. If it fails, the process is gone already.
        let _ = self.0.wait();
    }
}

/// A cluster of real processes on free ports. Dropping it stops them and deletes their data.
///
/// A `target` is a datacenter, a node, `DATACENTER/@RACK` or `*`.
#[derive(Debug)]
pub struct Cluster {
    program: PathBuf,
    status: Status,
    _supervisor: Supervisor,
}

impl Cluster {
    /// Starts a cluster with these flags of `meridian dev`, and waits until it is ready. Without
    /// flags it has the datacenters `us` and `eu`, with one node each.
    ///
    /// # Errors
    /// The program is neither in `MERIDIAN_BINARY` nor on the `PATH`, or the cluster did not start.
    pub async fn new(flags: &[&str]) -> Result<Self, ClusterError> {
        let program = std::env::var_os("MERIDIAN_BINARY").filter(|it| !it.is_empty());
        Self::with_program(program.unwrap_or_else(|| "meridian".into()), flags).await
    }

    /// As [`Self::new`], with the path of the `meridian` program.
    ///
    /// # Errors
    /// The program cannot be run, or the cluster did not start.
    pub async fn with_program(
        program: impl Into<PathBuf>,
        flags: &[&str],
    ) -> Result<Self, ClusterError> {
        let program = program.into();
        let mut dev = command(&program, &["dev", "--temporary", "--json"]);
        dev.args(flags).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut supervisor = Supervisor(dev.spawn()?);
        let pipes = supervisor.0.stdout.take().zip(supervisor.0.stderr.take());
        let (stdout, stderr) = pipes.ok_or_else(|| io::Error::other("it has no output"))?;
        let log = in_thread(move || forward(stderr))?;
        let line = in_thread(move || BufReader::new(stdout).lines().next())?.await;
        let Ok(Some(Ok(line))) = line else {
            let log = log.await.unwrap_or_default();
            return Err(ClusterError::Failed(format!("the cluster did not start: {log}")));
        };
        let status = serde_json::from_str(&line).map_err(io::Error::from)?;
        Ok(Self { program, status, _supervisor: supervisor })
    }

    /// The directory with the nodes' data, logs and certificates.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.status.folder
    }

    /// All nodes, in the order of the topology.
    #[must_use]
    pub fn nodes(&self) -> &[Node] {
        &self.status.nodes
    }

    /// The node with this name, or the first one of a datacenter.
    ///
    /// # Errors
    /// The cluster has no such datacenter or node.
    pub fn node(&self, name: &str) -> Result<&Node, ClusterError> {
        Ok(self.select(name)?[0])
    }

    /// The gRPC addresses of a datacenter or a node, for a client with options of your own.
    ///
    /// # Errors
    /// The cluster has no such datacenter or node.
    pub fn endpoints(&self, name: &str) -> Result<Vec<String>, ClusterError> {
        Ok(self.select(name)?.into_iter().map(|it| it.grpc.clone()).collect())
    }

    /// Returns at least one node.
    fn select(&self, name: &str) -> Result<Vec<&Node>, ClusterError> {
        let is_selected = |it: &&Node| it.datacenter == name || it.name == name;
        let nodes = Vec::from_iter(self.nodes().iter().filter(is_selected));
        if nodes.is_empty() {
            let known = Vec::from_iter(self.nodes().iter().map(|it| it.name.as_str())).join(", ");
            let why = format!("no datacenter or node `{name}`; the nodes are {known}");
            return Err(ClusterError::Failed(why));
        }
        Ok(nodes)
    }

    /// Connects a client to a datacenter or a node. It stays in that datacenter.
    ///
    /// # Errors
    /// The cluster has no such datacenter or node, or it is not running.
    pub async fn client(&self, name: &str) -> Result<Client, ClusterError> {
        let defaults = ClientOptions::new(self.endpoints(name)?);
        Ok(Client::connect(ClientOptions { timeout: TIMEOUT, ..defaults }).await?)
    }

    /// Cuts the links between two targets, and waits until the nodes have noticed.
    ///
    /// # Errors
    /// There is no such link, or the nodes did not notice.
    pub async fn partition(&self, a: &str, b: &str) -> Result<(), ClusterError> {
        self.run(&["dev", "partition", a, b, "--wait"]).await.map(drop)
    }

    /// Ends all link faults. It starts no nodes.
    ///
    /// # Errors
    /// The cluster has stopped.
    pub async fn heal(&self) -> Result<(), ClusterError> {
        self.run(&["dev", "heal"]).await.map(drop)
    }

    /// Kills the nodes of a target with SIGKILL.
    ///
    /// # Errors
    /// None of them is running.
    pub async fn kill(&self, target: &str) -> Result<(), ClusterError> {
        self.run(&["dev", "kill", target]).await.map(drop)
    }

    /// Starts the stopped nodes of a target, with their data and ports.
    ///
    /// # Errors
    /// None of them is stopped, or one failed to start.
    pub async fn start(&self, target: &str) -> Result<(), ClusterError> {
        self.run(&["dev", "start", target]).await.map(drop)
    }

    /// Waits until all nodes are ready and every datacenter has the others' writes.
    ///
    /// # Errors
    /// A link is cut, a node is not running, or the wait timed out.
    pub async fn converge(&self) -> Result<(), ClusterError> {
        self.run(&["dev", "converge"]).await.map(drop)
    }

    /// Runs any `meridian` command against this cluster, and returns its output.
    ///
    /// # Errors
    /// The command failed.
    pub async fn run(&self, arguments: &[&str]) -> Result<String, ClusterError> {
        let mut command = tokio::process::Command::from(command(&self.program, arguments));
        command.env("MERIDIAN_DEV", self.directory());
        command.env("MERIDIAN_TIMEOUT", format!("{}s", TIMEOUT.as_secs()));
        let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await?;
        if !output.status.success() {
            let (line, why) = (arguments.join(" "), String::from_utf8_lossy(&output.stderr));
            return Err(ClusterError::Failed(format!("meridian {line}: {}", why.trim())));
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

/// Leaves out Meridian's variables, which could point the command at a real cluster.
fn command(program: &Path, arguments: &[&str]) -> Command {
    let is_ours = |name: &OsStr| name.as_encoded_bytes().starts_with(b"MERIDIAN_");
    let mut command = Command::new(program);
    command.args(arguments).env_clear().envs(std::env::vars_os().filter(|it| !is_ours(&it.0)));
    command
}

/// Unlike a blocking task, a thread does not keep the test's runtime from shutting down.
fn in_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<oneshot::Receiver<T>> {
    let (sender, result) = oneshot::channel();
    std::thread::Builder::new().spawn(move || drop(sender.send(work())))?;
    Ok(result)
}

/// Passes the cluster's warnings on to the test's output, and returns their beginning.
#[allow(clippy::print_stderr, reason = "the test harness captures only the print macros")]
fn forward(stderr: ChildStderr) -> String {
    let mut log = String::new();
    for line in BufReader::new(stderr).lines().map_while(Result::ok) {
        eprintln!("{line}");
        if log.len() < MAX_LOG_BYTES {
            log.extend([&line, "\n"]);
        }
    }
    log
}
