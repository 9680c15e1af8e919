//! Splits the input stream into commands.
//!
//! The parser holds only offsets and reads each byte once, however the input arrives. It checks an
//! announced length but reserves no memory for it.

use std::ops::Range;

use bytes::Bytes;

/// Longest header line, `*<n>\r\n` or `$<n>\r\n`: 20 digits and a sign fit.
const MAX_HEADER_BYTES: usize = 32;

/// The bounds of one command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FrameLimits {
    /// Most arguments.
    pub(crate) args: usize,
    /// Longest argument, in bytes.
    pub(crate) arg_bytes: usize,
    /// Longest inline command, in bytes.
    pub(crate) inline_bytes: usize,
    /// Longest command, in bytes.
    pub(crate) command_bytes: usize,
}

/// A protocol error. The rest of the input cannot be parsed, so the connection is closed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("Protocol error: invalid multibulk length")]
    Count,
    #[error("Protocol error: too big mbulk count string")]
    CountLine,
    #[error("Protocol error: expected '$', got '{0}'")]
    NoBulk(char),
    #[error("Protocol error: invalid bulk length")]
    Length,
    #[error("Protocol error: too big bulk count string")]
    LengthLine,
    #[error("Protocol error: expected CRLF after an argument")]
    NoBreak,
    #[error("MER-1002 not_applied: an argument has {bytes} bytes; at most {limit} are allowed")]
    ArgTooLarge { bytes: usize, limit: usize },
    #[error("MER-0003 not_applied: the command exceeds the limit of {limit} bytes")]
    CommandTooLarge { limit: usize },
    #[error("Protocol error: too big inline request")]
    InlineTooLarge,
    #[error("Protocol error: unbalanced quotes in request")]
    Quotes,
    /// An HTTP request. A web page can make a browser send one, with commands in its body.
    #[error("Protocol error: this port speaks the Redis protocol, not HTTP")]
    Http,
}

/// A complete command.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Frame {
    /// The number of its arguments.
    Array(usize),
    /// The words of an inline command.
    Inline(Vec<Bytes>),
    /// An empty line or array: nothing to answer.
    Empty,
}

/// Parses a buffer that grows at its end and is consumed with [`Parser::cut`].
#[derive(Debug, Default)]
pub(crate) struct Parser {
    /// The start of the current command.
    start: usize,
    /// The next byte to look at.
    at: usize,
    /// Arguments that are still missing; `None` between two commands.
    missing: Option<usize>,
    /// Length of the argument that is being read.
    bulk: Option<usize>,
    /// The arguments of all commands since the last cut.
    spans: Vec<Range<usize>>,
    /// The number of spans that belong to complete commands.
    settled: usize,
}

impl Parser {
    /// The next whole command, if the buffer has one.
    ///
    /// # Errors
    /// See [`FrameError`]. The parser is of no use afterwards.
    pub(crate) fn next(
        &mut self,
        buf: &[u8],
        limits: &FrameLimits,
    ) -> Result<Option<Frame>, FrameError> {
        let frame = self.step(buf, limits)?;
        if frame.is_some() {
            self.start = self.at;
            self.missing = None;
            self.settled = self.spans.len();
        } else if buf.len() - self.start > limits.command_bytes {
            return Err(FrameError::CommandTooLarge { limit: limits.command_bytes });
        }
        Ok(frame)
    }

    /// How many bytes the whole commands take.
    pub(crate) fn whole(&self) -> usize {
        self.start
    }

    /// Hands out the arguments of the whole commands and forgets them: the caller has taken
    /// [`Self::whole`] bytes off the buffer.
    pub(crate) fn cut(&mut self, spans: &mut Vec<Range<usize>>) {
        let cut = self.start;
        spans.clear();
        spans.extend(self.spans.drain(..self.settled));
        for span in &mut self.spans {
            *span = span.start - cut..span.end - cut;
        }
        self.at -= cut;
        self.start = 0;
        self.settled = 0;
    }

    fn step(&mut self, buf: &[u8], limits: &FrameLimits) -> Result<Option<Frame>, FrameError> {
        let mut missing = match self.missing {
            Some(missing) => missing,
            None => match buf.get(self.start) {
                None => return Ok(None),
                Some(b'*') => match self.count(buf, limits)? {
                    None => return Ok(None),
                    Some(0) => return Ok(Some(Frame::Empty)),
                    Some(count) => count,
                },
                Some(_) => return self.inline(buf, limits),
            },
        };
        while missing > 0 {
            self.missing = Some(missing);
            let Some(span) = self.argument(buf, limits)? else { return Ok(None) };
            self.spans.push(span);
            missing -= 1;
        }
        Ok(Some(Frame::Array(self.spans.len() - self.settled)))
    }

    fn count(&mut self, buf: &[u8], limits: &FrameLimits) -> Result<Option<usize>, FrameError> {
        let Some(count) = self.header(buf, &FrameError::CountLine)? else { return Ok(None) };
        let count = count.ok_or(FrameError::Count)?;
        // Redis takes a negative count as nothing.
        let count = usize::try_from(count.max(0)).unwrap_or(usize::MAX);
        if count > limits.args {
            return Err(FrameError::Count);
        }
        Ok(Some(count))
    }

    fn argument(
        &mut self,
        buf: &[u8],
        limits: &FrameLimits,
    ) -> Result<Option<Range<usize>>, FrameError> {
        let length = match self.bulk {
            Some(length) => length,
            None => {
                match buf.get(self.at) {
                    None => return Ok(None),
                    Some(b'$') => {}
                    Some(&other) => return Err(FrameError::NoBulk(printable(other))),
                }
                let Some(length) = self.header(buf, &FrameError::LengthLine)? else {
                    return Ok(None);
                };
                let length = length.ok_or(FrameError::Length)?;
                let bytes = usize::try_from(length).ok().ok_or(FrameError::Length)?;
                if bytes > limits.arg_bytes {
                    return Err(FrameError::ArgTooLarge { bytes, limit: limits.arg_bytes });
                }
                self.bulk = Some(bytes);
                bytes
            }
        };
        let span = self.at..self.at + length;
        let Some(behind) = buf.get(span.end..span.end + 2) else { return Ok(None) };
        if behind != b"\r\n" {
            return Err(FrameError::NoBreak);
        }
        self.at = span.end + 2;
        self.bulk = None;
        Ok(Some(span))
    }

    /// Consumes the header line at `at` if it is complete, and returns its number if it has one.
    #[inline]
    fn header(
        &mut self,
        buf: &[u8],
        endless: &FrameError,
    ) -> Result<Option<Option<i64>>, FrameError> {
        let digit = |byte: u8| i64::from(byte - b'0');
        let (number, bytes) = match buf[self.at..] {
            [_, a @ b'0'..=b'9', b'\r', b'\n', ..] => (digit(a), 4),
            [_, a @ b'1'..=b'9', b @ b'0'..=b'9', b'\r', b'\n', ..] => {
                (10 * digit(a) + digit(b), 5)
            }
            [_, a @ b'1'..=b'9', b @ b'0'..=b'9', c @ b'0'..=b'9', b'\r', b'\n', ..] => {
                (100 * digit(a) + 10 * digit(b) + digit(c), 6)
            }
            _ => return self.long_header(buf, endless),
        };
        self.at += bytes;
        Ok(Some(Some(number)))
    }

    fn long_header(
        &mut self,
        buf: &[u8],
        endless: &FrameError,
    ) -> Result<Option<Option<i64>>, FrameError> {
        let line = &buf[self.at..buf.len().min(self.at + MAX_HEADER_BYTES)];
        let Some(end) = line.iter().position(|&b| b == b'\r') else {
            return if line.len() == MAX_HEADER_BYTES { Err(endless.clone()) } else { Ok(None) };
        };
        match line.get(end + 1) {
            None if line.len() == MAX_HEADER_BYTES => Err(endless.clone()),
            None => Ok(None),
            Some(b'\n') => {
                self.at += end + 2;
                Ok(Some(number(&line[1..end])))
            }
            Some(_) => Err(endless.clone()),
        }
    }

    fn inline(&mut self, buf: &[u8], limits: &FrameLimits) -> Result<Option<Frame>, FrameError> {
        let Some(end) = buf[self.at..].iter().position(|&b| b == b'\n') else {
            self.at = buf.len();
            if self.at - self.start > limits.inline_bytes {
                return Err(FrameError::InlineTooLarge);
            }
            return Ok(None);
        };
        let end = self.at + end;
        let line = &buf[self.start..end];
        if line.len() > limits.inline_bytes {
            return Err(FrameError::InlineTooLarge);
        }
        self.at = end + 1;
        let words = words(line.strip_suffix(b"\r").unwrap_or(line))?;
        if is_http(&words) {
            return Err(FrameError::Http);
        }
        if words.len() > limits.args {
            return Err(FrameError::Count);
        }
        Ok(Some(if words.is_empty() { Frame::Empty } else { Frame::Inline(words) }))
    }
}

/// Whether a line is an HTTP request line or `Host` header, both of which precede the body.
fn is_http(words: &[Bytes]) -> bool {
    const METHODS: [&str; 6] = ["GET", "HEAD", "PUT", "PATCH", "DELETE", "OPTIONS"];
    let Some(first) = words.first() else { return false };
    let is_request_line = METHODS.iter().any(|method| first == method.as_bytes())
        && words.get(2).is_some_and(|version| version.starts_with(b"HTTP/"));
    is_request_line
        || first.eq_ignore_ascii_case(b"post")
        || first.get(..5).is_some_and(|name| name.eq_ignore_ascii_case(b"host:"))
}

fn printable(byte: u8) -> char {
    if byte.is_ascii_graphic() { char::from(byte) } else { '?' }
}

/// A number as Redis reads it: no plus, no leading zero, no blanks.
pub(crate) fn number(digits: &[u8]) -> Option<i64> {
    let (negative, digits) = match digits {
        [b'-', rest @ ..] => (true, rest),
        digits => (false, digits),
    };
    match digits {
        [] => return None,
        [b'0'] => return (!negative).then_some(0),
        [b'0', ..] => return None,
        _ => {}
    }
    digits.iter().try_fold(0i64, |n, &digit| {
        let digit = digit.is_ascii_digit().then(|| i64::from(digit - b'0'))?;
        let n = n.checked_mul(10)?;
        if negative { n.checked_sub(digit) } else { n.checked_add(digit) }
    })
}

/// Splits an inline command at blanks; quotes and escapes as in `redis-cli`.
fn words(line: &[u8]) -> Result<Vec<Bytes>, FrameError> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii_start();
    while let Some(&first) = rest.first() {
        let (word, behind) = match first {
            b'"' => double_quoted(&rest[1..])?,
            b'\'' => single_quoted(&rest[1..])?,
            _ => {
                let end = rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len());
                (rest[..end].to_vec(), &rest[end..])
            }
        };
        if behind.first().is_some_and(|b| !b.is_ascii_whitespace()) {
            return Err(FrameError::Quotes);
        }
        words.push(word.into());
        rest = behind.trim_ascii_start();
    }
    Ok(words)
}

fn double_quoted(mut rest: &[u8]) -> Result<(Vec<u8>, &[u8]), FrameError> {
    let mut word = Vec::new();
    loop {
        rest = match rest {
            [b'"', behind @ ..] => return Ok((word, behind)),
            [b'\\', b'x', high, low, behind @ ..]
                if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                word.push(hex(*high) << 4 | hex(*low));
                behind
            }
            [b'\\', escaped, behind @ ..] => {
                word.push(match escaped {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'b' => 8,
                    b'a' => 7,
                    other => *other,
                });
                behind
            }
            [plain, behind @ ..] => {
                word.push(*plain);
                behind
            }
            [] => return Err(FrameError::Quotes),
        };
    }
}

fn single_quoted(mut rest: &[u8]) -> Result<(Vec<u8>, &[u8]), FrameError> {
    let mut word = Vec::new();
    loop {
        rest = match rest {
            [b'\'', behind @ ..] => return Ok((word, behind)),
            [b'\\', b'\'', behind @ ..] => {
                word.push(b'\'');
                behind
            }
            [plain, behind @ ..] => {
                word.push(*plain);
                behind
            }
            [] => return Err(FrameError::Quotes),
        };
    }
}

fn hex(digit: u8) -> u8 {
    match digit {
        b'0'..=b'9' => digit - b'0',
        b'a'..=b'f' => digit - b'a' + 10,
        _ => digit - b'A' + 10,
    }
}

#[cfg(test)]
#[path = "frame_tests.rs"]
mod tests;
