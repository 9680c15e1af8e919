//! Memcached as a cache server: its meta commands, pipelined on one connection.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{
    AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, BufWriter, copy, sink,
};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::{Fault, Fetched, LEASE, MAX_IN_FLIGHT, Token};

const MAX_LINE_BYTES: u64 = 1_024;

type ReplySender = oneshot::Sender<io::Result<Reply>>;

#[derive(Debug, PartialEq)]
struct Reply {
    /// The status line; for `stats`, the line with the size.
    line: String,
    value: Bytes,
}

pub(super) struct Memcached {
    commands: mpsc::Sender<(Vec<u8>, ReplySender)>,
    driver: JoinHandle<()>,
}

impl Drop for Memcached {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Self {
        Self::Broken(error.to_string())
    }
}

impl Memcached {
    pub(super) async fn connect(host: &str, port: u16, entry_bytes: usize) -> Result<Self, Fault> {
        let stream = TcpStream::connect((host, port)).await?;
        stream.set_nodelay(true)?;
        let (commands, queue) = mpsc::channel(MAX_IN_FLIGHT);
        Ok(Self { commands, driver: tokio::spawn(drive(stream, queue, entry_bytes)) })
    }

    async fn call(&self, command: impl Into<Vec<u8>>) -> Result<Reply, Fault> {
        let closed = || Fault::Broken("the connection was closed".to_owned());
        let (sender, reply) = oneshot::channel();
        self.commands.send((command.into(), sender)).await.map_err(|_closed| closed())?;
        Ok(reply.await.map_err(|_closed| closed())??)
    }

    pub(super) async fn fetch(&self, name: &str, lease: bool) -> Result<Fetched, Fault> {
        // With `N`, a miss creates an empty item, which has a CAS value like any other.
        let lease = if lease { format!(" N{}", LEASE.as_secs()) } else { String::new() };
        let Reply { line, value } = self.call(format!("mg {name} v c{lease}\r\n")).await?;
        match status(&line) {
            "EN" => Ok(Fetched::default()),
            "VA" => {
                let cas = line.split(' ').find_map(|flag| flag.strip_prefix('c')?.parse().ok());
                // A server that runs without CAS reports 0, and must not be filled.
                let token = cas.filter(|cas: &u64| *cas != 0).map(|cas| cas.to_string().into());
                Ok(Fetched { value: (!value.is_empty()).then_some(value), token })
            }
            _ => Err(unexpected(line)),
        }
    }

    pub(super) async fn store(
        &self,
        name: &str,
        token: &Token,
        value: &[u8],
        ttl: Duration,
    ) -> Result<bool, Fault> {
        // A TTL of 0 would mean no expiry.
        let seconds = ttl.as_millis().div_ceil(1_000).max(1);
        let head = format!("ms {name} {} T{seconds} C", value.len());
        let command = [head.as_bytes(), token, b"\r\n", value, b"\r\n"].concat();
        let Reply { line, .. } = self.call(command).await?;
        match status(&line) {
            "HD" => Ok(true),
            "EX" | "NF" | "NS" => Ok(false),
            _ => Err(unexpected(line)),
        }
    }

    pub(super) async fn remove(&self, name: &str) -> Result<(), Fault> {
        let Reply { line, .. } = self.call(format!("md {name}\r\n")).await?;
        match status(&line) {
            "HD" | "NF" => Ok(()),
            _ => Err(unexpected(line)),
        }
    }

    pub(super) async fn used_bytes(&self) -> Result<u64, Fault> {
        let Reply { line, .. } = self.call("stats\r\n").await?;
        let bytes = line.strip_prefix("STAT bytes ").and_then(|bytes| bytes.parse().ok());
        bytes.ok_or_else(|| unexpected(line))
    }
}

fn status(line: &str) -> &str {
    line.split(' ').next().unwrap_or_default()
}

/// After any error but `SERVER_ERROR`, replies may no longer match their commands.
fn unexpected(line: String) -> Fault {
    match status(&line) {
        "SERVER_ERROR" => Fault::Refused(line),
        _ => Fault::Broken(format!("unexpected reply: {line}")),
    }
}

/// Sends commands and hands out their replies in order, until the connection fails.
async fn drive(
    mut stream: TcpStream,
    mut commands: mpsc::Receiver<(Vec<u8>, ReplySender)>,
    entry_bytes: usize,
) {
    let (reader, writer) = stream.split();
    let (mut reader, mut writer) = (BufReader::new(reader), BufWriter::new(writer));
    // It has room for the commands whose callers have stopped waiting.
    let (sent, mut waiting) = mpsc::channel::<ReplySender>(4 * MAX_IN_FLIGHT);
    let send = async {
        loop {
            let (command, reply) = commands.recv().await?;
            sent.try_send(reply).ok()?;
            writer.write_all(&command).await.ok()?;
            if commands.is_empty() {
                writer.flush().await.ok()?;
            }
        }
    };
    let receive = async {
        while let Some(caller) = waiting.recv().await {
            let reply = read_reply(&mut reader, entry_bytes).await;
            let is_broken = reply.is_err();
            // The caller may have stopped waiting.
            drop(caller.send(reply));
            if is_broken {
                break;
            }
        }
    };
    let _: Option<()> = tokio::select! {
        failed = send => failed,
        () = receive => None,
    };
}

/// Reads one reply. A value is cut off after `limit` bytes, which makes it a damaged entry.
async fn read_reply(reader: &mut (impl AsyncBufRead + Unpin), limit: usize) -> io::Result<Reply> {
    let mut line = read_line(reader).await?;
    let mut value = Vec::new();
    if let Some(flags) = line.strip_prefix("VA ") {
        let size: u64 = status(flags).parse().map_err(|_invalid| malformed())?;
        let kept = usize::try_from(size).map_or(limit, |size| size.min(limit));
        value.resize(kept, 0);
        reader.read_exact(&mut value).await?;
        if size > kept as u64 {
            copy(&mut (&mut *reader).take(size - kept as u64), &mut sink()).await?;
        }
        if !read_line(reader).await?.is_empty() {
            return Err(malformed());
        }
    } else if line.starts_with("STAT ") {
        let mut next = line.clone();
        while next.starts_with("STAT ") {
            if next.starts_with("STAT bytes ") {
                line = next;
            }
            next = read_line(reader).await?;
        }
    }
    Ok(Reply { line, value: value.into() })
}

async fn read_line(reader: &mut (impl AsyncBufRead + Unpin)) -> io::Result<String> {
    let mut line = String::new();
    if reader.take(MAX_LINE_BYTES).read_line(&mut line).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    line.truncate(line.strip_suffix("\r\n").ok_or_else(malformed)?.len());
    Ok(line)
}

fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "malformed reply")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn replies_are_framed_and_bounded() {
        let mut input: &[u8] =
            b"VA 4 c7\r\na\r\nb\r\nVA 6 c8\r\n123456\r\nSTAT pid 1\r\nSTAT bytes 9\r\nSTAT x 2\r\nEND\r\nEN\r\n";
        for (line, value) in
            [("VA 4 c7", "a\r\nb"), ("VA 6 c8", "1234"), ("STAT bytes 9", ""), ("EN", "")]
        {
            let expected = Reply { line: line.to_owned(), value: value.into() };
            assert_eq!(read_reply(&mut input, 4).await.unwrap(), expected);
        }
        let endless = "x".repeat(2_000) + "\r\n";
        for bad in ["", "HD", "VA x\r\n", "VA 2\r\nabc\r\n", "VA 99999999999\r\nabcde", &endless] {
            assert!(read_reply(&mut bad.as_bytes(), 4).await.is_err(), "{bad:?}");
        }
    }
}
