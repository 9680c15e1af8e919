//! Commands on whole databases.

use anyhow::Result;
use meridian_tests::{Cluster, eventually};

use crate::client::Value::Integer;
use crate::client::{Client, Value};

fn texts(reply: &Value) -> Vec<String> {
    reply.items().iter().map(|item| item.text().unwrap().to_owned()).collect()
}

fn scan(client: &mut Client) -> Vec<String> {
    let (mut cursor, mut keys) = ("0".to_owned(), Vec::new());
    loop {
        let page = client.tell(&format!("SCAN {cursor} COUNT 20"));
        keys.extend(texts(&page.items()[1]));
        cursor = page.items()[0].text().unwrap().to_owned();
        if cursor == "0" {
            return keys;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_ports_share_the_keys_and_flushall_spares_other_tables() -> Result<()> {
    let settings = &["listen.resp_cluster=127.0.0.1:0", "replication.request_timeout_ms=60000"];
    let cluster = Cluster::start_with("three-node", settings).await?;
    let mut plain = Client::of_each(&cluster).remove(0);
    let mut keys: Vec<_> = (0..120).map(|n| format!("key{n}")).collect();
    keys.sort();
    assert!(plain.tell(&format!("MSET {} v", keys.join(" v "))).is_ok());
    let mut ports: Vec<Client> = Vec::new();
    eventually("every node knows the cluster ports of all", || {
        let status = cluster.meridian(&["status"]).unwrap();
        let nodes = status["nodes"].as_array().unwrap().iter();
        ports = nodes.filter_map(|it| it["resp_cluster"].as_str()).map(Client::connect).collect();
        let informed = ports.iter_mut().map(|it| it.tell("CLUSTER SHARDS").items().len());
        std::future::ready(informed.sum::<usize>() == 9)
    })
    .await?;
    let mut all = Vec::new();
    for port in &mut ports {
        let own = scan(port);
        assert_eq!(texts(&port.tell("KEYS *")), own);
        assert_eq!(port.tell("DBSIZE"), Integer(own.len().try_into()?));
        for _ in 0..5 {
            assert!(own.contains(&port.tell("RANDOMKEY").text().unwrap().to_owned()));
        }
        all.extend(own);
    }
    all.sort();
    assert_eq!(all, keys);
    assert_eq!(plain.tell("DBSIZE"), Integer(120));

    assert_eq!(plain.pipeline("MSETNX a 1 b 2;MSETNX c 3 b 4;EXISTS c"), [1, 0, 0].map(Integer));
    assert_eq!(texts(&plain.tell("MGET a b")), ["1", "2"]);
    cluster.meridian(&["table", "create", "redis.db16", "--policy", "lww"])?;
    let created = || std::future::ready(plain.tell("SELECT redis.db16;SET kept 1").is_ok());
    eventually("the node knows the table", created).await?;
    assert!(plain.tell("SELECT 15;SET gone 1;SELECT redis.db16;FLUSHALL").is_ok());
    assert_eq!(plain.tell("GET kept").number(), 1);
    assert_eq!(plain.tell("SELECT 15;EXISTS gone"), Integer(0));
    assert_eq!(plain.tell("SELECT 0;DBSIZE"), Integer(0));
    Ok(())
}
