//! What goes wrong on links.

use std::io;
use std::net::SocketAddr;

use meridian_types::NodeId;

/// Links that cannot be started. Nothing runs.
#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    /// The address cannot be listened on.
    #[error("cannot listen for internode connections on {address}: {cause}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// Why.
        cause: io::Error,
    },
    /// An option has a value that does not work.
    #[error("{option}: {why}")]
    Options {
        /// The option's name.
        option: &'static str,
        /// What is wrong with it, and what is allowed.
        why: String,
    },
}

/// A message that was not taken. It will not be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendRefused {
    /// There is no stream to the peer now. [`crate::Inbound::link_changed`] tells when there is.
    #[error("the link is down")]
    Down,
    /// The queue to the peer is full: it takes messages more slowly than they come. Later ones may
    /// be taken.
    #[error("the link's send queue is full")]
    Full,
    /// The node is not among the peers.
    #[error("the node is not a known peer")]
    UnknownPeer,
    /// The message is larger than the peer accepts. It must not be retried.
    #[error("the message has {bytes} bytes, but the peer accepts at most {limit}")]
    TooLarge {
        /// The message's length.
        bytes: usize,
        /// The limit in force.
        limit: usize,
    },
}

/// Why the dialed streams to a peer are not there, as far as is known. Dialing goes on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkProblem {
    /// No connection could be made.
    #[error("cannot connect: {0}")]
    NotReached(String),
    /// Somebody answered who is not the peer as this node knows it.
    #[error(transparent)]
    Refused(HandshakeRefusal),
    /// Nothing was heard for too long.
    #[error("the peer stopped answering pings")]
    Silent,
    /// The connection broke, or the peer closed it.
    #[error("the connection was lost: {0}")]
    Broken(String),
}

/// Marks TLS failures, because a new variant would break programs that match on [`LinkProblem`].
const TLS_FAILED: &str = "TLS handshake failed: ";

impl LinkProblem {
    pub(crate) fn closed() -> Self {
        Self::Broken("closed by the peer".into())
    }

    /// Whether an operator has to do something before it goes away.
    #[must_use]
    pub fn needs_operator(&self) -> bool {
        matches!(self, Self::Refused(_)) || self.tls_failure().is_some()
    }

    /// Why the TLS handshake failed, if that is the problem.
    #[must_use]
    pub fn tls_failure(&self) -> Option<&str> {
        match self {
            Self::NotReached(why) => why.strip_prefix(TLS_FAILED),
            _ => None,
        }
    }

    pub(crate) fn tls(why: impl std::fmt::Display) -> Self {
        Self::NotReached(format!("{TLS_FAILED}{why}"))
    }
}

/// How a cluster goes on after it has met a peer whose newest protocol is `theirs`.
const fn upgrade_route(theirs: u32) -> &'static str {
    match theirs {
        ..=5 => {
            "the peer runs 0.1.2 or earlier, so first upgrade every node to 0.1.3, or stop all \
             nodes and upgrade them at once"
        }
        _ => "upgrade the older node",
    }
}

/// A handshake that failed because the two nodes do not belong together.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeRefusal {
    /// The peer speaks no version of the protocol that this node speaks.
    #[error(
        "the peer uses internode protocol {theirs}, but this node uses protocol {ours}; {}",
        upgrade_route(*theirs)
    )]
    OtherProtocol {
        /// This node's newest version.
        ours: u32,
        /// The peer's newest.
        theirs: u32,
    },
    /// The peer belongs to another cluster.
    #[error("the peer belongs to cluster `{theirs}`, but this node belongs to cluster `{ours}`")]
    OtherCluster {
        /// This node's cluster.
        ours: String,
        /// The peer's.
        theirs: String,
    },
    /// Another node is at the peer's address.
    #[error("the address of node {wanted} leads to node {found}")]
    OtherNode {
        /// The node that should be there.
        wanted: NodeId,
        /// The node that is.
        found: NodeId,
    },
    /// The peer does not know this node.
    #[error("the answering node does not list the dialing node as a cluster member")]
    UnknownPeer,
    /// The peer did not understand the handshake, or answered with something else.
    #[error("the handshake was not understood")]
    Malformed,
    /// The two nodes' [`NodeProfile`](crate::NodeProfile)s differ.
    #[error("the configuration differs: {difference}")]
    OtherConfiguration {
        /// The settings that differ, with both values. It never contains a secret.
        difference: String,
    },
    /// Another process with the dialing node's ID is connected and still answers.
    #[error("another process with the same node identity is already running")]
    DuplicateNode,
}

impl HandshakeRefusal {
    /// The error message, with nodes shown by name.
    pub fn describe(&self, name: impl Fn(NodeId) -> String) -> String {
        match self {
            Self::OtherNode { wanted, found } => {
                format!("the address of {} leads to {}", name(*wanted), name(*found))
            }
            other => other.to_string(),
        }
    }
}
