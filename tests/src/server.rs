//! A single node that runs from a configuration file, as under a service manager.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use anyhow::{Context, Result};
use serde_json::Value;

use crate::{binary, eventually};

/// Flags that give the node free ports and a log that tests can parse.
const FLAGS: [&str; 4] = [
    "listen.resp=127.0.0.1:0",
    "listen.rest=127.0.0.1:0",
    "listen.grpc=127.0.0.1:0",
    "telemetry.format=json",
];

/// A `meridian server` process. Dropping it kills the process.
pub struct Server {
    /// The process.
    pub process: Child,
    /// The address of the RESP listener.
    pub resp: String,
    /// The address of the REST listener.
    pub rest: String,
    /// The address of the gRPC listener.
    pub grpc: String,
    log: PathBuf,
}

impl Server {
    /// Starts a node from `node.toml` in a directory, and waits until it listens.
    ///
    /// # Errors
    /// It does not start.
    pub async fn start(folder: &Path) -> Result<Self> {
        Self::start_by(Command::new(binary()?), folder).await
    }

    /// As [`Self::start`], with a hard limit on open files.
    ///
    /// # Errors
    /// It does not start.
    pub async fn start_with_open_files(folder: &Path, limit: usize) -> Result<Self> {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!(r#"ulimit -n {limit} && exec "$0" "$@""#)]).arg(binary()?);
        Self::start_by(shell, folder).await
    }

    async fn start_by(mut program: Command, folder: &Path) -> Result<Self> {
        let log = folder.join("node.log");
        let process = program
            .args(["server", "--stop-with-input", "--config", "node.toml"])
            .args(FLAGS.iter().flat_map(|flag| ["--set", flag]))
            .current_dir(folder)
            .stdin(Stdio::piped())
            .stderr(File::create(&log)?)
            .spawn()?;
        let [resp, rest, grpc] = Default::default();
        let mut server = Self { process, resp, rest, grpc, log };
        let line = server.logged("listening for clients").await?;
        let fields = serde_json::from_str::<Value>(&line)?["fields"].take();
        let address = |name: &str| fields[name].as_str().map(str::to_owned).context("no address");
        (server.resp, server.rest) = (address("resp")?, address("rest")?);
        server.grpc = address("grpc")?;
        Ok(server)
    }

    /// The log so far.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Waits for a log line that contains `text`, and returns it.
    ///
    /// # Errors
    /// The node logs no such line, or exits with an error.
    pub async fn logged(&self, text: &str) -> Result<String> {
        let find = || {
            let log = self.log();
            let mut lines = log.split_inclusive('\n').filter(|line| line.ends_with('\n'));
            lines.find(|line| line.contains(text) || line.starts_with("error")).map(str::to_owned)
        };
        eventually(text, async || find().is_some()).await.with_context(|| self.log())?;
        find().filter(|line| line.contains(text)).with_context(|| self.log())
    }

    /// Shuts the node down cleanly.
    ///
    /// # Errors
    /// The process cannot be awaited.
    pub fn stop(mut self) -> Result<ExitStatus> {
        // This closes the node's standard input, upon which it sends itself SIGTERM.
        Ok(self.process.wait()?)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}
