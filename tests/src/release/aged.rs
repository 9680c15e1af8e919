//! What a node stores only after long use: a catalog that forgets old drops, a fold with marks, a
//! summary, and a deadline in the due index.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::formats::wait_for_fold;
use super::items::register_functions;
use super::{FIXTURE_TIME, Servers, rest, values};
use crate::eventually;

/// The node's settings, with which it soon collects what has expired.
pub const SETTINGS: &str = "gc = { interval_s = 1, max_skew_s = 1 }";

/// The catalog gets its horizon after 4,000 drops, of which at most 1,000 count for one name.
const TRUNCATED: [&str; 4] = ["a", "b", "c", "d"];
const TRUNCATIONS: usize = 1_001;

const FOLDED: &str = "/v1/kv/aged/folded/key";
const FOLDED_WRITES: usize = 8;
const SUMMARISED: &str = "/v1/kv/aged/summarised/key";
const SUMMARISED_WRITES: usize = 100;

/// Fills a node, and returns what a client would have saved.
///
/// # Errors
/// A request fails, or the node does not fold.
pub async fn populate(servers: &Servers, binary: &Path) -> Result<Value> {
    let node = &servers.nodes[0];
    register_functions(binary, node)?;
    for table in [
        "folded --policy merge:names --set history=10s",
        "summarised --policy merge:names",
        "other --policy lww",
    ] {
        servers.run(binary, &format!("table create aged.{table}"))?;
    }
    let tomorrow_ms = (FIXTURE_TIME + 86_400) * 1_000;
    rest(node, &format!("PUT /v1/kv/aged/other/due?expires={tomorrow_ms}"), "expired")?;
    for (key, count) in [(FOLDED, FOLDED_WRITES), (SUMMARISED, SUMMARISED_WRITES)] {
        (0..count).try_for_each(|n| rest(node, &format!("PUT {key}"), &names(n..=n)).map(drop))?;
        // A read makes the node summarise a long row.
        values(node, &format!("GET {key}"))?;
    }
    wait_for_fold(node, "aged/folded/key").await?;
    truncate_many_times(servers, binary)?;
    // This addition follows the summary.
    rest(node, &format!("PUT {SUMMARISED}"), &names(SUMMARISED_WRITES..=SUMMARISED_WRITES))?;
    Ok(json!({
        "functions": rest(node, "GET /v1/merge-functions", "")?,
    }))
}

fn names(numbers: impl Iterator<Item = usize>) -> String {
    Value::from_iter(numbers.map(|n| format!("{n:03}"))).to_string()
}

fn truncate_many_times(servers: &Servers, binary: &Path) -> Result<()> {
    let node = &servers.nodes[0];
    for table in TRUNCATED {
        servers.run(binary, &format!("table create aged.{table} --policy lww"))?;
        rest(node, &format!("PUT /v1/kv/aged/{table}/removed"), "old")?;
        for _ in 0..TRUNCATIONS {
            rest(node, &format!("POST /v1/tables/aged.{table}:truncate"), "")?;
        }
        rest(node, &format!("PUT /v1/kv/aged/{table}/kept"), table)?;
    }
    servers.run(binary, "table create aged.dropped --policy lww")?;
    rest(node, "PUT /v1/kv/aged/dropped/removed", "old")?;
    rest(node, "DELETE /v1/tables/aged.dropped", "").map(drop)
}

/// Uses the state of [`populate`], more than a day later.
///
/// # Errors
/// Something is missing, has returned or has another meaning.
pub async fn check(servers: &Servers, binary: &Path, saved: &Value) -> Result<()> {
    let node = &servers.nodes[0];
    let expect = |key: &str, wanted: &str| {
        let found = values(node, &format!("GET /v1/kv/aged/{key}"))?;
        ensure!(found == wanted, "{key}: expected {wanted:?}, found {found:?}");
        Ok(())
    };
    expect("folded/key", &names(0..FOLDED_WRITES))?;
    expect("summarised/key", &names(0..=SUMMARISED_WRITES))?;

    // Only the fold's mark says that this module made it.
    let functions = saved["functions"]["functions"].as_array().context("no functions")?;
    let function = functions.iter().find(|it| it["name"] == "names").context("no function")?;
    let module = function["modules"][0]["blake3"].as_str().context("no module")?;
    let listed = servers.run(binary, &format!("merge unrestored names {module}"))?;
    ensure!(listed["total"] == 1 && listed["keys"][0]["reason"] == "folded", "{listed}");

    servers.run(binary, "table create aged.dropped --policy lww")?;
    expect("dropped/removed", "")?;
    for table in TRUNCATED {
        expect(&format!("{table}/removed"), "")?;
        expect(&format!("{table}/kept"), table)?;
    }

    eventually("the expired value is collected", async || {
        let key = r#"{"table": "aged.other", "key_base64": "ZHVl"}"#;
        let stored = rest(node, "POST /v1/inspect-key", key).unwrap_or_default();
        stored["replicas"][0]["entries"] == json!([])
    })
    .await
}
