//! Recognises the cluster and the tables of an earlier command.

use std::collections::BTreeSet;

use meridian_service::{ClusterView, NodeView};
use meridian_types::TableDef;
use meridian_wire::operations::{GetTableActivityRequest, GetTableActivityResponse};
use meridian_wire::records::incarnation_name;
use serde::{Deserialize, Serialize};

use crate::Connection;
use crate::error::Result;
use crate::job::retry;

/// Incarnations of a cluster's nodes. Unlike its name or id, they differ in a cluster that was
/// rebuilt from the same configuration. The prefix `KEYSPACE/` marks those of a keyspace's replicas.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Incarnations(BTreeSet<String>);

impl Incarnations {
    /// The current incarnations, which a crash changes.
    pub(crate) fn of(view: &ClusterView) -> Self {
        let name = |node: &NodeView| Some(incarnation_name(node.id, node.incarnation?));
        Self(view.nodes.iter().filter_map(name).collect())
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_same_cluster(&self, other: &Self) -> bool {
        !self.0.is_disjoint(&other.0)
    }

    pub(crate) fn extend(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// The oldest manifests name none.
    pub(crate) fn is_known(&self) -> bool {
        !self.0.is_empty()
    }

    /// Whether both are known, and share no incarnation.
    pub(crate) fn is_other_cluster(&self, other: &Self) -> bool {
        self.is_known() && other.is_known() && !self.is_same_cluster(other)
    }

    /// The keyspaces that both have, but without a common replica.
    pub(crate) fn replaced_keyspaces<'a>(&'a self, other: &'a Self) -> BTreeSet<&'a str> {
        let shared = &keyspaces(&self.0) & &keyspaces(&other.0);
        &shared - &keyspaces(self.0.intersection(&other.0))
    }

    /// Whether all nodes differ, or all replicas of some keyspace.
    pub(crate) fn is_replacement(&self, other: &Self) -> bool {
        self.is_other_cluster(other) || !self.replaced_keyspaces(other).is_empty()
    }
}

fn keyspace_of(incarnation: &str) -> Option<&str> {
    Some(incarnation.rsplit_once('/')?.0)
}

fn keyspaces<'a>(incarnations: impl IntoIterator<Item = &'a String>) -> BTreeSet<&'a str> {
    incarnations.into_iter().filter_map(|it| keyspace_of(it)).collect()
}

/// What the nodes that answer say about themselves, and about one keyspace or all.
pub(crate) struct Survey {
    /// Includes the first incarnation of each data directory, which outlasts a crash.
    pub(crate) directories: Incarnations,
    /// A keyspace in which the other nodes may be acknowledging quorum writes.
    pub(crate) silent_keyspace: Option<String>,
}

impl Survey {
    pub(crate) async fn take(cluster: &impl Connection, keyspace: Option<&str>) -> Result<Self> {
        let request = GetTableActivityRequest::default();
        Ok(Self::of(keyspace, &retry(|| cluster.admin(&request)).await?))
    }

    pub(crate) fn of(keyspace: Option<&str>, activity: &GetTableActivityResponse) -> Self {
        let is_wanted = |name: &str| keyspace.is_none_or(|it| it == name);
        let replicas = activity.replica_incarnations.iter();
        let replicas = replicas.filter(|it| keyspace_of(it).is_some_and(is_wanted));
        let directories = activity.incarnations.iter().chain(replicas).cloned().collect();
        let silent_keyspace = activity.silent_keyspaces.iter().find(|it| is_wanted(it)).cloned();
        Self { directories: Incarnations(directories), silent_keyspace }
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
