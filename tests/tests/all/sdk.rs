//! The Rust SDK against real clusters: routing, failover and `update`.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use meridian_client::operations::{AwaitReplicationRequest, GetRoutesRequest, PingRequest};
use meridian_client::{
    Client, ClientBuilder, ClientError, ClientOptions, ConsistencyLevel, Effect, Expiry, Millis,
    ReadValue, RequestError, Security, Table, TlsOptions, Update,
};
use meridian_testing::{Cluster, Node};
use meridian_tests::sockets::http;
use meridian_tests::{Newcomer, PATIENCE, binary, eventually};
use tokio::task::JoinSet;

const TOPOLOGY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/sdk.toml");
const KEYS: usize = 40;

async fn start(flags: &[&str]) -> Result<Cluster> {
    Ok(Cluster::with_program(binary()?, flags).await?)
}

fn through(endpoint: &str) -> ClientBuilder {
    let options = ClientOptions { timeout: PATIENCE, ..ClientOptions::new([endpoint]) };
    Client::builder(options).refresh_interval(Duration::from_millis(200))
}

/// The number of puts that clients have sent to a node.
fn puts_at(node: &Node) -> usize {
    let metrics = http(&node.rest, "GET /metrics", "").unwrap().2;
    let counts = metrics.lines().filter(|line| {
        line.starts_with("meridian_request_duration_seconds_count") && line.contains("\"put\"")
    });
    counts.map(|line| line.rsplit(' ').next().unwrap().parse::<usize>().unwrap()).sum()
}

/// Waits until each node receives exactly the puts of the keys that it stores in `us`. Returns the
/// names of the nodes that store any.
async fn routed_by_token(table: &Table, nodes: &[Node]) -> Result<BTreeSet<String>> {
    let mut owners = Vec::new();
    for key in 0..KEYS {
        let replicas = table.replicas(key.to_string()).await?.into_iter().map(|it| it.node);
        owners.extend(replicas.filter(|name| name.starts_with("us")));
    }
    eventually("each put goes to its replica", async || {
        let before: Vec<_> = nodes.iter().map(puts_at).collect();
        for key in 0..KEYS {
            table.put(key.to_string(), "value").await.unwrap();
        }
        let owned = |node: &Node| owners.iter().filter(|name| **name == node.name).count();
        nodes.iter().zip(before).all(|(node, before)| puts_at(node) - before == owned(node))
    })
    .await?;
    Ok(owners.into_iter().collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_follow_their_replicas_and_leave_the_datacenter_only_by_choice() -> Result<()> {
    let cluster = start(&["--topology", TOPOLOGY]).await?;
    let nodes = cluster.nodes();
    let (us, eu) = (&cluster.node("us-1")?.grpc, &cluster.node("eu-1")?.grpc);
    cluster.run(&["keyspace", "create", "single", "--replication", "us=1,eu=1"]).await?;
    cluster.run(&["table", "create", "single.kv", "--policy", "lww"]).await?;
    cluster.run(&["table", "create", "triple.kv", "--policy", "lww"]).await?;

    let by_default =
        Client::connect(ClientOptions { timeout: PATIENCE, ..ClientOptions::new([us]) });
    let by_default = by_default.await?;
    let strict = through(eu).datacenter("us").connect().await?;
    let flexible = through(us).datacenter("us").failover(["eu"]).connect().await?;
    assert_eq!(routed_by_token(&by_default.table("single.kv")?, nodes).await?.len(), 3);
    routed_by_token(&strict.table("single.kv")?, nodes).await?;
    // A call about a node goes to the endpoint.
    assert_eq!(strict.admin(&PingRequest {}).await?.node, "eu-1");

    let put = async |client: &Client| client.table("triple.kv")?.put("key", "value").await;
    cluster.kill("us-1").await?;
    for client in [&by_default, &strict, &flexible] {
        put(client).await?;
    }
    assert!(by_default.cluster().await.is_err());
    assert_eq!(puts_at(&nodes[3]), 0);

    cluster.kill("us-2").await?;
    eventually("us has no quorum", async || {
        matches!(put(&strict).await, Err(ClientError::Request(RequestError::Unavailable { .. })))
    })
    .await?;
    put(&flexible).await?;
    cluster.kill("us-3").await?;
    assert!(put(&by_default).await.is_err() && put(&strict).await.is_err());
    put(&flexible).await?;
    assert_eq!(puts_at(&nodes[3]), 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_follows_vnodes_to_a_node_that_joins() -> Result<()> {
    let cluster = start(&["--topology", TOPOLOGY]).await?;
    let nodes = cluster.nodes();
    cluster.run(&["keyspace", "create", "single", "--replication", "us=1"]).await?;
    cluster.run(&["table", "create", "single.kv", "--policy", "lww"]).await?;
    let table = through(&nodes[0].grpc).connect().await?.table("single.kv")?;
    routed_by_token(&table, nodes).await?;

    let new = Newcomer::beside(cluster.directory(), "us-4", "us/a/10")?;
    let join = ["layout", "join", "us-4", "--datacenter", "us", "--node-id", "10", "--rack", "a"];
    cluster
        .run(&[&join[..], &["--internode-address", &new.links, "--commit", "--wait"]].concat())
        .await?;
    assert!(routed_by_token(&table, nodes).await?.contains("us-4"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_with_one_table_reaches_discovered_nodes_over_tls() -> Result<()> {
    let flags = ["--datacenters", "us=3", "--secure", "--set", "listen.password=bootstrap-secret"];
    let cluster = start(&flags).await?;
    let (grpc, file) = (&cluster.nodes()[0].grpc, cluster.directory().join("ann"));
    std::fs::write(&file, "correct horse")?;
    let admin = ["--password", "bootstrap-secret"];
    cluster.run(&[&["table", "create", "shop.kv", "--policy", "lww"][..], &admin].concat()).await?;
    let user = ["user", "create", "ann", "--role", "write:shop.kv", "--new-password-file"];
    cluster.run(&[&user[..], &[file.to_str().unwrap()], &admin].concat()).await?;

    let tls = TlsOptions::default().with_ca_file(cluster.directory().join("certs/ca.crt"));
    let login = |password| Security::default().with_tls(tls.clone()).with_user("ann", password);
    let client = through(grpc).security(&login("correct horse")).connect().await?;
    let routes = |name: &str| GetRoutesRequest { keyspace: name.to_owned(), ..Default::default() };
    let shop = client.admin(&routes("shop")).await?;
    assert_eq!((shop.nodes.len(), shop.rings.len()), (3, 1));
    let known = GetRoutesRequest { known_version: shop.version, ..routes("shop") };
    assert!(client.admin(&known).await?.rings.is_empty());
    let denied = client.admin(&routes("redis")).await.unwrap_err();
    assert!(denied.to_string().contains("needs the role read:redis"), "{denied}");
    assert!(client.admin(&AwaitReplicationRequest::default()).await?.complete);

    let wrong = through(grpc).security(&login("wrong horse")).datacenter(&shop.datacenter);
    let refused = wrong.connect().await?.table("shop.kv")?.get("key").await.unwrap_err();
    assert!(matches!(refused, ClientError::Refused { .. }), "{refused}");

    cluster.kill(&shop.node).await?;
    client.table("shop.kv")?.put("key", "value").await?;
    Ok(())
}

fn increment(values: &[ReadValue]) -> Result<Update> {
    let mut sum = 1;
    for it in values {
        sum += std::str::from_utf8(&it.value)?.parse::<u32>()?;
    }
    Ok(Update::put(sum.to_string()))
}

async fn texts(table: &Table, key: &'static str) -> Result<Vec<String>> {
    let values = table.get(key).await?.values.into_iter();
    Ok(values.map(|it| String::from_utf8_lossy(&it.value).into_owned()).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_updates_each_count_once_and_keep_the_expiry() -> Result<()> {
    let cluster = start(&["--datacenters", "us=3"]).await?;
    let client = through(&cluster.nodes()[0].grpc).connect().await?;
    let end = Millis(4_000_000_000_000);
    for policy in ["siblings", "lww", "typed"] {
        cluster.run(&["table", "create", &format!("app.{policy}"), "--policy", policy]).await?;
        for (key, level) in [("a", ConsistencyLevel::LocalQuorum), ("b", ConsistencyLevel::Serial)]
        {
            let (table, mut writers) =
                (client.table(&format!("app.{policy}"))?.at(level), JoinSet::new());
            for _ in 0..8 {
                let table = table.clone();
                writers.spawn(async move { table.try_update(key, increment).await });
            }
            writers.join_all().await.into_iter().try_for_each(|result| result.map(drop))?;
            assert_eq!(texts(&table, key).await?, ["8"], "{policy} at {level}");
        }
        let table = client.table(&format!("app.{policy}"))?;
        table.touch("a", Expiry::At(end)).await?;
        assert_eq!(table.try_update("a", increment).await?, Update::put("9"));
        assert_eq!(table.get("a").await?.values[0].expires, Some(end), "{policy}");
        table.update("a", |_| Update::Delete).await?;
        ensure!(texts(&table, "a").await?.is_empty());
    }

    let table = client.session().table("app.siblings")?;
    for value in ["10", "20"] {
        table.put("c", value).await?;
    }
    table.update("c", |_| Update::Keep).await?;
    assert!(
        table
            .try_update("c", |_| anyhow::Ok(Update::put("x".parse::<u8>()?.to_string())))
            .await
            .is_err()
    );
    assert_eq!(texts(&table, "c").await?.len(), 2);
    table.try_update("c", increment).await?;
    assert_eq!(texts(&table, "c").await?, ["31"]);
    let missing = client.table("app.missing")?.update("c", |_| Update::Keep).await.unwrap_err();
    assert_eq!(missing.effect(), Effect::NotApplied);
    Ok(())
}
