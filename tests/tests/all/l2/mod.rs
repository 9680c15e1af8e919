//! The L2 cache, against real Redis and Memcached servers.

mod datacenters;
mod faults;
mod servers;
mod slots;
mod strategies;

use anyhow::Result;
use meridian_client::operations::{CacheStatsRequest, CacheStatsResponse};
use meridian_client::{Client, Table};
use meridian_tests::{Cluster, eventually};
use serde_json::Value;

use crate::operations::connect;
use servers::CacheServer;

/// Starts a cluster on these servers, and returns it with a client of each node.
async fn start(
    shape: &'static str,
    servers: &[CacheServer],
    settings: &[&'static str],
) -> Result<(Cluster, Vec<Client>)> {
    let addresses: Vec<_> = servers.iter().map(|server| server.address.as_str()).collect();
    let list = format!("l2.{}={}", servers[0].backend.name(), addresses.join(","));
    // A busy test machine must not count as a slow server.
    let all = [&[&*list.leak(), "l2.timeout_ms=3000"][..], settings].concat();
    let cluster = Cluster::start_with(shape, all.leak()).await?;
    let mut clients = Vec::new();
    for node in cluster.nodes()? {
        let client = connect(&node).await?;
        until(&client, "the servers are up", |it| it.servers.iter().all(|it| it.up)).await?;
        clients.push(client);
    }
    Ok((cluster, clients))
}

fn cli(cluster: &Cluster, line: &str) -> Result<Value> {
    cluster.meridian(&line.split(' ').collect::<Vec<_>>())
}

/// Waits until every node has the latest settings of a table.
async fn await_settings(clients: &[Client], table: &str) -> Result<()> {
    let request = meridian_client::operations::GetTableSettingsRequest { table: table.to_owned() };
    eventually("all nodes have the same settings", async || {
        let mut all = Vec::new();
        for client in clients {
            all.push(client.admin(&request).await.ok().map(|reply| reply.settings));
        }
        all.iter().all(|settings| settings.is_some() && *settings == all[0])
    })
    .await
}

async fn stats(client: &Client) -> CacheStatsResponse {
    client.admin(&CacheStatsRequest {}).await.unwrap()
}

async fn until(
    client: &Client,
    what: &str,
    holds: impl Fn(&CacheStatsResponse) -> bool,
) -> Result<()> {
    eventually(what, async || holds(&stats(client).await)).await
}

async fn hits(client: &Client) -> u64 {
    stats(client).await.levels.iter().find(|level| level.level == "l2").unwrap().hits
}

async fn values(table: &Table, key: &str) -> Vec<String> {
    let found = table.get(key.to_owned()).await.unwrap().values;
    found.iter().map(|it| String::from_utf8(it.value.to_vec()).unwrap()).collect()
}

/// The values of a key, and whether the cache supplied them.
async fn read(client: &Client, table: &Table, key: &str) -> (Vec<String>, bool) {
    let before = hits(client).await;
    (values(table, key).await, hits(client).await > before)
}

/// Reads until the cache supplies these values.
async fn cached(client: &Client, table: &Table, key: &str, expected: &[&str]) -> Result<()> {
    eventually(&format!("the cache has {expected:?} for {key}"), async || {
        let (values, is_hit) = read(client, table, key).await;
        values == expected && is_hit
    })
    .await
}
