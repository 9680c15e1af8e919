//! Backups in a bucket of a SeaweedFS server, which listens only on the loopback interface.

use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use meridian_tests::release::{rest, values};
use meridian_tests::{Cluster, eventually};
use serde_json::json;
use tempfile::TempDir;

use super::Location;

const SERVERS: [&str; 4] = ["master", "volume", "filer", "s3"];

struct SeaweedFs {
    process: Child,
    /// The HTTP and gRPC ports of each of [`SERVERS`].
    ports: [[u16; 2]; 4],
    folder: TempDir,
}

impl SeaweedFs {
    async fn start(program: PathBuf) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let credentials = json!([{ "accessKey": "key", "secretKey": "secret" }]);
        let user = json!({ "name": "test", "credentials": credentials, "actions": ["Admin"] });
        std::fs::write(folder.path().join("s3.json"), json!({ "identities": [user] }).to_string())?;
        let free = SERVERS.map(|_| [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap()));
        let ports = free.map(|pair| pair.map(|it| it.local_addr().unwrap().port()));
        let mut command = Command::new(program);
        command.args(
            "server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false \
             -master.peers=none -master.volumeSizeLimitMB=64 -volume.max=16 -volume.minFreeSpace=0 \
             -filer.localSocket=filer.sock -s3 -s3.config=s3.json -s3.port.iceberg=0 \
             -s3.localSocket=s3.sock"
                .split(' '),
        );
        for (server, [http, grpc]) in SERVERS.iter().zip(ports) {
            command.args([format!("-{server}.port={http}"), format!("-{server}.port.grpc={grpc}")]);
        }
        let log = std::fs::File::create(folder.path().join("log"))?;
        command.env_clear().env("HOME", folder.path()).current_dir(folder.path());
        let process = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?;
        let server = Self { process, ports, folder };
        let listens = async || TcpStream::connect(server.address()).is_ok();
        let log = || std::fs::read_to_string(server.folder.path().join("log")).unwrap_or_default();
        eventually("SeaweedFS listens", listens).await.with_context(log)?;
        Ok(server)
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.ports[3][0])
    }

    /// The server creates the bucket on the first write.
    fn location(&self, secret: &str) -> Location {
        Location::s3(&self.address(), secret)
    }
}

impl Drop for SeaweedFs {
    fn drop(&mut self) {
        drop(self.process.kill().and_then(|()| self.process.wait()));
        for (server, [_, port]) in SERVERS.iter().zip(self.ports) {
            drop(std::fs::remove_file(format!("/tmp/seaweedfs-{server}-grpc-{port}.sock")));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_in_s3_are_created_pruned_verified_and_restored() -> Result<()> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let weed = std::env::split_paths(&path).map(|it| it.join("weed")).find(|it| it.is_file());
    let Some(weed) = weed else {
        return meridian_tests::skip("backups in S3", "`weed` (SeaweedFS) is not on PATH");
    };
    let (server, cluster) = tokio::try_join!(SeaweedFs::start(weed), Cluster::start("one-node"))?;
    let (location, node) = (server.location("secret"), &cluster.nodes()?[0]);
    cluster.meridian(&["table", "create", "app.notes", "--policy", "lww"])?;
    let create = format!("backup create --keyspace app --address {}", node.grpc);
    server.location("wrong").refuses(&create, "cannot write s3://bucket/some/prefix/locks/")?;

    rest(node, "PUT /v1/kv/app/notes/kept", "old")?;
    rest(node, "PUT /v1/kv/app/notes/changed", "old")?;
    let first = location.run(&create)?;
    rest(node, "PUT /v1/kv/app/notes/changed", "new")?;
    location.run(&create)?;
    let third = location.run(&create)?;
    assert_eq!((&third["records"], &third["added_bytes"]), (&json!(2), &json!(0)));

    let restore = format!("restore --address {} --table app.notes --as", node.grpc);
    location.run(&format!("{restore} app.first --backup {}", first["id"].as_str().unwrap()))?;
    assert_eq!(values(node, "GET /v1/kv/app/first/changed")?, "old");
    let pruned = location.run("backup prune --keep 1")?;
    assert_eq!((&pruned["kept"], &pruned["files"]), (&json!([third["id"]]), &json!(3)));
    assert_eq!(location.run("backup list")?["backups"], json!([third]));
    location.run("backup verify")?;
    location.run(&format!("{restore} other.last"))?;
    assert_eq!(values(node, "GET /v1/kv/other/last/changed")?, "new");
    assert_eq!(values(node, "GET /v1/kv/other/last/kept")?, "old");
    Ok(())
}
