//! Links between nodes: who is reachable, and bytes to them.
//!
//! A node dials every other node once for each [`Class`] of messages (`link.proto`), and sends on
//! the streams that it dialed. Answers travel on the other node's own streams; the far direction of
//! a stream carries pongs. The foreground class has a stream for each shard, without HTTP/2. These are
//! dialed once the control class has shaken hands, and they end together.
//!
//! ```text
//!   send ──> queue ──> frame ══ the stream that this node dialed ══> received
//!                       ping ════════════════════════════════════>
//!                            <════════════════════════════ pong
//!   received <═════════════════ the stream that the peer dialed ══ …
//! ```
//!
//! A peer is *up* while, for every class, its pongs arrive on the stream that was dialed to it, and
//! any bytes arrive on the stream that it dialed. So a link that is cut in one direction
//! only is down, on both sides. Whatever breaks a stream, [`Inbound::link_changed`] says `Down`
//! before it says `Up` again: messages may have been lost in between, and only then.
//!
//! Knows: addresses, handshakes, frames of opaque bytes, keep-alive.
//! Must not know: what messages mean, quorums, what a node that is down implies.
//!
//! Invariants:
//! - Messages from one node to another of one class and shard arrive in the order in which they were
//!   sent, as long as the link lives; when it breaks, a suffix of them is lost, and never one in between.
//! - Nothing waits without a bound: see [`LinkOptions`].
//! - `send` never blocks, and takes no lock that is held during I/O.
//!
//! Connections begin in [`Sockets`]. [`Links::start_with_tls`] wraps them in mutual TLS, and checks
//! in both directions that the certificate names the node.
#![deny(missing_docs)]

mod accept;
mod activity;
mod backlog;
mod backoff;
mod class;
mod compression;
mod dial;
mod discovery;
mod error;
mod executor;
mod fragments;
mod heartbeat;
mod incumbent;
mod links;
mod options;
mod outage;
mod overhear;
mod peer;
mod plain;
mod profile;
mod queue;
mod reader;
mod refusals;
mod resolve;
mod silence;
mod socket;
mod state;
mod tls;

pub use class::Class;
pub use discovery::{DiscoveryClient, DiscoveryError};
pub use error::{HandshakeRefusal, LinkProblem, SendRefused, TransportError};
pub use fragments::MAX_FRAGMENTED_BYTES;
pub use links::{Inbound, Links};
pub use options::{Handshake, LinkOptions, Peer};
pub use plain::MAX_SHARDS;
pub use profile::NodeProfile;
pub use socket::{Listener, Socket, Sockets, Tcp};
pub use state::{ClassStats, LinkState, PeerState, PeerStats};
pub use tls::connect_peer;
