//! The cluster secret changes node by node.

use std::fs;

use anyhow::{Context, Result};
use meridian_tests::binary;
use meridian_tests::release::{Servers, rest};
use meridian_tests::sockets::{Resp, http};

const OLD: &str = "'release compatibility tests'";
const NEW: &str = "'the secret after the rotation'";

#[tokio::test(flavor = "multi_thread")]
async fn contexts_and_sessions_last_until_the_old_secret_is_removed() -> Result<()> {
    let (mut servers, binary) = (Servers::configure("", None)?, binary()?);
    servers.start(&binary).await?;
    let nodes = servers.nodes.clone();
    servers.run(&binary, "table create app.kv")?;
    let client = crate::operations::connect(&nodes[0]).await?.table("app.kv")?;
    client.put("k", "first").await?;
    let tokens_of = |node: usize| -> Result<[String; 2]> {
        let mut connection = Resp::connect(&nodes[node].resp)?;
        connection.tell(&["SESSION", "ON"])?;
        connection.tell(&["GET", "k"])?;
        let read = rest(&nodes[node], "GET /v1/kv/app/kv/k", "")?;
        let context = read["context"].as_str().context("no context")?.to_owned();
        Ok([context, connection.tell(&["SESSION", "TOKEN"])?])
    };
    let accepted = |node: usize, [context, session]: &[String; 2]| {
        [format!("Meridian-Context: {context}"), format!("Meridian-Session: {session}")].map(
            |header| {
                let request = format!("DELETE /v1/kv/app/kv/k\r\n{header}");
                http(&nodes[node].rest, &request, "").unwrap().0 < 300
            },
        )
    };
    let original = tokens_of(0)?;

    let steps = [
        OLD.to_owned(),
        format!("{OLD}, accepted_secret = {NEW}"),
        format!("{NEW}, accepted_secret = {OLD}"),
        NEW.to_owned(),
    ];
    for step in steps.windows(2) {
        for (at, node) in nodes.iter().enumerate() {
            servers.stop(at).await?;
            let config = servers.folder().join(format!("{}.toml", node.name));
            fs::write(&config, fs::read_to_string(&config)?.replace(&step[0], &step[1]))?;
            servers.start(&binary).await?;
            client.put("k", "again").await?;
            assert_eq!(accepted((at + 1) % 3, &tokens_of(at)?), [true; 2], "{step:?}");
            assert_eq!(accepted(at, &original), [step[1] != NEW; 2], "{step:?}");
        }
    }
    Ok(())
}
