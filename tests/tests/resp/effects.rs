//! What commands of several steps write, and the effect that their errors report.

use anyhow::Result;
use meridian_tests::Cluster;

use crate::blocking::words;
use crate::client::Client;

#[tokio::test(flavor = "multi_thread")]
async fn a_script_that_fails_reports_whether_it_has_written() -> Result<()> {
    let cluster = Cluster::start_with("one-node", &[]).await?;
    let mut client = Client::connect(&cluster.nodes()?[0].resp);
    for (first, effect) in [("'SET', 'k', 'v'", "unknown"), ("'GET', 'k'", "not_applied")] {
        let script = format!("redis.call({first}) redis.call('SADD', 'k', 'm')");
        let error = words(&client.send(&["EVAL", &script, "1", "k"]));
        assert!(error.starts_with("WRONGTYPE Operation against"), "{error}");
        assert!(error.ends_with(&format!("@user_script:1. (MER-1010 {effect})")), "{error}");
        assert_eq!(client.tell("GET k").text(), Some("v"));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_follows_a_read_replaces_the_siblings() -> Result<()> {
    let cluster = Cluster::start_with("one-node", &[]).await?;
    cluster.meridian(&["table", "create", "redis.carts", "--policy", "siblings"])?;
    let mut client = Client::connect(&cluster.nodes()?[0].resp);
    assert!(client.tell("SELECT redis.carts;SET k a").is_ok());
    for (commands, value) in [
        ("WATCH k;MULTI;SET k b;EXEC", "b"),
        ("SETBIT k 7 1", "c"),
        ("SET k d GET", "d"),
        ("SET new e;RENAME new k", "e"),
    ] {
        assert_eq!(words(&client.tell(&format!("{commands};GET k"))), value, "{commands}");
    }
    assert_eq!(words(&client.tell("CONSISTENCY ANY;MULTI;DEL k;SET other v;EXEC")), "1 +OK");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_truncate_aborts_a_watch_and_a_stale_context_deletes_no_newer_value() -> Result<()> {
    let cluster = Cluster::start("one-node").await?;
    let mut client = Client::connect(&cluster.nodes()?[0].resp);
    for policy in ["typed", "lww", "siblings"] {
        cluster.meridian(&["table", "create", &format!("redis.{policy}"), "--policy", policy])?;
        assert!(client.tell(&format!("SELECT redis.{policy}")).is_ok());
        for level in ["SERIAL", "LOCAL_SERIAL", "QUORUM"] {
            for block in ["SET w 2;", "DEL w;", ""] {
                let reply = client.tell(&format!(
                    "CONSISTENCY {level};WATCH w;SET w 1;FLUSHDB;MULTI;{block}EXEC"
                ));
                assert!(reply.is_null(), "{policy}, {level}, {block} {reply:?}");
            }
        }
        let context = words(&client.tell("MERIDIAN.SET k 1"));
        let replies = client.pipeline(&format!("SET k 2;MERIDIAN.DEL k CTX {context};EXISTS k"));
        assert_eq!(words(&replies[2]), "1", "{policy}: {replies:?}");
    }
    Ok(())
}
