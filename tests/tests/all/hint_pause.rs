//! Pausing and resuming hinted handoff on real processes.

use anyhow::Result;
use meridian_tests::{Cluster, eventually};
use serde_json::Value;

use crate::operations::connect;

#[tokio::test(flavor = "multi_thread")]
async fn paused_hints_outlast_their_window_and_a_restart_and_are_delivered_later() -> Result<()> {
    let mut cluster = Cluster::start_with("three-node", &["replication.hint_window_s=1"]).await?;
    cluster.meridian(&["table", "create", "app.kv"])?;
    cluster.meridian(&["hints", "pause", "--all"])?;
    assert_eq!(cluster.meridian(&["status"])?["hints_paused"], true);
    cluster.meridian(&["dev", "kill", "local-3"])?;
    let table = connect(&cluster.nodes()?[0]).await?.table("app.kv")?;
    for key in 0..20 {
        table.put(key.to_string(), "value").await?;
    }
    let shown = |cluster: &Cluster| {
        let mut hints = cluster.meridian(&["hints"]).unwrap();
        hints["results"].take().as_array().cloned().unwrap()
    };
    let pending = |nodes: &[Value]| -> u64 {
        nodes.iter().filter_map(|node| node["pending"]["local-3"].as_u64()).sum()
    };
    eventually("the hints are stored", async || pending(&shown(&cluster)) == 20).await?;

    cluster.meridian(&["dev", "start", "local-3"])?;
    cluster.restart().await?;
    eventually("anti-entropy has repaired the node", async || {
        let replicas = cluster.meridian(&["replicas", "app.kv", "19"]);
        replicas.is_ok_and(|it| it["agree"] == true)
    })
    .await?;
    let nodes = shown(&cluster);
    assert_eq!((nodes.len(), pending(&nodes)), (3, 20));
    assert!(nodes.iter().all(|node| node["paused"] == true), "{nodes:?}");

    cluster.meridian(&["hints", "resume", "--node", "local-2"])?;
    let paused = Vec::from_iter(shown(&cluster).iter().map(|node| node["paused"] == true));
    assert_eq!(paused, [true, false, true]);
    cluster.meridian(&["hints", "resume", "--all"])?;
    eventually("the hints are delivered", async || pending(&shown(&cluster)) == 0).await
}
