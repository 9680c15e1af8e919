//! Splits an HTTP/1.1 connection into requests and responses.

use std::collections::VecDeque;

use super::message::{MAX_HEAD_BYTES, Message};
use super::{Decoder, MAX_PENDING, Outcome, Pending, Unreadable, rest};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Expecting {
    #[default]
    StartLine,
    Header,
    Body(u64),
    ChunkSize,
    Chunk(u64),
    ChunkEnd,
    Trailer,
}

enum Part {
    /// The caller must now call [`Parser::begin_body`].
    Head,
    End(Message),
}

/// One direction.
#[derive(Default)]
struct Parser {
    expecting: Expecting,
    line: Vec<u8>,
    head_bytes: usize,
    message: Message,
}

impl Parser {
    /// Consumes bytes up to the next part of a message.
    fn next(&mut self, bytes: &mut &[u8]) -> Result<Option<Part>, Unreadable> {
        loop {
            match self.expecting {
                Expecting::Body(0) => {
                    (self.expecting, self.head_bytes) = (Expecting::StartLine, 0);
                    return Ok(Some(Part::End(std::mem::take(&mut self.message))));
                }
                Expecting::Chunk(0) => self.expecting = Expecting::ChunkEnd,
                _ if bytes.is_empty() => return Ok(None),
                Expecting::Body(left) => self.expecting = Expecting::Body(self.take(bytes, left)),
                Expecting::Chunk(left) => self.expecting = Expecting::Chunk(self.take(bytes, left)),
                _ => {
                    let Some(line) = take_line(&mut self.line, bytes)? else { return Ok(None) };
                    if self.read_line(String::from_utf8_lossy(&line).trim())? {
                        return Ok(Some(Part::Head));
                    }
                }
            }
        }
    }

    /// Returns how much of the body or chunk is still missing.
    fn take(&mut self, bytes: &mut &[u8], left: u64) -> u64 {
        let taken;
        (taken, *bytes) = bytes.split_at(bytes.len().min(left.try_into().unwrap_or(usize::MAX)));
        self.message.append(taken);
        left - taken.len() as u64
    }

    /// Returns true at the end of the head.
    fn read_line(&mut self, line: &str) -> Result<bool, Unreadable> {
        let headers = &mut self.message.headers;
        match self.expecting {
            Expecting::StartLine if line.is_empty() => {}
            Expecting::StartLine => {
                match Vec::from_iter(line.splitn(3, ' ').map(str::to_owned)).as_slice() {
                    [version, status, ..] if version.starts_with("HTTP/") => {
                        headers.push((":status".to_owned(), status.clone()));
                    }
                    [method, path, version] if version.starts_with("HTTP/") => {
                        headers.push((":method".to_owned(), method.clone()));
                        headers.push((":path".to_owned(), path.clone()));
                    }
                    _ => return Err(Unreadable),
                }
                self.expecting = Expecting::Header;
            }
            Expecting::Header if line.is_empty() => return Ok(true),
            Expecting::Header => {
                self.head_bytes += line.len();
                let pair = line.split_once(':').filter(|_| self.head_bytes <= MAX_HEAD_BYTES);
                let (name, value) = pair.ok_or(Unreadable)?;
                headers.push((name.to_ascii_lowercase(), value.trim().to_owned()));
            }
            Expecting::ChunkSize => {
                let size = line.split(';').next().unwrap_or_default().trim();
                self.expecting = match u64::from_str_radix(size, 16).or(Err(Unreadable))? {
                    0 => Expecting::Trailer,
                    size => Expecting::Chunk(size),
                };
            }
            Expecting::ChunkEnd => self.expecting = Expecting::ChunkSize,
            _ if line.is_empty() => self.expecting = Expecting::Body(0),
            _ => {}
        }
        Ok(false)
    }

    /// `otherwise` is the length of a body whose head gives none.
    fn begin_body(&mut self, is_empty: bool, otherwise: u64) {
        self.expecting = if is_empty {
            Expecting::Body(0)
        } else if self.message.header("transfer-encoding").eq_ignore_ascii_case("chunked") {
            Expecting::ChunkSize
        } else {
            Expecting::Body(self.message.header("content-length").parse().unwrap_or(otherwise))
        };
    }
}

/// Moves bytes to `line`, and returns it without its ending once it is complete.
pub(super) fn take_line(
    line: &mut Vec<u8>,
    bytes: &mut &[u8],
) -> Result<Option<Vec<u8>>, Unreadable> {
    let end = bytes.iter().position(|byte| *byte == b'\n');
    line.extend_from_slice(&bytes[..end.unwrap_or(bytes.len())]);
    *bytes = &bytes[end.map_or(bytes.len(), |end| end + 1)..];
    if line.len() > MAX_HEAD_BYTES {
        return Err(Unreadable);
    }
    Ok(end.map(|_| {
        line.pop_if(|last| *last == b'\r');
        std::mem::take(line)
    }))
}

#[derive(Default)]
pub(super) struct Connection {
    requests: Parser,
    responses: Parser,
    /// For each request without a response, whether its method is `HEAD`.
    is_head: VecDeque<bool>,
    sent: u64,
    answered: u64,
}

impl Decoder for Connection {
    fn sent(&mut self, mut bytes: &[u8], pending: &mut Pending) -> Result<(), Unreadable> {
        while let Some(part) = self.requests.next(&mut bytes)? {
            match part {
                Part::Head if self.is_head.len() >= MAX_PENDING => return Err(Unreadable),
                Part::Head => {
                    self.is_head.push_back(self.requests.message.header(":method") == "HEAD");
                    self.requests.begin_body(false, 0);
                }
                Part::End(request) => {
                    // A node can refuse a request before it has all of it.
                    if let Some(it) = rest::intent(&request).filter(|_| self.sent >= self.answered)
                    {
                        pending.begin((0, self.sent), it)?;
                    }
                    self.sent += 1;
                }
            }
        }
        Ok(())
    }

    fn received(&mut self, mut bytes: &[u8], pending: &mut Pending) -> Result<(), Unreadable> {
        while let Some(part) = self.responses.next(&mut bytes)? {
            let id = (0, self.answered);
            match part {
                Part::Head => {
                    let (response, is_head) = (&self.responses.message, self.is_head.front());
                    if response.is_event_stream() {
                        pending.end(id, Outcome::Done);
                    }
                    let status = response.header(":status");
                    let is_empty = status.starts_with('1') || ["204", "304"].contains(&status);
                    self.responses.begin_body(is_empty || is_head == Some(&true), u64::MAX);
                }
                Part::End(response) if response.header(":status").starts_with('1') => {}
                Part::End(response) => {
                    pending.end(id, rest::outcome(&response, pending.answer(id)));
                    self.is_head.pop_front();
                    self.answered += 1;
                }
            }
        }
        Ok(())
    }
}
