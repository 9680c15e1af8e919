//! Commands that span hash slots.

use anyhow::Result;
use meridian_tests::Cluster;

use crate::client::Client;
use crate::client::Value::Integer;

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_writes_many_slots_and_dbsize_counts_their_keys() -> Result<()> {
    let cluster = Cluster::start("three-node").await?;
    let mut clients = Client::of_each(&cluster);
    let client = &mut clients[0];
    assert_eq!(client.tell("SET a 1;SET a 2;DEL a;DBSIZE"), Integer(0));
    assert_eq!(client.tell("HSET h a 1 b 2;SADD s a b c;DBSIZE"), Integer(2));

    let increments: Vec<_> = (1..=20).map(|n| format!("INCRBY key{n} {n}")).collect();
    let replies = client.tell(&format!("MULTI;{};EXEC", increments.join(";")));
    assert_eq!(replies.items(), (1..=20).map(Integer).collect::<Vec<_>>());
    assert_eq!(clients[1].tell("GET key20").number(), 20);
    assert_eq!(clients[2].tell("DEL h;DBSIZE"), Integer(21));

    // The replicas load these keys while the command's dry runs go on.
    let pairs: Vec<_> = (1..=20).map(|n| format!("new{n} {n}")).collect();
    let set_all = format!("MSETNX {}", pairs.join(" "));
    assert_eq!(clients[0].tell(&set_all), Integer(1));
    assert_eq!(clients[1].tell(&set_all), Integer(0));
    Ok(())
}
