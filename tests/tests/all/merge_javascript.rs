//! A JavaScript merge function on real nodes.

use std::fs;

use anyhow::Result;
use meridian_tests::release::{metric, rest, values};
use meridian_tests::{Cluster, eventually};
use serde_json::Value;

use crate::merge_functions::run;

const UNION: &str = r#"export const samples = [["a"], ["b"]];
export function merge(siblings) {
  if (!siblings.every(Array.isArray)) throw new Error("not an array");
  while (siblings.flat().includes(true)) {}
  return [...new Set(siblings.flat())].sort();
}"#;

fn register(cluster: &Cluster, source: &str) -> Result<()> {
    let path = cluster.folder().join("tags.js").display().to_string();
    fs::write(&path, source)?;
    let check = ["--only-samples", "--cases", "10"];
    cluster.meridian(&[&["merge", "register", "tags", &path][..], &check].concat()).map(drop)
}

fn read(cluster: &Cluster) -> Result<Value> {
    Ok(cluster.meridian(&["get", "app.tags", "post"])?["values"][0]["value"].take())
}

/// Registers a file that exports only `merge`, and writes two siblings to a table that uses it.
fn use_script_without_samples(cluster: &Cluster) -> Result<()> {
    let path = cluster.folder().join("most.js").display().to_string();
    fs::write(&path, "export const merge = (siblings) => Math.max(...siblings);")?;
    let (code, told, errors) = run(cluster, &["merge", "register", "most", &path])?;
    assert!(code == Some(0) && told.contains("most is active"), "{told}{errors}");
    assert!(errors.contains("was not tested"), "{errors}");
    cluster.meridian(&["table", "create", "app.scores", "--policy", "merge:most"])?;
    for value in ["7", "3"] {
        cluster.meridian(&["put", "app.scores", "ann", value])?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_merges_validates_changes_and_is_restored_from_a_backup() -> Result<()> {
    let mut cluster = Cluster::start("one-node").await?;
    register(&cluster, UNION)?;
    let policy = ["--policy", "merge:tags", "--set", "validate=true"];
    cluster.meridian(&[&["table", "create", "app.tags"][..], &policy].concat())?;
    for value in [r#"["sun"]"#, r#"["sea"]"#] {
        cluster.meridian(&["put", "app.tags", "post", value])?;
    }
    assert_eq!(read(&cluster)?, r#"["sea","sun"]"#);

    cluster.meridian(&["merge", "limits", "tags", "--min-fuel-millions", "5"])?;
    for (value, reason) in [
        ("{}", "not an array (line 3,"),
        ("[9007199254740993]", "beyond 2^53"),
        ("[true]", "within 5000000 units of fuel"),
    ] {
        let (code, _, errors) = run(&cluster, &["put", "app.tags", "post", value])?;
        assert!(code == Some(1) && errors.contains(reason), "{value}: {errors}");
    }

    register(&cluster, &UNION.replace(".sort()", ".sort().reverse()"))?;
    cluster.meridian(&["merge", "promote", "tags"])?;
    cluster.restart().await?;
    assert_eq!(read(&cluster)?, r#"["sun","sea"]"#);

    use_script_without_samples(&cluster)?;

    let folder = tempfile::tempdir()?;
    let location = folder.path().display().to_string();
    cluster.meridian(&["backup", "create", &location, "--keyspace", "app"])?;
    let other = Cluster::start("one-node").await?;
    other.meridian(&["restore", &location])?;
    assert_eq!(read(&other)?, r#"["sun","sea"]"#);
    assert_eq!(other.meridian(&["merge", "limits", "tags"])?["min_fuel_millions"], 5);
    assert_eq!(other.meridian(&["get", "app.scores", "ann"])?["values"][0]["value"], "7");
    let listed = other.meridian(&["merge", "inspect", "most"])?.to_string();
    assert!(listed.contains("resolver") && !listed.contains("lattice"), "{listed}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn many_scripts_fit_the_memory_budget_and_return_their_memory() -> Result<()> {
    const BUDGET: u64 = 256 << 20;
    let cluster = Cluster::start("one-node").await?;
    let node = cluster.nodes()?.remove(0);
    let resident = || metric(&node, "process_resident_memory_bytes").unwrap();
    let merge = |n: u32, key: &str| -> Result<()> {
        let path = format!("/v1/kv/app/t{n}/{key}?timeout=1m");
        for value in ["1", "2"] {
            rest(&node, &format!("PUT {path}"), value)?;
        }
        assert_eq!(values(&node, &format!("GET {path}"))?, (n + 2).to_string());
        Ok(())
    };
    let before = resident();
    for n in 0..20 {
        // Its heap and its snapshot take about 20 MiB.
        let source = format!(
            "const table = new Uint8Array(8 << 20); table[0] = {n};
             export const merge = (all) => table[0] + Math.max(...all);"
        );
        rest(&node, &format!("PUT /v1/merge-functions/f{n}?as=resolver&timeout=1m"), &source)?;
        let (table, policy) = (format!("app.t{n}"), format!("merge:f{n}"));
        cluster.meridian(&["table", "create", &table, "--policy", &policy])?;
        merge(n, "first")?;
    }
    assert!(resident() < BUDGET, "{} MiB are resident", resident() >> 20);
    eventually("the sandboxes are freed", async || resident() < before + BUDGET / 6).await?;
    merge(0, "second")
}
