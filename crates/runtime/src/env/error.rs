//! Errors of starting and stopping a node, and of requests.

use std::path::PathBuf;

use meridian_service::RequestError;
use meridian_store::{BatchError, HintError, RegisterError, StoreError};
use meridian_topology::TopologyError;
use meridian_transport::TransportError;
use meridian_types::{ConsistencyLevel, NodeId};

/// The node did not start. Its data is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The node is not in the topology.
    #[error("node id {0} is not in the cluster topology")]
    NoSuchNode(NodeId),
    /// The data directory cannot be created or opened.
    #[error("cannot use the data directory {path}: {cause}")]
    DataDir {
        /// The directory.
        path: PathBuf,
        /// The I/O error.
        cause: std::io::Error,
    },
    /// The store cannot be opened: the directory belongs to another node, a file is corrupt, or the
    /// disk fails.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The hint log cannot be opened.
    #[error(transparent)]
    Hints(#[from] HintError),
    /// The batchlog cannot be opened.
    #[error(transparent)]
    Batches(#[from] BatchError),
    /// The Paxos acceptor state cannot be opened.
    #[error(transparent)]
    Registers(#[from] RegisterError),
    /// The layouts that the datacenters have decided contradict this node's configuration.
    #[error(transparent)]
    Topology(#[from] TopologyError),
    /// The transport cannot start: the address is in use or invalid.
    #[error(transparent)]
    Links(#[from] TransportError),
    /// The system provides no random numbers, which incarnations require.
    #[error("cannot get random numbers from the operating system: {0}")]
    Randomness(getrandom::Error),
    /// The node was started outside of a tokio runtime.
    #[error("a node must be started inside a tokio runtime: {0}")]
    NoRuntime(tokio::runtime::TryCurrentError),
    /// The background threads cannot be started.
    #[error("cannot start the background threads for hints and repair: {0}")]
    Threads(std::io::Error),
}

/// The node did not stop cleanly. Acknowledged writes are as durable as the sync policy promises,
/// and the next start replays the WAL.
#[derive(Debug, thiserror::Error)]
pub enum StopError {
    /// The store did not close.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The hints were not flushed.
    #[error(transparent)]
    Hints(#[from] HintError),
}

/// The error for an invalid argument of a request.
pub(crate) fn invalid(what: &'static str, why: impl ToString) -> RequestError {
    RequestError::InvalidArgument { what, why: why.to_string() }
}

/// The error of a request that did not complete. `may_apply` makes its effect unknown.
pub(crate) fn failure(
    level: ConsistencyLevel,
    why: impl ToString,
    may_apply: bool,
) -> RequestError {
    RequestError::Failed { level, acks: Vec::new(), why: why.to_string(), write: may_apply }
}
