//! Topology changes, made as an operator would make them.

use std::time::Duration;

use anyhow::{Result, bail};
use meridian_client::operations::{GetVnodesRequest, SplitVnodesRequest};
use meridian_client::{Client, ClientError, ClientOptions};
use meridian_service::{ChangeLayout, LayoutEdit, LayoutStep, NewNode, NodeShare};
use meridian_topology::DcInfo;
use tokio::time::{Instant, sleep};

use super::config::joining_id;
use super::{Node, Testbed};
use crate::dev::ports::local;

/// How long a change may take, including the streaming of its vnodes.
const CHANGE_PATIENCE: Duration = Duration::from_secs(180);

const POLL_INTERVAL: Duration = Duration::from_millis(500);

impl Testbed {
    pub(super) fn client(&self, node: &Node) -> Result<Client> {
        let defaults = ClientOptions::new([local(node.ports.grpc).to_string()]);
        let password = self.password.clone().map(Into::into);
        Ok(Client::builder(ClientOptions { password, ..defaults }).endpoints_only().build()?)
    }

    /// Adds a new or decommissioned node.
    pub(super) async fn join(&self, node: &Node) -> Result<()> {
        let new = NewNode {
            number: joining_id(&node.info),
            rack: node.info.rack.clone(),
            address: local(node.ports.links).to_string(),
        };
        self.change_layout(node, |share| {
            let new = share.is_none().then(|| new.clone());
            let join = LayoutEdit::Join { node: node.info.name.clone(), new };
            share.is_none_or(|share| share.leaves).then_some(join)
        })
        .await
    }

    pub(super) async fn decommission(&self, node: &Node) -> Result<()> {
        let leave = || LayoutEdit::Leave(node.info.name.clone());
        self.change_layout(node, |share| share.is_some_and(|it| !it.leaves).then(leave)).await
    }

    /// Gives a dead node's vnodes to others and removes it.
    pub(super) async fn remove(&self, node: &Node) -> Result<()> {
        let topology = self.scenario.shape.topology();
        let is_dead =
            |dc: &&DcInfo| topology.nodes_in(dc.id).all(|it| self.dead.lock().contains(&it.name));
        let dead = Vec::from_iter(topology.dcs().iter().filter(is_dead));
        if dead.iter().any(|dc| dc.id == node.info.dc) {
            return self.remove_datacenters(&dead).await;
        }
        self.decommission(node).await?;
        self.change_layout(node, |share| share.map(|_| LayoutEdit::Forget(node.info.name.clone())))
            .await
    }

    /// Asks the survivors in turn until one lists no node of these datacenters.
    async fn remove_datacenters(&self, dead: &[&DcInfo]) -> Result<()> {
        let survivors = self.nodes.values().filter(|it| dead.iter().all(|dc| dc.id != it.info.dc));
        let clients = survivors.map(|it| self.client(it)).collect::<Result<Vec<_>>>()?;
        let deadline = Instant::now() + CHANGE_PATIENCE;
        for client in clients.iter().cycle() {
            let Err(error) = remove_listed(client, dead).await else { break };
            if *self.interrupt.borrow() || Instant::now() >= deadline {
                bail!("the removal of the datacenter was refused: {error}");
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Doubles the vnodes through this node or, if it fails, through the others in turn.
    pub(super) async fn split(&self, node: &Node) -> Result<()> {
        let nodes = std::iter::once(node).chain(self.nodes.values());
        let clients = nodes.map(|node| self.client(node)).collect::<Result<Vec<_>>>()?;
        let (deadline, mut target) = (Instant::now() + CHANGE_PATIENCE, None);
        for client in clients.iter().cycle() {
            let Err(error) = double(client, &mut target).await else { break };
            if *self.interrupt.borrow() || Instant::now() >= deadline {
                bail!("the split was refused: {error}");
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Commits the edit that `wanted` returns for a node's share, until it returns none and no vnode
    /// moves. It asks the other nodes of the datacenter in turn.
    async fn change_layout(
        &self,
        node: &Node,
        wanted: impl Fn(Option<NodeShare>) -> Option<LayoutEdit>,
    ) -> Result<()> {
        let others = self.nodes.values().filter(|it| it.info.dc == node.info.dc);
        let others = others.filter(|other| other.info.id != node.info.id);
        let clients = others.map(|other| self.client(other)).collect::<Result<Vec<_>>>()?;
        let deadline = Instant::now() + CHANGE_PATIENCE;
        let mut refusal = None;
        for client in clients.iter().cycle() {
            match self.advance(client, node, &wanted).await {
                Ok(true) => return Ok(()),
                Ok(false) => refusal = None,
                Err(ClientError::NotReached { .. }) => {}
                Err(error) => refusal = Some(error),
            }
            if *self.interrupt.borrow() || Instant::now() >= deadline {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        match refusal {
            Some(error) => bail!("the topology change was refused: {error}"),
            None => {
                bail!("the topology change did not finish within {} s", CHANGE_PATIENCE.as_secs())
            }
        }
    }

    /// Takes the next step of a change. Returns whether it is complete.
    async fn advance(
        &self,
        client: &Client,
        node: &Node,
        wanted: impl Fn(Option<NodeShare>) -> Option<LayoutEdit>,
    ) -> Result<bool, ClientError> {
        let datacenter = self.scenario.shape.topology().dc_name(node.info.dc).map(str::to_owned);
        let status = ChangeLayout { datacenter: datacenter.clone(), ..ChangeLayout::default() };
        let view = client.change_layout(status).await?;
        let Some(edit) = wanted(view.nodes.get(&node.info.name).copied()) else {
            return Ok(view.moving.is_empty());
        };
        let dead = self.dead.lock().clone();
        let gone = dead.into_iter().filter(|name| view.nodes.contains_key(name)).collect();
        let change = ChangeLayout { datacenter, edits: vec![edit], gone, step: LayoutStep::Commit };
        client.change_layout(change).await.map(|_| false)
    }
}

async fn remove_listed(client: &Client, dead: &[&DcInfo]) -> Result<(), ClientError> {
    let nodes = client.cluster().await?.nodes;
    let listed = dead
        .iter()
        .filter(|dc| nodes.iter().any(|it| it.datacenter == dc.name))
        .map(|dc| dc.name.clone());
    let Some(first) = listed.clone().next() else { return Ok(()) };
    let change = ChangeLayout {
        datacenter: Some(first),
        edits: vec![LayoutEdit::Remove],
        gone: listed.collect(),
        step: LayoutStep::Commit,
    };
    client.change_layout(change).await.map(drop)
}

/// Asks for twice the present vnodes. `target` keeps that number, so that a retry splits only once.
async fn double(client: &Client, target: &mut Option<u32>) -> Result<(), ClientError> {
    let vnodes = match *target {
        Some(vnodes) => vnodes,
        None => *target.insert(2 * client.admin(&GetVnodesRequest { local: true }).await?.vnodes),
    };
    client.admin(&SplitVnodesRequest { vnodes }).await.map(drop)
}
