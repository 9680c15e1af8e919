//! Recognises the cluster and the tables of an earlier command.

use std::collections::BTreeSet;

use meridian_service::{ClusterView, NodeView};
use meridian_types::TableDef;
use meridian_wire::operations::{GetTableActivityRequest, GetTableActivityResponse};
use meridian_wire::records::{FORMAT, incarnation_name};
use serde::{Deserialize, Serialize};

use crate::connection::describe_cluster;
use crate::error::Result;
use crate::job::retry;
use crate::{BackupError, Connection};

/// The incarnations of a cluster's nodes. Unlike its name or id, they differ in a cluster that was
/// rebuilt from the same configuration.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Incarnations(BTreeSet<String>);

impl Incarnations {
    pub(crate) fn of(view: &ClusterView) -> Self {
        let name = |node: &NodeView| Some(incarnation_name(node.id, node.incarnation?));
        Self(view.nodes.iter().filter_map(name).collect())
    }

    /// Whether at least one node has neither crashed nor lost its data in between.
    pub(crate) fn is_same_cluster(&self, other: &Self) -> bool {
        !self.0.is_disjoint(&other.0)
    }
}

/// The data directories of a cluster, by their first and current incarnations. Unlike
/// [`Incarnations`], they also recognise a cluster whose nodes have all crashed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Directories(BTreeSet<String>);

impl Directories {
    pub(crate) fn with(mut self, incarnations: &Incarnations) -> Self {
        self.0.extend(incarnations.0.iter().cloned());
        self
    }

    pub(crate) fn extend(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// The oldest manifests name none.
    pub(crate) fn is_known(&self) -> bool {
        !self.0.is_empty()
    }

    /// Whether both are known, and share no directory.
    pub(crate) fn is_other_cluster(&self, other: &Self) -> bool {
        self.is_known() && other.is_known() && self.0.is_disjoint(&other.0)
    }
}

/// What the nodes that answer say about themselves.
pub(crate) struct Survey {
    pub(crate) directories: Directories,
    /// Whether all of them support the current format, and name their first incarnations.
    pub(crate) is_upgraded: bool,
}

impl Survey {
    pub(crate) async fn take(cluster: &impl Connection) -> Result<Self> {
        let request = GetTableActivityRequest::default();
        let activity = match retry(|| cluster.admin(&request)).await {
            // Release 0.1.0 lacks the operation.
            Err(BackupError::Cluster(error)) if !error.is_retryable => <_>::default(),
            result => result?,
        };
        Self::of(cluster, &activity).await
    }

    pub(crate) async fn of(
        cluster: &impl Connection,
        activity: &GetTableActivityResponse,
    ) -> Result<Self> {
        let mut directories = Directories(activity.incarnations.iter().cloned().collect());
        let is_upgraded = activity.backup_format >= FORMAT;
        if !is_upgraded {
            directories = directories.with(&Incarnations::of(&describe_cluster(cluster).await?));
        }
        Ok(Self { directories, is_upgraded })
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
