//! What items share with keys, in two datacenters: folds, touches, indexes, serial levels and batches.

use anyhow::Result;
use meridian_tests::release::{rest, values};
use meridian_tests::{Cluster, Node, eventually};
use serde_json::{Value, json};

fn run(cluster: &Cluster, line: &str) -> Result<Value> {
    cluster.meridian(&Vec::from_iter(line.split(' ')))
}

fn write(node: &Node, path: &str, writes: impl IntoIterator<Item = Value>) -> bool {
    let body = json!({ "writes": Vec::from_iter(writes) }).to_string();
    rest(node, &format!("POST /v1/items/app/{path}"), &body).unwrap()["applied"] == true
}

fn put(sort_key: impl ToString, value: impl ToString) -> Value {
    json!({ "sort_key": sort_key.to_string(), "put": value.to_string() })
}

fn read(node: &Node, path: &str) -> Value {
    rest(node, &format!("GET /v1/items/app/{path}"), "").unwrap()["items"].take()
}

/// The partition and sort key of each match.
fn query(node: &Node, path: &str) -> Result<Vec<String>> {
    let page = rest(node, &format!("GET /v1/indexes/app/{path}"), "")?;
    let name = |it: &Value| ["key", "sort_key"].map(|part| it[part].as_str().unwrap()).join("/");
    Ok(page["matches"].as_array().unwrap().iter().map(name).collect())
}

fn winners(nodes: &[Node], attempt: impl Fn(&Node) -> bool + Sync) -> usize {
    std::thread::scope(|scope| {
        let attempts = Vec::from_iter(nodes.iter().map(|node| scope.spawn(|| attempt(node))));
        attempts.into_iter().map(|it| usize::from(it.join().unwrap())).sum()
    })
}

fn a_serial_condition_has_one_winner(nodes: &[Node]) {
    let claim = |node: &Node| {
        let claim = json!({ "sort_key": "owner", "put": node.name, "condition": "absent" });
        write(node, "orders/lock?consistency=SERIAL&timeout=30s", [claim, put(&node.name, "")])
    };
    assert_eq!(winners(nodes, claim), 1);
    for node in nodes {
        assert_eq!(read(node, "orders/lock?consistency=SERIAL").as_array().unwrap().len(), 2);
    }
}

fn an_order_and_its_decrement_are_atomic(nodes: &[Node]) -> Result<()> {
    rest(&nodes[0], "POST /v1/bounded-counters/app/stock/tea?consistency=ALL", r#"{"amount": 4}"#)?;
    let order = |node: &Node, buyer: &str, header: &str| {
        let item = json!({ "sort_key": buyer, "put": r#"{"sku":"tea"}"#, "condition": "absent" });
        let steps = json!({ "steps": [
            { "table": "app.orders", "key": "today", "item": item },
            { "table": "app.stock", "key": "tea", "add": -1 },
            { "table": "app.receipts", "key": buyer, "put": "paid" },
        ] });
        rest(node, &format!("POST /v1/batches?timeout=30s{header}"), &steps.to_string()).unwrap()
    };
    for node in &nodes[..5] {
        let id = "\r\nIdempotency-Key: 00000000-0000-4000-8000-000000000001";
        assert_eq!(order(node, "ann", id)["applied"], true);
    }
    assert_eq!(order(&nodes[0], "ann", "")["failed"][0], 0);
    let buy = |node: &Node| {
        let applied = order(node, &node.name, "")["applied"] == true;
        assert_eq!(
            values(node, &format!("GET /v1/kv/app/receipts/{}", node.name)).unwrap() == "paid",
            applied
        );
        applied
    };
    assert_eq!(winners(&nodes[..5], buy), 3);
    assert_eq!(
        order(&nodes[0], "bob", ""),
        json!({ "applied": false, "failed": [1], "refusal": "sold_out" })
    );
    assert_eq!(query(&nodes[6], "orders/by_sku?eq=%22tea%22&consistency=ALL")?.len(), 4);
    Ok(())
}

async fn a_partition_revives_nothing(cluster: &Cluster, main: &Node, spare: &Node) -> Result<()> {
    // Beyond 16 items, only a range tombstone hides them.
    write(main, "posts/ann?consistency=ALL", (10..30).map(|n| put(n, r#"["old"]"#)));
    write(main, "orders/old?consistency=ALL", (10..30).map(|n| put(n, r#"{"sku":"jam"}"#)));
    run(cluster, "dev partition main spare --wait")?;
    for path in ["posts/ann", "orders/old"] {
        write(main, path, [json!({ "delete_range": { "start": "11" } })]);
    }
    // The sibling limit of a plain table would refuse the last ones.
    for first in (0..550).step_by(10) {
        assert!(write(spare, "posts/ann", (first..first + 10).map(|n| put(29, json!([n])))));
    }
    let until = 4_000_000_000_000_u64;
    write(
        spare,
        "orders/old",
        ["10", "11", "29"].map(|it| json!({ "sort_key": it, "touch": true, "expires": until })),
    );
    run(cluster, "dev heal")?;
    cluster.wait_until_whole().await?;

    let posts = read(main, "posts/ann?consistency=ALL");
    assert_eq!(posts[1]["values"][0]["value"], Value::from_iter(0..550).to_string());
    assert_eq!(query(main, "orders/by_sku?eq=%22jam%22&consistency=ALL")?, ["old/10"]);
    assert_eq!(read(main, "orders/old?consistency=ALL")[0]["values"][0]["expires"], until);
    write(main, "orders/old", [json!({ "sort_key": "10", "touch": true, "ttl_ms": 100 })]);
    eventually("the item expires", async || read(spare, "orders/old") == json!([])).await
}

fn a_write_back_replaces_what_was_folded_since(node: &Node) {
    write(node, "posts/bob?timeout=30s", (0..450).map(|n| put("a", json!([n]))));
    let context = read(node, "posts/bob")[0]["context"].take();
    write(node, "posts/bob", [put("a", "[450]")]);
    write(node, "posts/bob?timeout=30s", (451..600).map(|n| put("a", json!([n]))));
    write(node, "posts/bob", [put("a", "[600]")]);
    write(node, "posts/bob", [json!({ "sort_key": "a", "delete": true, "context": context })]);
    let left = read(node, "posts/bob?consistency=ALL");
    assert_eq!(left[0]["values"][0]["value"], Value::from_iter(450..=600).to_string());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_item_is_a_key() -> Result<()> {
    let cluster = Cluster::start("two-dc-uneven").await?;
    cluster.wait_until_whole().await?;
    for line in [
        "table create app.orders --sort-key --policy lww",
        "table create app.posts --sort-key --policy merge:union-json",
        "table create app.stock --policy typed",
        "table create app.receipts",
        "index create app.orders by_sku --field sku",
    ] {
        run(&cluster, line)?;
    }
    let nodes = cluster.nodes()?;
    a_serial_condition_has_one_winner(&nodes);
    an_order_and_its_decrement_are_atomic(&nodes)?;
    a_write_back_replaces_what_was_folded_since(&nodes[0]);
    a_partition_revives_nothing(&cluster, &nodes[0], &nodes[6]).await
}
