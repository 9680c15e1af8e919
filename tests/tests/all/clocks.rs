//! Real nodes whose system clock libfaketime moves (`apt-get install libfaketime`).

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Result, ensure};
use meridian_client::{Client, ClientOptions};
use meridian_tests::{Cluster, Node, binary, eventually};
use redis::Commands;

/// A node of the cluster, restarted under libfaketime.
struct Faked {
    process: Child,
    offset_file: PathBuf,
}

impl Faked {
    fn library() -> PathBuf {
        format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH).into()
    }

    async fn start(cluster: &Cluster, node: &Node, offset: &str) -> Result<Self> {
        let offset_file = cluster.folder().join("faketime");
        std::fs::write(&offset_file, offset)?;
        let process = Command::new(binary()?)
            .args(["server", "--stop-with-input", "--config"])
            .arg(cluster.folder().join(&node.name).join("node.toml"))
            .env("LD_PRELOAD", Self::library())
            .env("FAKETIME_TIMESTAMP_FILE", &offset_file)
            .envs([("FAKETIME_NO_CACHE", "1"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")])
            .stdin(Stdio::piped())
            .stderr(std::fs::File::create(cluster.folder().join("faked.log"))?)
            .spawn()?;
        let faked = Self { process, offset_file };
        for node in cluster.nodes()? {
            let client = Client::without_connection(ClientOptions::new([node.grpc]))?;
            eventually("all nodes see each other", async || {
                client.cluster().await.is_ok_and(|view| view.nodes.iter().all(|it| it.alive))
            })
            .await?;
        }
        Ok(faked)
    }

    fn set(&self, offset: &str) -> Result<()> {
        let next = self.offset_file.with_extension("next");
        std::fs::write(&next, offset)?;
        Ok(std::fs::rename(next, &self.offset_file)?)
    }
}

impl Drop for Faked {
    fn drop(&mut self) {
        drop(self.process.stdin.take());
        drop(self.process.wait());
    }
}

/// Overwrites keys through each node and reads them and their TTLs through the next one.
fn every_node_serves(nodes: &[Node], stage: &str) -> Result<()> {
    let connect = |node: &Node, table: &str| -> Result<redis::Connection> {
        let mut connection =
            redis::Client::open(format!("redis://{}", node.resp))?.get_connection()?;
        redis::cmd("SELECT").arg(table).exec(&mut connection)?;
        Ok(connection)
    };
    for table in ["0", "clock.lww"] {
        for (node, next) in nodes.iter().zip(nodes.iter().cycle().skip(1)) {
            let (mut writer, mut reader) = (connect(node, table)?, connect(next, table)?);
            let value = format!("{stage} through {}", node.name);
            for key in 0..8 {
                let () = writer.set_ex(key, &value, 3_600)?;
                let (read, ttl): (Option<String>, i64) = (reader.get(key)?, reader.ttl(key)?);
                ensure!(read.as_ref() == Some(&value), "{table}: {read:?} instead of {value}");
                ensure!((1..7_200).contains(&ttl), "{table}: {value} has a TTL of {ttl} s");
            }
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_system_clock_is_reported_and_affects_no_request() -> Result<()> {
    if !Faked::library().exists() {
        return meridian_tests::skip("a wrong system clock", "faketime is not installed");
    }
    let cluster = Cluster::start("three-node").await?;
    cluster.meridian(&["table", "create", "clock.lww", "--policy", "lww"])?;
    let nodes = cluster.nodes()?;
    let wrong = &nodes[2];
    let doctor_names_it = || {
        let report =
            cluster.meridian(&["doctor"]).map_or_else(|it| it.to_string(), |it| it.to_string());
        report.contains(&format!("clock of {}", wrong.name))
    };
    cluster.meridian(&["dev", "kill", &wrong.name])?;
    for offsets in [["+0", "+1d", "+0"], ["+1d", "-1d", "+0"]] {
        let faked = Faked::start(&cluster, wrong, offsets[0]).await?;
        for offset in offsets {
            faked.set(offset)?;
            every_node_serves(&nodes, offset)?;
            let is_wrong = offset != "+0";
            eventually("doctor is up to date", async || doctor_names_it() == is_wrong).await?;
        }
    }
    Ok(())
}
