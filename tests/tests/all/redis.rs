//! A client of the Redis ecosystem against a node, in both dialects: what applications come with.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use meridian_tests::{Cluster, eventually};
use redis::cluster::{ClusterClient, ClusterConnection};
use redis::{Connection, FromRedisValue, TypedCommands};

/// A command, its words split at blanks, and its answer.
fn tell<T: FromRedisValue>(redis: &mut Connection, line: &str) -> Result<T> {
    let mut words = line.split(' ');
    let mut command = redis::cmd(words.next().unwrap_or_default());
    words.for_each(|word| _ = command.arg(word));
    Ok(command.query(redis)?)
}

/// Small collections, and what is made of them.
fn sorted_sets_meet(redis: &mut Connection) -> Result<()> {
    assert_eq!(tell::<i64>(redis, "ZADD a 1 x 2 y 3 z")?, 3);
    assert_eq!(tell::<i64>(redis, "ZADD b 10 y 20 z 30 w")?, 3);
    assert_eq!(tell::<i64>(redis, "ZADD a XX GT CH 5 x 5 new 1 z")?, 1);
    assert_eq!(tell::<i64>(redis, "ZUNIONSTORE all 2 a b WEIGHTS 1 0.5")?, 4);
    let all = redis.zrange_withscores("all", 0, -1)?;
    let wanted = [("x", 5.0), ("y", 7.0), ("z", 13.0), ("w", 15.0)];
    assert_eq!(all, wanted.map(|(name, score)| (name.to_owned(), score)));
    assert_eq!(tell::<Vec<String>>(redis, "ZDIFF 2 a b")?, ["x"]);
    assert_eq!(tell::<i64>(redis, "ZINTERCARD 2 a b LIMIT 1")?, 1);
    assert_eq!(tell::<i64>(redis, "ZRANGESTORE top all 10 +inf BYSCORE")?, 2);
    let popped = redis.zmpop_max(&["none", "top"], 1)?;
    assert_eq!(popped, Some(("top".to_owned(), vec![("w".to_owned(), 15.0)])));
    assert_eq!(redis.zcard("top")?, 1);
    Ok(())
}

fn keys_get_other_names(redis: &mut Connection) -> Result<()> {
    assert_eq!(tell::<i64>(redis, "HSET h f 1 g 2")?, 2);
    assert_eq!(tell::<i64>(redis, "EXPIRE h 1000")?, 1);
    assert_eq!(tell::<i64>(redis, "COPY h copy")?, 1);
    assert_eq!(tell::<i64>(redis, "COPY h copy")?, 0, "it is there");
    assert_eq!(tell::<i64>(redis, "RENAMENX copy h")?, 0);
    assert_eq!(tell::<i64>(redis, "COPY h h DB 9 REPLACE")?, 1);
    assert_eq!(tell::<i64>(redis, "MOVE h 9")?, 0, "it is there");
    assert_eq!(tell::<i64>(redis, "MOVE none 9")?, 0);
    assert_eq!(tell::<String>(redis, "RENAME copy a")?, "OK", "whatever `a` was");
    assert_eq!(redis.hgetall("a")?, redis.hgetall("h")?);
    assert!(tell::<i64>(redis, "TTL a")? > 900);
    assert_eq!(tell::<i64>(redis, "EXISTS copy")?, 0);
    assert!(
        tell::<String>(redis, "RENAME copy a")
            .is_err_and(|e| e.to_string().contains("no such key"))
    );
    assert_eq!(tell::<String>(redis, "OBJECT ENCODING h")?, "hashtable");
    assert!(tell::<i64>(redis, "MEMORY USAGE h")? > 2);
    assert!(tell::<Option<String>>(redis, "RANDOMKEY")?.is_some());
    Ok(())
}

fn items_are_counted_together(redis: &mut Connection) -> Result<()> {
    for (key, from) in [("one", 0), ("other", 50)] {
        let items: Vec<String> = (from..from + 100).map(|n| n.to_string()).collect();
        assert!(redis.pfadd(key, &items)?);
    }
    let both = redis.pfcount(&["one", "other"])?;
    assert!((145..=155).contains(&both), "{both}");
    redis.pfmerge("one", "other")?;
    assert_eq!(redis.pfcount("one")?, both);
    Ok(())
}

/// A collection that has many pages, and is gone at once.
fn a_large_set_is_read_in_pages(redis: &mut Connection) -> Result<()> {
    const MEMBERS: usize = 3_000;
    let members: BTreeSet<String> = (0..MEMBERS).map(|n| format!("member:{n:06}")).collect();
    assert_eq!(redis.sadd("large", members.iter().collect::<Vec<_>>())?, MEMBERS);
    assert_eq!(redis.scard("large")?, MEMBERS);
    let (cursor, page): (u64, Vec<String>) = tell(redis, "SSCAN large 0 COUNT 100")?;
    assert!(cursor != 0 && page.len() < MEMBERS, "{cursor}, {}", page.len());
    let shown = redis::Commands::sscan(redis, "large")?.collect::<Result<BTreeSet<String>, _>>()?;
    assert_eq!(shown, members);
    assert_eq!(redis.srem("large", "member:000007")?, 1);
    assert_eq!(redis.scard("large")?, MEMBERS - 1);
    assert_eq!(redis.del("large")?, 1);
    assert_eq!(redis.sadd("large", "another")?, 1);
    assert_eq!((redis.scard("large")?, redis.smembers("large")?.len()), (1, 1));
    Ok(())
}

fn commands_are_one_step_or_none(redis: &mut Connection) -> Result<()> {
    let mut limiter = redis::pipe();
    limiter.atomic().incr("visits", 1).expire("visits", 1_000);
    assert_eq!(limiter.query::<(i64, bool)>(redis)?, (1, true));
    assert_eq!(limiter.query::<(i64, bool)>(redis)?, (2, true));
    assert!(tell::<i64>(redis, "TTL visits")? > 900);
    let mut two = redis::pipe();
    two.atomic().incr("visits", 1).incr("others", 1);
    assert_eq!(two.query::<(i64, i64)>(redis)?, (3, 1));
    let mut session = redis::pipe();
    session.atomic().set("session", "Ada").expire("session", 60);
    assert_eq!(session.query::<(String, bool)>(redis)?, ("OK".into(), true));
    assert!(tell::<i64>(redis, "TTL session")? > 50);
    for command in ["MULTI", "SET session Eve", "RENAME session other"] {
        tell::<String>(redis, command)?;
    }
    assert_eq!(tell::<Vec<String>>(redis, "EXEC")?, ["OK", "OK"]);
    assert_eq!((redis.get("session")?, redis.get("other")?), (None, Some("Eve".to_owned())));
    // Plain values are written together in a table of their own.
    tell::<String>(redis, "SELECT app.values")?;
    redis.set("c", 3)?;
    let mut values = redis::pipe();
    values.atomic().set("a", 1).set("b", 2).del(&["c", "none"]);
    assert_eq!(values.query::<(String, String, i64)>(redis)?, ("OK".into(), "OK".into(), 1));
    assert_eq!(tell::<Vec<i64>>(redis, "MGET a b")?, [1, 2]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_rs_finds_what_it_expects() -> Result<()> {
    let cluster = Cluster::start("one-node").await?;
    cluster.meridian(&["table", "create", "app.values", "--policy", "lww"])?;
    let node = cluster.nodes()?.remove(0);
    for (database, dialect) in [(1, "resp2"), (2, "resp3")] {
        let address = format!("redis://{}/{database}?protocol={dialect}", node.resp);
        let redis = &mut redis::Client::open(address)?.get_connection()?;
        sorted_sets_meet(redis)?;
        keys_get_other_names(redis)?;
        items_are_counted_together(redis)?;
        a_large_set_is_read_in_pages(redis)?;
        commands_are_one_step_or_none(redis)?;
        let info: String = redis::cmd("INFO").arg("server").query(redis)?;
        assert!(info.contains("redis_version:7"), "{info}");
        let config: BTreeMap<String, String> = tell(redis, "CONFIG GET databases")?;
        assert_eq!(config["databases"], "16");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_published_at_one_node_is_heard_at_another() -> Result<()> {
    let cluster = Cluster::start("three-node").await?;
    let mut nodes = Vec::new();
    for (node, dialect) in cluster.nodes()?.into_iter().zip(["resp2", "resp3", "resp2"]) {
        let address = format!("redis://{}/?protocol={dialect}", node.resp);
        nodes.push(redis::Client::open(address)?.get_connection()?);
    }
    let [mouth, first, second] = &mut nodes[..] else { panic!("three nodes") };
    let (mut first, mut second) = (first.as_pubsub(), second.as_pubsub());
    first.subscribe("news")?;
    second.psubscribe("n*")?;
    // The nodes tell each other within a second that they pass on such things.
    for ears in [&mut first, &mut second] {
        ears.set_read_timeout(Some(Duration::from_millis(50)))?;
        eventually("a first message has come", || {
            let come = mouth.publish("news", "first").is_ok() && ears.get_message().is_ok();
            async move { come }
        })
        .await?;
        ears.set_read_timeout(None)?;
    }
    for n in 0..1_000 {
        mouth.publish("news", n)?;
    }
    for ears in [&mut first, &mut second] {
        let mut heard = Vec::new();
        while heard.len() < 1_000 {
            let message: String = ears.get_message()?.get_payload()?;
            heard.extend(message.parse::<usize>());
        }
        assert!(heard.into_iter().eq(0..1_000), "each once, and in order");
    }
    Ok(())
}

/// Where Redis Cluster clients reach the nodes that run, as one of them knows it.
fn doors(cluster: &Cluster) -> Result<BTreeSet<String>> {
    let status = cluster.meridian(&["status"])?;
    let nodes = status["nodes"].as_array().cloned().unwrap_or_default().into_iter();
    let doors = nodes.filter(|node| node["alive"] == true).map(|node| node["resp_cluster"].clone());
    Ok(doors.filter_map(|door| door.as_str().map(str::to_owned)).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_client_finds_each_keys_node() -> Result<()> {
    let cluster = Cluster::start_with("three-node", &["listen.resp_cluster=127.0.0.1:0"]).await?;
    let knows_all = async || doors(&cluster).is_ok_and(|doors| doors.len() == 3);
    eventually("a node knows the doors of all", knows_all).await?;
    let doors = doors(&cluster)?.into_iter().map(|door| format!("redis://{door}"));
    let client = ClusterClient::new(doors)?;
    let write = |from: usize| -> Result<ClusterConnection> {
        let mut redis = client.get_connection()?;
        (from..from + 100).try_for_each(|n| redis.set(format!("key:{n}"), n))?;
        Ok(redis)
    };
    write(0)?;
    cluster.meridian(&["dev", "kill", "local-2"])?;
    eventually("its keys are written at the others", async || write(100).is_ok()).await?;
    let mut redis = write(100)?;
    for n in 0..200 {
        assert_eq!(redis.get(format!("key:{n}"))?, Some(n.to_string()));
    }
    Ok(())
}
