//! Names nodes and keyspaces in error messages.

use meridian_register::FoundingError;
use meridian_types::{KeyspaceId, NodeId};

use super::ClusterView;

impl ClusterView {
    pub(crate) fn describe_founding(&self, error: FoundingError) -> String {
        match error {
            FoundingError::Silent(node) => format!(
                "the first serial operation on a vnode needs all its replicas, but {} is not \
                 responding",
                self.node_label(node)
            ),
            FoundingError::Disagrees(node) => format!(
                "{} already agreed to a Paxos group with other replicas, or with a replica that \
                 has since lost its data",
                self.node_label(node)
            ),
            FoundingError::Group(_) => error.to_string(),
        }
    }

    pub(crate) fn node_label(&self, id: NodeId) -> String {
        self.topology().node(id).map_or_else(|| format!("node id {id}"), |node| node.name.clone())
    }

    pub(crate) fn keyspace_label(&self, id: KeyspaceId) -> String {
        let catalog = self.store.catalog();
        let def = catalog.keyspaces().find(|def| def.id == id);
        def.map_or_else(|| format!("keyspace id {id}"), |def| format!("keyspace `{}`", def.name))
    }
}
