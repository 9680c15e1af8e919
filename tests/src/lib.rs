//! Starts real clusters for the black-box tests: real processes, real sockets, free ports, a
//! temporary folder each, so that tests run side by side.
#![deny(missing_docs)]
#![allow(clippy::disallowed_methods, reason = "black-box tests run processes and wait for them")]

mod newcomer;
pub mod release;
mod server;
mod skip;
pub mod sockets;

use std::future::Future;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use meridian_client::{Client, ClientOptions};
use serde_json::Value;
use tempfile::TempDir;

pub use newcomer::Newcomer;
pub use server::Server;
pub use skip::skip;

/// How long anything may take before a test gives up. Far beyond what it takes: a test that waits
/// this long has failed, and says for what it waited.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// How often a condition is looked at.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// The longest pause after an expensive check of a condition.
const LONGEST_PAUSE: Duration = Duration::from_millis(300);

/// A cluster that `meridian dev` runs.
pub struct Cluster {
    dev: Child,
    /// What runs its nodes.
    program: PathBuf,
    folder: TempDir,
    shape: &'static str,
    settings: &'static [&'static str],
}

/// A node of a cluster, and where its doors are.
#[derive(Clone, Debug)]
pub struct Node {
    /// Its name.
    pub name: String,
    /// Its datacenter.
    pub datacenter: String,
    /// Its RESP door.
    pub resp: String,
    /// Its REST door.
    pub rest: String,
    /// Its gRPC door.
    pub grpc: String,
}

impl Cluster {
    /// Starts a cluster of a shape and waits until all its nodes see each other.
    ///
    /// # Errors
    /// It does not come up.
    pub async fn start(shape: &'static str) -> Result<Self> {
        Self::start_with(shape, &[]).await
    }

    /// The same, with settings of every node (`internode.gossip_interval_ms=300`) or flags of `dev`.
    ///
    /// # Errors
    /// It does not come up.
    pub async fn start_with(
        shape: &'static str,
        settings: &'static [&'static str],
    ) -> Result<Self> {
        Self::start_by(binary()?, shape, settings).await
    }

    /// The same with another program: [`older_binary`].
    ///
    /// # Errors
    /// It does not come up.
    pub async fn start_by(
        program: PathBuf,
        shape: &'static str,
        settings: &'static [&'static str],
    ) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let dev = spawn(&program, shape, settings, folder.path())?;
        let cluster = Self { dev, program, folder, shape, settings };
        cluster.wait_until_started().await.with_context(|| cluster.log())?;
        Ok(cluster)
    }

    /// Stops every node in order, and starts them again with their data.
    ///
    /// # Errors
    /// They do not stop, or do not come up.
    pub async fn restart(&mut self) -> Result<()> {
        self.restart_after(|| Ok(())).await
    }

    /// As [`Self::restart`], and calls `stopped` while no node runs.
    ///
    /// # Errors
    /// As [`Self::restart`], or `stopped` fails.
    pub async fn restart_after(&mut self, stopped: impl FnOnce() -> Result<()>) -> Result<()> {
        self.meridian(&["dev", "stop"])?;
        self.dev.wait()?;
        stopped()?;
        self.dev = spawn(&self.program, self.shape, self.settings, self.folder.path())?;
        self.wait_until_started().await.with_context(|| self.log())
    }

    /// Watches the log first, because each `dev status` costs a process.
    async fn wait_until_started(&self) -> Result<()> {
        eventually("dev is up", async || self.log().contains("up in ")).await?;
        self.wait_until_whole().await
    }

    /// What the supervisor and its nodes had to say, for a test that fails.
    fn log(&self) -> String {
        let log = std::fs::read_to_string(self.folder.path().join("dev.log"));
        log.unwrap_or_else(|error| format!("there is no dev.log: {error}"))
    }

    /// The cluster's folder. It goes with the cluster.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Runs the binary against this cluster, and parses what it answers.
    ///
    /// # Errors
    /// It fails; the error holds what it printed.
    pub fn meridian(&self, arguments: &[&str]) -> Result<Value> {
        // Nobody else's words are promised to be understood by those who run a cluster on one machine.
        let program = if arguments[0] == "dev" { self.program.clone() } else { binary()? };
        let output = Command::new(program)
            .args(arguments)
            .args(["--json", "--data"])
            .arg(self.folder.path())
            // A dozen debug builds may share two cores.
            .env("MERIDIAN_TIMEOUT", "1m")
            .stdin(Stdio::null())
            .output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "meridian {arguments:?}: {text}{errors}");
        Ok(serde_json::from_str(text.trim()).unwrap_or(Value::String(text.into_owned())))
    }

    /// The nodes.
    ///
    /// # Errors
    /// The cluster does not answer.
    pub fn nodes(&self) -> Result<Vec<Node>> {
        let status = self.meridian(&["dev", "status"])?;
        let nodes = status["nodes"].as_array().context("dev status lists nodes")?;
        nodes.iter().map(node_of).collect()
    }

    /// A client that uses the first working node of one datacenter.
    ///
    /// # Errors
    /// None of them answers.
    pub async fn client(&self, datacenter: &str) -> Result<Client> {
        let nodes = self.nodes()?;
        let doors = nodes.into_iter().filter(|node| node.datacenter == datacenter);
        let mut options = ClientOptions::new(doors.map(|node| node.grpc));
        // Nine debug builds share two cores with other tests.
        options.timeout = Duration::from_secs(30);
        Ok(Client::builder(options).endpoints_only().connect().await?)
    }

    /// Waits until every node can reach every other one.
    ///
    /// # Errors
    /// They do not.
    pub async fn wait_until_whole(&self) -> Result<()> {
        eventually("all nodes run", async || {
            let status = self.meridian(&["dev", "status"]).unwrap_or_default();
            status["ready"].as_bool() == Some(true)
        })
        .await?;
        for node in self.nodes()? {
            let password = self.settings.iter().find_map(|it| it.strip_prefix("listen.password="));
            let mut options = ClientOptions::new([node.grpc.clone()]);
            options.password = password.map(Into::into);
            let client = Client::connect(options).await?;
            eventually(&format!("{} sees all others", node.name), async || {
                let view = client.cluster().await;
                view.is_ok_and(|view| view.nodes.iter().all(|other| other.alive))
            })
            .await?;
        }
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Nodes stop when the process that started them is gone.
        let asked = self.meridian(&["dev", "stop"]);
        if asked.is_err() && self.dev.kill().is_err() {
            return;
        }
        // It is over either way.
        drop(self.dev.wait());
    }
}

fn spawn(program: &Path, shape: &str, settings: &[&str], folder: &Path) -> Result<Child> {
    let arguments = ["dev", "--topology", shape, "--ports", "auto"];
    let settings = settings
        .iter()
        .flat_map(|it| (!it.starts_with("--")).then_some("--set").into_iter().chain([*it]));
    let log = std::fs::File::create(folder.join("dev.log"))?;
    let child = Command::new(program)
        .args(arguments)
        .args(settings)
        .arg("--data")
        .arg(folder)
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()?;
    Ok(child)
}

fn node_of(node: &Value) -> Result<Node> {
    let text = |key: &str| {
        let text = node[key].as_str().with_context(|| format!("dev status names {key}"));
        text.map(str::to_owned)
    };
    Ok(Node {
        name: text("name")?,
        datacenter: text("datacenter")?,
        resp: text("resp")?,
        rest: text("rest")?,
        grpc: text("grpc")?,
    })
}

/// The binary beside the running test: `cargo test --workspace` builds it with the tests.
/// `MERIDIAN_BINARY` overrides it, for example to see a regression test fail on an older release.
///
/// # Errors
/// It is not there.
pub fn binary() -> Result<PathBuf> {
    if let Some(binary) = std::env::var_os("MERIDIAN_BINARY") {
        return Ok(binary.into());
    }
    let test = std::env::current_exe()?;
    let profile = test.ancestors().nth(5).context("tests run from target/*/build/PACKAGE/*/out")?;
    let binary = profile.join("meridian");
    if !binary.exists() {
        bail!("{} is not there; run `cargo build` first", binary.display());
    }
    Ok(binary)
}

/// The program that a cluster is upgraded from: what `MERIDIAN_OLDER` names, or else the one that is tested.
///
/// # Errors
/// Neither is there.
pub fn older_binary() -> Result<PathBuf> {
    let Some(older) = std::env::var_os("MERIDIAN_OLDER").map(PathBuf::from) else {
        skip("the upgrade from a release", "MERIDIAN_OLDER is not set; this build stands in")?;
        return binary();
    };
    ensure!(older.exists(), "there is no {}", older.display());
    Ok(older)
}

/// Waits until a condition holds.
///
/// # Errors
/// It does not within [`PATIENCE`].
pub async fn eventually<F: Future<Output = bool>>(
    what: &str,
    mut condition: impl FnMut() -> F,
) -> Result<()> {
    let until = Instant::now() + PATIENCE;
    let mut look = tokio::time::interval(LOOK_EVERY);
    loop {
        look.tick().await;
        let began = Instant::now();
        if condition().await {
            return Ok(());
        }
        if Instant::now() > until {
            bail!("gave up waiting until {what}");
        }
        // Checks that start a process would otherwise take most of a core from the nodes.
        look.reset_after((began.elapsed() * 5).clamp(LOOK_EVERY, LONGEST_PAUSE));
    }
}
