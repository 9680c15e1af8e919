//! `kill -9` at default settings loses no acknowledged write and costs no availability.

use anyhow::{Context, Result};
use meridian_tests::sockets::{Resp, http, resp};
use meridian_tests::{Cluster, Node, eventually};
use rustix::process::{Pid, Signal, kill_process};

pub(crate) fn pids(cluster: &Cluster) -> Result<Vec<Pid>> {
    let status = cluster.meridian(&["dev", "status"])?;
    let nodes = status["nodes"].as_array().context("dev status lists nodes")?;
    let pid = |node: &serde_json::Value| Pid::from_raw(node["pid"].as_i64()?.try_into().ok()?);
    Ok(nodes.iter().filter_map(pid).collect())
}

/// Kills all nodes at once by their `running` processes, and starts them again.
pub(crate) async fn kill_and_restart(
    cluster: &Cluster,
    nodes: &[Node],
    running: Vec<Pid>,
) -> Result<()> {
    running.into_iter().try_for_each(|pid| kill_process(pid, Signal::KILL))?;
    eventually("the nodes are dead", async || pids(cluster).is_ok_and(|it| it.is_empty())).await?;
    for node in nodes {
        cluster.meridian(&["dev", "start", &node.name])?;
    }
    cluster.wait_until_whole().await
}

/// Kills every node the moment that a write is acknowledged, and reads the writes back.
async fn kill_all_after_writes(topology: &'static str, rounds: u32) -> Result<()> {
    let cluster = Cluster::start(topology).await?;
    let nodes = cluster.nodes()?;
    let address = &nodes[0].resp;
    let serves = async || resp(address, &["EXISTS", "probe"]).is_ok_and(|reply| reply == ":0");
    for round in 0..rounds {
        eventually("the cluster serves reads", serves).await?;
        let running = pids(&cluster)?;
        let keys: Vec<String> = (0..10).map(|key| format!("key-{round}-{key}")).collect();
        let mut connection = Resp::connect(address)?;
        for key in &keys {
            assert_eq!(connection.tell(&["SET", key, "value"])?, "+OK");
        }
        kill_and_restart(&cluster, &nodes, running).await?;
        for key in &keys {
            let answers =
                async || resp(address, &["GET", key]).is_ok_and(|it| !it.starts_with('-'));
            eventually("the key can be read", answers).await?;
            assert_eq!(resp(address, &["GET", key])?, "value", "{key}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_node_keeps_every_acknowledged_write() -> Result<()> {
    kill_all_after_writes("one-node", 12).await
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_that_are_killed_together_keep_every_acknowledged_write() -> Result<()> {
    kill_all_after_writes("three-node", 4).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_node_counts_in_quorums_while_another_is_down() -> Result<()> {
    let cluster = Cluster::start("three-node").await?;
    cluster.meridian(&["table", "create", "app.kv", "--policy", "lww"])?;
    let nodes = cluster.nodes()?;
    let request = |method: &str, key: u32, level: &str, body: &str| {
        let request = format!("{method} /v1/kv/app/kv/{key}?consistency={level}");
        http(&nodes[0].rest, &request, body).ok().filter(|(status, ..)| *status < 300)
    };
    for key in 0..20 {
        eventually("a put succeeds", async || request("PUT", key, "ALL", "value").is_some())
            .await?;
        eventually("all replicas serve it", async || request("GET", key, "ALL", "").is_some())
            .await?;
    }
    cluster.meridian(&["dev", "kill", &nodes[2].name])?;
    cluster.meridian(&["dev", "kill", &nodes[1].name])?;
    cluster.meridian(&["dev", "start", &nodes[1].name])?;
    for key in 0..20 {
        let has_value =
            async || request("GET", key, "LOCAL_QUORUM", "").is_some_and(|got| got.2 == "value");
        eventually("a quorum read succeeds without the third node", has_value).await?;
    }
    Ok(())
}
