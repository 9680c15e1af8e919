//! Pipelines answer as their commands do one by one, although they run in batches.

use anyhow::Result;
use meridian_tests::Cluster;
use redis::{ConnectionLike, Value};

const KEYS: usize = 7;

/// Runs of reads and of writes that repeat keys, fail, and change the connection's database.
fn commands(prefix: &str) -> Vec<redis::Cmd> {
    let runs = [
        "SET k 5",
        "INCR k",
        "GET k",
        "SET k text NX",
        "HSET k f 1",
        "SELECT 1",
        "HINCRBY k f 2",
        "HGET k f",
        "GET k",
        "SET k other",
        "SELECT 0",
        "INCR k",
        "GET k",
    ];
    let command = |(words, at): (&str, usize)| {
        let key = if at == 9 { "k".repeat(5_000) } else { format!("{prefix}{}", at % KEYS) };
        let words =
            Vec::from_iter(words.split(' ').map(|word| if word == "k" { &key } else { word }));
        redis::cmd(words[0]).arg(&words[1..]).clone()
    };
    runs.into_iter()
        .flat_map(|words| (0..3 * KEYS).map(move |at| (words, at)))
        .map(command)
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pipeline_equals_its_commands_one_by_one() -> Result<()> {
    for topology in ["one-node", "three-node"] {
        let cluster =
            Cluster::start_with(topology, &["replication.request_timeout_ms=30000"]).await?;
        let mut redis = redis::Client::open(format!("redis://{}", cluster.nodes()?[0].resp))?
            .get_connection()?;
        let alone = commands("alone").into_iter().map(|it| redis.req_command(&it));
        let expected = alone.collect::<Result<Vec<Value>, _>>()?;
        for order in ["ORDERED", "UNORDERED"] {
            redis::cmd("MERIDIAN.ORDER").arg(order).exec(&mut redis)?;
            let packed =
                Vec::from_iter(commands(order).iter().flat_map(redis::Cmd::get_packed_command));
            redis.send_packed_command(&packed)?;
            for (at, expected) in expected.iter().enumerate() {
                assert_eq!(&redis.recv_response()?, expected, "command {at}, {order}, {topology}");
            }
        }
    }
    Ok(())
}
