//! Continuous writes of every item through every node, with a record of the acknowledged ones.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::task::JoinHandle;

use super::Release;
use super::items::{Item, Target, create_schema, extend_schema};
use crate::{Node, eventually};

const ITEMS: &[Item] = Release::LATEST.items();

/// The minimum time between two writes of a client, which limits how much must be read back.
const WRITE_INTERVAL: Duration = Duration::from_millis(40);
/// The same while the test waits for something else, which the writes would otherwise starve of CPU.
const BACKGROUND_INTERVAL: Duration = Duration::from_millis(200);

/// Keys that a client prepares ahead for each item. Preparing needs all replicas, so the client uses
/// this reserve while a node is down.
const PREPARED_KEYS: usize = 3;

#[derive(Clone)]
struct Acknowledged {
    node: usize,
    item: usize,
    prefix: String,
}

#[derive(Default)]
struct History {
    acknowledged: Vec<Acknowledged>,
    /// The latest error of each node and item that has not succeeded since.
    errors: BTreeMap<(String, &'static str), String>,
    is_awaited: bool,
    paused: bool,
    stopping: bool,
}

struct Shared {
    nodes: Vec<Node>,
    keyspace: &'static str,
    history: Mutex<History>,
}

/// One client per node. Every write has its own key, so a failed write affects no other result.
pub struct Load {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<()>>,
    checked: usize,
}

impl Load {
    /// Starts writing the latest release's items to a new keyspace.
    ///
    /// # Errors
    /// The cluster refuses the schema.
    pub async fn start(nodes: &[Node], keyspace: &'static str) -> Result<Self> {
        create_schema(nodes, keyspace, 3).await?;
        extend_schema(nodes, keyspace).await?;
        let shared =
            Arc::new(Shared { nodes: nodes.to_vec(), keyspace, history: Mutex::default() });
        let client = |node| {
            let (shared, runtime) = (Arc::clone(&shared), tokio::runtime::Handle::current());
            // The REST and Redis clients block.
            tokio::task::spawn_blocking(move || runtime.block_on(shared.write_through(node)))
        };
        let clients = (0..nodes.len()).map(client).collect();
        Ok(Self { shared, clients, checked: 0 })
    }

    /// Waits until every node has acknowledged a new write of every item.
    ///
    /// # Errors
    /// A node keeps refusing an item.
    pub async fn wait_for_every_item(&self) -> Result<()> {
        self.wait_for("every node acknowledges every item", |writes| {
            let pairs: BTreeSet<_> = writes.iter().map(|write| (write.node, write.item)).collect();
            self.shared.nodes.len() * ITEMS.len() - pairs.len()
        })
        .await
    }

    /// Waits until every node but the stopped one has acknowledged a round of new writes.
    ///
    /// # Errors
    /// A running node keeps refusing writes.
    pub async fn wait_for_writes_without(&self, stopped: usize) -> Result<()> {
        self.wait_for("the running nodes acknowledge writes", |writes| {
            let count = |node| writes.iter().filter(|write| write.node == node).count();
            let running = (0..self.shared.nodes.len()).filter(|node| *node != stopped);
            running.map(|node| ITEMS.len().saturating_sub(count(node))).sum()
        })
        .await
    }

    /// Waits until no write is missing. Progress renews the timeout, since a round of all items can
    /// outlast it on a busy machine.
    async fn wait_for(&self, what: &str, missing: impl Fn(&[Acknowledged]) -> usize) -> Result<()> {
        let from = self.shared.history().acknowledged.len();
        let missing = || missing(&self.shared.history().acknowledged[from..]);
        self.shared.history().is_awaited = true;
        while let before @ 1.. = missing() {
            let waited = eventually(what, async || missing() < before).await;
            waited.with_context(|| format!("{:#?}", self.shared.history().errors))?;
        }
        self.shared.history().is_awaited = false;
        Ok(())
    }

    /// Reads back the writes since the previous call and returns their number.
    ///
    /// # Errors
    /// An acknowledged write is missing or wrong.
    pub async fn check_recent(&mut self) -> Result<usize> {
        // Three writers outpace one reader, so each check would take longer than the last.
        self.shared.history().paused = true;
        let count = self.shared.check(self.checked, 1).await?;
        self.shared.history().paused = false;
        self.checked += count;
        Ok(count)
    }

    /// Stops the clients and reads back all acknowledged writes; returns their number.
    ///
    /// # Errors
    /// An acknowledged write is missing or wrong.
    pub async fn stop_and_check_all(mut self) -> Result<usize> {
        self.shared.history().stopping = true;
        for client in self.clients.drain(..) {
            client.await?;
        }
        self.shared.check(0, 2).await
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.history().stopping = true;
    }
}

impl Shared {
    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn target<'a>(&'a self, node: usize, prefix: &'a str) -> Target<'a> {
        Target { node: &self.nodes[node % self.nodes.len()], keyspace: self.keyspace, prefix }
    }

    async fn write_through(&self, node: usize) {
        let mut prepared = vec![VecDeque::new(); ITEMS.len()];
        let mut pace = tokio::time::interval(WRITE_INTERVAL);
        pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        for (step, item) in (0..ITEMS.len()).cycle().enumerate() {
            pace.tick().await;
            match *self.history() {
                History { stopping: true, .. } => return,
                History { paused: true, .. } => continue,
                History { is_awaited: true, .. } => {}
                History { .. } => pace.reset_after(BACKGROUND_INTERVAL),
            }
            let written = self.write(node, item, step, &mut prepared[item]).await;
            let mut history = self.history();
            let source = (self.nodes[node].name.clone(), ITEMS[item].name);
            match written {
                Ok(prefix) => {
                    history.errors.remove(&source);
                    history.acknowledged.push(Acknowledged { node, item, prefix });
                }
                Err(error) => drop(history.errors.insert(source, format!("{error:#}"))),
            }
        }
    }

    /// Refills the prepared keys if possible, writes to the oldest one and returns its prefix.
    async fn write(
        &self,
        node: usize,
        item: usize,
        step: usize,
        prepared: &mut VecDeque<String>,
    ) -> Result<String> {
        while prepared.len() < PREPARED_KEYS {
            let prefix = format!("{node}-{step}-{}", prepared.len());
            match ITEMS[item].prepare(self.target(node, &prefix)).await {
                Ok(()) => prepared.push_back(prefix),
                Err(error) if prepared.is_empty() => return Err(error),
                Err(_) => break,
            }
        }
        let prefix = prepared.pop_front().context("no key is prepared")?;
        ITEMS[item].write(self.target(node, &prefix)).await?;
        Ok(prefix)
    }

    /// Reads each write from index `from` on, through the node `offset` places after its coordinator.
    async fn check(&self, from: usize, offset: usize) -> Result<usize> {
        let writes = self.history().acknowledged[from..].to_vec();
        for Acknowledged { node, item, prefix } in &writes {
            let item = &ITEMS[*item];
            // Only the coordinator, which is a replica here, is certain to have an ANY write.
            let level = if item.name == "any" { "ALL" } else { "LOCAL_QUORUM" };
            item.check(self.target(node + offset, prefix), level).await?;
        }
        Ok(writes.len())
    }
}
