//! Errors and log lines shorten the input that they quote, and keep their end.

use anyhow::Result;
use meridian_client::operations::SetResidencyRequest;
use meridian_tests::sockets::{http, resp};
use meridian_tests::{Cluster, eventually};
use serde_json::{Value, json};

/// Sends long input on each protocol, and returns the log.
async fn log_of_errors(settings: &'static [&'static str]) -> Result<String> {
    let cluster = Cluster::start_with("one-node", settings).await?;
    let (node, long) = (cluster.nodes()?.remove(0), format!("{}END", "ü\"".repeat(5_000)));
    let request =
        SetResidencyRequest { keyspace: long.clone(), datacenters: Vec::new(), anywhere: true };
    let client = cluster.client(&node.datacenter).await?;
    let body = json!({ "keyspace": long, "anywhere": true }).to_string();
    let problem: Value = serde_json::from_str(&http(&node.rest, "POST /v1/residency", &body)?.2)?;
    for message in [
        client.admin(&request).await.unwrap_err().to_string(),
        problem["detail"].to_string(),
        resp(&node.resp, &["SELECT", &format!("app.{long}")])?,
    ] {
        let is_short = message.len() < 2_000 && message.contains("[...]");
        assert!(is_short && message.contains("END"), "{message:.3000}");
    }
    let read = || std::fs::read_to_string(cluster.folder().join(&node.name).join("log"));
    let is_logged = |log: String| log.matches("request failed").count() >= 2;
    eventually("the errors are logged", async || read().is_ok_and(is_logged)).await?;
    let log = read()?;
    assert_eq!(log.lines().map(str::len).find(|bytes| *bytes > 5_000), None);
    let has_line =
        |parts: &[&str]| log.lines().any(|it| parts.iter().all(|part| it.contains(part)));
    assert!(has_line(&["request failed", "[...]", "END", "MER-1001"]), "{log}");
    assert!(has_line(&["admin action", "[...]", "END in=[]", "failed"]), "{log}");
    Ok(log)
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_and_text_logs_stay_short() -> Result<()> {
    log_of_errors(&["telemetry.level=meridian_front=debug"]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn shortened_json_logs_stay_json() -> Result<()> {
    let settings = &["telemetry.level=meridian_front=debug", "telemetry.format=json"];
    for line in log_of_errors(settings).await?.lines().filter(|it| it.contains("[...]")) {
        serde_json::from_str::<Value>(line)?;
    }
    Ok(())
}
