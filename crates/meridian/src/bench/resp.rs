//! A connection that speaks RESP2: commands out in one write, replies read in order.

use std::net::SocketAddr;

use anyhow::Context;
use bytes::{Buf, Bytes, BytesMut};
use meridian_tls::Stream;
use redis_protocol::resp2::decode::decode_range;
use redis_protocol::resp2::encode::extend_encode_borrowed;
use redis_protocol::resp2::types::{BorrowedFrame, RangeFrame};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::args::BenchArgs;
use super::door::{Result as OpResult, Target, unreachable};
use super::keys::{KEY_BYTES, Op, name};
use crate::cli::output::Failure;

/// The size of the longest reply.
const MAX_REPLY: usize = 65 << 20;

pub(super) struct Connection {
    stream: Stream<TcpStream>,
    at: SocketAddr,
    value: Bytes,
    out: BytesMut,
    read: BytesMut,
}

/// One reply, as far as a benchmark looks at it.
#[derive(Debug, PartialEq, Eq)]
enum Reply {
    Fine,
    Error(String),
}

impl Connection {
    pub(super) async fn open(
        target: &Target,
        args: &BenchArgs,
        value: Bytes,
    ) -> Result<Self, Failure> {
        let (at, stream) = (target.resolved, target.connect().await?);
        let mut connection =
            Self { stream, at, value, out: BytesMut::new(), read: BytesMut::new() };
        if let Some(secret) = &target.credentials.secret {
            let words = [Some("AUTH"), target.credentials.user.as_deref(), Some(secret.reveal())];
            connection
                .must(&Vec::from_iter(words.into_iter().flatten().map(str::as_bytes)))
                .await?;
        }
        if let Some(table) = &args.table {
            connection.must(&[b"SELECT", table.as_str().as_bytes()]).await?;
        }
        if let Some(level) = args.consistency {
            connection.must(&[b"CONSISTENCY", level.name().as_bytes()]).await?;
        }
        Ok(connection)
    }

    async fn must(&mut self, words: &[&[u8]]) -> Result<(), Failure> {
        put_command(&mut self.out, words)?;
        self.flush().await?;
        match self.reply().await? {
            Reply::Fine => Ok(()),
            Reply::Error(why) => {
                let command = String::from_utf8_lossy(words.first().copied().unwrap_or_default());
                Err(Failure::No(format!("{} refused {command}: {why}", self.at)))
            }
        }
    }

    pub(super) async fn run(
        &mut self,
        ops: &[Op],
        answers: &mut Vec<OpResult>,
    ) -> Result<(), Failure> {
        self.out.reserve(ops.len() * (KEY_BYTES + self.value.len() + 48));
        for op in ops {
            match op {
                Op::Get(key) => put_command(&mut self.out, &[b"GET", name(*key).as_bytes()])?,
                Op::Put(key) => {
                    put_command(&mut self.out, &[b"SET", name(*key).as_bytes(), &self.value])?;
                }
            }
        }
        self.flush().await?;
        for _ in ops {
            answers.push(match self.reply().await? {
                Reply::Fine => Ok(()),
                Reply::Error(why) => Err(first_word(&why)),
            });
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Failure> {
        let sent = self.stream.write_all_buf(&mut self.out).await;
        sent.map_err(|error| unreachable(self.at, error))
    }

    async fn reply(&mut self) -> Result<Reply, Failure> {
        loop {
            match take_reply(&mut self.read) {
                Ok(Some(reply)) => return Ok(reply),
                Ok(None) => {}
                Err(why) => return Err(unreachable(self.at, why)),
            }
            self.read.reserve(16 << 10);
            match self.stream.read_buf(&mut self.read).await {
                Ok(0) => return Err(unreachable(self.at, "the server closed the connection")),
                Ok(_) => {}
                Err(error) => return Err(unreachable(self.at, error)),
            }
        }
    }
}

/// Reports a missing login or missing TLS once, instead of as a failure of every request.
pub(super) async fn prepare(target: &Target, args: &BenchArgs) -> Result<(), Failure> {
    Connection::open(target, args, Bytes::new()).await?.must(&[b"PING"]).await
}

fn first_word(text: &str) -> String {
    text.split_whitespace().next().unwrap_or("error").to_owned()
}

fn put_command(out: &mut BytesMut, words: &[&[u8]]) -> anyhow::Result<()> {
    let words = Vec::from_iter(words.iter().copied().map(BorrowedFrame::BulkString));
    let encoded = extend_encode_borrowed(out, &BorrowedFrame::Array(&words), false);
    encoded.map(drop).context("cannot encode a RESP command")
}

/// The next reply, if all of it has arrived.
fn take_reply(read: &mut BytesMut) -> Result<Option<Reply>, String> {
    // No command of a benchmark returns an array, and the parser does not limit their nesting.
    if read.starts_with(b"*") {
        return Err("unexpected RESP array".to_owned());
    }
    let (frame, length) = match decode_range(read) {
        Ok(Some(decoded)) => decoded,
        Ok(None) if read.len() <= MAX_REPLY => return Ok(None),
        Ok(None) => return Err("the RESP reply is too long".to_owned()),
        Err(error) => return Err(format!("invalid RESP reply: {error}")),
    };
    let reply = match frame {
        RangeFrame::Error((start, end)) => {
            Reply::Error(String::from_utf8_lossy(&read[start..end]).into_owned())
        }
        _ => Reply::Fine,
    };
    read.advance(length);
    Ok(Some(reply))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn commands_are_arrays_of_bulks() {
        let mut out = BytesMut::new();
        put_command(&mut out, &[b"GET", b"k\r\n"]).unwrap();
        assert_eq!(&out[..], b"*2\r\n$3\r\nGET\r\n$3\r\nk\r\n\r\n");
    }

    proptest! {
        #[test]
        fn replies_are_found_however_they_are_cut(cuts in prop::collection::vec(1usize..9, 1..80)) {
            let all = b"+OK\r\n$-1\r\n-BUSY later\r\n$5\r\na\r\nbc\r\n:7\r\n$0\r\n\r\n";
            let (mut read, mut at, mut replies) = (BytesMut::new(), 0, Vec::new());
            for cut in cuts.into_iter().chain([all.len()]) {
                let next = (at + cut).min(all.len());
                read.extend_from_slice(&all[at..next]);
                at = next;
                while let Some(reply) = take_reply(&mut read).unwrap() {
                    replies.push(reply);
                }
            }
            let busy = Reply::Error("BUSY later".into());
            prop_assert_eq!(
                replies,
                [Reply::Fine, Reply::Fine, busy, Reply::Fine, Reply::Fine, Reply::Fine]
            );
            prop_assert!(read.is_empty());
        }

        #[test]
        fn noise_is_an_error_or_not_yet_a_reply(noise in prop::collection::vec(any::<u8>(), 0..60)) {
            let mut read = BytesMut::from(&noise[..]);
            while let Ok(Some(_)) = take_reply(&mut read) {}
        }
    }
}
