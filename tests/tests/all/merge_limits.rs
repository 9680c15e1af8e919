//! Large and failing merges, as clients of a real node see them.

use std::fs;

use anyhow::Result;
use meridian_tests::release::{metric, rest, values};
use meridian_tests::sockets::http;
use meridian_tests::{Cluster, Node};

use crate::merge_functions::run;

/// Returns the first sibling. It traps if that starts with `!`, and loops if it starts with `@`.
/// Otherwise it is charged about 500 units per input byte, for code that it skips to save time.
fn module(version: u8) -> String {
    let skipped = "(local.set $at (i32.add (local.get $at) (local.get $left)))".repeat(1_250);
    format!(
        r#"(module (memory (export "memory") 1) (global i32 (i32.const {version}))
        (func (export "meridian_abi") (result i32) (i32.const 1))
        (func (export "alloc") (param i32) (result i32)
            (drop (memory.grow (i32.shr_u (local.get 0) (i32.const 16)))) (i32.const 0))
        (func (export "merge") (param $at i32) (param $left i32) (result i64)
            (if (i32.eq (i32.load8_u (i32.const 8)) (i32.const 33)) (then unreachable))
            (loop $work
                (block $skip (br_if $skip (i32.eqz (local.get $at))) {skipped})
                (br_if $work (i32.eq (i32.load8_u (i32.const 8)) (i32.const 64)))
                (local.set $left (i32.sub (local.get $left) (i32.const 10)))
                (br_if $work (i32.gt_s (local.get $left) (i32.const 0))))
            (i64.or (i64.const 0x8_0000_0000) (i64.load32_u (i32.const 4)))))"#
    )
}

fn register(cluster: &Cluster, version: u8) -> Result<()> {
    let path = cluster.folder().join("first.wat").display().to_string();
    fs::write(&path, module(version))?;
    let check = ["--as", "resolver", "--sample", "a", "--only-samples", "--cases", "10"];
    cluster.meridian(&[&["merge", "register", "first", &path][..], &check].concat()).map(drop)
}

async fn start() -> Result<(Cluster, Node)> {
    let cluster = Cluster::start("one-node").await?;
    register(&cluster, 1)?;
    cluster.meridian(&[
        "table",
        "create",
        "app.data",
        "--policy",
        "merge:first",
        crate::merge_functions::UNCHECKED,
    ])?;
    let node = cluster.nodes()?.remove(0);
    Ok((cluster, node))
}

fn put_siblings(node: &Node, path: &str, first: &str) -> Result<()> {
    for value in [first, "second"] {
        rest(node, &format!("PUT /v1/kv/app/{path}?timeout=1m"), value)?;
    }
    Ok(())
}

/// Reads a key, and returns the report of its failed merge.
fn fault(node: &Node, path: &str) -> Result<Option<String>> {
    let (status, head, _) = http(&node.rest, &format!("GET /v1/kv/app/{path}?timeout=1m"), "")?;
    let report = head.lines().find_map(|line| line.strip_prefix("meridian-merge-fault: "));
    assert_eq!(status, if report.is_some() { 300 } else { 200 }, "{head}");
    Ok(report.map(str::to_owned))
}

fn count(node: &Node, name: &str, function: &str) -> Option<u64> {
    metric(node, &format!("meridian_{name}{{function=\"{function}\"}}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_keys_run_once_and_do_not_affect_another_key() -> Result<()> {
    let (_cluster, node) = start().await?;
    for n in 0..10 {
        let (path, mark) = (format!("data/bad{n}"), ["!", "@"][n % 2]);
        put_siblings(&node, &path, &format!("{mark}{n}"))?;
        assert!(fault(&node, &path)?.is_some());
    }
    put_siblings(&node, "data/good", &"a".repeat(30_000))?;
    assert_eq!(fault(&node, "data/good")?, None);

    let report = "function=first; keys=1; key=bad9; \
                  reason=the function did not finish within 50000000 units of fuel";
    assert_eq!(fault(&node, "data/bad9")?.unwrap(), report);
    assert_eq!(values(&node, "GET /v1/kv/app/data/good")?.len(), 30_000);
    assert_eq!(count(&node, "merge_duration_seconds_count", "first"), Some(11));
    assert_eq!(count(&node, "merge_faults_total", "first"), Some(11));
    assert!(count(&node, "merge_fuel_total", "first") > Some(5 * 50_000_000));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_at_the_limit_is_merged_once_for_all_readers() -> Result<()> {
    let (cluster, node) = start().await?;
    cluster.meridian(&["table", "create", "app.texts", "--policy", "merge:longest"])?;
    for (path, function) in [("data/large", "first"), ("texts/large", "longest")] {
        put_siblings(&node, path, &"a".repeat(8 << 20))?;
        let read = || assert_eq!(fault(&node, path).unwrap(), None);
        std::thread::scope(|scope| {
            scope.spawn(read);
            read();
        });
        read();
        assert_eq!(count(&node, "merges_total", function), Some(1));
        assert_eq!(count(&node, "merge_input_bytes_count", function), Some(1));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_limits_of_a_function_outlast_a_new_version_and_a_restart() -> Result<()> {
    let (mut cluster, node) = start().await?;
    put_siblings(&node, "data/key", &"a".repeat(30_000))?;
    assert_eq!(fault(&node, "data/key")?, None);
    let low = ["merge", "limits", "first", "--fuel-per-byte", "10", "--min-fuel-millions", "2"];
    assert!(cluster.meridian(&low).unwrap_err().to_string().contains("would break keys"));
    cluster.meridian(&[&low[..], &["--force"]].concat())?;
    register(&cluster, 2)?;
    cluster.meridian(&["merge", "promote", "first"])?;
    cluster.restart().await?;
    let node = cluster.nodes()?.remove(0);
    let report = fault(&node, "data/key")?.unwrap();
    assert!(report.ends_with("within 2000000 units of fuel"), "{report}");

    let limits = cluster.meridian(&["merge", "limits", "first", "--fuel-per-byte", "900"])?;
    let shown = ["fuel_per_byte", "min_fuel_millions", "min_memory_mb"].map(|name| &limits[name]);
    assert_eq!(shown, [900, 2, 32]);
    assert_eq!(fault(&node, "data/key")?, None);
    let (code, _, errors) = run(&cluster, &["merge", "limits", "max"])?;
    assert!(code == Some(1) && errors.contains("not a registered function"), "{errors}");
    Ok(())
}
