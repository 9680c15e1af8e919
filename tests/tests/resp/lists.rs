//! Job queues on real nodes.

use std::collections::BTreeSet;
use std::thread::scope;

use anyhow::Result;
use meridian_tests::Cluster;

use crate::client::{Client, Value};

const JOBS: usize = 120;

fn texts(reply: &Value) -> Vec<&str> {
    reply.items().iter().map(|item| item.text().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_on_all_nodes_take_each_job_once_and_in_order() -> Result<()> {
    let settings = &["replication.request_timeout_ms=60000"];
    let cluster = Cluster::start_with("three-node", settings).await?;
    let jobs: Vec<_> = (0..JOBS).map(|job| job.to_string()).collect();
    let mut producer = Client::of_each(&cluster).remove(0);
    producer.tell(&format!("RPUSH queue {}", jobs.join(" ")));
    let takes = ["LMOVE queue busy LEFT RIGHT", "LMOVE queue {queue}busy LEFT RIGHT", "LPOP queue"];
    let taken: Vec<(&str, Vec<i64>)> = scope(|scope| {
        let workers = takes.iter().flat_map(|take| {
            Client::of_each(&cluster).into_iter().map(move |mut client| {
                scope.spawn(move || {
                    let replies = std::iter::repeat_with(|| client.tell(take));
                    let jobs = replies.take_while(|reply| !reply.is_null());
                    (*take, jobs.map(|reply| reply.number()).collect())
                })
            })
        });
        workers.collect::<Vec<_>>().into_iter().map(|worker| worker.join().unwrap()).collect()
    });
    assert!(taken.iter().all(|(_, jobs)| jobs.is_sorted()), "{taken:?}");
    let mut all: Vec<_> = taken.iter().flat_map(|(_, jobs)| jobs).map(i64::to_string).collect();
    all.sort_by_key(|job| (job.len(), job.clone()));
    assert_eq!(all, jobs);
    for (take, list) in takes.iter().zip(["busy", "{queue}busy"]) {
        let moved = taken.iter().filter(|(by, _)| by == take).flat_map(|(_, jobs)| jobs);
        let listed = producer.tell(&format!("LRANGE {list} 0 -1"));
        let listed: Vec<_> = listed.items().iter().map(Value::number).collect();
        assert_eq!(listed, Vec::from_iter(moved.copied().collect::<BTreeSet<_>>()), "{list}");
    }
    assert_eq!(producer.tell("EXISTS queue"), Value::Integer(0));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_survives_a_restart_and_is_found_by_type() -> Result<()> {
    let mut cluster = Cluster::start("one-node").await?;
    let jobs: Vec<_> = (0..3_000).map(|job| job.to_string()).collect();
    let before = format!("SET s v;RPUSH q {};LPOP q 1500;RPOP q;LSET q 1 x", jobs.join(" "));
    assert!(Client::of_each(&cluster)[0].tell(&before).is_ok());
    cluster.restart().await?;
    let mut client = Client::of_each(&cluster).remove(0);
    assert_eq!(client.tell("LPUSH q first"), Value::Integer(1_500));
    assert_eq!(texts(&client.tell("LPOP q 4")), ["first", "1500", "x", "1502"]);
    assert_eq!(client.tell("RPOP q").text(), Some("2998"));
    assert_eq!(texts(&client.tell("SCAN 0 COUNT 100 TYPE list").items()[1]), ["q"]);
    Ok(())
}
