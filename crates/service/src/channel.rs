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

    /// Delivers a [question](crate::Service::ask_all), and returns the answer to it.
    fn answer(&self, said: &Publication) -> Bytes {
        self.hear(said);
        Bytes::new()
    }
}

/// What the other nodes of a datacenter made of a question.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Answers {
    /// The answers that arrived.
    pub given: Vec<Bytes>,
    /// The names of the nodes that are up but gave none. They may still act on the question.
    pub silent: Vec<String>,
    /// The names of the nodes that went down after they were asked. So may these.
    pub failed: Vec<String>,
}

/// The pending [`Answers`].
pub type Asking<'a> = std::pin::Pin<Box<dyn Future<Output = Answers> + Send + 'a>>;
