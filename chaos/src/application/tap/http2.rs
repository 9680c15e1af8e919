//! Splits an HTTP/2 connection into the requests and responses of its streams (RFC 9113).

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};

use super::grpc::{self, Calls};
use super::message::{MAX_HEAD_BYTES, Message};
use super::{Decoder, Outcome, Pending, Unreadable, rest};

pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// More than a node allows at a time.
const MAX_STREAMS: usize = 4_096;

const FRAME_HEADER_BYTES: usize = 9;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const CONTINUATION: u8 = 9;

const END_STREAM: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

enum Content {
    Headers(Vec<(String, String)>),
    Data(Bytes),
    Reset,
}

struct Frame {
    stream: u32,
    content: Content,
    ends_stream: bool,
}

/// One direction. A frame has at most 16 MiB, which bounds the buffer.
#[derive(Default)]
struct Framer {
    buffer: BytesMut,
    table: loona_hpack::Decoder<'static>,
    /// A header block that is not complete, and whether it ends its stream.
    block: (Vec<u8>, bool),
}

impl Framer {
    fn next(&mut self) -> Result<Option<Frame>, Unreadable> {
        while let Some(&[l0, l1, l2, kind, flags, s0, s1, s2, s3]) = self.buffer.first_chunk() {
            let length = FRAME_HEADER_BYTES + u32::from_be_bytes([0, l0, l1, l2]) as usize;
            if self.buffer.len() < length {
                break;
            }
            let payload = self.buffer.split_to(length).freeze().slice(FRAME_HEADER_BYTES..);
            let stream = u32::from_be_bytes([s0 & 0x7f, s1, s2, s3]);
            let mut ends_stream = flags & END_STREAM != 0;
            let content = match kind {
                DATA => Content::Data(unpadded(&payload, flags, 0)?),
                RST_STREAM => Content::Reset,
                HEADERS | CONTINUATION => {
                    if kind == HEADERS {
                        let priority = if flags & PRIORITY == 0 { 0 } else { 5 };
                        self.block = (unpadded(&payload, flags, priority)?.into(), ends_stream);
                    } else {
                        self.block.0.extend_from_slice(&payload);
                    }
                    if self.block.0.len() > MAX_HEAD_BYTES {
                        return Err(Unreadable);
                    } else if flags & END_HEADERS == 0 {
                        continue;
                    }
                    ends_stream = self.block.1;
                    Content::Headers(self.headers()?)
                }
                _ => continue,
            };
            return Ok(Some(Frame { stream, content, ends_stream }));
        }
        Ok(None)
    }

    /// Decodes the complete header block. A short block can repeat a long field many times.
    fn headers(&mut self) -> Result<Vec<(String, String)>, Unreadable> {
        let (mut fields, mut bytes) = (Vec::new(), 0);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        self.table.set_max_allowed_table_size(MAX_HEAD_BYTES);
        let decoded = self.table.decode_with_cb(&self.block.0, |name, value| {
            bytes += name.len() + value.len();
            if bytes <= MAX_HEAD_BYTES {
                fields.push((text(&name), text(&value)));
            }
        });
        if decoded.is_ok() && bytes <= MAX_HEAD_BYTES { Ok(fields) } else { Err(Unreadable) }
    }
}

fn unpadded(payload: &Bytes, flags: u8, skipped: usize) -> Result<Bytes, Unreadable> {
    let (start, padding) = match flags & PADDED {
        0 => (skipped, 0),
        _ => (skipped + 1, usize::from(*payload.first().ok_or(Unreadable)?)),
    };
    let end = payload.len().checked_sub(padding).filter(|end| *end >= start).ok_or(Unreadable)?;
    Ok(payload.slice(start..end))
}

#[derive(Default)]
struct Stream {
    request: Message,
    response: Message,
    /// Present if the stream carries many calls.
    calls: Option<Calls>,
}

impl Stream {
    fn is_grpc(&self) -> bool {
        self.request.header("content-type").starts_with("application/grpc")
    }
}

#[derive(Default)]
pub(super) struct Connection {
    from_client: Framer,
    from_node: Framer,
    streams: BTreeMap<u32, Stream>,
    /// The highest stream that the client has opened.
    last: u32,
}

impl Connection {
    /// Ends a stream, and with it the requests that have no reply.
    fn close(&mut self, stream: u32, pending: &mut Pending) {
        let calls = self.streams.remove(&stream).and_then(|it| it.calls);
        for id in pending.ids((stream, 0)..=(stream, u64::MAX)) {
            match calls.as_ref().is_some_and(|calls| calls.is_handed_back(id.1)) {
                true => drop(pending.forget(id)),
                false => pending.end(id, Outcome::NO_REPLY),
            }
        }
    }
}

impl Decoder for Connection {
    fn sent(&mut self, bytes: &[u8], pending: &mut Pending) -> Result<(), Unreadable> {
        self.from_client.buffer.extend_from_slice(bytes);
        while let Some(Frame { stream: id, content, ends_stream }) = self.from_client.next()? {
            if id > self.last {
                self.last = id;
                self.streams.insert(id, Stream::default());
            }
            if self.streams.len() > MAX_STREAMS {
                return Err(Unreadable);
            }
            let Some(stream) = self.streams.get_mut(&id) else { continue };
            match (content, &mut stream.calls) {
                (Content::Reset, _) => {
                    self.close(id, pending);
                    continue;
                }
                (Content::Headers(headers), _) if stream.request.headers.is_empty() => {
                    stream.request.headers = headers;
                    stream.calls =
                        (stream.request.header(":path") == grpc::CALLS).then(Calls::default);
                }
                (Content::Headers(_), _) => {}
                (Content::Data(data), Some(calls)) => calls.sent(id, &data, pending)?,
                (Content::Data(data), None) => stream.request.append(&data),
            }
            if ends_stream && stream.calls.is_none() {
                let intent = match stream.is_grpc() {
                    true => grpc::unary_intent(&stream.request),
                    false => rest::intent(&stream.request),
                };
                intent.map_or(Ok(()), |intent| pending.begin((id, 0), intent))?;
            }
        }
        Ok(())
    }

    fn received(&mut self, bytes: &[u8], pending: &mut Pending) -> Result<(), Unreadable> {
        self.from_node.buffer.extend_from_slice(bytes);
        while let Some(Frame { stream: id, content, ends_stream }) = self.from_node.next()? {
            let Some(stream) = self.streams.get_mut(&id) else { continue };
            match (content, &mut stream.calls) {
                (Content::Reset, _) => {
                    self.close(id, pending);
                    continue;
                }
                // The trailers of gRPC have its status, and nothing in the head matters after them.
                (Content::Headers(headers), _) => stream.response.headers = headers,
                (Content::Data(data), Some(calls)) => calls.received(id, &data, pending)?,
                (Content::Data(data), None) => stream.response.append(&data),
            }
            if ends_stream {
                let answer = pending.answer((id, 0));
                let outcome = match stream.is_grpc() {
                    true => grpc::unary_outcome(&stream.response, answer),
                    false => rest::outcome(&stream.response, answer),
                };
                pending.end((id, 0), outcome);
                self.close(id, pending);
            } else if stream.response.is_event_stream()
                || stream.request.header(":path") == grpc::WATCH
            {
                pending.end((id, 0), Outcome::Done);
                self.close(id, pending);
            }
        }
        Ok(())
    }
}
