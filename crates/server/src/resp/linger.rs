//! Closes a connection after a protocol error without losing the error reply.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::listener::Stream;

/// Bytes that are still taken from a client whose input made no sense: closing at once would
/// throw away the error that it was just sent.
const LINGER_BYTES: usize = 64 << 20;
/// How long such a client may take.
const LINGER_FOR: Duration = Duration::from_secs(5);

/// Reads on for a moment, so that the client comes to read the error.
pub(super) async fn linger(stream: &mut Stream) {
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
    // Whether it did or did not in time, the connection ends now.
    let _ = tokio::time::timeout(LINGER_FOR, drained).await;
}
