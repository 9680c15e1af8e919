//! Puts names into layout and Paxos bootstrap errors, which know nodes and keyspaces only by id.

use meridian_register::FoundingError;
use meridian_topology::change::SetOffError;
use meridian_topology::{KeyspaceMapError, PlanError};
use meridian_types::{KeyspaceId, NodeId};

use super::BeginError;
use crate::moves::ChangeError;
use crate::node::Inner;

impl Inner {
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

    pub(crate) fn describe_begin(&self, error: &BeginError) -> String {
        match *error {
            BeginError::Silent(node) | BeginError::Founding(FoundingError::Silent(node)) => {
                format!(
                    "the first layout change in a datacenter needs all its nodes, but {} is not \
                     responding",
                    self.node_label(node)
                )
            }
            BeginError::Founding(error) => self.describe_founding(error),
            BeginError::Learn(_) => error.to_string(),
        }
    }

    pub(crate) fn describe_change(&self, error: &ChangeError) -> String {
        match *error {
            ChangeError::SetOff(SetOffError::Elsewhere { node, dc }) => format!(
                "{} is in datacenter {}; send the change to a node of that datacenter",
                self.node_label(node),
                self.topology().dc_name(dc).map_or_else(|| dc.to_string(), str::to_owned)
            ),
            ChangeError::SetOff(SetOffError::TooFewNodes { keyspace, replicas, nodes }) => format!(
                "{} has replication factor {replicas}, but the datacenter would have only {nodes} \
                 nodes; add a node or lower the factor with `meridian layout set-replication`",
                self.keyspace_label(keyspace)
            ),
            ChangeError::SetOff(SetOffError::Uneven(keyspace)) => format!(
                "{} has an unfinished replication factor change; complete it first",
                self.keyspace_label(keyspace)
            ),
            ChangeError::SetOff(SetOffError::Plan(PlanError::Map(
                KeyspaceMapError::Replicas { ref dc, replicas, most },
            ))) if usize::from(replicas) > most => format!(
                "datacenter `{dc}` could hold at most {most} replicas after this change, but a \
                 keyspace would have replication factor {replicas}; add a node or lower the factor \
                 with `meridian layout set-replication`"
            ),
            _ => error.to_string(),
        }
    }

    fn node_label(&self, id: NodeId) -> String {
        self.topology().node(id).map_or_else(|| format!("node id {id}"), |node| node.name.clone())
    }

    fn keyspace_label(&self, id: KeyspaceId) -> String {
        let catalog = self.store.catalog();
        let def = catalog.keyspaces().find(|def| def.id == id);
        def.map_or_else(|| format!("keyspace id {id}"), |def| format!("keyspace `{}`", def.name))
    }
}
