//! Recognises the cluster and the tables of an interrupted command.

use std::collections::BTreeSet;

use meridian_service::{ClusterView, NodeView};
use meridian_types::TableDef;
use serde::{Deserialize, Serialize};

/// The incarnations of a cluster's nodes. Unlike its name or id, they differ in a cluster that was
/// rebuilt from the same configuration.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Incarnations(BTreeSet<String>);

impl Incarnations {
    pub(crate) fn of(view: &ClusterView) -> Self {
        let name = |node: &NodeView| Some(format!("{}-{:016x}", node.id.0, node.incarnation?.0));
        Self(view.nodes.iter().filter_map(name).collect())
    }

    /// Whether at least one node has neither crashed nor lost its data in between.
    pub(crate) fn is_same_cluster(&self, other: &Self) -> bool {
        !self.0.is_disjoint(&other.0)
    }
}

/// Distinguishes a table from a truncated or altered one of the same cluster. The built-in Redis
/// tables have the same identity in every cluster.
pub(crate) fn identity_of(table: &TableDef) -> String {
    format!("{:08x}-{:016x}", table.id.0, table.version.stamp.0)
}

/// Whether two identities are of one table, which may have been altered but not truncated.
pub(crate) fn is_same_table(one: &str, other: &str) -> bool {
    one.split('-').next() == other.split('-').next()
}
