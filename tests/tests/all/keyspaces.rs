//! Listing and dropping keyspaces on real processes.

use anyhow::Result;
use meridian_client::ConsistencyLevel;
use meridian_client::operations::{DropKeyspaceRequest, GetHintsRequest};
use meridian_tests::sockets::http;
use meridian_tests::{Cluster, eventually};
use serde_json::json;

use crate::merge_functions::run;
use crate::operations::connect;

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_keyspace_stays_dropped_although_a_node_was_down() -> Result<()> {
    let mut cluster = Cluster::start("three-node").await?;
    let nodes = cluster.nodes()?;
    let (_, _, errors) =
        run(&cluster, &["keyspace", "create", "thin", "--replication", "local=1"])?;
    assert!(errors.contains("warning: keyspace thin has one replica"), "{errors}");
    assert_eq!(run(&cluster, &["keyspace", "create", "app"])?.2, "");
    for table in ["app.kv", "app.other"] {
        cluster.meridian(&["table", "create", table])?;
    }
    let client = connect(&nodes[0]).await?;
    client.table("app.kv")?.at(ConsistencyLevel::All).put("stored", "old").await?;
    cluster.meridian(&["flush", "--all"])?;
    cluster.meridian(&["dev", "kill", "local-3"])?;
    client.table("app.kv")?.put("hinted", "old").await?;

    let refusal = |arguments: &[&str]| cluster.meridian(arguments).unwrap_err().to_string();
    assert!(refusal(&["keyspace", "drop", "app"]).contains("pass --yes"));
    assert!(refusal(&["keyspace", "drop", "redis", "--yes"]).contains("system keyspace"));
    assert_eq!(cluster.meridian(&["keyspace", "drop", "app", "--yes"])?["dropped"], true);
    assert!(refusal(&["keyspace", "drop", "app", "--yes"]).contains("does not exist"));
    let again = DropKeyspaceRequest { name: "app".to_owned(), if_exists: true };
    assert!(!client.admin(&again).await?.dropped);
    let (status, _, body) =
        http(&nodes[1].rest, "POST /v1/keyspaces/drop?timeout=1m", r#"{"name": "thin"}"#)?;
    assert_eq!((status, body.as_str()), (200, r#"{"dropped":true}"#));
    cluster.meridian(&["keyspace", "create", "app", "--replication", "local=2"])?;
    cluster.meridian(&["table", "create", "app.kv"])?;

    cluster.meridian(&["dev", "start", "local-3"])?;
    let expected = json!([
        { "name": "app", "replication": { "local": 2 }, "tables": 1 },
        { "name": "redis", "replication": { "local": 3 }, "tables": 16 },
    ]);
    for is_restarted in [false, true] {
        if is_restarted {
            cluster.restart().await?;
        }
        for node in &cluster.nodes()? {
            let client = connect(node).await?;
            eventually("the node has the new keyspace, no rebuild and no hint", async || {
                let listed = cluster.meridian(&["keyspace", "list", "--address", &node.grpc]);
                let (view, hints) =
                    (client.cluster().await, client.admin(&GetHintsRequest {}).await);
                listed.is_ok_and(|it| it["keyspaces"] == expected)
                    && view.is_ok_and(|it| {
                        it.nodes.iter().all(|it| it.alive && it.unsound_vnodes == 0)
                    })
                    && hints.is_ok_and(|it| it.pending.is_empty())
            })
            .await?;
            let table = client.table("app.kv")?.at(ConsistencyLevel::All);
            for key in ["stored", "hinted"] {
                // The node that was down counts as sound until it has learned of the keyspace.
                eventually("all replicas answer", async || {
                    table.get(key).await.inspect(|found| assert_eq!(found.values, [])).is_ok()
                })
                .await?;
            }
        }
    }
    let flushed = cluster.meridian(&["flush", "--all"])?;
    assert!(
        flushed["results"].as_array().unwrap().iter().all(|it| it["disk_bytes"] == 0),
        "{flushed}"
    );
    Ok(())
}
