//! Puts names into layout errors, which know nodes and keyspaces only by id.

use meridian_register::FoundingError;
use meridian_topology::change::SetOffError;
use meridian_topology::{KeyspaceMapError, PlanError};

use super::LayoutAdmin;
use crate::migration::ChangeError;
use crate::paxos::BeginError;

impl LayoutAdmin {
    pub(super) fn describe_begin(&self, error: &BeginError) -> String {
        match *error {
            BeginError::Silent(node) | BeginError::Founding(FoundingError::Silent(node)) => {
                format!(
                    "the first layout change in a datacenter needs all its nodes, but {} is not \
                     responding",
                    self.cluster.node_label(node)
                )
            }
            BeginError::Founding(error) => self.cluster.describe_founding(error),
            BeginError::Learn(_) => error.to_string(),
        }
    }

    pub(super) fn describe_change(&self, error: &ChangeError) -> String {
        match *error {
            ChangeError::SetOff(SetOffError::Elsewhere { node, dc }) => format!(
                "{} is in datacenter {}; send the change to a node of that datacenter",
                self.cluster.node_label(node),
                self.cluster.topology().dc_name(dc).map_or_else(|| dc.to_string(), str::to_owned)
            ),
            ChangeError::SetOff(SetOffError::TooFewNodes { keyspace, replicas, nodes }) => format!(
                "{} has replication factor {replicas}, but the datacenter would have only {nodes} \
                 nodes; add a node or lower the factor with `meridian layout set-replication`",
                self.cluster.keyspace_label(keyspace)
            ),
            ChangeError::SetOff(SetOffError::Uneven(keyspace)) => format!(
                "{} has an unfinished replication factor change; complete it first",
                self.cluster.keyspace_label(keyspace)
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
}
