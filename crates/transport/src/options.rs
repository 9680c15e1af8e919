//! How links are kept, and the bound of everything that waits.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use meridian_types::{DcId, Incarnation, NodeId};
use meridian_wire::link::Frame;
use tokio::runtime::Handle;

use crate::{Class, MAX_SHARDS, TransportError};

/// What a node says of itself when it dials or is dialed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handshake {
    /// The cluster's name. Nodes of different clusters do not talk.
    pub cluster: String,
    /// This node.
    pub node: NodeId,
    /// Its present life.
    pub incarnation: Incarnation,
    /// The versions of what is said on links that this node speaks. Two nodes speak the highest one that both do;
    /// those without any in common do not talk.
    pub protocols: RangeInclusive<u32>,
}

/// Another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The node.
    pub id: NodeId,
    /// Where it listens: `host:port`. A name is resolved again at every attempt.
    pub address: String,
    /// Its datacenter.
    pub dc: DcId,
}

/// How links are kept.
///
/// Worst case of memory, for each peer: 3 × ([`Self::queue_bytes`] + [`Self::window_bytes`] + one
/// message) to send and 3 × ([`Self::window_bytes`] + one message) to receive. An idle link takes a
/// few tens of kilobytes. Messages above [`Self::message_bytes`] add 8 × [`Self::queue_bytes`] (or one
/// message) to each queue, and [`MAX_FRAGMENTED_BYTES`](crate::MAX_FRAGMENTED_BYTES) to the receiving node.
#[derive(Clone, Debug)]
pub struct LinkOptions {
    /// Where other nodes reach this one. Port 0 takes a free one.
    pub listen: SocketAddr,
    /// What this node says of itself.
    pub handshake: Handshake,
    /// Time between two pings on a stream that is in use. Default 500 ms.
    pub keep_alive: Duration,
    /// Silence after which a link is down. Default 3 s: six pings. Any received bytes end
    /// the silence, so a large message on a slow link may take longer.
    pub down_after: Duration,
    /// Longest time from the start of dialing to the end of the handshake: three round trips.
    /// Default 1.5 s. Name resolution comes before that, and may take ten times as long.
    pub dial_timeout: Duration,
    /// Least time between two attempts to dial. Default 50 ms.
    pub backoff_min: Duration,
    /// Most time between two attempts to dial: with [`Self::dial_timeout`] how long a healed link
    /// may stay down. Default 500 ms.
    pub backoff_max: Duration,
    /// Most messages that wait for one peer in one class. Default 16,384.
    pub queue_messages: usize,
    /// Most bytes that wait for one peer in one class; a single message may be larger. Default
    /// 16 MiB.
    pub queue_bytes: usize,
    /// Most messages in a frame. Default 64: enough to make a frame's cost small, few enough that
    /// the first does not wait for the last.
    pub frame_messages: usize,
    /// Bytes above which no further message joins a frame. Default 256 KiB.
    pub frame_bytes: usize,
    /// Largest message in one frame. Default 16 MiB. It must be the same on all nodes. Larger messages
    /// can be sent, in fragments, only to a peer with a [`NodeProfile`](crate::NodeProfile).
    pub message_bytes: usize,
    /// Bytes that may be on their way on one stream: its throughput is this much a round trip.
    /// Default 4 MiB, which is 40 MB/s over 100 ms.
    pub window_bytes: u32,
    /// Seed of the jitter between attempts to dial. Different on every node, so that a node that
    /// returns is not dialed by all at once.
    pub seed: u64,
    /// The threads on which [`Class::Background`] is received and sent; `None`: those that the links were started on.
    /// They may be slow where processors are short, and must get a part of these always.
    pub behind: Option<Handle>,
    /// The number of foreground streams to each peer in this node's datacenter, and that datacenter.
    /// Other peers get one. Each stream has its own queue.
    pub shards: Option<(usize, DcId)>,
    /// Whether data is compressed for the peers outside that datacenter. Default true.
    pub compresses: bool,
}

/// The background class carries large pages on links that may be slow, so its own silence counts
/// only after this many times `down_after`. A cut is noticed by the other classes.
const BACKGROUND_PATIENCE: u32 = 4;

/// Name resolution gets this many times `dial_timeout`. The default of 15 s lets the system's
/// resolver pass over two dead name servers.
const RESOLVE_PATIENCE: u32 = 10;

/// What a frame's messages take besides their own bytes, at most.
const FRAME_OVERHEAD: usize = 16 * Frame::MAX_MESSAGES;

impl LinkOptions {
    /// The defaults.
    #[must_use]
    pub fn new(listen: SocketAddr, handshake: Handshake) -> Self {
        let seed = handshake.incarnation.0 ^ u64::from(handshake.node.0).rotate_left(32);
        Self {
            listen,
            handshake,
            keep_alive: Duration::from_millis(500),
            down_after: Duration::from_secs(3),
            dial_timeout: Duration::from_millis(1_500),
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_millis(500),
            queue_messages: 16 << 10,
            queue_bytes: 16 << 20,
            frame_messages: 64,
            frame_bytes: 256 << 10,
            message_bytes: 16 << 20,
            window_bytes: 4 << 20,
            seed,
            behind: None,
            shards: None,
            compresses: true,
        }
    }

    pub(crate) fn validate(&self) -> Result<(), TransportError> {
        let checks = [
            ("keep_alive", self.keep_alive.is_zero(), "it must be above 0"),
            (
                "down_after",
                self.down_after < self.keep_alive * 2,
                "it must be at least twice keep_alive, or one late pong takes the link down",
            ),
            ("dial_timeout", self.dial_timeout.is_zero(), "it must be above 0"),
            ("backoff_min", self.backoff_min.is_zero(), "it must be above 0"),
            (
                "backoff_max",
                self.backoff_max < self.backoff_min,
                "it must not be below backoff_min",
            ),
            ("queue_messages", self.queue_messages == 0, "it must be above 0"),
            (
                "frame_messages",
                !(1..=Frame::MAX_MESSAGES).contains(&self.frame_messages),
                "it must be from 1 to 1024",
            ),
            // HTTP/2's own bounds.
            (
                "window_bytes",
                !(65_535..=i32::MAX as u32).contains(&self.window_bytes),
                "it must be from 65535 to 2147483647",
            ),
        ];
        match checks.into_iter().find(|(_, bad, _)| *bad) {
            Some((option, _, why)) => Err(TransportError::Options { option, why: why.to_owned() }),
            None => Ok(()),
        }
    }

    /// The threads on which a class is received and sent. Asked on a runtime.
    pub(crate) fn threads(&self, class: Class) -> Handle {
        let behind = self.behind.as_ref().filter(|_| class == Class::Background);
        behind.cloned().unwrap_or_else(Handle::current)
    }

    pub(crate) fn is_remote(&self, peer: DcId) -> bool {
        self.shards.is_some_and(|(_, dc)| dc != peer)
    }

    pub(crate) fn shards_for(&self, peer: DcId) -> usize {
        self.shards.filter(|(_, dc)| *dc == peer).map_or(1, |(count, _)| count.clamp(1, MAX_SHARDS))
    }

    /// Silence after which a stream of this class is given up.
    pub(crate) fn patience(&self, class: Class) -> Duration {
        match class {
            Class::Foreground | Class::Control => self.down_after,
            Class::Background => self.down_after * BACKGROUND_PATIENCE,
        }
    }

    pub(crate) fn resolve_timeout(&self) -> Duration {
        self.dial_timeout.saturating_mul(RESOLVE_PATIENCE)
    }

    /// The largest frame that a peer with the same options sends.
    pub(crate) fn largest_frame(&self) -> usize {
        self.message_bytes.max(self.frame_bytes) + FRAME_OVERHEAD
    }
}
