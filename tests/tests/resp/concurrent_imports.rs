//! Imports from Redis into the same keys, on both sides of a partition.

use anyhow::Result;
use meridian_tests::{Cluster, eventually};

use crate::client::Value::Integer;
use crate::client::{Client, Value};
use crate::differential::Reference;

const LENGTHS: &str = "XLEN stream;LLEN list;XLEN same-stream;LLEN same-list;XLEN long;LLEN longer";

/// The keys of two sides begin alike. The long ones take two pages, and differ only in the second.
fn fill(source: &Reference, side: &str) {
    let common = |n| format!("XADD long {n} a x;RPUSH longer x;");
    let commands = format!(
        "{}XADD long 1002 a {side};RPUSH longer {side};RPUSH list x {side} {side};RPUSH same-list a a b;\
         XADD stream 1 a x;XADD stream 2 a {side};XADD same-stream 1 a x;XADD same-stream 2 a y",
        (1..=1_001).map(common).collect::<String>()
    );
    let replies = Client::connect(&source.address).pipeline(&commands);
    assert!(!replies.iter().any(|reply| matches!(reply, Value::Error(_))), "{replies:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn different_copies_add_up_and_equal_ones_coincide() -> Result<()> {
    if Reference::start().await?.is_none() {
        return meridian_tests::skip("concurrent imports", "redis-server is not installed");
    }
    let cluster = Cluster::start("two-dc-uneven").await?;
    cluster.wait_until_whole().await?;
    cluster.meridian(&["dev", "partition", "main", "spare", "--wait"])?;
    // Each server has another address and run ID, as a restarted one may.
    for side in ["main", "spare", "main"] {
        let source = Reference::start().await?.unwrap();
        fill(&source, side);
        cluster.meridian(&["import", &format!("redis://{}", source.address), "--dc", side])?;
    }
    cluster.meridian(&["dev", "heal"])?;
    for dc in ["main", "spare"] {
        let wait = || cluster.meridian(&["lag", "wait", "--to", dc, "--wait-timeout", "20s"]);
        eventually("the imports have been exchanged", || std::future::ready(wait().is_ok()))
            .await?;
    }
    let mut clients = Client::of_each(&cluster);
    for client in &mut clients {
        assert_eq!(client.pipeline(LENGTHS), [4, 6, 2, 3, 2_004, 2_004].map(Integer));
    }
    let list = clients[0].tell("LPUSH list first;RPUSH list last;LRANGE list 0 -1");
    let list = Vec::from_iter(list.items().iter().filter_map(Value::text)).join(" ");
    let orders = ["first x main main x spare spare last", "first x spare spare x main main last"];
    assert!(orders.contains(&list.as_str()), "{list}");
    let read = clients[0].tell("XGROUP CREATE stream g 0;XREADGROUP GROUP g ann STREAMS stream >");
    assert_eq!(read.items()[0].items()[1].items().len(), 4, "{read:?}");
    Ok(())
}
