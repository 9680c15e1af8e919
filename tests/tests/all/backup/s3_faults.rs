//! An S3 server that fails for a while, or lacks an operation.

use anyhow::{Result, ensure};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::Location;

/// A bucket that holds at most a lock, and has no bulk delete.
#[derive(Default)]
struct Bucket {
    lock: Option<String>,
    /// The number of writes that still get a 503.
    failing_writes: usize,
    denies_deletes: bool,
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
