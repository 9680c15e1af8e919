//! The compare-and-set protocol of one entry, step by step.

use std::time::Duration;

use anyhow::Result;
use meridian_cache::{Backend, Cache, CacheOptions, Entry, Offered, Policy, Slot, Strategy};
use meridian_crdt::{Actor, Context, Dot, Row};
use meridian_tests::{PATIENCE, eventually};
use meridian_types::{ConflictPolicy, Hlc, Incarnation, Millis, NodeId};

use super::servers::CacheServer;

/// The row after `writes` writes, each of which replaced the one before.
fn version(writes: u64, bytes: usize) -> Entry {
    let dot = |counter| Dot::new(Actor { node: NodeId(1), incarnation: Incarnation(1) }, counter);
    let mut reader = Context::default();
    for counter in 1..=writes {
        reader.insert(dot(counter));
    }
    let (stamp, value) = (Hlc(writes), Some(vec![b'x'; bytes].into()));
    let written = meridian_crdt::Entry { dot: dot(writes), stamp, expires: None, value };
    Entry { row: Row::new([written], Context::default()), reader, read_at: Millis(1) }
}

async fn put(slot: &Slot, entry: &Entry) -> Result<Offered> {
    Ok(slot.offer(&slot.lookup(true).await?, entry).await?)
}

async fn get(slot: &Slot) -> Option<Entry> {
    slot.lookup(false).await.unwrap().entry
}

async fn slow_readers_lose(slot: &Slot) -> Result<()> {
    let (old, new) = (version(1, 10), version(2, 10));
    let slow = slot.lookup(true).await?;
    slot.remove().await?;
    assert_eq!(slot.offer(&slow, &old).await?, Offered::Conflict, "after an invalidation");
    let fast = slot.lookup(true).await?;
    assert_eq!(slot.offer(&slow, &old).await?, Offered::Conflict, "under another lease");
    let sharing = slot.lookup(true).await?;
    assert_eq!(slot.offer(&fast, &new).await?, Offered::Stored);
    assert_eq!(slot.offer(&sharing, &old).await?, Offered::Conflict, "after a fill");
    assert_eq!(put(slot, &old).await?, Offered::Outdated, "from a lagging replica");
    assert_eq!(get(slot).await, Some(new));
    Ok(())
}

async fn check(cache: &Cache, server: &CacheServer) -> Result<()> {
    eventually("the server is up", async || cache.servers()[0].is_up).await?;
    let policy = Policy {
        backend: server.backend,
        strategy: Strategy::ReadThrough,
        ttl: Duration::from_secs(600),
        max_stale: None,
        conflicts: ConflictPolicy::Siblings,
        namespace: 1,
    };
    let slot = cache.slot(&policy, &[b" \r\n\0".as_slice(), &[0xff; 1_000]].concat()).unwrap();
    slow_readers_lose(&slot).await?;

    for damage in [&b""[..], b"short", &[7; 16], &[7; 500]] {
        server.overwrite_all(damage)?;
        assert_eq!(get(&slot).await, None);
        assert_eq!(put(&slot, &version(3, 10)).await?, Offered::Stored);
    }
    if server.backend == Backend::Redis {
        let (name, mut redis) = (server.names()?.remove(0), server.redis()?);
        redis::pipe().del(&name).lpush(&name, "a list").exec(&mut redis)?;
        assert_eq!(put(&slot, &version(3, 10)).await?, Offered::Stored);
    }

    // Within `entry_bytes`, but above the item size of Memcached.
    let large = version(4, 2 << 20);
    let fits = server.backend == Backend::Redis;
    assert_eq!(put(&slot, &large).await? == Offered::Stored, fits);
    assert!(get(&slot).await == fits.then_some(large));
    assert_eq!(put(&slot, &version(5, 4 << 20)).await?, Offered::Removed);
    assert_eq!(get(&slot).await, None);

    let brief = cache.slot(&Policy { ttl: Duration::from_secs(1), ..policy }, b"brief").unwrap();
    assert_eq!(put(&brief, &version(1, 10)).await?, Offered::Stored);
    eventually("the entry expires", async || get(&brief).await.is_none()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_entry_is_only_replaced_by_a_newer_valid_one() -> Result<()> {
    for backend in [Backend::Redis, Backend::Memcached] {
        let Some(servers) = CacheServer::start(backend, 1, "L2 entries").await? else { continue };
        let (host, port) = servers[0].address.split_once(':').unwrap();
        let mut options = CacheOptions::default();
        (options.timeout, options.entry_bytes) = (PATIENCE, 3 << 20);
        match backend {
            Backend::Redis => {
                let set = ["SET", "requirepass", "hush"];
                let mut redis = servers[0].redis()?;
                redis::cmd("CONFIG").arg(&set).exec(&mut redis)?;
                options.redis = vec![(host.to_owned(), port.parse()?)];
                check_login(&mut options).await?;
                redis::cmd("CONFIG").arg(&set[..2]).arg("").exec(&mut redis)?;
            }
            Backend::Memcached => options.memcached = vec![(host.to_owned(), port.parse()?)],
        }
        let cache = Cache::new(&options, b"secret", "test", 1);
        tokio::select! {
            () = cache.monitor() => {}
            checked = check(&cache, &servers[0]) => checked?,
        }
    }
    Ok(())
}

async fn check_login(options: &mut CacheOptions) -> Result<()> {
    for password in [Some("hush"), Some("wrong"), None] {
        options.redis_password = password.map(str::to_owned);
        let cache = Cache::new(options, b"secret", "test", 1);
        let is_decided = async || cache.servers().iter().all(|it| it.is_up || it.errors > 0);
        tokio::select! {
            () = cache.monitor() => {}
            decided = eventually("the login has ended", is_decided) => decided?,
        }
        assert_eq!(cache.servers()[0].is_up, password == Some("hush"), "{:?}", cache.servers());
    }
    Ok(())
}
