//! Runs the `carts` program against three real datacenters.

use std::process::Command;

use anyhow::{Result, ensure};
use meridian_tests::{Cluster, eventually};

const TOPOLOGY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/three-small-dcs.toml");

const DEMONSTRATION: &str = "\
Ann fills her cart in us:
  us: 1 milk, 1 tea
  eu: 1 milk, 1 tea
  ap: 1 milk, 1 tea
All three datacenters are cut off, and each accepts changes:
  us: 1 milk, 2 tea
  eu: 3 tea
  ap: 1 honey, 1 milk, 1 tea
The partition has healed. No addition is lost, and the milk stays removed:
  us: 1 honey, 4 tea
  eu: 1 honey, 4 tea
  ap: 1 honey, 4 tea";

#[tokio::test(flavor = "multi_thread")]
async fn carts_work_through_a_partition_and_merge_afterwards() -> Result<()> {
    let cluster = Cluster::start(TOPOLOGY).await?;
    let address = cluster.nodes()?.remove(0).grpc;
    let carts = |line: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_carts"));
        command.args(line.split_whitespace()).args(["--address", &address]);
        let output = command.env("MERIDIAN_DEV", cluster.folder()).output()?;
        ensure!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?.trim_end().to_owned())
    };
    assert_eq!(carts("")?, DEMONSTRATION);

    // A shop can start during a partition, and its addition survives a concurrent removal.
    cluster.meridian(&["dev", "partition", "eu", "*", "--wait"])?;
    assert_eq!(carts("add ann tea 3 --dc eu")?, "1 honey, 7 tea");
    assert_eq!(carts("remove ann tea --dc us")?, "1 honey");
    cluster.meridian(&["dev", "heal"])?;
    eventually("ap has both changes", async || {
        carts("show ann --dc ap").is_ok_and(|cart| cart == "1 honey, 3 tea")
    })
    .await
}
