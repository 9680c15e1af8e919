//! The separate serial values of the first release convert by themselves, also beside 0.1.3.

use anyhow::{Context, Result};
use meridian_tests::release::{Servers, rest, values};
use meridian_tests::sockets::http;
use meridian_tests::{Node, binary, eventually, older_binary, skip};

use crate::release_data::unpack;

fn path(key: &str, level: &str) -> String {
    format!("/v1/kv/rf3/serial/{key}?consistency={level}")
}

fn read(node: &Node, key: &str, level: &str) -> Result<String> {
    values(node, &format!("GET {}", path(key, level)))
}

fn doctor(node: &Node) -> Result<String> {
    Ok(rest(node, "GET /v1/doctor", "")?.to_string())
}

/// Waits until no node has an unconverted table.
pub(crate) async fn await_conversion(servers: &Servers) -> Result<()> {
    let is_done = |it: String| !it.contains("is converting") && !it.contains("not responding");
    eventually("the tables are converted", async || doctor(&servers.nodes[0]).is_ok_and(is_done))
        .await
        .with_context(|| servers.logs())
}

#[tokio::test(flavor = "multi_thread")]
async fn both_values_of_a_key_survive_and_doctor_says_where() -> Result<()> {
    let (mut servers, _) = unpack("", None)?;
    // Nothing is converted while a replica is down.
    servers.start_node(0, &binary()?)?;
    servers.start_node(1, &binary()?)?;
    let node = &servers.nodes[0].clone();
    let put = format!("PUT {}", path("context", "QUORUM"));
    eventually("two nodes take a write", async || rest(node, &put, "plain").is_ok()).await?;
    assert!(doctor(node)?.contains("rf3.serial is converting"));
    let (status, _, refusal) = http(&node.rest, "GET /v1/watch/rf3/serial", "")?;
    assert!(status == 502 && refusal.contains("is converting"), "{status} {refusal}");

    servers.start(&binary()?).await?;
    await_conversion(&servers).await?;
    assert_eq!([read(node, "context", "ALL")?, read(node, "context", "SERIAL")?], ["seen"; 2]);
    let report = doctor(node)?;
    let companion = report.split([' ', '"']).find_map(|it| it.strip_prefix("rf3.serial-displaced"));
    let scan = format!("GET /v1/kv/rf3/serial-displaced{}", companion.context(report.clone())?);
    let page = rest(node, &format!("{scan}?consistency=ALL&values=true"), "")?;
    let [row] = &page["rows"].as_array().unwrap()[..] else { panic!("{page}") };
    assert!(row["key"].as_str().unwrap().starts_with("context/"), "{row}");
    assert_eq!(row["values"][0]["value"], "plain");
    Ok(())
}

/// Tries to take a lock, and returns whether it was granted.
fn take(node: &Node, key: &str, holder: &str) -> Result<bool> {
    let put = format!("PUT {}\r\nIf-None-Match: *", path(key, "SERIAL"));
    match http(&node.rest, &put, holder)? {
        (200..300, ..) => Ok(true),
        (412, ..) => Ok(false),
        other => anyhow::bail!("{key} at {}: {other:?}", node.name),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_lock_is_granted_twice_in_a_rolling_upgrade_with_an_unconverted_table() -> Result<()> {
    if std::env::var_os("MERIDIAN_OLDER").is_none() {
        return skip("separate serial values in an upgrade", "MERIDIAN_OLDER is not set");
    }
    let (mut servers, _) = unpack("", None)?;
    servers.start(&older_binary()?).await?;
    let (nodes, mut held) = (servers.nodes.clone(), Vec::new());
    for upgraded in 0..nodes.len() {
        // Each node takes two locks. One stays idle until the upgrade has ended.
        for (at, node) in nodes.iter().enumerate() {
            for kind in ["busy", "idle"] {
                let key = format!("{kind}-{upgraded}-{at}");
                assert!(take(node, &key, &node.name)?, "{key}");
                held.push((key, node.name.clone()));
            }
        }
        assert_eq!(read(&nodes[0], "idle-0-0", "ALL")?, "", "the value is separate");
        servers.stop(upgraded).await?;
        servers.start(&binary()?).await?;
        if upgraded == 0 {
            let (.., refusal) =
                http(&nodes[0].rest, "POST /v1/prepare-export", r#"{"replicas":"all"}"#)?;
            assert!(refusal.contains("is converting"), "no backup may miss a value: {refusal}");
        }
        for (key, holder) in held.iter_mut().filter(|(key, _)| key.starts_with("busy")) {
            for (node, next) in nodes.iter().zip(nodes.iter().cycle().skip(1)) {
                assert!(!take(node, key, "rival")?, "{key} at {}", node.name);
                assert_eq!(read(next, key, "SERIAL")?, *holder, "{key}");
                rest(node, &format!("DELETE {}", path(key, "SERIAL")), "")?;
                assert!(take(next, key, &next.name)?, "{key} at {}", next.name);
                holder.clone_from(&next.name);
            }
        }
    }
    await_conversion(&servers).await?;
    for (key, holder) in &held {
        assert_eq!(read(&nodes[0], key, "ALL")?, *holder, "{key}");
        assert!(!take(&nodes[1], key, "rival")?, "{key}");
    }
    assert!(!doctor(&nodes[0])?.contains("displaced"));
    Ok(())
}
