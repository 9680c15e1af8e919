//! Splits an HTTP/1.1 connection into requests and responses.

use std::collections::VecDeque;

use httparse::{EMPTY_HEADER, Request, Response, Status};

use super::message::{MAX_HEAD_BYTES, Message};
use super::{Decoder, MAX_PENDING, Outcome, Pending, Unreadable, rest};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Expecting {
    #[default]
    Head,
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
    /// The complete lines of the current head.
    head: Vec<u8>,
    message: Message,
}

impl Parser {
    /// Consumes bytes up to the next part of a message.
    fn next(&mut self, bytes: &mut &[u8]) -> Result<Option<Part>, Unreadable> {
        loop {
            match self.expecting {
                Expecting::Body(0) => {
                    self.expecting = Expecting::Head;
                    return Ok(Some(Part::End(std::mem::take(&mut self.message))));
                }
                Expecting::Chunk(0) => self.expecting = Expecting::ChunkEnd,
                _ if bytes.is_empty() => return Ok(None),
                Expecting::Body(left) => self.expecting = Expecting::Body(self.take(bytes, left)),
                Expecting::Chunk(left) => self.expecting = Expecting::Chunk(self.take(bytes, left)),
                _ => {
                    let Some(line) = take_line(&mut self.line, bytes)? else { return Ok(None) };
                    if self.read_line(&line)? {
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
    fn read_line(&mut self, line: &[u8]) -> Result<bool, Unreadable> {
        let ended = [line, b"\r\n"].concat();
        match self.expecting {
            Expecting::Head if line.is_empty() && self.head.is_empty() => {}
            Expecting::Head if self.head.len() + ended.len() > MAX_HEAD_BYTES => {
                return Err(Unreadable);
            }
            Expecting::Head => {
                let is_first = self.head.is_empty();
                self.head.extend(ended);
                // Another protocol may never send an empty line, so the first one is checked too.
                if is_first || line.is_empty() {
                    self.message.headers = parse_head(&self.head).ok_or(Unreadable)?;
                }
                if line.is_empty() {
                    self.head.clear();
                    return Ok(true);
                }
            }
            Expecting::ChunkSize => {
                self.expecting = match httparse::parse_chunk_size(&ended) {
                    Ok(Status::Complete((_, 0))) => Expecting::Trailer,
                    Ok(Status::Complete((_, size))) => Expecting::Chunk(size),
                    _ => return Err(Unreadable),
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

/// The parts of the first line, as HTTP/2 names them, and the headers.
fn parse_head(head: &[u8]) -> Option<Vec<(String, String)>> {
    let mut slots = vec![EMPTY_HEADER; head.split(|byte| *byte == b'\n').count()];
    let (first, headers) = if head.starts_with(b"HTTP/") {
        let mut response = Response::new(&mut slots);
        response.parse(head).ok()?;
        (vec![(":status", response.code?.to_string())], response.headers)
    } else {
        let mut request = Request::new(&mut slots);
        request.parse(head).ok()?;
        let (method, path) = (request.method?.to_owned(), request.path?.to_owned());
        (vec![(":method", method), (":path", path)], request.headers)
    };
    // An incomplete head leaves its slots empty.
    let headers = headers.iter().take_while(|it| !it.name.is_empty());
    let headers = headers.map(|it| (it.name, String::from_utf8_lossy(it.value).into()));
    let all = first.into_iter().chain(headers);
    Some(all.map(|(name, value)| (name.to_ascii_lowercase(), value)).collect())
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
