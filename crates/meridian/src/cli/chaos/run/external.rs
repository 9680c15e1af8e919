//! A cluster that the user runs: its addresses, and the shell commands that inject its faults.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::future::BoxFuture;
use meridian_chaos::fault::{Edge, Fault};
use meridian_chaos::live::Injector;
use meridian_chaos::scenario::{FaultKind, Mode};
use meridian_chaos::schedule::Planned;
use meridian_chaos::sim::Micros;
use meridian_topology::Shape;
use meridian_types::NodeId;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::time::timeout;

use super::KEYSPACE;
use super::step::kill_group;
use crate::dev::Addresses;

/// How long a fault command may run.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

const DEFAULT_SKEW: Micros = Micros::from_millis(500);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    keyspace: Option<String>,
    max_skew: Option<Micros>,
    replication: BTreeMap<String, u8>,
    #[serde(rename = "node")]
    nodes: Vec<Node>,
    #[serde(default)]
    faults: BTreeMap<toml::Spanned<String>, Commands>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Node {
    name: String,
    datacenter: String,
    rack: Option<String>,
    grpc: String,
    resp: String,
    #[serde(default)]
    rest: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Commands {
    begin: String,
    end: Option<String>,
}

/// See the module.
pub(super) struct External {
    pub(super) shape: Shape,
    pub(super) addresses: BTreeMap<NodeId, Addresses>,
    pub(super) keyspace: String,
    pub(super) skew: Micros,
    commands: BTreeMap<String, Commands>,
}

impl External {
    pub(super) fn read(path: &Path) -> Result<Self> {
        let text = std::fs::read_to_string(path);
        let text = text.with_context(|| format!("cannot read {}", path.display()))?;
        Self::parse(&text).with_context(|| format!("invalid cluster file {}", path.display()))
    }

    fn parse(text: &str) -> Result<Self> {
        let file: File = toml::from_str(text)?;
        let name = |kind: &toml::Spanned<String>| FaultKind::canonical(kind.get_ref()).to_owned();
        if let Some(kind) = file.faults.keys().find(|it| FaultKind::names().all(|n| n != name(it)))
        {
            let line = text.get(..kind.span().start).unwrap_or_default().matches('\n').count() + 1;
            let known: Vec<_> = FaultKind::names().collect();
            bail!("line {line}: unknown fault kind `{kind}`; expected one of {}", known.join(", "));
        }
        let shape = shape(&file)?;
        let addresses =
            file.nodes.into_iter().filter_map(|Node { name, grpc, resp, rest, .. }| {
                Some((shape.topology().node_named(&name)?.id, Addresses { grpc, resp, rest }))
            });
        Ok(Self {
            addresses: addresses.collect(),
            shape,
            keyspace: file.keyspace.unwrap_or_else(|| KEYSPACE.to_owned()),
            skew: file.max_skew.unwrap_or(DEFAULT_SKEW),
            commands: file.faults.into_iter().map(|(kind, it)| (name(&kind), it)).collect(),
        })
    }

    pub(super) fn mode(&self) -> Mode {
        Mode::External(self.commands.keys().cloned().collect())
    }

    async fn run(&self, fault: &Fault, edge: Edge) -> Result<()> {
        let commands =
            self.commands.get(fault.kind()).context("the cluster file has no command")?;
        let command = match (edge, &commands.end) {
            (Edge::Begin, _) => &commands.begin,
            (Edge::End, Some(end)) => end,
            (Edge::End, None) => return Ok(()),
        };
        let mut child = Command::new("sh")
            .args(["-c", command])
            .envs(self.environment(fault)?)
            .stdin(Stdio::null())
            .stdout(std::io::stderr())
            // Ctrl-C must not abort a command halfway.
            .process_group(0)
            .spawn()
            .context("cannot start sh")?;
        let Ok(status) = timeout(COMMAND_TIMEOUT, child.wait()).await else {
            kill_group(&mut child).await;
            bail!("`{command}` did not finish within {} s", COMMAND_TIMEOUT.as_secs());
        };
        let status = status?;
        ensure!(status.success(), "`{command}` failed ({status})");
        Ok(())
    }

    /// The fault's targets and parameters, as variables.
    fn environment(&self, fault: &Fault) -> Result<BTreeMap<String, String>> {
        let topology = self.shape.topology();
        let names = |nodes: &[NodeId]| {
            let names = nodes.iter().filter_map(|id| Some(topology.node(*id)?.name.as_str()));
            names.collect::<Vec<_>>().join(" ")
        };
        let dcs = |nodes: &[NodeId]| {
            let mut dcs: Vec<_> =
                nodes.iter().filter_map(|id| topology.dc_name(topology.dc_of(*id)?)).collect();
            dcs.dedup();
            dcs.join(" ")
        };
        let (parameters, targets) = match fault {
            Fault::Node { node, what } => (
                serde_json::to_value(what)?,
                json!({ "node": names(&[*node]), "dc": dcs(&[*node]) }),
            ),
            Fault::Ways { ways, what } => {
                let targets = json!({
                    "from": names(&ways.from),
                    "to": names(&ways.to),
                    "from_dc": dcs(&ways.from),
                    "to_dc": dcs(&ways.to),
                    "one_way": !ways.both,
                });
                (serde_json::to_value(what)?, targets)
            }
        };
        let all = [&parameters, &targets].into_iter().filter_map(Value::as_object).flatten();
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        Ok(all.map(|(key, value)| (format!("CHAOS_{}", key.to_uppercase()), text(value))).collect())
    }
}

impl Injector for External {
    fn inject<'a>(&'a self, fault: &'a Planned, edge: Edge) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(
            async move { self.run(&fault.fault, edge).await.map_err(|error| format!("{error:#}")) },
        )
    }

    fn needs_verification(&self) -> bool {
        true
    }
}

fn shape(file: &File) -> Result<Shape> {
    let mut dcs: Vec<(&str, Vec<Value>)> = Vec::new();
    for Node { name, datacenter, rack, .. } in &file.nodes {
        let node = json!({ "name": name, "rack": rack.as_ref().unwrap_or(name) });
        match dcs.iter_mut().find(|(dc, _)| dc == datacenter) {
            Some((_, nodes)) => nodes.push(node),
            None => dcs.push((datacenter, vec![node])),
        }
    }
    let mut links = Vec::new();
    for (index, (one, _)) in dcs.iter().enumerate() {
        let link = |(other, _): &(&str, _)| json!({ "between": [one, other], "latency_ms": 0.0 });
        links.extend(dcs.iter().skip(index + 1).map(link));
    }
    let dcs: Vec<_> =
        dcs.iter().map(|(name, nodes)| json!({ "name": name, "nodes": nodes })).collect();
    let shape = json!({
        "name": "external",
        "about": "the cluster of the cluster file",
        "replication": file.replication,
        "datacenters": dcs,
        "links": links,
    });
    Ok(Shape::parse(&toml::to_string(&shape)?)?)
}
