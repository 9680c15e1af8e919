//! What each strategy stores and removes, through the SDK, the CLI, REST and RESP.

use std::time::SystemTime;

use anyhow::Result;
use meridian_cache::Backend;
use meridian_client::operations::{InvalidateCacheRequest, WarmCacheRequest};
use meridian_client::{Client, ConsistencyLevel, Effect, Expiry, Millis, PutItem};
use meridian_tests::sockets::{Resp, http};
use meridian_tests::{Cluster, eventually};
use serde_json::{Value, json};

use super::servers::CacheServer;
use super::{cached, cli, read, start, stats, until, values};

/// One node, so that no late invalidation from a replica can race with a fill.
struct Bench {
    cluster: Cluster,
    client: Client,
    servers: Vec<CacheServer>,
}

impl Bench {
    fn create(&self, table: &str, policy: &str, strategy: &str) -> Result<meridian_client::Table> {
        let l2 = self.servers[0].backend.name();
        let set = format!("--set l2={l2} --set l2_strategy={strategy} --set l2_max_stale=10m");
        cli(&self.cluster, &format!("table create {table} --policy {policy} {set}"))?;
        Ok(self.client.table(table)?.at(ConsistencyLevel::LocalOne))
    }

    async fn read_through(&self) -> Result<()> {
        let (client, table) = (&self.client, self.create("app.read", "siblings", "read_through")?);
        cached(client, &table, "k", &[]).await?;
        table.put("k", "a").await?;
        assert_eq!(read(client, &table, "k").await, (vec!["a".to_owned()], false));
        table.put("k", "b").await?;
        cached(client, &table, "k", &["a", "b"]).await?;

        // The context from the cache replaces both siblings.
        let context = table.get("k").await?.context;
        let item = |value: &'static str, expiry, context| PutItem {
            key: "k".into(),
            value: Some(value.into()),
            expiry,
            context,
            write_id: None,
        };
        table.put_item(item("c", Expiry::Never, context)).await?;
        assert_eq!(values(&table, "k").await, ["c"]);
        cached(client, &table.clone().at(ConsistencyLevel::Quorum), "k", &["c"]).await?;
        table.delete("k").await?;
        assert!(values(&table, "k").await.is_empty());

        #[expect(clippy::disallowed_methods, reason = "an expiry is a time of the wall clock")]
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.as_millis();
        table.put_item(item("d", Expiry::At(Millis(u64::try_from(now)? + 2_000)), None)).await?;
        eventually("the value expires", async || values(&table, "k").await.is_empty()).await?;

        table.put("k", "e").await?;
        cached(client, &table, "k", &["e"]).await?;
        cli(&self.cluster, "table truncate app.read --yes")?;
        assert!(values(&table, "k").await.is_empty());
        Ok(())
    }

    async fn write_through(&self) -> Result<()> {
        let (client, table) = (&self.client, self.create("app.write", "lww", "write_through")?);
        for value in ["a", "b"] {
            table.put("k", value).await?;
            assert_eq!(read(client, &table, "k").await, (vec![value.to_owned()], true));
        }
        let large = "x".repeat(1_500_000);
        table.put("k", large.clone()).await?;
        assert!(read(client, &table, "k").await == (vec![large], false));

        // These writes reach the cache only through the replica.
        table.clone().at(ConsistencyLevel::Serial).put("k", "serial").await?;
        cached(client, &table, "k", &["serial"]).await?;
        let batch = r#"{"atomic":true,"items":[{"key":"k","value":"batch"}]}"#;
        assert_eq!(self.rest("POST /v1/kv/app/write:batch", batch)?.0, 200);
        cached(client, &table, "k", &["batch"]).await
    }

    async fn write_behind(&self) -> Result<()> {
        let (client, table) = (&self.client, self.create("app.behind", "lww", "write_behind")?);
        for level in
            [ConsistencyLevel::One, ConsistencyLevel::LocalQuorum, ConsistencyLevel::Serial]
        {
            let refused = table.clone().at(level).put("k", "a").await.unwrap_err();
            assert_eq!(refused.effect(), Effect::NotApplied);
            assert!(refused.to_string().contains("write at ANY"), "{refused}");
            assert!(table.clone().at(level).delete("k").await.is_err());
        }
        table.clone().at(ConsistencyLevel::Any).put("k", "a").await?;
        assert_eq!(read(client, &table, "k").await, (vec!["a".to_owned()], true));
        let conditional = cli(&self.cluster, "put app.behind k b --consistency any --if-present");
        assert!(conditional.unwrap_err().to_string().contains("no condition"));

        let mut resp = Resp::connect(&self.cluster.nodes()?[0].resp)?;
        let mut tell = |line: &str| resp.tell(&line.split(' ').collect::<Vec<_>>()).unwrap();
        assert_eq!(tell("SELECT app.behind"), "+OK");
        assert!(tell("SET k a").contains("write at ANY"));
        let replies = ["CONSISTENCY ANY", "SET k a", "DEL k", "DEL k"].map(tell);
        assert_eq!(replies, ["+OK", "+OK", ":1", ":0"]);
        Ok(())
    }

    async fn cache_aside(&self) -> Result<()> {
        let (client, table) = (&self.client, self.create("app.aside", "lww", "cache_aside")?);
        let item = |key: u32| PutItem {
            key: format!("k{key}").into(),
            value: Some("a".into()),
            expiry: Expiry::Never,
            context: None,
            write_id: None,
        };
        assert!(table.batch((0..300).map(item).collect()).await?.results.iter().all(Result::is_ok));
        let stored = stats(client).await.stored;
        let is_hit = async |key| read(client, &table, key).await.1;
        assert!(!is_hit("k1").await && !is_hit("k1").await);
        assert_eq!(stats(client).await.stored, stored);

        let name = "app.aside".to_owned();
        let warm =
            WarmCacheRequest { table: name.clone(), keys: vec!["k1".into()], ..<_>::default() };
        // An invalidation from the batch may still be under way.
        eventually("k1 is warm", async || client.admin(&warm).await.is_ok() && is_hit("k1").await)
            .await?;
        assert!(!is_hit("k2").await);
        assert_eq!(cli(&self.cluster, "cache warm app.aside --prefix k29")?["stored"], 11);
        assert_eq!(cli(&self.cluster, "cache warm app.aside")?["stored"], 300);
        for server in &self.servers {
            assert!(server.names()?.len() > 100, "the servers share the keys");
        }

        table.put("k1", "b").await?;
        cli(&self.cluster, "cache invalidate app.aside k2")?;
        let keys = json!({ "table": name, "keys_base64": ["azM="] }).to_string();
        assert_eq!(self.rest("POST /v1/cache/invalidate", &keys)?.1["keys"], 1);
        let no_keys = InvalidateCacheRequest { table: name, ..<_>::default() };
        assert!(client.admin(&no_keys).await.is_err());
        for (key, expected) in [("k1", false), ("k2", false), ("k3", false), ("k4", true)] {
            assert_eq!(is_hit(key).await, expected, "{key}");
        }
        cli(&self.cluster, "cache invalidate app.aside")?;
        assert!(!is_hit("k4").await);
        Ok(())
    }

    async fn long_history(&self) -> Result<()> {
        let (client, table) =
            (&self.client, self.create("app.tags", "merge:max", "write_through")?);
        table.put("k", "0").await?;
        cached(client, &table, "k", &["0"]).await?;
        for number in 1..=200 {
            table.put("k", number.to_string()).await?;
        }
        for _ in 0..3 {
            assert_eq!(read(client, &table, "k").await, (vec!["200".to_owned()], false));
        }
        Ok(())
    }

    async fn reports_and_refusals(&self) -> Result<()> {
        until(&self.client, "the size is known", |it| it.levels[3].size_bytes > 0).await?;
        let hits = &self.rest("GET /v1/cache", "")?.1["levels"][3]["hits"];
        assert_eq!(cli(&self.cluster, "cache stats")?["results"][0]["levels"][3]["hits"], *hits);
        let (_, _, metrics) = http(&self.cluster.nodes()?[0].rest, "GET /metrics", "")?;
        assert!(metrics.contains(&format!("meridian_cache_hits_total{{level=\"l2\"}} {hits}\n")));
        for (line, error) in [
            ("table create app.typed --policy typed --set l2=redis", "nothing was created"),
            ("table alter redis.db0 --set l2=redis", "needs an lww, siblings or merge table"),
            ("table alter app.read --set l2_strategy=write_behind", "needs an lww table"),
            ("table alter app.read --set l2_ttl=31d", "from 1ms to 30d"),
            ("cache warm redis.db0", "has no L2 cache"),
        ] {
            let refused = cli(&self.cluster, line).unwrap_err().to_string();
            assert!(refused.contains(error), "{refused}");
        }
        Ok(())
    }

    fn rest(&self, request: &str, body: &str) -> Result<(u16, Value)> {
        let (status, _, reply) = http(&self.cluster.nodes()?[0].rest, request, body)?;
        Ok((status, serde_json::from_str(&reply)?))
    }
}

async fn check(backend: Backend) -> Result<()> {
    let Some(servers) = CacheServer::start(backend, 2, "L2 strategies").await? else {
        return Ok(());
    };
    let (cluster, mut clients) = start("one-node", &servers, &[]).await?;
    let bench = Bench { cluster, client: clients.remove(0), servers };
    bench.read_through().await?;
    bench.write_through().await?;
    bench.write_behind().await?;
    bench.cache_aside().await?;
    bench.long_history().await?;
    bench.reports_and_refusals().await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_strategy_works_with_redis() -> Result<()> {
    Box::pin(check(Backend::Redis)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_strategy_works_with_memcached() -> Result<()> {
    Box::pin(check(Backend::Memcached)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_writer_may_invalidate_keys_but_not_a_table() -> Result<()> {
    let cluster = Cluster::start_with("one-node", &["listen.password=bootstrap-password"]).await?;
    let create = "user create ann --role write:redis.db1 --password bootstrap-password";
    let password = cli(&cluster, create)?["password"].take();
    for (line, is_allowed) in [
        ("invalidate redis.db1 k", true),
        ("warm redis.db1 k", true),
        ("invalidate redis.db1", false),
        ("warm redis.db1", false),
        ("invalidate redis.db0 k", false),
    ] {
        let line = format!("cache {line} --user ann --password={}", password.as_str().unwrap());
        let error = cli(&cluster, &line).unwrap_err().to_string();
        assert_eq!(error.contains("has no L2 cache"), is_allowed, "{error}");
    }
    Ok(())
}
