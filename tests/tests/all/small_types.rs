//! The types that Redis lacks in the CLI and REST, and REST's pages of a changing sorted set.

use anyhow::Result;
use meridian_tests::Cluster;
use meridian_tests::release::rest;
use meridian_tests::sockets::{Resp, http};
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn rest_reads_what_the_cli_writes() -> Result<()> {
    let cluster = Cluster::start("one-node").await?;
    let node = &cluster.nodes()?[0];
    cluster.meridian(&["list", "push", "redis.db0", "list", "a"])?;
    for (command, arguments, route, expected) in [
        ("register set", "a", "registers", json!({ "versions": ["a"] })),
        ("flag on", "", "flags", json!({ "on": true })),
        ("flag off", "", "flags", json!({ "on": false })),
        ("grow-only increment", "7", "grow-only-counters", json!({ "value": 7 })),
        (
            "grow-only add",
            "b a",
            "grow-only-sets",
            json!({ "type": "grow_only_set", "members": ["a", "b"], "next": null }),
        ),
        ("hyperloglog add", "a b a", "hyperloglogs", json!({ "estimate": 2 })),
    ] {
        for (key, path) in [("", ""), ("map --field ", "map?field=")] {
            let line = format!("{command} redis.db0 {key}{route} {arguments}");
            cluster.meridian(&Vec::from_iter(line.split_whitespace()))?;
            let found = rest(node, &format!("GET /v1/{route}/redis/db0/{path}{route}"), "")?;
            assert_eq!(found, expected, "{line}");
        }
        let (_, _, refusal) = http(&node.rest, &format!("GET /v1/{route}/redis/db0/list"), "")?;
        assert!(refusal.contains("wrong_type"), "{route}: {refusal}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_of_a_changing_sorted_set_have_each_lasting_member_once() -> Result<()> {
    let cluster = Cluster::start("one-node").await?;
    let node = &cluster.nodes()?[0];
    let mut redis = Resp::connect(&node.resp)?;
    for (reverse, limit, ties) in [(false, 3, 1), (false, 1, 12), (true, 4, 5), (false, 5, 12)] {
        let key = format!("{reverse}{limit}");
        let mut change = |command: &str, suffix: &str| {
            for n in 0..12 {
                let (score, member) = ((n / ties).to_string(), format!("{n:02}{suffix}"));
                let first = if command == "ZADD" { &score } else { &member };
                redis.tell(&[command, &key, first, &member]).unwrap();
            }
        };
        change("ZADD", "");
        let (mut found, mut cursor) = (Vec::new(), String::new());
        for page in 0..200 {
            let request = format!(
                "GET /v1/sorted-sets/redis/db0/{key}?limit={limit}&reverse={reverse}{cursor}"
            );
            let body = rest(node, &request, "")?;
            let scores = body["scores"].as_array().unwrap();
            assert!(scores.len() <= limit);
            found.extend(scores.iter().filter_map(|it| it["member"].as_str()?.parse::<u32>().ok()));
            let Some(next) = body["next"].as_str() else { break };
            cursor = format!("&cursor={next}");
            if let 0 | 3 | 6 | 9 = page {
                change(if page % 2 == 0 { "ZADD" } else { "ZREM" }, "x");
            }
        }
        assert_eq!(
            found,
            Vec::from_iter((0..12).map(|n| if reverse { 11 - n } else { n })),
            "{key}"
        );
    }
    Ok(())
}
