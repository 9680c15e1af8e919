//! The calls that backup and restore make to a cluster.

use meridian_service::{ClusterView, NodeView, Outcome, Request};
use meridian_types::{KeyspaceDef, TableDef};
use meridian_wire::operations::AdminOperation;

/// A failed call.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct CallError {
    /// The error, for people.
    pub message: String,
    /// Whether the call may succeed later.
    pub is_retryable: bool,
}

impl CallError {
    pub(crate) fn unexpected() -> Self {
        Self { message: "the node sent an unexpected response".to_owned(), is_retryable: false }
    }
}

/// A connection to the nodes of one datacenter.
pub trait Connection {
    /// Sends a request.
    fn call(&self, request: Request) -> impl Future<Output = Result<Outcome, CallError>>;

    /// Runs an admin operation on any node.
    fn admin<O: AdminOperation>(
        &self,
        request: &O,
    ) -> impl Future<Output = Result<O::Response, CallError>>;

    /// Runs an admin operation on a given node. Only direct backups and restores need it.
    fn admin_on<O: AdminOperation>(
        &self,
        node: &str,
        _request: &O,
    ) -> impl Future<Output = Result<O::Response, CallError>> {
        let message = format!("this connection cannot choose the node {node}");
        std::future::ready(Err(CallError { message, is_retryable: false }))
    }
}

pub(crate) async fn describe_cluster(cluster: &impl Connection) -> Result<ClusterView, CallError> {
    match cluster.call(Request::Cluster).await? {
        Outcome::Cluster(view) => Ok(view),
        _ => Err(CallError::unexpected()),
    }
}

/// The nodes of the contacted datacenter.
pub(crate) async fn local_nodes(cluster: &impl Connection) -> Result<Vec<NodeView>, CallError> {
    let ClusterView { mut nodes, answered_by, .. } = describe_cluster(cluster).await?;
    let own = nodes.iter().find(|it| it.id == answered_by).ok_or_else(CallError::unexpected)?;
    let datacenter = own.datacenter.clone();
    nodes.retain(|node| node.datacenter == datacenter);
    Ok(nodes)
}

pub(crate) async fn list_tables(
    cluster: &impl Connection,
) -> Result<(Vec<KeyspaceDef>, Vec<TableDef>), CallError> {
    match cluster.call(Request::ListTables).await? {
        Outcome::Tables { keyspaces, tables } => Ok((keyspaces, tables)),
        _ => Err(CallError::unexpected()),
    }
}
