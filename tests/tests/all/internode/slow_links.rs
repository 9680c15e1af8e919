//! Slow and unreachable peers.

use std::time::Duration;

use anyhow::{Result, ensure};
use meridian_tests::eventually;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::servers::Deployment;

/// The address of a proxy that forwards to `target` at no more than `mbits` Mbit/s per connection.
pub(super) async fn throttled(target: String, mbits: u64) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(forward(client, target.clone(), mbits));
        }
    });
    Ok(address)
}

async fn forward(mut client: TcpStream, target: String, mbits: u64) -> std::io::Result<()> {
    let mut server = TcpStream::connect(target).await?;
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
        (client.split(), server.split());
    let slowly = async {
        // The link carries one buffer per tick.
        let mut buffer = vec![0; 32 << 10];
        let mut ticks =
            tokio::time::interval(Duration::from_micros(buffer.len() as u64 * 8 / mbits));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while let bytes @ 1.. = from_client.read(&mut buffer).await? {
            ticks.tick().await;
            to_server.write_all(&buffer[..bytes]).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = slowly => ended,
        ended = tokio::io::copy(&mut from_server, &mut to_client) => ended.map(drop),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_value_crosses_a_16_mbit_link() -> Result<()> {
    let deployment = Deployment::new(2)?;
    let slow = throttled(deployment.addresses[1].clone(), 16).await?;
    let sender = deployment.spawn(0, &[format!("peers.n1={slow}")])?;
    let _receiver = deployment.spawn(1, &[])?;
    sender.sees(2).await?;
    sender.create_table().await?.put("key", vec![7; 8 << 20]).await?;
    ensure!(!sender.log().contains("link is down"), "{}", sender.log());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn dial_failures_are_logged_with_the_peers_name_and_do_not_flood() -> Result<()> {
    let deployment = Deployment::new(2)?;
    let [alone] = deployment.start().await?;
    let lines = || -> Vec<String> {
        let log = alone.log();
        log.lines().filter(|line| line.contains("no link")).map(str::to_owned).collect()
    };
    eventually("a warning", async || lines().iter().any(|line| line.contains("WARN"))).await?;
    let lines = lines();
    ensure!(lines.len() == 2, "{lines:?}");
    for part in ["peer=n1", &deployment.addresses[1], "cannot connect"] {
        ensure!(lines[1].contains(part), "{lines:?}");
    }
    Ok(())
}
