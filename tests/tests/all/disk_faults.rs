//! Power cuts and full disks, with a node's data directory on an ext4 loop image.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use meridian_tests::sockets::http;
use meridian_tests::{Cluster, Node, eventually};

/// The disk of the first node of a cluster.
struct LoopDisk<'a> {
    cluster: &'a Cluster,
    node: Node,
    image: PathBuf,
    dir: PathBuf,
}

fn run(program: &str, flags: &[&str], paths: &[&Path]) -> Result<()> {
    let output = Command::new(program).args(flags).args(paths).output()?;
    ensure!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

impl<'a> LoopDisk<'a> {
    /// Restarts the node on an empty image. Returns `None` where mounting is not permitted.
    async fn attach(cluster: &'a Cluster) -> Result<Option<Self>> {
        let node = cluster.nodes()?.remove(0);
        let image = cluster.folder().join("disk.img");
        let dir = cluster.folder().join(&node.name).join("data");
        let disk = Self { cluster, node, image, dir };
        disk.kill()?;
        File::create(&disk.image)?.set_len(96 << 20)?;
        let formatted = run("mkfs.ext4", &["-q", "-m0", "-b4096"], &[&disk.image]);
        if let Err(error) = formatted.and_then(|()| disk.mount()) {
            let thread = std::thread::current();
            let test = thread.name().unwrap_or("disk_faults");
            meridian_tests::skip(test, &format!("cannot mount a loop image: {error}"))?;
            return Ok(None);
        }
        disk.start()?;
        cluster.wait_until_whole().await?;
        Ok(Some(disk))
    }

    fn mount(&self) -> Result<()> {
        // No periodic journal commit: it would hide a missing sync, and could tear the copy.
        run("mount", &["-o", "loop,commit=600,noinit_itable"], &[&self.image, &self.dir])
    }

    fn kill(&self) -> Result<()> {
        self.cluster.meridian(&["dev", "kill", &self.node.name]).map(drop)
    }

    fn start(&self) -> Result<()> {
        self.cluster.meridian(&["dev", "start", &self.node.name]).map(drop)
    }

    /// Restarts the node on a copy of the image, which lacks what was only in the page cache.
    fn cut_power(&self) -> Result<()> {
        let copy = self.image.with_extension("copy");
        self.kill()?;
        run("cp", &["--sparse=always"], &[&self.image, &copy])?;
        run("umount", &[], &[&self.dir])?;
        std::fs::rename(copy, &self.image)?;
        self.mount()?;
        self.start()
    }

    fn fill(&self) -> Result<()> {
        let mut file = File::options().create(true).append(true).open(self.dir.join("filler"))?;
        for step in [1 << 20, 4096, 4096] {
            let block = vec![0; step];
            let error = std::iter::repeat_with(|| file.write_all(&block)).find_map(Result::err);
            assert_eq!(error.map(|error| error.kind()), Some(ErrorKind::StorageFull));
            file.sync_all()?;
        }
        Ok(())
    }

    /// Frees the disk and waits until every kind of write succeeds and the node is healthy.
    async fn free_and_recover(&self, new_table: &str) -> Result<()> {
        std::fs::remove_file(self.dir.join("filler"))?;
        for level in ["QUORUM", "SERIAL"] {
            let what = format!("a {level} write succeeds");
            eventually(&what, async || self.put("after", level, "x").is_ok()).await?;
        }
        create_table(self.cluster, new_table)?;
        let health =
            async || http(&self.node.rest, "GET /health", "").is_ok_and(|got| got.0 == 200);
        eventually("the node is healthy", health).await
    }

    fn put(&self, key: &str, level: &str, value: &str) -> Result<()> {
        let request = format!("PUT /v1/kv/app/kv/{key}?consistency={level}");
        let (status, _, body) = http(&self.node.rest, &request, value)?;
        ensure!(status < 300, "{request}: {status} {body}");
        Ok(())
    }

    async fn reads(&self, key: &str, level: &str, value: &str) -> Result<()> {
        let request = format!("GET /v1/kv/app/kv/{key}?consistency={level}");
        let has_value =
            async || http(&self.node.rest, &request, "").is_ok_and(|got| got.2 == value);
        eventually(&format!("`{key}` has its acknowledged value at {level}"), has_value).await
    }
}

impl Drop for LoopDisk<'_> {
    fn drop(&mut self) {
        // Lazily, because the node may still run. Fails if nothing was mounted.
        drop(run("umount", &["--lazy"], &[&self.dir]));
    }
}

fn create_table(cluster: &Cluster, name: &str) -> Result<()> {
    cluster.meridian(&["table", "create", name, "--policy", "lww"]).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn serial_writes_and_their_table_survive_a_power_cut() -> Result<()> {
    let cluster = Cluster::start("one-node").await?;
    let Some(disk) = LoopDisk::attach(&cluster).await? else { return Ok(()) };
    create_table(&cluster, "app.kv")?;
    let large = "x".repeat(200_000);
    disk.put("large", "SERIAL", &large)?;
    for value in 1..=100 {
        disk.put("counter", "SERIAL", &value.to_string())?;
    }
    disk.cut_power()?;
    disk.reads("counter", "SERIAL", "100").await?;
    disk.reads("large", "SERIAL", &large).await
}

#[tokio::test(flavor = "multi_thread")]
async fn any_writes_that_reached_no_replica_survive_a_power_cut() -> Result<()> {
    // Some keys belong to the surviving node, where they are ordinary writes.
    let cluster = Cluster::start_with("three-node", &["storage.sync=always"]).await?;
    let Some(disk) = LoopDisk::attach(&cluster).await? else { return Ok(()) };
    cluster.meridian(&["keyspace", "create", "app", "--replication", "local=1"])?;
    create_table(&cluster, "app.kv")?;
    let others = cluster.nodes()?.split_off(1);
    for node in &others {
        cluster.meridian(&["dev", "kill", &node.name])?;
    }
    let value = "x".repeat(200_000);
    let keys: Vec<String> = (0..12).map(|key| format!("key-{key}")).collect();
    for key in &keys {
        eventually("an ANY write succeeds", async || disk.put(key, "ANY", &value).is_ok()).await?;
    }
    disk.cut_power()?;
    for node in &others {
        cluster.meridian(&["dev", "start", &node.name])?;
    }
    for key in &keys {
        disk.reads(key, "ONE", &value).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_power_cut_beside_a_dead_node_refuses_reads_and_names_the_remedy() -> Result<()> {
    // Without periodic syncs the cut is certain to lose the last write.
    let cluster = Cluster::start_with("three-node", &["storage.sync=os"]).await?;
    let Some(disk) = LoopDisk::attach(&cluster).await? else { return Ok(()) };
    create_table(&cluster, "app.kv")?;
    disk.put("key", "ALL", "value")?;
    disk.reads("key", "ALL", "value").await?;
    cluster.meridian(&["dev", "kill", &cluster.nodes()?[2].name])?;
    disk.cut_power()?;
    let names_remedy = async || {
        let reply = http(&disk.node.rest, "GET /v1/kv/app/kv/key?consistency=QUORUM", "");
        reply.is_ok_and(|(status, _, body)| status == 503 && body.contains("repair accept-loss"))
    };
    eventually("the error names the remedy", names_remedy).await?;
    let doctor = async || {
        let report = cluster.meridian(&["doctor", "--address", &disk.node.grpc]);
        format!("{report:?}").contains("repair accept-loss")
    };
    eventually("doctor names the remedy", doctor).await?;
    let accept = ["repair", "accept-loss", "--yes", "--keyspace", "app", "--address"];
    cluster.meridian(&[&accept[..], &[&disk.node.grpc]].concat())?;
    disk.reads("key", "QUORUM", "value").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_recovers_by_itself_when_a_full_disk_is_freed() -> Result<()> {
    let cluster = Cluster::start("one-node").await?;
    let Some(disk) = LoopDisk::attach(&cluster).await? else { return Ok(()) };
    create_table(&cluster, "app.kv")?;
    disk.put("before", "SERIAL", "kept")?;
    disk.fill()?;
    let large = "x".repeat(1_000_000);
    for level in ["SERIAL", "QUORUM"] {
        eventually("writes are refused", async || disk.put("large", level, &large).is_err())
            .await?;
    }
    let (_, _, health) = http(&disk.node.rest, "GET /health", "")?;
    assert!(health.contains("again by itself") && !health.contains("restart"), "{health}");
    assert!(create_table(&cluster, "app.later").is_err());
    cluster.meridian(&["scan", "app.kv"])?;
    disk.free_and_recover("app.later").await?;
    disk.cut_power()?;
    disk.reads("before", "SERIAL", "kept").await?;
    disk.reads("after", "SERIAL", "x").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_starts_repeatedly_and_serves_reads_on_a_full_disk() -> Result<()> {
    let cluster = Cluster::start_with("one-node", &["storage.sync=always"]).await?;
    let Some(disk) = LoopDisk::attach(&cluster).await? else { return Ok(()) };
    create_table(&cluster, "app.kv")?;
    disk.put("before", "QUORUM", "kept")?;
    for _ in 0..3 {
        disk.kill()?;
        disk.fill()?;
        disk.start()?;
        disk.reads("before", "QUORUM", "kept").await?;
    }
    disk.free_and_recover("app.later").await
}

#[tokio::test(flavor = "multi_thread")]
async fn one_full_disk_fails_no_request_through_any_node() -> Result<()> {
    let cluster = Cluster::start("three-node").await?;
    let Some(disk) = LoopDisk::attach(&cluster).await? else { return Ok(()) };
    create_table(&cluster, "app.kv")?;
    eventually("all replicas know the table", async || disk.put("key", "ALL", "x").is_ok()).await?;
    disk.fill()?;
    let large = "x".repeat(1 << 20);
    eventually("the WAL is full", async || disk.put("large", "ALL", &large).is_err()).await?;
    for (node, number) in cluster.nodes()?.iter().cycle().zip(0..18) {
        for table in ["app/kv", "redis/db0"] {
            for level in ["LOCAL_QUORUM", "LOCAL_SERIAL"] {
                for (method, sent, expected) in
                    [("PUT", "value", ""), ("GET", "", "value"), ("DELETE", "", "")]
                {
                    let request = format!("{method} /v1/kv/{table}/{number}?consistency={level}");
                    let (status, _, body) = http(&node.rest, &request, sent)?;
                    ensure!(
                        status < 300 && body.starts_with(expected),
                        "{request} at {}: {status} {body}",
                        node.name
                    );
                }
            }
        }
    }
    Ok(())
}
