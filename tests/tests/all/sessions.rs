//! A session hops from one datacenter to another, and from one door to the next.

use std::cell::RefCell;

use anyhow::{Context, Result, ensure};
use meridian_tests::sockets::{Resp, http};
use meridian_tests::{Cluster, Node, eventually};

pub(crate) const THREE_DCS: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/three-dc-few-vnodes.toml");

fn node_in(cluster: &Cluster, datacenter: &str) -> Result<Node> {
    let mut nodes = cluster.nodes()?.into_iter();
    nodes.find(|node| node.datacenter == datacenter).context("a node in each datacenter")
}

/// A connection that asks one replica of its own datacenter.
fn connect(node: &Node) -> Result<Resp> {
    let mut connection = Resp::connect(&node.resp)?;
    assert_eq!(connection.tell(&["CONSISTENCY", "LOCAL_ONE"])?, "+OK");
    Ok(connection)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_is_never_shown_less_than_it_wrote_behind_whichever_door() -> Result<()> {
    let cluster = Cluster::start(THREE_DCS).await?;
    let (us, eu) = (node_in(&cluster, "us")?, node_in(&cluster, "eu")?);
    let (mut here, there) = (connect(&us)?, RefCell::new(connect(&eu)?));
    let there = |command: &[&str]| there.borrow_mut().tell(command);
    assert_eq!(here.tell(&["SET", "cart", "empty"])?, "+OK");
    eventually("eu has the first value", async || {
        there(&["GET", "cart"]).is_ok_and(|value| value == "empty")
    })
    .await?;

    for other in ["eu", "ap"] {
        cluster.meridian(&["dev", "partition", "us", other])?;
    }
    assert_eq!(here.tell(&["SESSION", "ON"])?, "+OK");
    assert_eq!(here.tell(&["SET", "cart", "book"])?, "+OK");
    let token = here.tell(&["SESSION", "TOKEN"])?;
    ensure!(token.len() > 20, "{token}");

    // Outside of the session the old value is a fine answer.
    assert_eq!(there(&["GET", "cart"])?, "empty");
    assert_eq!(there(&["SESSION", "TOKEN", &token])?, "+OK");
    let behind = there(&["GET", "cart"])?;
    ensure!(behind.starts_with("-BEHIND MER-2006 not_applied"), "{behind}");
    let get = "GET /v1/kv/redis/db0/cart?consistency=LOCAL_ONE";
    let get = format!("{get}\r\nMeridian-Session: {token}");
    let (status, _, body) = http(&eu.rest, &get, "")?;
    ensure!(status == 503 && body.contains("MER-2006"), "{status} {body}");
    let file = cluster.folder().join("session");
    std::fs::write(&file, &token)?;
    let file = file.to_str().context("a path that is text")?;
    let read = ["get", "redis.db0", "cart", "--dc", "eu", "--consistency", "local-one"];
    let read = [&read[..], &["--session", file]].concat();
    let refused = cluster.meridian(&read).expect_err("eu cannot have it").to_string();
    ensure!(refused.contains("MER-2006"), "{refused}");

    cluster.meridian(&["dev", "heal"])?;
    eventually("eu shows the session what it wrote", async || {
        there(&["GET", "cart"]).is_ok_and(|value| value == "book")
    })
    .await?;
    let (status, head, body) = http(&eu.rest, &get, "")?;
    assert_eq!((status, body.as_str()), (200, "book"));
    ensure!(head.to_ascii_lowercase().contains("meridian-session"), "{head}");
    let shown = cluster.meridian(&read)?;
    ensure!(shown.to_string().contains("book"), "{shown}");
    // The file took the session's next token.
    cluster.meridian(&["put", "redis.db0", "cart", "two books", "--session", file])?;
    let token = std::fs::read_to_string(file)?;
    assert_eq!(here.tell(&["SESSION", "TOKEN", token.trim()])?, "+OK");
    assert_eq!(here.tell(&["GET", "cart"])?, "two books");
    Ok(())
}
