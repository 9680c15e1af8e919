//! Replies and their encoding in RESP2 and RESP3.

use bytes::{BufMut, Bytes, BytesMut};
use meridian_service::quote::{MAX_MESSAGE_BYTES, shorten};

/// The protocol version of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Protocol {
    #[default]
    Resp2,
    Resp3,
}

impl Protocol {
    pub(crate) fn version(self) -> u8 {
        match self {
            Self::Resp2 => 2,
            Self::Resp3 => 3,
        }
    }

    /// The type byte of a push message.
    pub(crate) fn push_mark(self) -> u8 {
        match self {
            Self::Resp2 => b'*',
            Self::Resp3 => b'>',
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Reply {
    Simple(&'static str),
    /// An error line, its code first.
    Error(String),
    Integer(i64),
    /// A bulk string in RESP2.
    Double(f64),
    Bulk(Bytes),
    /// A bulk string that the server has generated.
    Text(String),
    /// Preformatted text; a bulk string in RESP2.
    Verbatim(String),
    Null,
    NullArray,
    Array(Vec<Self>),
    /// An array in RESP2.
    Set(Vec<Self>),
    /// A flat array in RESP2.
    Map(Vec<(Self, Self)>),
    /// An array of pairs; a flat array in RESP2.
    Pairs(Vec<(Self, Self)>),
    /// A map; an array of pairs in RESP2.
    Keyed(Vec<(Self, Self)>),
    /// A pub/sub message or confirmation; an array in RESP2.
    Push(Vec<Self>),
    /// A reply that a transaction has encoded in the connection's protocol version.
    Encoded(Bytes),
    /// The replies to several commands, one after the other.
    Each(Vec<Self>),
    /// No reply at all.
    Silence,
}

impl Reply {
    pub(crate) const OK: Self = Self::Simple("OK");

    pub(crate) fn word(text: &'static str) -> Self {
        Self::Bulk(Bytes::from_static(text.as_bytes()))
    }

    pub(crate) fn count(n: impl TryInto<i64>) -> Self {
        Self::Integer(n.try_into().unwrap_or(i64::MAX))
    }

    pub(crate) fn flag(is_set: bool) -> Self {
        Self::Integer(is_set.into())
    }

    pub(crate) fn optional(value: Option<Bytes>) -> Self {
        value.map_or(Self::Null, Self::Bulk)
    }

    pub(crate) fn bulks(values: impl IntoIterator<Item = Bytes>) -> Self {
        Self::Array(values.into_iter().map(Self::Bulk).collect())
    }

    pub(crate) fn encode(&self, protocol: Protocol, out: &mut BytesMut) {
        match self {
            Self::Simple(word) => line(out, b'+', word.as_bytes()),
            Self::Error(text) => error(out, text),
            Self::Integer(n) => header(out, b':', *n),
            Self::Double(n) => match protocol {
                Protocol::Resp3 => line(out, b',', score_text(*n).as_bytes()),
                Protocol::Resp2 => bulk(out, score_text(*n).as_bytes()),
            },
            Self::Bulk(value) => bulk(out, value),
            Self::Text(text) => bulk(out, text.as_bytes()),
            Self::Verbatim(text) if protocol == Protocol::Resp3 => {
                header(out, b'=', length(text.len() + 4));
                out.put_slice(b"txt:");
                out.put_slice(text.as_bytes());
                out.put_slice(b"\r\n");
            }
            Self::Verbatim(text) => bulk(out, text.as_bytes()),
            Self::Null | Self::NullArray if protocol == Protocol::Resp3 => {
                out.put_slice(b"_\r\n");
            }
            Self::Null => out.put_slice(b"$-1\r\n"),
            Self::NullArray => out.put_slice(b"*-1\r\n"),
            Self::Array(items) => sequence(out, b'*', items, protocol),
            Self::Push(items) => sequence(out, protocol.push_mark(), items, protocol),
            Self::Set(items) if protocol == Protocol::Resp3 => {
                sequence(out, b'~', items, protocol);
            }
            Self::Set(items) => sequence(out, b'*', items, protocol),
            Self::Pairs(pairs) if protocol == Protocol::Resp3 => nested(out, pairs, protocol),
            Self::Keyed(pairs) if protocol == Protocol::Resp2 => nested(out, pairs, protocol),
            Self::Map(pairs) | Self::Pairs(pairs) | Self::Keyed(pairs) => {
                match protocol {
                    Protocol::Resp3 => header(out, b'%', length(pairs.len())),
                    Protocol::Resp2 => header(out, b'*', length(pairs.len() * 2)),
                }
                for (key, value) in pairs {
                    key.encode(protocol, out);
                    value.encode(protocol, out);
                }
            }
            Self::Encoded(bytes) => out.put_slice(bytes),
            Self::Each(replies) => replies.iter().for_each(|reply| reply.encode(protocol, out)),
            Self::Silence => {}
        }
    }
}

fn length(n: usize) -> i64 {
    i64::try_from(n).unwrap_or(i64::MAX)
}

fn nested(out: &mut BytesMut, pairs: &[(Reply, Reply)], protocol: Protocol) {
    header(out, b'*', length(pairs.len()));
    for (first, second) in pairs {
        header(out, b'*', 2);
        first.encode(protocol, out);
        second.encode(protocol, out);
    }
}

fn sequence(out: &mut BytesMut, kind: u8, items: &[Reply], protocol: Protocol) {
    header(out, kind, length(items.len()));
    for item in items {
        item.encode(protocol, out);
    }
}

fn bulk(out: &mut BytesMut, value: &[u8]) {
    out.reserve(value.len() + 24);
    header(out, b'$', length(value.len()));
    out.put_slice(value);
    out.put_slice(b"\r\n");
}

fn line(out: &mut BytesMut, kind: u8, text: &[u8]) {
    out.reserve(text.len() + 3);
    out.put_u8(kind);
    out.put_slice(text);
    out.put_slice(b"\r\n");
}

/// An error must be one short line, although it may quote a client's text.
fn error(out: &mut BytesMut, text: &str) {
    let text = shorten(text, MAX_MESSAGE_BYTES);
    if text.bytes().any(|b| b == b'\r' || b == b'\n') {
        line(out, b'-', text.replace(['\r', '\n'], " ").as_bytes());
    } else {
        line(out, b'-', text.as_bytes());
    }
}

/// A kind, a number and a line break.
fn header(out: &mut BytesMut, kind: u8, n: i64) {
    let mut digits = [0u8; 20];
    let mut at = digits.len();
    let mut left = n.unsigned_abs();
    loop {
        at -= 1;
        digits[at] = b'0' + u8::try_from(left % 10).unwrap_or(0);
        left /= 10;
        if left == 0 {
            break;
        }
    }
    out.reserve(24);
    out.put_u8(kind);
    if n < 0 {
        out.put_u8(b'-');
    }
    out.put_slice(&digits[at..]);
    out.put_slice(b"\r\n");
}

/// Formats a score as Redis does.
pub(crate) fn score_text(score: f64) -> String {
    if score.is_infinite() {
        return if score > 0.0 { "inf" } else { "-inf" }.to_owned();
    }
    // Redis 7.2 writes the shortest digits, with an exponent in place of many zeros.
    if score.fract() == 0.0 && score.abs() <= 2f64.powi(62) {
        return format!("{score:.0}");
    }
    let scientific = format!("{score:e}");
    let Some((mantissa, Ok(exponent))) =
        scientific.split_once('e').map(|(m, e)| (m, e.parse::<i64>()))
    else {
        return scientific;
    };
    let last_digit = exponent + 1 - length(mantissa.bytes().filter(u8::is_ascii_digit).count());
    match (-6..=7).contains(&last_digit) || exponent.abs() < 4 {
        true => score.to_string(),
        false => format!("{mantissa}e{exponent:+}"),
    }
}

#[cfg(test)]
#[path = "reply_tests.rs"]
mod tests;
