//! What a development cluster lets the web console do. Other nodes have no [`DevCluster`].

use std::pin::Pin;

use axum::http::{Request, Response};
use bytes::Bytes;
use meridian_service::RequestError;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The result of a call to a [`DevCluster`].
pub type DevReply<'a, T> = Pin<Box<dyn Future<Output = Result<T, RequestError>> + Send + 'a>>;

/// The supervisor of `meridian dev`. The listener checks permissions before it calls.
pub trait DevCluster: std::fmt::Debug + Send + Sync + 'static {
    /// The state of the processes and of the links between datacenters.
    fn status(&self) -> DevReply<'_, DevStatus>;

    /// Applies an action, and waits until the nodes have noticed a change to the network.
    fn apply(&self, action: DevAction) -> DevReply<'_, ()>;

    /// Sends a request to another node's REST listener, which no partition affects.
    fn relay(&self, node: String, request: Request<Bytes>) -> DevReply<'_, Response<Bytes>>;
}

/// A fault, or its repair.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum DevAction {
    /// Drops all traffic between two datacenters.
    Partition {
        /// A datacenter.
        from: String,
        /// The other datacenter.
        to: String,
    },
    /// Ends the faults between two datacenters.
    Heal {
        /// A datacenter.
        from: String,
        /// The other datacenter.
        to: String,
    },
    /// Ends all link faults.
    HealAll {},
    /// Sends SIGKILL to a node.
    Kill {
        /// The node's name.
        node: String,
    },
    /// Starts a node that is not running.
    Start {
        /// The node's name.
        node: String,
    },
}

/// The cluster as its supervisor sees it.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct DevStatus {
    /// All processes.
    pub nodes: Vec<DevNode>,
    /// The directions between datacenters that carry no traffic.
    pub partitions: Vec<DevLink>,
    /// A description of each active link fault.
    pub faults: Vec<String>,
}

/// One node's process.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct DevNode {
    /// The node's name.
    pub name: String,
    /// Its datacenter.
    pub datacenter: String,
    /// `running`, `paused` or `stopped`.
    pub state: String,
    /// The address of its web console.
    pub console: String,
}

/// One direction between two datacenters.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct DevLink {
    /// The sending datacenter.
    pub from: String,
    /// The receiving datacenter.
    pub to: String,
}
