//! Table settings on real processes, through the CLI, REST and the SDK.

use anyhow::Result;
use meridian_client::operations::GetTableSettingsRequest;
use meridian_tests::sockets::http;
use meridian_tests::{Cluster, eventually};
use serde_json::json;

use crate::operations::connect;

#[tokio::test(flavor = "multi_thread")]
async fn settings_reach_every_node_and_end_with_the_table() -> Result<()> {
    let cluster = Cluster::start("three-node").await?;
    let nodes = cluster.nodes()?;
    let settings = || -> Result<_> {
        Ok(cluster.meridian(&["table", "describe", "app.kv"])?["settings"].clone())
    };
    assert!(cluster.meridian(&["table", "create", "app.kv", "--set", "block_size=1"]).is_err());
    cluster.meridian(&["table", "create", "app.kv", "--set", "block_size=16KiB"])?;
    assert_eq!(settings()?, json!({ "block_size": "16KiB" }));

    let alter =
        ["table", "alter", "app.kv", "--set", "memtable_size=2MiB", "--reset", "block_size"];
    assert_eq!(cluster.meridian(&alter)?["changed"], true);
    assert_eq!(cluster.meridian(&alter)?["changed"], false);
    cluster.meridian(&["table", "truncate", "app.kv", "--yes"])?;
    let client = connect(&nodes[0]).await?;
    let request = GetTableSettingsRequest { table: "app.kv".to_owned() };
    for node in &nodes {
        eventually("the node has the settings", async || {
            let response = client.admin_on(&node.name, &request).await;
            response.is_ok_and(|it| json!(it.settings) == json!({ "memtable_size": "2MiB" }))
        })
        .await?;
    }

    let body = r#"{"table": "app.kv", "set": {"block_size": "4KiB", "colour": "red"}}"#;
    let (status, _, reply) = http(&nodes[1].rest, "POST /v1/table-settings/alter", body)?;
    assert!(status == 400 && reply.contains("unknown setting `colour`"), "{status} {reply}");
    assert_eq!(settings()?, json!({ "memtable_size": "2MiB" }));

    let folder = tempfile::tempdir()?;
    let location = folder.path().display().to_string();
    cluster.meridian(&["backup", "create", &location, "--keyspace", "app"])?;
    cluster.meridian(&["restore", &location, "--table", "app.kv", "--as", "app.copy"])?;
    let copy = cluster.meridian(&["table", "describe", "app.copy"])?;
    assert_eq!(copy["settings"], settings()?);

    cluster.meridian(&["table", "drop", "app.kv", "--yes"])?;
    cluster.meridian(&["table", "create", "app.kv"])?;
    assert_eq!(settings()?, json!({}));
    Ok(())
}
