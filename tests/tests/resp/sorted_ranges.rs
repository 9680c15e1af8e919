//! Ranges of a sorted set that take more than one selection.

use anyhow::Result;
use meridian_tests::release::metric;
use meridian_tests::{Cluster, Node, eventually, skip};

use crate::client::Client;
use crate::differential::{NO_TIMEOUT, Reference};

/// `z` has many scores and `{z}lex` one.
const COMMANDS: &[&str] = &[
    "ZRANGEBYSCORE z (10 700 WITHSCORES",
    "ZREVRANGEBYSCORE z +inf -inf LIMIT 7 2000",
    "ZRANGE z 5 1500 REV",
    "ZRANGE z -1200 -3",
    "ZRANGE z 2390 -2",
    "ZREVRANGE z -5 9999",
    "ZRANGE z 9 3",
    "ZRANGEBYSCORE z 0 9 LIMIT -1 5",
    "ZRANGEBYLEX {z}lex [0100 (1300",
    "ZREVRANGEBYLEX {z}lex (2000 - LIMIT 3 5",
    "ZRANGE {z}lex [9 [0 BYLEX",
    "ZLEXCOUNT {z}lex (0007 +",
    "ZRANGEBYLEX z [0100 (0120",
    "ZRANGESTORE {z}top z -3 -1;ZRANGE {z}top 0 -1 WITHSCORES",
    "ZRANGESTORE elsewhere {z}lex [0100 [0103 BYLEX;ZRANGE elsewhere 0 -1",
    "MULTI;ZADD z 300 new;ZRANGEBYSCORE z 0 800;EXEC",
    "ZREMRANGEBYRANK z 0 -2399;ZRANGE z 0 1",
    "ZREMRANGEBYLEX {z}lex (0004 [0007;ZRANGE {z}lex 0 9",
];

/// The blocks that a node has read. It samples its counters, so this waits for a whole new sample.
async fn blocks_read(node: &Node) -> Result<u64> {
    let lookups = |level: &str| -> u64 {
        let series = |it| format!("meridian_cache_{it}_total{{level=\"{level}\"}}");
        ["hits", "misses"].map(series).iter().map(|it| metric(node, it).unwrap()).sum()
    };
    for _ in 0..2 {
        let before = lookups("l1");
        assert_eq!(Client::connect(&node.resp).tell("SET hot 1;GET hot").number(), 1);
        eventually("the caches are sampled", async || lookups("l1") > before).await?;
    }
    Ok(lookups("block"))
}

#[tokio::test(flavor = "multi_thread")]
async fn no_range_reads_the_whole_set() -> Result<()> {
    let Some(reference) = Reference::start().await? else {
        return skip("ranges of sorted sets", "redis-server is not installed");
    };
    let settings = &[NO_TIMEOUT, "gc.interval_s=3600"];
    let cluster = Cluster::start_with("one-node", settings).await?;
    let node = &cluster.nodes()?[0];
    let [mut ours, mut redis] = [&node.resp, &reference.address].map(|it| Client::connect(it));
    let mut compare = |commands: &str| {
        assert!(ours.pipeline(commands) == redis.pipeline(commands), "{commands:.80}");
    };
    for (key, ties) in [("z", 2), ("{z}lex", 9_999)] {
        let members = (0..2_400).map(|n| format!(" {} {n:04}{}", n / ties, "x".repeat(800)));
        compare(&format!("ZADD {key}{};ZRANGE {key} 0 0", String::from_iter(members)));
    }
    cluster.meridian(&["flush", "--all"])?;
    let start = blocks_read(node).await?;
    compare("ZRANGE z 0 -1");
    let whole = blocks_read(node).await? - start;
    COMMANDS.iter().copied().for_each(&mut compare);
    let ranges = blocks_read(node).await? - start - whole;
    assert!(ranges < whole, "the ranges read {ranges} blocks, and the whole set has {whole}");
    compare("ZREMRANGEBYSCORE z 100 (700;ZRANGE z 0 -1");
    Ok(())
}
