//! Closes a connection after a protocol error without losing the error reply.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::server::Stream;

/// The most input that is discarded. Closing with unread input would reset the connection.
const LINGER_BYTES: usize = 64 << 20;
const LINGER_FOR: Duration = Duration::from_secs(5);

/// Discards input for a while, so that the client can read the error.
pub(crate) async fn linger(stream: &mut Stream) {
    let drained = async {
        stream.shutdown().await?;
        let mut sink = vec![0; 16 << 10];
        let mut left = LINGER_BYTES;
        while left > 0 {
            match stream.read(&mut sink).await? {
                0 => break,
                n => left = left.saturating_sub(n),
            }
        }
        Ok::<_, io::Error>(())
    };
    // The connection ends either way.
    let _ = tokio::time::timeout(LINGER_FOR, drained).await;
}
