//! The metrics reference lists exactly the metrics that a node exports.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a test fails by panicking, and reads UPDATE_DOCS"
)]

use std::collections::BTreeSet;
use std::time::Duration;

use meridian_telemetry::{Door, HintFate, Level, Metrics, Operation, RequestResult};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/metrics.md");
const HEADER: &str = "| Metric | Type | Labels | Description |\n|---|---|---|---|\n";

/// A scrape in which every metric has a series.
fn scrape() -> String {
    let metrics = Metrics::new();
    let (level, failed) = (Level::from_number(7), RequestResult::Error("timeout"));
    for result in [RequestResult::Ok, failed] {
        metrics.requests().observe(Operation::Get, level, Duration::from_millis(1), result);
    }
    metrics.caches().level("l1").hits.inc();
    metrics.door(Door::Resp).accepted.inc();
    metrics.peers().peer("eu-1", "eu").acks.inc();
    metrics.merges().function("max").siblings.inc();
    metrics.merges().costs("max").observe(Duration::ZERO, 1, 1);
    metrics.hints().set(HintFate::Superseded, 1);
    metrics.set_conflicts(&[("app.kv".to_owned(), [1, 1])]);
    metrics.count_partial_context("app.kv");
    metrics.set_connection_limit(Door::Resp, 1);
    metrics.health().set_status("node", 0);
    metrics.health().set_certificate_expiry("ca_file", 1);
    metrics.health().set_recovery_point("follow", "/mnt/backups", 1);
    metrics.health().set_gc_backlog("load", 1, 1);
    metrics.health().set_nodes("up", 1);
    metrics.health().set_replicas("app", "eu", 1, 1);
    metrics.health().set_impaired("eu-1", "eu", false);
    metrics.health().set_replication_lag("eu-1", "eu", 1.0);
    metrics.encode().unwrap()
}

/// The table row of one metric family, from the text after its `# HELP`.
fn row(family: &str) -> String {
    let mut lines = family.lines();
    let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
    let kind = lines.next().unwrap().rsplit(' ').next().unwrap();
    let series = lines.find(|line| !line.starts_with('#'));
    let series = series.unwrap_or_else(|| panic!("use {name} in `scrape`"));
    let labels = series.split(['{', '}']).nth(1).unwrap_or_default().split(',');
    let labels = labels.filter_map(|label| Some(label.split_once('=')?.0));
    let labels: Vec<_> = labels.filter(|it| *it != "le").map(|it| format!("`{it}`")).collect();
    let suffix = if kind == "counter" { "_total" } else { "" };
    format!(
        "| `{name}{suffix}` | {kind} | {} | {} |\n",
        labels.join(", "),
        help.trim_end_matches('.')
    )
}

#[test]
fn the_reference_lists_every_metric() {
    let rows: BTreeSet<String> = scrape().split("# HELP ").skip(1).map(row).collect();
    let page = std::fs::read_to_string(PAGE).unwrap();
    let (before, rest) = page.split_once(HEADER).unwrap();
    let after = &rest[rest.find("\n## ").unwrap()..];
    let current = format!("{before}{HEADER}{}{after}", String::from_iter(rows));
    if std::env::var_os("UPDATE_DOCS").is_some() {
        return std::fs::write(PAGE, current).unwrap();
    }
    assert!(
        page == current,
        "docs/reference/metrics.md is out of date; run \
         `UPDATE_DOCS=1 cargo test -p meridian-telemetry --test reference`"
    );
}
