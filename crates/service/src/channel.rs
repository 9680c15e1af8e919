//! Pub/sub messages, which are delivered at most once and never stored.

use bytes::Bytes;

/// A published message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publication {
    /// The channel.
    pub channel: Bytes,
    /// The message.
    pub message: Bytes,
    /// Whether the channel is a Redis sharded channel. Sharded channels have a separate namespace.
    pub sharded: bool,
}

/// The subscribers connected to a node.
pub trait Audience: Send + Sync + 'static {
    /// Delivers a message to the channel's subscribers without blocking.
    fn hear(&self, said: &Publication);
}
