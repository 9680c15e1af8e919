//! Injects each kind of fault into local processes.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail, ensure};
use futures::future::BoxFuture;
use meridian_chaos::fault::{DataFile, DiskPart, Edge, Fault, NodeFault};
use meridian_chaos::live::Injector;
use meridian_chaos::schedule::Planned;
use meridian_chaos::sim::{Purpose, Streams};
use meridian_client::operations::FlushRequest;
use meridian_types::DcId;
use meridian_vfs::StdFs;

use super::{Node, Testbed, Undo};
use crate::dev::process::Order;

impl Injector for Testbed {
    fn inject<'a>(&'a self, fault: &'a Planned, edge: Edge) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(async move { self.apply(fault, edge).await.map_err(|error| format!("{error:#}")) })
    }

    fn wan_bytes(&self) -> BTreeMap<(DcId, DcId), u64> {
        let dcs = self.scenario.shape.topology().dcs();
        let dc = |name: &str| dcs.iter().find(|it| it.name == name).map(|it| it.id);
        let ways = self.network.status().into_iter();
        ways.filter_map(|it| Some(((dc(&it.from)?, dc(&it.to)?), it.passed_bytes))).collect()
    }
}

impl Testbed {
    async fn apply(&self, planned: &Planned, edge: Edge) -> Result<()> {
        if edge == Edge::End {
            match self.undo.lock().remove(&planned.id) {
                Some(Undo::Link(handle)) => self.network.end(handle),
                Some(Undo::Drift(task)) => task.abort(),
                None => {}
            }
        }
        match (&planned.fault, edge) {
            (Fault::Ways { ways, what }, Edge::Begin) => {
                let handle = self.network.impair(ways, what).map_err(|why| anyhow!(why))?;
                self.undo.lock().insert(planned.id, Undo::Link(handle));
                Ok(())
            }
            (Fault::Ways { .. }, Edge::End) => Ok(()),
            (Fault::Node { node, what: NodeFault::CutClients {} }, _) => {
                Ok(self.clients.links.cut(*node, edge)?)
            }
            (Fault::Node { node, what }, _) => {
                let node = self.nodes.get(node).context("the node is not in the topology")?;
                if let (NodeFault::SlowDisk { .. } | NodeFault::StallDisk {}, Some(disk)) =
                    (what, &node.disk)
                {
                    return disk.apply(what, edge);
                }
                match edge {
                    Edge::Begin => self.begin(node, what, planned).await,
                    Edge::End => self.end(node, what).await,
                }
            }
        }
    }

    async fn begin(&self, node: &Node, what: &NodeFault, planned: &Planned) -> Result<()> {
        let clock = || node.clock.as_ref().context("the node does not run under libfaketime");
        match what {
            NodeFault::Kill {} => self.hold(node, Order::Kill).await,
            NodeFault::Stop {} => {
                node.state.lock().await.old_program = None;
                self.hold(node, Order::Terminate).await
            }
            NodeFault::Pause {} => pause(node, true).await,
            NodeFault::Wipe { part } => {
                self.hold(node, Order::Kill).await?;
                wipe(&self.data(node), *part)
            }
            NodeFault::Truncate { file } => self.truncate(node, *file).await,
            NodeFault::Rot { bits } => self.rot(node, *bits, planned.chance).await,
            NodeFault::ClockStep { by_ms, .. } => clock()?.step(by_ms.saturating_mul(1_000)),
            NodeFault::ClockDrift { ppm } => {
                let task = tokio::spawn(Arc::clone(clock()?).drift(*ppm));
                self.undo.lock().insert(planned.id, Undo::Drift(task.abort_handle()));
                Ok(())
            }
            NodeFault::Join {} => {
                self.release(node).await?;
                self.join(node).await
            }
            NodeFault::HandOver {} => self.decommission(node).await,
            NodeFault::Split {} => self.split(node).await,
            NodeFault::Leave {} => self.hold(node, Order::Kill).await,
            NodeFault::Remove {} => {
                self.dead.lock().insert(node.info.name.clone());
                self.hold(node, Order::Kill).await
            }
            other => bail!("only the simulator can inject `{}`", other.kind()),
        }
    }

    async fn end(&self, node: &Node, what: &NodeFault) -> Result<()> {
        match (what, &node.clock) {
            (NodeFault::Kill {} | NodeFault::Stop {} | NodeFault::Wipe { .. }, _) => {
                self.release(node).await
            }
            (NodeFault::Truncate { .. }, _) => self.start_damaged(node).await,
            (NodeFault::Pause {}, _) => pause(node, false).await,
            (NodeFault::ClockStep { by_ms, returns: true }, Some(clock)) => {
                clock.step(by_ms.saturating_mul(-1_000))
            }
            (NodeFault::HandOver {}, _) => self.join(node).await,
            (NodeFault::Remove {}, _) => self.remove(node).await,
            _ => Ok(()),
        }
    }

    async fn truncate(&self, node: &Node, file: DataFile) -> Result<()> {
        if file != DataFile::Wal {
            // A short run has no SSTable otherwise. A node that is down keeps those that it has.
            drop(self.client(node)?.admin(&FlushRequest::default()).await);
        }
        self.hold(node, Order::Kill).await?;
        ensure!(
            file.truncate(&StdFs::new(), &self.data(node).join("data"))?,
            "the node has no {file}"
        );
        Ok(())
    }

    /// A node may refuse to start on a damaged file. The manual's repair must then help.
    async fn start_damaged(&self, node: &Node) -> Result<()> {
        self.exits.lock().expected.insert(node.info.name.clone());
        self.release(node).await?;
        if node.state.lock().await.process.take_if(|it| *it.ended.borrow()).is_none() {
            self.exits.lock().expected.remove(&node.info.name);
            return Ok(());
        }
        let mut repair = tokio::process::Command::new(&node.plan.program);
        let repair = repair
            .args(["lsm", "repair", "--apply"])
            .arg(self.data(node).join("data"))
            .output()
            .await?;
        ensure!(
            repair.status.success(),
            "`lsm repair` failed: {}",
            String::from_utf8_lossy(&repair.stderr)
        );
        self.start_node(node).await.map(drop)
    }

    /// Flips bits in SSTables. A short run has none, so the node flushes first.
    async fn rot(&self, node: &Node, bits: u32, chance: u64) -> Result<()> {
        let flushed = self.client(node)?.admin(&FlushRequest::default()).await;
        let mut tables = Vec::new();
        find_sstables(&self.data(node).join("data"), &mut tables)?;
        tables.sort();
        if tables.is_empty() {
            flushed.context("cannot flush the node")?;
        }
        *self.exits.lock().flipped.entry(node.info.name.clone()).or_default() += bits;
        let mut draw = Streams::new(chance).draw(Purpose::Disk(node.info.id));
        for _ in 0..bits {
            let path = draw.pick(&tables).context("the node has no SSTable")?;
            let file = match OpenOptions::new().read(true).write(true).open(path) {
                // Compaction has just replaced it.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
                opened => opened?,
            };
            let (offset, mut byte) = (draw.below(file.metadata()?.len()), [0]);
            if file.read_at(&mut byte, offset)? == 1 {
                file.write_all_at(&[byte[0] ^ 1 << draw.below(8)], offset)?;
            }
        }
        Ok(())
    }
}

async fn pause(node: &Node, pause: bool) -> Result<()> {
    let mut state = node.state.lock().await;
    state.paused = if pause { state.paused + 1 } else { state.paused.saturating_sub(1) };
    if let Some(process) = &state.process {
        // A process that has exited takes no signal, and is reported as a crash.
        process.order(if state.paused > 0 { Order::Pause } else { Order::Resume });
    }
    Ok(())
}

fn wipe(data: &Path, part: DiskPart) -> Result<()> {
    let path = match part {
        DiskPart::Data => data.join("data"),
        DiskPart::Metadata => data.join("meta"),
        DiskPart::Both => data.to_owned(),
    };
    if path.exists() {
        fs::remove_dir_all(&path).with_context(|| format!("cannot delete {}", path.display()))?;
    }
    Ok(())
}

fn find_sstables(folder: &Path, found: &mut Vec<PathBuf>) -> Result<()> {
    for entry in
        fs::read_dir(folder).with_context(|| format!("cannot read {}", folder.display()))?
    {
        let path = entry?.path();
        if path.is_dir() {
            find_sstables(&path, found)?;
        } else if path.extension().is_some_and(|extension| extension == "sst") {
            found.push(path);
        }
    }
    Ok(())
}
