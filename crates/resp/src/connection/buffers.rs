//! Sizes a connection's buffers, and counts them towards the memory for slow clients.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::ready;

use bytes::BytesMut;
use meridian_front::memory::{Account, Held};
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::commands::session::Session;
use crate::commands::shared::subscriber::Subscriber;
use crate::commands::transactions::Block;

/// The space for a read, until one has filled it. Thousands of connections may be idle.
const FIRST_READ_BYTES: usize = 2 << 10;
const READ_BYTES: usize = 16 << 10;
/// An empty buffer larger than this is freed.
const KEEP_BYTES: usize = 2 * READ_BYTES;

pub(crate) struct BufferSizes {
    read_bytes: usize,
    /// Whether a buffer may have to be freed.
    has_grown: bool,
    /// The longest output since it was last empty. Writing a part of it frees nothing.
    output_bytes: usize,
    input: Held,
    output: Held,
}

impl BufferSizes {
    pub(crate) fn new(account: &Arc<Account>) -> Self {
        Self {
            read_bytes: FIRST_READ_BYTES,
            has_grown: false,
            output_bytes: 0,
            input: account.hold(0),
            output: account.hold(0),
        }
    }

    /// Call before the connection waits. `queued` is the size of the replies that are not encoded yet.
    pub(crate) fn update(
        &mut self,
        input: &mut BytesMut,
        output: &mut BytesMut,
        queued: usize,
        session: &Session,
    ) {
        self.input.resize(input.len() + session.block.as_ref().map_or(0, Block::held_bytes));
        let messages = session.subscriber.as_ref().map_or(0, Subscriber::held_bytes);
        self.output_bytes = if output.is_empty() { 0 } else { self.output_bytes.max(output.len()) };
        self.output.resize(self.output_bytes + queued + messages);
        if !self.has_grown && output.capacity() <= KEEP_BYTES {
            return;
        }
        self.has_grown = !input.is_empty() || !output.is_empty();
        for buffer in [input, output] {
            if buffer.is_empty() {
                *buffer = BytesMut::new();
            }
        }
    }

    /// Reads once there is room, and returns whether the input goes on. It may be cancelled.
    pub(crate) async fn read(
        &mut self,
        reader: &mut (impl AsyncRead + Unpin),
        input: &mut BytesMut,
    ) -> io::Result<bool> {
        // The room may be gone by the time that the data arrives, so every poll asks for it.
        let read = poll_fn(|cx| {
            ready!(self.input.poll_room(cx))?;
            if input.capacity() - input.len() < self.read_bytes / 4 {
                input.reserve(self.read_bytes);
            }
            self.has_grown |= input.capacity() > KEEP_BYTES;
            pin!(reader.read_buf(input)).poll(cx)
        });
        let bytes = read.await?;
        if input.len() == input.capacity() {
            self.read_bytes = READ_BYTES;
        }
        Ok(bytes > 0)
    }
}
