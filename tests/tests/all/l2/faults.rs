//! Stale and damaged entries, and servers that hang or die.

use anyhow::Result;
use meridian_cache::Backend;
use meridian_client::ConsistencyLevel::{All, LocalOne, LocalQuorum};
use meridian_tests::eventually;
use rustix::process::Signal;

use super::servers::CacheServer;
use super::{await_settings, cached, cli, read, start, stats, until, values};

#[tokio::test(flavor = "multi_thread")]
async fn a_stale_entry_is_served_only_at_one_and_within_the_bound() -> Result<()> {
    let Some(servers) = CacheServer::start(Backend::Redis, 1, "stale L2 entries").await? else {
        return Ok(());
    };
    let (cluster, clients) = start("three-node", &servers, &[]).await?;
    let (client, server) = (&clients[0], &servers[0]);
    cli(&cluster, "table create app.kv --policy lww --set l2=redis")?;
    let at = |level| client.table("app.kv").unwrap().at(level);
    for bound in [None, Some("10m"), Some("1s")] {
        if let Some(bound) = bound {
            cli(&cluster, &format!("table alter app.kv --set l2_max_stale={bound}"))?;
        }
        await_settings(&clients, "app.kv").await?;
        redis::cmd("FLUSHALL").exec(&mut server.redis()?)?;
        at(All).put("k", "old").await?;
        // The entry is copied, and put back as if its invalidation had been lost.
        let mut old = Vec::<u8>::new();
        while old.len() <= 16 {
            cached(client, &at(LocalQuorum), "k", &["old"]).await?;
            let mut get = redis::cmd("GET");
            old = get.arg(server.names()?.pop().unwrap_or_default()).query(&mut server.redis()?)?;
        }
        at(All).put("k", "new").await?;
        for level in [LocalQuorum, All, LocalOne] {
            cached(client, &at(level), "k", &["new"]).await?;
            server.overwrite_all(&old)?;
            if level != LocalOne || bound.is_none() {
                assert_eq!(values(&at(level), "k").await, ["new"], "{level} {bound:?}");
            }
        }
        if bound == Some("10m") {
            eventually("the table's bound lets the old value through", async || {
                cached(client, &at(LocalQuorum), "k", &["new"]).await.unwrap();
                server.overwrite_all(&old).unwrap();
                values(&at(LocalOne), "k").await == ["old"]
            })
            .await?;
            let session = client.session();
            assert_eq!(values(&session.client().table("app.kv")?.at(LocalOne), "k").await, ["new"]);
        } else {
            cached(client, &at(LocalOne), "k", &["new"]).await?;
        }
    }
    Ok(())
}

async fn failures_are_misses(backend: Backend) -> Result<()> {
    let Some(mut servers) = CacheServer::start(backend, 1, "L2 failures").await? else {
        return Ok(());
    };
    let (cluster, clients) = start("one-node", &servers, &[]).await?;
    let (client, server) = (&clients[0], &mut servers[0]);
    let set = format!("--set l2={} --set l2_max_stale=10m", backend.name());
    cli(&cluster, &format!("table create app.kv --policy lww {set}"))?;
    let table = client.table("app.kv")?.at(LocalOne);
    table.put("k", "a").await?;
    for length in [100, 3] {
        let before = stats(client).await.damaged;
        eventually("a damaged entry is noticed", async || {
            cached(client, &table, "k", &["a"]).await.unwrap();
            server.overwrite_all(&vec![0xa5; length]).unwrap();
            assert_eq!(read(client, &table, "k").await, (vec!["a".to_owned()], false));
            stats(client).await.damaged > before
        })
        .await?;
    }
    cached(client, &table, "k", &["a"]).await?;

    server.signal(Signal::STOP)?;
    // The request's timeout is shorter than that of the cache.
    let hurried = cli(&cluster, "get app.kv k --timeout 2900ms")?;
    assert_eq!(hurried["values"][0]["value"], "a");
    until(client, "the server counts as down", |it| !it.servers[0].up).await?;
    table.put("k", "b").await?;
    assert_eq!(read(client, &table, "k").await, (vec!["b".to_owned()], false));
    assert!(cli(&cluster, "cache invalidate app.kv k").is_err());
    // The server still has the old entry. The node repeats the invalidation that it missed.
    server.signal(Signal::CONT)?;
    cached(client, &table, "k", &["b"]).await?;

    server.signal(Signal::KILL)?;
    table.put("k", "c").await?;
    assert_eq!(read(client, &table, "k").await, (vec!["c".to_owned()], false));
    server.restart().await?;
    cached(client, &table, "k", &["c"]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_failures_are_misses() -> Result<()> {
    failures_are_misses(Backend::Redis).await
}

#[tokio::test(flavor = "multi_thread")]
async fn memcached_failures_are_misses() -> Result<()> {
    failures_are_misses(Backend::Memcached).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redis_that_refuses_invalidations_counts_as_down() -> Result<()> {
    let Some(servers) = CacheServer::start(Backend::Redis, 1, "read-only L2").await? else {
        return Ok(());
    };
    let (cluster, clients) = start("one-node", &servers, &[]).await?;
    cli(&cluster, "table create app.kv --policy lww --set l2=redis --set l2_max_stale=10m")?;
    let (client, table) = (&clients[0], clients[0].table("app.kv")?.at(LocalOne));
    table.put("k", "old").await?;
    cached(client, &table, "k", &["old"]).await?;
    // This primary never answers, so the replica keeps its entries.
    let primary = std::net::TcpListener::bind("127.0.0.1:0")?;
    let mut cache = servers[0].redis()?;
    redis::cmd("REPLICAOF").arg("127.0.0.1").arg(primary.local_addr()?.port()).exec(&mut cache)?;
    until(client, "the replica counts as down", |it| !it.servers[0].up).await?;
    table.put("k", "new").await?;
    assert_eq!(read(client, &table, "k").await, (vec!["new".to_owned()], false));
    redis::cmd("REPLICAOF").arg("NO").arg("ONE").exec(&mut cache)?;
    cached(client, &table, "k", &["new"]).await
}
