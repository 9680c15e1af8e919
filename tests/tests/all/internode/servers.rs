//! Nodes that are configured and started one by one, without `meridian dev`.

use std::cell::RefCell;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use meridian_client::{Client, ClientOptions, Table};
use meridian_tests::release::free_address;
use meridian_tests::{PATIENCE, binary, eventually};
use meridian_types::ConsistencyLevel;
use tempfile::{NamedTempFile, TempDir};

pub(super) const SECRET: &str = "the secret of the test cluster";
pub(super) const TABLE: &str = "app.files";

/// The configuration of one datacenter with the nodes `n0`, `n1`, … and a replica on each.
pub(super) struct Deployment {
    folder: TempDir,
    pub(super) topology: String,
    /// The internode address of each node.
    pub(super) addresses: Vec<String>,
}

impl Deployment {
    pub(super) fn new(nodes: usize) -> Result<Self> {
        let mut topology = format!(
            "name = 'test'\nabout = 'test'\nvnodes_per_node = 8\n[replication]\ndc = {nodes}\n\
             [[datacenters]]\nname = 'dc'\n"
        );
        for n in 0..nodes {
            topology += &format!("[[datacenters.nodes]]\nname = 'n{n}'\nrack = 'r{n}'\n");
        }
        let addresses = (0..nodes).map(|_| free_address()).collect::<Result<_>>()?;
        Ok(Self { folder: tempfile::tempdir()?, topology, addresses })
    }

    pub(super) fn data_dir(&self, node: usize) -> PathBuf {
        self.folder.path().join(format!("n{node}"))
    }

    /// Starts a node's process. `overrides` are `KEY=VALUE` settings.
    pub(super) fn spawn(&self, node: usize, overrides: &[String]) -> Result<Server> {
        let mut settings = vec![format!("cluster.topology={}", self.topology)];
        settings.extend(self.addresses.iter().enumerate().map(|(n, address)| match n == node {
            true => format!("internode.listen={address}"),
            false => format!("peers.n{n}={address}"),
        }));
        self.spawn_with(node, &[&settings[..], overrides].concat())
    }

    /// Starts a node that is configured with seeds in place of the topology, at a new address.
    pub(super) fn spawn_seeded(
        &self,
        node: usize,
        seed: &str,
        overrides: &[&str],
    ) -> Result<Server> {
        let mut settings = vec![
            "node.datacenter=dc".to_owned(),
            format!("node.rack=r{node}"),
            format!("cluster.seeds={seed}"),
            // Unoptimised nodes start slowly on a busy machine.
            "cluster.seed_timeout_s=60".to_owned(),
            format!("internode.listen={}", free_address()?),
        ];
        settings.extend(overrides.iter().map(|setting| (*setting).to_owned()));
        self.spawn_with(node, &settings)
    }

    fn spawn_with(&self, node: usize, overrides: &[String]) -> Result<Server> {
        let (grpc, rest, resp) = (free_address()?, free_address()?, free_address()?);
        let settings = [
            format!("node.name=n{node}"),
            format!("node.data_dir={}", self.data_dir(node).display()),
            format!("cluster.secret={SECRET}"),
            format!("listen.grpc={grpc}"),
            format!("listen.rest={rest}"),
            format!("listen.resp={resp}"),
            // Unoptimised builds move large values slowly.
            "replication.request_timeout_ms=60000".to_owned(),
        ];
        let arguments = settings.iter().chain(overrides).flat_map(|setting| ["--set", setting]);
        Server::spawn(arguments, [grpc, rest, resp])
    }

    /// Starts the first `N` nodes, and waits for the links between them.
    pub(super) async fn start<const N: usize>(&self) -> Result<[Server; N]> {
        let servers = (0..N).map(|node| self.spawn(node, &[])).collect::<Result<Vec<_>>>()?;
        for server in &servers {
            server.sees(N).await?;
        }
        servers.try_into().ok().context("N servers were started")
    }
}

/// A node's process. Dropping it kills the process.
pub(super) struct Server {
    process: RefCell<Child>,
    log: NamedTempFile,
    pub(super) grpc: String,
    pub(super) rest: String,
    pub(super) resp: String,
}

impl Server {
    /// Runs `meridian server`. The addresses are those that the arguments configure.
    pub(super) fn spawn<'a>(
        arguments: impl IntoIterator<Item = &'a str>,
        [grpc, rest, resp]: [String; 3],
    ) -> Result<Self> {
        let log = NamedTempFile::new()?;
        let process = Command::new(binary()?)
            .args(["server", "--stop-with-input"])
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(log.as_file().try_clone()?)
            .stderr(log.as_file().try_clone()?)
            .spawn()?;
        Ok(Self { process: RefCell::new(process), log, grpc, rest, resp })
    }

    pub(super) fn log(&self) -> String {
        std::fs::read_to_string(self.log.path()).unwrap_or_default()
    }

    fn has_exited(&self) -> bool {
        self.process.borrow_mut().try_wait().is_ok_and(|status| status.is_some())
    }

    async fn client(&self) -> Result<Client> {
        let options = ClientOptions { timeout: PATIENCE, ..ClientOptions::new([&self.grpc]) };
        Ok(Client::builder(options).endpoints_only().connect().await?)
    }

    pub(super) async fn table(&self, level: ConsistencyLevel) -> Result<Table> {
        Ok(self.client().await?.table(TABLE)?.at(level))
    }

    /// Creates [`TABLE`], and waits until every replica serves it.
    pub(super) async fn create_table(&self) -> Result<Table> {
        let output = self.cli(&["table", "create", TABLE, "--policy", "siblings"])?;
        let table = self.table(ConsistencyLevel::All).await?;
        eventually("the table exists", async || table.get("probe").await.is_ok())
            .await
            .context(output)?;
        Ok(table)
    }

    /// Waits until the node counts this many live nodes, itself included.
    pub(super) async fn sees(&self, nodes: usize) -> Result<()> {
        let alive = async || {
            let view = self.client().await.ok()?.cluster().await.ok()?;
            Some(view.nodes.iter().filter(|node| node.alive).count())
        };
        let is_over = async || self.has_exited() || alive().await == Some(nodes);
        eventually("the links are up", is_over).await.with_context(|| self.log())?;
        ensure!(!self.has_exited(), "{}", self.log());
        Ok(())
    }

    /// Waits until the process exits with an error, and returns its log.
    pub(super) async fn fails(self) -> Result<String> {
        eventually("the node exits", async || self.has_exited()).await?;
        ensure!(!self.process.borrow_mut().wait()?.success(), "{}", self.log());
        Ok(self.log())
    }

    /// Shuts the node down cleanly.
    pub(super) async fn stop(self) -> Result<()> {
        drop(self.process.borrow_mut().stdin.take());
        eventually("the node exits", async || self.has_exited()).await
    }

    /// Runs a command against this node, and returns its output whatever its exit code is.
    pub(super) fn cli(&self, arguments: &[&str]) -> Result<String> {
        let options = ["--json", "--timeout", "1m", "--address", &self.grpc];
        let output = Command::new(binary()?).args(arguments).args(options).output()?;
        Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let process = self.process.get_mut();
        // An error means that the process has already exited.
        drop(process.kill().and_then(|()| process.wait()));
    }
}

/// A loopback address that no other test process uses.
pub(super) fn host(number: u8) -> String {
    let [_, _, high, low] = std::process::id().to_be_bytes();
    format!("127.{}.{low}.{number}", 128 + high % 64)
}
