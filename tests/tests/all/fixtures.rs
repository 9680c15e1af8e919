//! The Rust test fixture, and `meridian dev --temporary` beneath it.

use std::net::TcpStream;

use anyhow::Result;
use meridian_testing::{Cluster, ClusterError};
use meridian_tests::binary;

#[tokio::test]
async fn a_cart_keeps_the_writes_of_both_sides() -> Result<()> {
    let cluster = Cluster::with_program(binary()?, &[]).await?;
    cluster.run(&["table", "create", "shop.carts"]).await?;
    let us = cluster.client("us").await?.table("shop.carts")?;
    let eu = cluster.client("eu").await?.table("shop.carts")?;
    cluster.partition("us", "eu").await?;
    us.put("ann", "milk").await?;
    eu.put("ann", "tea").await?;
    cluster.kill("eu").await?;
    cluster.start("eu").await?;
    cluster.heal().await?;
    cluster.converge().await?;
    assert_eq!(eu.get("ann").await?.values.len(), 2);
    Ok(())
}

#[test]
fn the_manual_shows_the_tests_that_run() {
    let page = include_str!("../../../docs/testing.md");
    let page = page.replace("Cluster::new(", "Cluster::with_program(binary()?, ");
    for (language, source) in [
        ("python", include_str!("../../../crates/client/python/tests/test_testing.py")),
        ("go", include_str!("../../../crates/client/go/meridiantest/cluster_test.go")),
        ("js", include_str!("../../../crates/client/typescript/test/testing.test.js")),
        ("rust", include_str!("fixtures.rs")),
    ] {
        let block = page.split(&format!("```{language}\n")).nth(1).unwrap();
        // The imports come before an empty line.
        let test = block.split("```").next().unwrap().rsplit("\n\n").next().unwrap();
        assert!(test.contains("onverge(") && source.contains(test), "{language}: {test}");
    }
}

fn fails_with<T>(result: Result<T, ClusterError>, text: &str) {
    let error = result.map(drop).unwrap_err().to_string();
    assert!(error.contains(text), "{error}");
}

#[tokio::test]
async fn faults_hit_whole_datacenters_and_nothing_is_left() -> Result<()> {
    let cluster = Cluster::with_program(binary()?, &["--datacenters", "us=2,eu"]).await?;
    let (directory, nodes) = (cluster.directory().to_owned(), cluster.nodes().to_vec());
    let listening = || Vec::from_iter(nodes.iter().map(|it| TcpStream::connect(&it.rest).is_ok()));
    fails_with(cluster.client("mars").await, "the nodes are us-1, us-2, eu-1");
    fails_with(cluster.kill("mars").await, "a datacenter (us, eu)");

    cluster.kill("us-1").await?;
    cluster.kill("us").await?;
    assert_eq!(listening(), [false, false, true]);
    fails_with(cluster.kill("us").await, "us is not running");
    fails_with(cluster.converge().await, "us-1 is not running");
    cluster.start("*").await?;
    assert_eq!(listening(), [true; 3]);
    fails_with(cluster.start("us").await, "us is already running");
    cluster.converge().await?;
    cluster.run(&["dev", "partition", "us", "eu"]).await?;
    fails_with(cluster.converge().await, "is partitioned");

    cluster.run(&["dev", "pause", "us"]).await?;
    let status = cluster.run(&["dev", "status", "--json"]).await?;
    assert_eq!(status.matches(r#""state":"paused""#).count(), 2);
    let status: serde_json::Value = serde_json::from_str(&status)?;
    drop(cluster);
    assert!(!directory.exists());
    // Another test's cluster may take the ports at once, so look at the processes.
    for node in status["nodes"].as_array().unwrap() {
        let pid = rustix::process::Pid::from_raw(node["pid"].as_i64().unwrap().try_into()?);
        assert!(rustix::process::test_kill_process(pid.unwrap()).is_err(), "{node}");
    }
    Ok(())
}

#[tokio::test]
async fn a_failed_start_says_why() -> Result<()> {
    fails_with(Cluster::with_program("./no-such-program", &[]).await, "MERIDIAN_BINARY");
    for (flags, why) in [
        (["--topology", "moon"], "unknown topology"),
        (["--datacenters", "us=0"], "1 to 9 nodes"),
        (["--data", "kept"], "omit --data"),
    ] {
        fails_with(Cluster::with_program(binary()?, &flags).await, why);
    }
    Ok(())
}

#[tokio::test]
async fn a_datacenter_has_a_missed_promotion_once_the_cluster_has_converged() -> Result<()> {
    let cluster = Cluster::with_program(binary()?, &["--datacenters", "us,eu,ap"]).await?;
    for rule in ["min", "max"] {
        let path = cluster.directory().join(format!("{rule}.json"));
        std::fs::write(&path, format!(r#"{{"n": "{rule}"}}"#))?;
        cluster.run(&["merge", "register", "score", &path.display().to_string()]).await?;
    }
    cluster.run(&["table", "create", "app.scores", "--policy", "merge:score"]).await?;
    let us = cluster.client("us").await?.table("app.scores")?;
    us.put("ann", r#"{"n":1}"#).await?;
    us.put("ann", r#"{"n":9}"#).await?;
    for (change, expected) in [("promote", r#"{"n":9}"#), ("rollback", r#"{"n":1}"#)] {
        cluster.partition("us", "*").await?;
        cluster.run(&["merge", change, "score", "--dc", "eu"]).await?;
        cluster.heal().await?;
        cluster.converge().await?;
        assert_eq!(us.get("ann").await?.values[0].value, expected);
    }
    Ok(())
}
