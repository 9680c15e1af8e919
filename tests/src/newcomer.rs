//! Nodes that a cluster began without.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use serde_json::Value;

use crate::release::free_address;
use crate::{Cluster, binary, eventually};

/// A node that runs, and that the cluster may not know yet.
pub struct Newcomer {
    process: Child,
    /// Where other nodes reach it.
    pub links: String,
    /// Its gRPC door.
    pub grpc: String,
    log: PathBuf,
}

impl Drop for Newcomer {
    fn drop(&mut self) {
        // It is over either way.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

impl Newcomer {
    /// Waits until its log contains `text`.
    ///
    /// # Errors
    /// It never does.
    pub async fn logs(&self, text: &str) -> Result<()> {
        eventually(text, async || {
            std::fs::read_to_string(&self.log).is_ok_and(|it| it.contains(text))
        })
        .await
    }

    /// Starts one with the configuration of a node that is there, but for what is its own. `joins` is
    /// datacenter, rack and number: `eu/a/10`.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn start(cluster: &Cluster, name: &str, joins: &str) -> Result<Self> {
        Self::beside(cluster.folder(), name, joins)
    }

    /// The same for the cluster that runs in a folder.
    ///
    /// # Errors
    /// No cluster runs there, or the process cannot be started.
    pub fn beside(folder: &Path, name: &str, joins: &str) -> Result<Self> {
        let status: Value = serde_json::from_slice(&std::fs::read(folder.join("control.json"))?)?;
        let first = &status["nodes"][0];
        let text = |key: &str| first[key].as_str().context("control.json names the first node");
        let (first, its_links) = (text("name")?, text("links")?);
        let (links, grpc) = (free_address()?, free_address()?);
        let settings = [
            format!("node.name={name}"),
            format!("node.join_as={joins}"),
            format!("node.data_dir={}", folder.join(name).display()),
            format!("internode.listen={links}"),
            format!("listen.grpc={grpc}"),
            "listen.resp=off".to_owned(),
            "listen.rest=off".to_owned(),
            format!("peers.{first}={its_links}"),
        ];
        let log_path = folder.join(format!("{name}.log"));
        let log = std::fs::File::create(&log_path)?;
        let process = Command::new(binary()?)
            .args(["server", "--config"])
            .arg(folder.join(first).join("node.toml"))
            .args(settings.iter().flat_map(|setting| ["--set", setting]))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        Ok(Self { process, links, grpc, log: log_path })
    }
}
