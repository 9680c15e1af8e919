//! An S3 server that fails for a while, or lacks an operation.

use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use meridian_client::operations::RunBackupTaskRequest;
use meridian_tests::{Cluster, binary, eventually};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::Location;
use super::changes::{Follower, cli};

/// A bucket that holds at most a lock, and has no bulk delete.
#[derive(Default)]
struct Bucket {
    lock: Option<String>,
    /// The number of writes that still get a 503.
    failing_writes: usize,
    denies_deletes: bool,
    /// Raw responses, each for the next request with that method.
    faults: Vec<(&'static str, &'static str)>,
}

impl Bucket {
    fn answer(&mut self, method: &str, target: &str) -> (u16, String) {
        let status = match method {
            "PUT" if self.failing_writes > 0 => {
                self.failing_writes -= 1;
                503
            }
            "PUT" => {
                self.lock = target.strip_prefix("/bucket/").map(str::to_owned);
                200
            }
            "DELETE" if self.denies_deletes => 403,
            "DELETE" => {
                self.lock.take_if(|key| target.ends_with(key.as_str()));
                204
            }
            "GET" => {
                let details = "<Size>0</Size><LastModified>2026-01-01T00:00:00Z</LastModified>";
                let lock = self.lock.as_ref().filter(|_| target.contains("locks"));
                let row = lock.map(|key| format!("<Contents><Key>{key}</Key>{details}</Contents>"));
                let row = row.unwrap_or_default();
                return (200, format!("<ListBucketResult>{row}</ListBucketResult>"));
            }
            "HEAD" => 404,
            _ => 405,
        };
        (status, String::new())
    }

    async fn serve(&mut self, stream: TcpStream) -> Result<()> {
        let (mut stream, mut head) = (BufReader::new(stream), String::new());
        while stream.read_line(&mut head).await? > "\r\n".len() {}
        let words: Vec<_> = head.split(' ').collect();
        if let Some(at) = self.faults.iter().position(|(method, _)| *method == words[0]) {
            return Ok(stream.write_all(self.faults.remove(at).1.as_bytes()).await?);
        }
        let (status, body) = self.answer(words[0], words[1]);
        let headers = format!("ETag: \"1\"\r\nConnection: close\r\nContent-Length: {}", body.len());
        let response = format!("HTTP/1.1 {status} S3\r\n{headers}\r\n\r\n{body}");
        Ok(stream.write_all(response.as_bytes()).await?)
    }

    /// Serves a prune, which must succeed, and returns its warnings.
    async fn prune(&mut self) -> Result<String> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let location = Location::s3(&listener.local_addr()?.to_string(), "secret");
        let mut command = tokio::process::Command::from(location.command("backup prune --keep 1")?);
        let mut running = Box::pin(command.kill_on_drop(true).output());
        let output = loop {
            tokio::select! {
                output = &mut running => break output?,
                accepted = listener.accept() => self.serve(accepted?.0).await?,
            }
        };
        ensure!(output.status.success(), "{output:?}");
        Ok(String::from_utf8(output.stderr)?)
    }
}

#[tokio::test]
async fn an_outage_may_outlast_the_librarys_ten_retries() -> Result<()> {
    let mut bucket = Bucket { failing_writes: 11, ..Bucket::default() };
    bucket.prune().await?;
    assert_eq!(bucket.failing_writes, 0);
    Ok(())
}

#[tokio::test]
async fn a_lock_is_deleted_or_reported() -> Result<()> {
    let mut bucket = Bucket::default();
    bucket.prune().await?;
    assert_eq!(bucket.lock, None);
    bucket.denies_deletes = true;
    let warnings = bucket.prune().await?;
    assert!(warnings.contains("cannot delete s3://bucket/some/prefix/locks/"), "{warnings}");
    Ok(())
}

#[tokio::test]
async fn a_wrong_endpoint_is_not_taken_for_an_outage() -> Result<()> {
    // The port is reserved, but nothing listens.
    let socket = TcpSocket::new_v4()?;
    socket.bind("127.0.0.1:0".parse()?)?;
    let location = Location::s3(&socket.local_addr()?.to_string(), "secret");
    location.refuses("backup list", "cannot open s3://bucket/some/prefix")
}

#[tokio::test]
async fn transient_error_codes_and_broken_responses_are_retried() -> Result<()> {
    let faults = vec![
        ("PUT", "HTTP/1.0 400 S3\r\n\r\n<Error><Code>RequestTimeout</Code></Error>"),
        ("GET", "HTTP/1.0 403 S3\r\n\r\n<Error><Code>RequestThrottled</Code></Error>"),
        ("GET", "HTTP/1.0 200 S3\r\nContent-Length: 99\r\n\r\n<ListBucketResult>"),
        ("DELETE", "no HTTP\r\n\r\n"),
    ];
    let mut bucket = Bucket { faults, ..Bucket::default() };
    bucket.prune().await?;
    assert_eq!((bucket.faults, bucket.lock), (Vec::new(), None));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_on_a_node_outlasts_an_outage_at_its_start() -> Result<()> {
    let socket = TcpSocket::new_v4()?;
    socket.bind("127.0.0.1:0".parse()?)?;
    let location = Location::s3(&socket.local_addr()?.to_string(), "secret");
    let settings = [
        format!("backup.location={}", location.name),
        format!("backup.s3_endpoint=http://{}", socket.local_addr()?),
    ];
    let cluster = Cluster::start("one-node").await?;
    let client = cluster.client("local").await?;
    // The node starts again with only the dummy credentials.
    cli(&cluster, "dev kill local-1")?;
    let mut server = Command::new(binary()?);
    server.args(["server", "--config"]).arg(cluster.folder().join("local-1/node.toml"));
    server.args(settings.iter().flat_map(|it| ["--set", it]));
    server.env_clear().envs(location.environment.into_iter().filter(|it| it.0.starts_with("AWS_")));
    let _server = Follower(server.stderr(Stdio::null()).spawn()?);
    eventually("the node answers", async || client.cluster().await.is_ok()).await?;

    let task = json!({ "Verify": { "records": 0, "bytes": 0, "added_bytes": 0 } });
    let order = json!({ "task": task, "manifest": "any", "skipped": [] });
    let mut request = RunBackupTaskRequest { id: "task".to_owned(), task: order.to_string() };
    let mut poll = async || {
        let status: serde_json::Value =
            serde_json::from_str(&client.admin(&request).await?.status)?;
        request.task.clear();
        anyhow::Ok(status["result"].clone())
    };
    // Each poll lets the task run for a second. A command's first connection gets three.
    for _ in 0..7 {
        assert_eq!(poll().await?, json!(null));
    }
    let listener = socket.listen(8)?;
    tokio::spawn(async move {
        let found = ("HEAD", "HTTP/1.0 200 S3\r\nContent-Length: 1\r\n\r\n");
        Bucket { faults: vec![found], ..Bucket::default() }.serve(listener.accept().await?.0).await
    });
    let mut result = poll().await?;
    while result.is_null() {
        result = poll().await?;
    }
    assert_eq!(result, json!({ "Ok": [] }));
    Ok(())
}
