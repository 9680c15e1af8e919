//! At default settings, a request does what it says or is refused.

use anyhow::Result;
use meridian_tests::release::{rest, values};
use meridian_tests::sockets::{Resp, http};
use meridian_tests::{Cluster, Node};
use serde_json::{Value, json};

fn run(cluster: &Cluster, line: &str) -> Result<Value> {
    cluster.meridian(&Vec::from_iter(line.split(' ')))
}

async fn one_node() -> Result<(Cluster, Node)> {
    let cluster = Cluster::start("one-node").await?;
    let node = cluster.nodes()?.remove(0);
    Ok((cluster, node))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_different_write_with_a_used_id_is_applied_and_its_retry_is_not() -> Result<()> {
    let cluster = Cluster::start("three-node").await?;
    let nodes = cluster.nodes()?;
    let send = |at: usize, request: &str, body: &str| {
        let id = "Idempotency-Key: 6f1c1a52-0d0e-4c59-9a55-3b1f0c7d2e11";
        rest(&nodes[at], &format!("{request}\r\n{id}"), body)
    };
    for (policy, both) in [("siblings", "paid placed"), ("lww", "paid"), ("typed", "paid")] {
        run(&cluster, &format!("table create app.{policy} --policy {policy}"))?;
        let key = format!("/v1/kv/app/{policy}/order");
        for (at, value) in ["placed", "paid", "paid"].into_iter().enumerate() {
            send(at, &format!("PUT {key}?consistency=ALL"), value)?;
        }
        assert_eq!(values(&nodes[0], &format!("GET {key}"))?, both, "{policy}");
        send(1, &format!("DELETE {key}"), "")?;
        assert_eq!(http(&nodes[2].rest, &format!("GET {key}"), "")?.0, 404, "{policy}");
    }
    run(&cluster, "table create app.items --sort-key --policy lww")?;
    for (at, amount) in [5, 100, 100].into_iter().enumerate() {
        send(at, "POST /v1/counters/app/typed/n", &json!({ "increment": amount }).to_string())?;
        let add = json!({ "amount": amount }).to_string();
        send(at, "POST /v1/bounded-counters/app/typed/stock", &add)?;
        let item = json!({ "writes": [{ "sort_key": "a", "put": amount.to_string() }] });
        send(at, "POST /v1/items/app/items/ann", &item.to_string())?;
    }
    assert_eq!(values(&nodes[0], "GET /v1/kv/app/typed/n")?, "105");
    assert_eq!(rest(&nodes[0], "GET /v1/bounded-counters/app/typed/stock", "")?["value"], 105);
    let item = run(&cluster, "item list app.items ann")?;
    assert_eq!(item["items"][0]["values"][0]["value"], "100");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_new_key_gets_the_default_ttl_and_keeps_a_chosen_one() -> Result<()> {
    let (cluster, node) = one_node().await?;
    run(&cluster, "table create app.sessions --policy typed --ttl 1h")?;
    let mut redis = Resp::connect(&node.resp)?;
    let mut tell = |command: &str| redis.tell(&Vec::from_iter(command.split(' '))).unwrap();
    tell("SELECT app.sessions");
    for (key, command) in [
        "SET @ v",
        "SET @ v KEEPTTL",
        "HSET @ f v",
        "HINCRBY @ f 1",
        "SADD @ m",
        "INCR @",
        "APPEND @ v",
        "RPUSH @ v w",
        "ZADD @ 1 m",
        "XADD @ * f v",
        "PFADD @ v",
        "SUNIONSTORE @ 4",
        "LMOVE 7 @ LEFT LEFT",
    ]
    .into_iter()
    .enumerate()
    {
        let on_key = |command: &str| command.replace('@', &key.to_string());
        tell(&on_key(command));
        let ttl: i64 = tell(&on_key("TTL @"))[1..].parse()?;
        assert!((1..=3_600).contains(&ttl), "{command}: {ttl}");
        assert_eq!(tell(&on_key("PERSIST @")), ":1", "{command}");
        tell(&on_key("COPY @ copy@"));
        assert_eq!(tell(&on_key("TTL copy@")), ":-1", "{command}");
    }
    tell("SADD 4 n");
    assert_eq!(tell("TTL 4"), ":-1");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_index_orders_long_strings_by_their_whole_value() -> Result<()> {
    let (cluster, node) = one_node().await?;
    run(&cluster, "table create app.docs --policy lww")?;
    run(&cluster, "index create app.docs url --field url")?;
    cluster.meridian(&["index", "create", "app.docs", "falling", "--field", ".url desc, .id"])?;
    let url = |n: usize| match n % 3 {
        0 => format!("short{n:02}"),
        group => format!("{}{:02}", ["a", "u"][group - 1].repeat(1_100), (99 - n) / 6),
    };
    let mut expected = Vec::from_iter((0..30).map(|n| (url(n), format!("k{n:02}"))));
    for (url, key) in &expected {
        let document = json!({ "url": url, "id": key }).to_string();
        rest(&node, &format!("PUT /v1/kv/app/docs/{key}"), &document)?;
    }
    expected.sort();
    for index in ["url", "falling"] {
        for limit in [1, 4, 13, 100] {
            let (mut keys, mut cursor) = (Vec::new(), Some(String::new()));
            while let Some(from) = cursor {
                let query = format!("GET /v1/indexes/app/docs/{index}?limit={limit}{from}");
                let page = rest(&node, &query, "")?;
                let matches = page["matches"].as_array().unwrap();
                assert!(matches.len() <= limit && keys.len() <= expected.len());
                keys.extend(matches.iter().map(|it| it["key"].as_str().unwrap().to_owned()));
                cursor = page["next"].as_str().map(|next| format!("&cursor={next}"));
            }
            assert_eq!(keys, Vec::from_iter(expected.iter().map(|it| it.1.clone())), "{limit}");
        }
        expected.sort_by(|a, b| b.0.cmp(&a.0));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn equal_siblings_are_two_writes_with_one_value() -> Result<()> {
    let (cluster, node) = one_node().await?;
    run(&cluster, "table create app.likes")?;
    let key = "/v1/kv/app/likes/post";
    let put = |headers: &str| http(&node.rest, &format!("PUT {key}{headers}"), "11").unwrap().0;
    let tag = || {
        let (status, headers, body) = http(&node.rest, &format!("GET {key}"), "").unwrap();
        assert_eq!((status, &*body), (200, "11"));
        headers.lines().find_map(|it| it.strip_prefix("etag: ")).unwrap().to_owned()
    };
    put("");
    let of_first = tag();
    put("");
    assert_eq!(values(&node, &format!("GET {key}"))?, "11 11");
    assert_eq!(run(&cluster, "conflicts app.likes")?["conflicts"][0]["kind"], "siblings");
    let mut redis = Resp::connect(&node.resp)?;
    redis.tell(&["SELECT", "app.likes"])?;
    assert_eq!(redis.tell(&["STRLEN", "post"])?, ":2");
    assert_eq!(redis.tell(&["EXPIRE", "post", "1000"])?, ":1");

    let file = cluster.folder().join("likes.jsonl").display().to_string();
    run(&cluster, &format!("export app.likes {file}"))?;
    run(&cluster, &format!("import {file} --table app.copy"))?;
    assert_eq!(values(&node, "GET /v1/kv/app/copy/post")?, "11 11");

    assert_eq!(put(&format!("\r\nIf-Match: {of_first}")), 412);
    assert_eq!(put(&format!("\r\nIf-Match: {}", tag())), 204);
    assert_eq!(values(&node, &format!("GET {key}"))?, "11");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_that_would_silently_miss_rows_is_refused_or_complete() -> Result<()> {
    let (cluster, node) = one_node().await?;
    let refusal = |line: &str| run(&cluster, line).unwrap_err().to_string();
    run(&cluster, "table create app.places")?;
    for key in (0..30).chain([0]) {
        rest(&node, &format!("PUT /v1/kv/app/places/{key}"), r#"{"zip":"8001"}"#)?;
    }
    assert_eq!(run(&cluster, "scan app.places --keys")?.as_str().unwrap().lines().count(), 30);
    let raw = crate::merge_functions::run(&cluster, &["get", "app.places", "0", "--raw"])?;
    assert_eq!(raw.1, r#"{"zip":"8001"}"#, "equal siblings are one value");

    assert!(refusal("index create app.places by_tag --field tags[]").contains("starts with a dot"));
    run(&cluster, "index create app.places by_zip --field zip")?;
    for bound in ["--eq 8001", "--gte 1000"] {
        assert!(
            refusal(&format!("index query app.places by_zip {bound}")).contains("only as text")
        );
    }
    assert_eq!(run(&cluster, "index query app.places by_zip --eq 8002")?["matches"], json!([]));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_serial_write_of_several_keys_is_refused() -> Result<()> {
    let (_cluster, node) = one_node().await?;
    let mut redis = Resp::connect(&node.resp)?;
    let mut tell = |command: &str| redis.tell(&Vec::from_iter(command.split(' '))).unwrap();
    assert_eq!(tell("CONSISTENCY SERIAL"), "+OK");
    tell("SET a 1");
    for command in ["MSET a 2 b 2", "DEL a b"] {
        let reply = tell(command);
        assert!(reply.contains("SERIAL is for single keys"), "{command}: {reply}");
    }
    assert_eq!(tell("GET a"), "1");
    Ok(())
}
