//! Sends the commands of a typed table over RESP.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use meridian_service::{Effect, ErrorCode};
use meridian_tls::{Connector, Stream, TlsError};
use meridian_types::{ConsistencyLevel, TableId};
use parking_lot::Mutex;
use redis_protocol::resp2::decode::decode_bytes_mut;
use redis_protocol::resp2::encode::extend_encode;
use redis_protocol::resp2::types::BytesFrame as Frame;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};

use super::Access;
use super::remote::NOT_REACHED;
use crate::history::{Command, DataType, Failure, Op, Reply};
use crate::workload::commands::Target;
use crate::workload::commands::accounts::{Balances, unsent};
use crate::workload::commands::request::{foreign, groups, number, text};

/// Idle connections that are kept for a node.
const MAX_IDLE: usize = 16;

/// The largest reply that is read. The workloads' replies have a few kilobytes.
const MAX_REPLY: usize = 1 << 20;

const PING_TIMEOUT: Duration = Duration::from_secs(10);

/// The connections to one node.
pub(super) struct Pool {
    address: String,
    tls: Option<Connector>,
    /// The `AUTH` command.
    login: Option<Vec<Bytes>>,
    idle: Mutex<Vec<Socket>>,
}

struct Socket {
    stream: Stream<TcpStream>,
    received: BytesMut,
    selected: Option<(TableId, ConsistencyLevel)>,
}

impl Pool {
    pub(super) fn new(address: &str, access: &Access) -> Result<Self, TlsError> {
        let tls = access.tls.as_ref().map(|tls| Connector::new(tls, None)).transpose()?;
        let login = access.secret.as_ref().map(|secret| {
            let words = [Some("AUTH"), access.user.as_deref(), Some(secret.reveal())];
            words.into_iter().flatten().map(word).collect()
        });
        Ok(Self { address: address.to_owned(), tls, login, idle: Mutex::default() })
    }

    /// Checks that the node accepts connections.
    pub(super) async fn ping(&self) -> io::Result<()> {
        timeout(PING_TIMEOUT, async { self.connect().await?.expect(&[vec![word("PING")]]).await })
            .await?
    }

    /// Runs one command, or several in a `MULTI` block.
    pub(super) async fn run(
        &self,
        target: &Target,
        commands: &[Command],
    ) -> Result<Vec<Reply>, Failure> {
        let deadline = Instant::now() + target.context.timeout;
        let Ok(Ok(mut socket)) = timeout_at(deadline, self.socket_for(target)).await else {
            return Err(NOT_REACHED);
        };
        // A failure drops the connection, and its watches with it.
        let watched = timeout_at(deadline, socket.watch(target, commands)).await;
        let balances = watched.unwrap_or(Err(Failure::NO_REPLY)).map_err(unsent)?;
        let resolved = balances.resolve(commands);
        let groups = groups(&resolved);
        let is_block = groups.len() > 1 || commands.iter().any(|it| it.watched().is_some());
        let mut requests: Vec<_> = groups.iter().map(|group| words(target, group)).collect();
        if let [read @ Command { data: DataType::Stream, op: Op::Pop, .. }] = commands {
            // Only the last reply counts, so the group may exist.
            requests.insert(0, with_key("XGROUP CREATE KEY group 0 MKSTREAM", &target.key(read)));
        }
        if is_block {
            requests.insert(0, vec![word("MULTI")]);
            requests.push(vec![word("EXEC")]);
        }
        let Ok(Ok(mut frames)) = timeout_at(deadline, socket.exchange(&requests)).await else {
            return Err(Failure::NO_REPLY);
        };
        let mut idle = self.idle.lock();
        if idle.len() < MAX_IDLE {
            idle.push(socket);
        }
        let frames = match frames.pop() {
            Some(Frame::Array(frames)) if is_block => frames,
            Some(Frame::Null) if is_block => return Err(Failure::ABORTED),
            Some(Frame::Error(message)) => return Err(failure(&message)),
            last => Vec::from_iter(last),
        };
        if let Some(Frame::Error(message)) = frames.iter().find(|it| matches!(it, Frame::Error(_)))
        {
            // The other commands of the block may have run.
            return Err(Failure { effect: Effect::Unknown, ..failure(message) });
        }
        let replies = groups.iter().enumerate().flat_map(|(index, group)| {
            let reply = frames.get(index).and_then(|frame| reply(group, frame));
            std::iter::repeat_n(reply.unwrap_or_else(foreign), group.len())
        });
        Ok(balances.replies(commands, replies.collect()))
    }

    /// A connection that has selected the target's table and level.
    async fn socket_for(&self, target: &Target) -> io::Result<Socket> {
        let wanted = Some((target.table.id, target.consistency));
        let idle = {
            let mut idle = self.idle.lock();
            idle.retain(Socket::is_open);
            let best = idle.iter().position(|socket| socket.selected == wanted);
            best.map(|index| idle.swap_remove(index)).or_else(|| idle.pop())
        };
        let mut socket = match idle {
            Some(socket) => socket,
            None => self.connect().await?,
        };
        if socket.selected != wanted {
            let select = vec![word("SELECT"), word(target.table.name.as_str())];
            let level = vec![word("CONSISTENCY"), word(target.consistency.name())];
            socket.expect(&[select, level]).await?;
            socket.selected = wanted;
        }
        Ok(socket)
    }

    async fn connect(&self) -> io::Result<Socket> {
        let stream = TcpStream::connect(&self.address).await?;
        stream.set_nodelay(true)?;
        let stream = match &self.tls {
            Some(tls) => tls.connect(&self.address, stream).await.map_err(io::Error::other)?,
            None => Stream::plain(stream),
        };
        let mut socket = Socket { stream, received: BytesMut::new(), selected: None };
        if let Some(login) = &self.login {
            socket.expect(std::slice::from_ref(login)).await?;
        }
        Ok(socket)
    }
}

impl Socket {
    fn is_open(&self) -> bool {
        self.stream
            .socket()
            .try_read(&mut [0])
            .is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    /// Watches and reads the keys on which the commands depend.
    async fn watch(&mut self, target: &Target, commands: &[Command]) -> Result<Balances, Failure> {
        let mut balances = Balances::default();
        for read in Balances::reads(commands) {
            let requests = [vec![word("WATCH"), target.key(&read)], words(target, &[read])];
            let frames = self.exchange(&requests).await.or(Err(Failure::NO_REPLY))?;
            if let [Frame::Error(message), _] | [_, Frame::Error(message)] = frames.as_slice() {
                return Err(failure(message));
            }
            let got = frames.last().and_then(|frame| reply(&[read], frame));
            balances.record(&read, &[got.unwrap_or_else(foreign)]);
        }
        Ok(balances)
    }

    /// Sends commands that must succeed.
    async fn expect(&mut self, requests: &[Vec<Bytes>]) -> io::Result<()> {
        self.exchange(requests).await?.iter().try_for_each(|frame| match frame {
            Frame::Error(message) => Err(io::Error::other(message.to_string())),
            _ => Ok(()),
        })
    }

    async fn exchange(&mut self, requests: &[Vec<Bytes>]) -> io::Result<Vec<Frame>> {
        let invalid = |error: redis_protocol::error::RedisProtocolError| {
            io::Error::new(io::ErrorKind::InvalidData, error.to_string())
        };
        let mut out = BytesMut::new();
        for words in requests {
            let frame = Frame::Array(words.iter().cloned().map(Frame::BulkString).collect());
            extend_encode(&mut out, &frame, false).map_err(invalid)?;
        }
        self.stream.write_all(&out).await?;
        self.stream.flush().await?;
        let mut frames = Vec::new();
        while frames.len() < requests.len() {
            if let Some((frame, ..)) = decode_bytes_mut(&mut self.received).map_err(invalid)? {
                frames.push(frame);
            } else if self.received.len() > MAX_REPLY {
                return Err(io::ErrorKind::InvalidData.into());
            } else if self.stream.read_buf(&mut self.received).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(frames)
    }
}

fn word(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn with_key(line: &str, key: &Bytes) -> Vec<Bytes> {
    line.split(' ').map(|it| if it == "KEY" { key.clone() } else { word(it) }).collect()
}

/// The values of the entries in a reply to `XRANGE` or `XREADGROUP`.
fn entry_values(frame: &Frame) -> Vec<(u8, i64)> {
    let Frame::Array(items) = frame else { return Vec::new() };
    match items.as_slice() {
        [Frame::BulkString(_), Frame::BulkString(value)] => vec![(0, number(value))],
        _ => items.iter().flat_map(entry_values).collect(),
    }
}

/// The Redis command for a group of commands on one key.
fn words(target: &Target, group: &[Command]) -> Vec<Bytes> {
    let first = &group[0];
    if first.data == DataType::Stream {
        let line = match first.op {
            _ if *first == Command::REDELIVER => "XREADGROUP GROUP group consumer STREAMS KEY 0",
            Op::Assign(_, value) => &format!("XADD KEY * value {value}"),
            Op::Pop => "XREADGROUP GROUP group consumer COUNT 1 STREAMS KEY >",
            _ => "XRANGE KEY - +",
        };
        return with_key(line, &target.object.key_name(0).into());
    }
    let name = if let Op::AssignUntil(..) = first.op { "SET" } else { first.name() };
    let mut words = vec![word(name), target.key(first)];
    let wall = |at| word(&target.wall(at).0.to_string());
    for command in group {
        match (command.op, command.data) {
            (Op::Assign(element, _), DataType::Set) | (Op::Remove(element), _) => {
                words.push(text(element.into()));
            }
            (Op::Assign(element, value) | Op::Add(element, value), DataType::Hash) => {
                words.extend([text(element.into()), text(value)]);
            }
            (Op::Assign(_, n) | Op::Add(_, n) | Op::AssignIfAbsent(n) | Op::Swap(n), _) => {
                words.push(text(n));
            }
            (Op::AssignUntil(value, at), _) => words.extend([text(value), word("PXAT"), wall(at)]),
            (Op::Expire(at), _) => words.push(wall(at)),
            (Op::Read, DataType::List) => words.extend([text(0), text(-1)]),
            (Op::Move(to), _) => {
                words.extend([target.object.key_name(to).into(), word("LEFT"), word("RIGHT")]);
            }
            _ => {}
        }
    }
    words
}

/// The reply to each command of a group. `None` if the frame does not fit the commands.
fn reply(group: &[Command], frame: &Frame) -> Option<Reply> {
    let Command { op, data, .. } = group[0];
    let value = |frame: &Frame| match frame {
        Frame::BulkString(bytes) => Some(number(bytes)),
        _ => None,
    };
    let element = |frame: &Frame| u8::try_from(value(frame)?).ok();
    // Redis replies with the number of elements that it changed, and does not say which.
    let existed = |changed: i64, if_changed: bool| match usize::try_from(changed).ok()? {
        0 => Some(Reply::Existed(!if_changed)),
        n if n == group.len() => Some(Reply::Existed(if_changed)),
        n => (n < group.len()).then_some(Reply::Done),
    };
    let mut elements = match (op, data, frame) {
        (Op::Assign(..), DataType::List, Frame::Integer(_))
        | (Op::Assign(..), DataType::Stream, Frame::BulkString(_)) => return Some(Reply::Done),
        (Op::Read | Op::Pop, DataType::Stream, Frame::Array(_)) => {
            return Some(Reply::Elements(entry_values(frame)));
        }
        (_, DataType::List, Frame::Null) => Vec::new(),
        (_, DataType::List, Frame::BulkString(_)) => vec![(0, value(frame)?)],
        (_, DataType::List, Frame::Array(all)) => {
            let all = all.iter().map(|frame| Some((0, value(frame)?)));
            return all.collect::<Option<_>>().map(Reply::Elements);
        }
        (Op::Assign(..) | Op::AssignUntil(..), DataType::String, Frame::SimpleString(_)) => {
            return Some(Reply::Done);
        }
        (Op::Assign(..) | Op::AssignIfAbsent(_), _, Frame::Integer(n)) => {
            return existed(*n, false);
        }
        (Op::Remove(_) | Op::Delete | Op::Expire(_), _, Frame::Integer(n)) => {
            return existed(*n, true);
        }
        (Op::Add(..), _, Frame::Integer(sum)) => return Some(Reply::Sum(*sum)),
        (Op::Read | Op::Swap(_), DataType::String | DataType::Account, Frame::Null)
        | (Op::Pop, _, Frame::Null) => Vec::new(),
        (Op::Read | Op::Swap(_), DataType::String | DataType::Account, _) => {
            vec![(0, value(frame)?)]
        }
        (Op::Pop, _, _) => vec![(element(frame)?, 0)],
        (Op::Read, DataType::Set, Frame::Array(members)) => {
            members.iter().map(|member| Some((element(member)?, 0))).collect::<Option<_>>()?
        }
        (Op::Read, DataType::Hash, Frame::Array(fields)) => {
            let field = |pair: &[Frame]| match pair {
                [name, number] => Some((element(name)?, value(number)?)),
                _ => None,
            };
            fields.chunks(2).map(field).collect::<Option<_>>()?
        }
        _ => return None,
    };
    elements.sort_unstable();
    Some(Reply::Elements(elements))
}

/// Parses the first `MER-nnnn effect`. An error without it has an unknown effect.
fn failure(message: &str) -> Failure {
    let mut words =
        message.split([' ', ':', '(', ')']).skip_while(|word| !word.starts_with("MER-"));
    let (id, effect) = (words.next(), words.next());
    let Some(code) = ErrorCode::EVERY.iter().find(|code| Some(code.id) == id) else {
        return Failure { effect: Effect::Unknown, code: "error" };
    };
    let not_applied = effect == Some(Effect::NotApplied.name());
    Failure {
        effect: if not_applied { Effect::NotApplied } else { Effect::Unknown },
        code: code.name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_error_that_says_so_is_not_applied() {
        for (message, effect, code) in [
            ("UNAVAILABLE MER-2001 not_applied: no quorum", Effect::NotApplied, "unavailable"),
            ("TIMEOUT MER-2002 unknown: not_applied", Effect::Unknown, "timeout"),
            ("WRONGTYPE text (MER-1010 not_applied)", Effect::NotApplied, "wrong_type"),
            ("ERR syntax error", Effect::Unknown, "error"),
        ] {
            assert_eq!(failure(message), Failure { effect, code });
        }
    }

    #[test]
    fn a_count_tells_whether_elements_existed_only_if_all_agree() {
        let set = |field| Command { key: 0, data: DataType::Hash, op: Op::Assign(field, 1) };
        let added = |count| reply(&[set(0), set(1)], &Frame::Integer(count));
        assert_eq!(added(0), Some(Reply::Existed(true)));
        assert_eq!(added(1), Some(Reply::Done));
        assert_eq!(added(2), Some(Reply::Existed(false)));
        assert_eq!(added(3), None);
    }
}
