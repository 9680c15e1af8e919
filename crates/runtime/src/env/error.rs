//! Why a node does not start.

use std::path::PathBuf;

use meridian_store::{BatchError, HintError, RegisterError, StoreError};
use meridian_topology::TopologyError;
use meridian_transport::TransportError;
use meridian_types::NodeId;

/// A node did not start. Its data is as it was.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The node is not in the topology.
    #[error("node id {0} is not in the cluster topology")]
    NoSuchNode(NodeId),
    /// The data directory cannot be made or opened.
    #[error("cannot use the data directory {path}: {cause}")]
    DataDir {
        /// Which.
        path: PathBuf,
        /// Why.
        cause: std::io::Error,
    },
    /// The store does not open: another node's directory, a damaged file, a disk that fails.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The hints do not open.
    #[error(transparent)]
    Hints(#[from] HintError),
    /// The log of atomic batches does not open.
    #[error(transparent)]
    Batches(#[from] BatchError),
    /// What the node remembers as an acceptor of registers does not open.
    #[error(transparent)]
    Registers(#[from] RegisterError),
    /// The cluster contradicts itself: what its datacenters have decided does not fit this node's
    /// configuration.
    #[error(transparent)]
    Topology(#[from] TopologyError),
    /// The links do not start: the address is taken, or is none.
    #[error(transparent)]
    Links(#[from] TransportError),
    /// The machine gives no random numbers, which incarnations must be made of.
    #[error("cannot get random numbers from the operating system: {0}")]
    Randomness(getrandom::Error),
    /// The node was started outside of a tokio runtime.
    #[error("a node must be started inside a tokio runtime: {0}")]
    NoRuntime(tokio::runtime::TryCurrentError),
    /// The system gives no threads for what runs behind the requests.
    #[error("cannot start the background threads for hints and repair: {0}")]
    Threads(std::io::Error),
}

/// A node did not stop cleanly. What it acknowledged is as durable as its sync policy says; it will
/// replay its log when it starts.
#[derive(Debug, thiserror::Error)]
pub enum StopError {
    /// The store did not close.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The hints were not flushed.
    #[error(transparent)]
    Hints(#[from] HintError),
}
