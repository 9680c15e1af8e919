//! `table alter --convert-serial` on the data that the first release wrote.

use std::process::Command;

use anyhow::{Result, ensure};
use meridian_tests::release::{rest, values};
use meridian_tests::{Node, binary};
use serde_json::{Value, json};

use crate::release_data::unpack;

/// Returns whether the conversion succeeded, and its report.
fn convert(node: &Node, table: &str, options: &[&str]) -> Result<(bool, Value)> {
    let mut command = Command::new(binary()?);
    command.args(["table", "alter", table, "--convert-serial", "--json", "--address", &node.grpc]);
    let output = command.args(options).env("MERIDIAN_TIMEOUT", "1m").output()?;
    let report = output.stdout.split(|byte| *byte == b'\n').next().unwrap_or_default();
    ensure!(!report.is_empty(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok((output.status.success(), serde_json::from_slice(report)?))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_of_the_release_keeps_two_values_until_it_is_converted() -> Result<()> {
    let (mut servers, _) = unpack("", None)?;
    servers.start(&binary()?).await?;
    let node = servers.nodes[0].clone();
    let path = |key: &str, level: &str| format!("/v1/kv/rf3/serial/{key}?consistency={level}");
    let read = |key: &str, level: &str| values(&node, &format!("GET {}", path(key, level)));
    let put =
        |key: &str, level: &str, value| rest(&node, &format!("PUT {}", path(key, level)), value);

    put("context", "ALL", "plain")?;
    put("new", "SERIAL", "separate")?;
    assert_eq!([read("context", "SERIAL")?, read("context", "ALL")?], ["seen", "plain"]);
    assert_eq!([read("new", "SERIAL")?, read("new", "ALL")?], ["separate", ""]);

    let conflicts = json!([
        { "key": "context", "level": "SERIAL", "serial_value": "seen", "plain_values": ["plain"] }
    ]);
    let unchanged = json!({ "changed": false, "converted": 0, "conflicts": conflicts });
    assert_eq!(convert(&node, "rf3.serial", &[])?, (false, unchanged));
    assert_eq!(read("new", "ALL")?, "");

    let (succeeded, report) = convert(&node, "rf3.serial", &["--keep", "serial"])?;
    assert!(succeeded && report["conflicts"] == conflicts, "{report}");
    put("later", "SERIAL", "one")?;
    for (key, value) in [("context", "seen"), ("new", "separate"), ("later", "one")] {
        assert_eq!([read(key, "SERIAL")?, read(key, "ALL")?], [value; 2], "{key}");
    }
    rest(&node, &format!("DELETE {}", path("context", "ALL")), "")?;
    assert_eq!(read("context", "SERIAL")?, "");
    Ok(())
}
