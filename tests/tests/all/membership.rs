//! A node dies, is missed and comes back; and nobody else passes for it.

use std::cell::RefCell;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use meridian_client::{Client, ClientOptions};
use meridian_service::NodeView;
use meridian_tests::{Cluster, Node, binary, eventually};
use meridian_types::NodeState;

/// What a node thinks of another one.
async fn thinks(client: &Client, of: &Node) -> Option<NodeView> {
    let view = client.cluster().await.ok()?;
    view.nodes.into_iter().find(|node| node.name == of.name)
}

/// Waits until a node takes another one for suspect, for down, or for running.
async fn until(client: &Client, of: &Node, state: NodeState) -> Result<NodeView> {
    eventually(&format!("{} is {state}", of.name), async || {
        thinks(client, of).await.is_some_and(|node| node.state == state)
    })
    .await?;
    thinks(client, of).await.context("it answered a moment ago")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_node_is_missed_and_is_noticed_when_it_returns() -> Result<()> {
    // Suspect after some 3 s, down after 9.
    let cluster = Cluster::start_with("three-node", &["internode.gossip_interval_ms=300"]).await?;
    let nodes = cluster.nodes()?;
    let [one, other, victim] = &nodes[..] else { anyhow::bail!("three nodes, not {nodes:?}") };
    let connect =
        async |node: &Node| Client::connect(ClientOptions::new([node.grpc.clone()])).await;
    let (by_one, by_other) = (connect(one).await?, connect(other).await?);
    let before = until(&by_one, victim, NodeState::Up).await?;

    cluster.meridian(&["dev", "kill", &victim.name])?;
    eventually("its link is down long before it is suspect", async || {
        thinks(&by_one, victim).await.is_some_and(|node| !node.alive)
    })
    .await?;
    let (suspect, by_the_other) = tokio::try_join!(
        until(&by_one, victim, NodeState::Suspect),
        until(&by_other, victim, NodeState::Suspect),
    )?;
    let down = until(&by_one, victim, NodeState::Down).await?;
    until(&by_other, victim, NodeState::Down).await?;
    ensure!(down.phi > suspect.phi && suspect.phi > 0.0, "{suspect:?}, {by_the_other:?}, {down:?}");

    nobody_passes_for_it(&cluster, one, victim).await?;

    cluster.meridian(&["dev", "start", &victim.name])?;
    for client in [&by_one, &by_other] {
        let back = until(client, victim, NodeState::Up).await?;
        ensure!(back.incarnation != before.incarnation, "{back:?}");
    }
    cluster.wait_until_whole().await
}

/// Starts a node at the victim's place that is not the victim: each time it says why it does not run,
/// and what to do.
async fn nobody_passes_for_it(cluster: &Cluster, one: &Node, victim: &Node) -> Result<()> {
    let config = cluster.folder().join(&victim.name).join("node.toml");
    let listen = std::fs::read_to_string(&config)?;
    let listen = listen.lines().find_map(|line| line.strip_prefix("listen = "));
    let listen = listen.context("it listens somewhere")?.trim_matches('"');

    let said = refusal(&config, &["cluster.name=other"]).await?;
    ensure!(said.contains("has cluster `dev`") && said.contains("node.data_dir"), "{said}");

    let data = |name: &str| format!("node.data_dir={}", cluster.folder().join(name).display());
    let said = refusal(&config, &["cluster.name=other", &data("lost")]).await?;
    ensure!(said.contains("belongs to cluster `dev`") && said.contains("cluster.name"), "{said}");

    let name = format!("node.name={}", one.name);
    let address = format!("peers.{}={listen}", victim.name);
    let said = refusal(&config, &[&name, &address, &data("twin")]).await?;
    ensure!(said.contains(&format!("is the address of {}", victim.name)), "{said}");
    Ok(())
}

/// What a node says that must not start.
async fn refusal(config: &Path, settings: &[&str]) -> Result<String> {
    let log = tempfile::NamedTempFile::new()?;
    let file = log.reopen()?;
    let node = Command::new(binary()?)
        .args(["server", "--stop-with-input", "--config"])
        .arg(config)
        .args(settings.iter().flat_map(|setting| ["--set", setting]))
        .stdin(Stdio::piped())
        .stdout(file.try_clone()?)
        .stderr(file)
        .spawn()?;
    let node = RefCell::new(node);
    let ended = eventually(&format!("it gives up with {settings:?}"), async || {
        node.borrow_mut().try_wait().is_ok_and(|ended| ended.is_some())
    })
    .await;
    let said = std::fs::read_to_string(log.path())?;
    if let Err(why) = ended {
        node.borrow_mut().kill()?;
        return Err(why.context(said));
    }
    ensure!(!node.borrow_mut().wait()?.success(), "it ended well: {said}");
    Ok(said)
}
