//! Carries the items of `link.proto` directly on TCP or TLS: a marker byte from the dialing node, and
//! then in each direction items with a 32-bit length. HTTP/2 would add two task switches to each frame.

use std::future::ready;
use std::io;

use bytes::BufMut;
use futures::{FutureExt, Stream, StreamExt};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio_util::codec::{FramedRead, LengthDelimitedCodec};

/// Starts neither an HTTP/2 preface nor a TLS record.
pub(crate) const MARKER: u8 = b'M';

/// The most foreground streams to one peer.
pub const MAX_SHARDS: usize = 16;

/// No further item joins a write of this size.
const WRITE_BYTES: usize = 64 << 10;

/// The items on a socket. The stream ends at the first that is malformed or above `limit` bytes.
pub(crate) fn read<M: Message + Default>(
    socket: impl AsyncRead + Unpin,
    limit: usize,
) -> impl Stream<Item = M> + Unpin {
    let codec = LengthDelimitedCodec::builder().max_frame_length(limit).new_codec();
    FramedRead::new(socket, codec)
        .scan((), |(), item| ready(item.ok().and_then(|it| M::decode(it.freeze()).ok())))
}

/// Writes items until they end. Those that are ready together share a system call.
pub(crate) async fn write<M: Message>(
    mut socket: impl AsyncWrite + Unpin,
    items: impl Stream<Item = M> + Unpin,
) -> io::Result<()> {
    let (mut items, mut buffer) = (items.fuse(), Vec::new());
    while let mut next @ Some(_) = items.next().await {
        while let Some(item) = next {
            buffer.put_u32(u32::try_from(item.encoded_len()).map_err(io::Error::other)?);
            item.encode_raw(&mut buffer);
            let has_room = buffer.len() < WRITE_BYTES;
            next = has_room.then(|| items.next().now_or_never().flatten()).flatten();
        }
        socket.write_all(&buffer).await?;
        socket.flush().await?;
        buffer.clear();
        buffer.shrink_to(2 * WRITE_BYTES);
    }
    Ok(())
}
